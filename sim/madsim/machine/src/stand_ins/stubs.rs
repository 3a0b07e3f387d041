//! Unix sockets and child processes. Creating one ends the run, so most of these types have no values.
#![expect(clippy::needless_pass_by_value, reason = "the signatures are those of the originals")]

use std::ffi::OsStr;
use std::io::{self, Result};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::unix::UCred;

use crate::kernel::world::unsimulated;

/// Defines methods of a type that has no values.
macro_rules! unreachable_methods {
    ($($visibility:vis fn $name:ident($($argument:ty),*) -> $result:ty;)*) => {$(
        $visibility fn $name(&self, $(_: $argument),*) -> $result {
            match *self {}
        }
    )*};
}

/// A stream socket of `std`.
#[derive(Debug)]
pub enum StdUnixStream {}

impl StdUnixStream {
    unreachable_methods! {
        pub fn set_nonblocking(bool) -> Result<()>;
        pub fn try_clone() -> Result<Self>;
    }

    pub fn connect(_: impl AsRef<Path>) -> Result<Self> {
        unsimulated("std::os::unix::net::UnixStream::connect")
    }

    pub fn pair() -> Result<(Self, Self)> {
        unsimulated("a child process (std::os::unix::net::UnixStream::pair)")
    }
}

impl From<OwnedFd> for StdUnixStream {
    fn from(_: OwnedFd) -> Self {
        unsimulated("std::os::unix::net::UnixStream::from")
    }
}

impl From<StdUnixStream> for OwnedFd {
    fn from(stream: StdUnixStream) -> Self {
        match stream {}
    }
}

impl io::Write for StdUnixStream {
    fn write(&mut self, _: &[u8]) -> Result<usize> {
        match *self {}
    }

    fn flush(&mut self) -> Result<()> {
        match *self {}
    }
}

impl io::Write for &StdUnixStream {
    fn write(&mut self, _: &[u8]) -> Result<usize> {
        match **self {}
    }

    fn flush(&mut self) -> Result<()> {
        match **self {}
    }
}

/// A stream socket of tokio.
#[derive(Debug)]
pub enum UnixStream {}

impl UnixStream {
    unreachable_methods! {
        pub fn try_write(&[u8]) -> Result<usize>;
        pub fn peer_cred() -> Result<UCred>;
    }

    pub async fn connect(_: impl AsRef<Path>) -> Result<Self> {
        unsimulated("tokio::net::UnixStream::connect")
    }

    pub const fn from_std(stream: StdUnixStream) -> Result<Self> {
        match stream {}
    }
}

impl std::os::fd::AsRawFd for UnixStream {
    fn as_raw_fd(&self) -> std::os::fd::RawFd {
        match *self {}
    }
}

impl AsyncRead for UnixStream {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        match *self {}
    }
}

impl AsyncWrite for UnixStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<Result<usize>> {
        match *self {}
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        match *self {}
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        match *self {}
    }
}

/// A listener of `std` or of tokio.
#[derive(Debug)]
pub enum UnixListener {}

impl UnixListener {
    unreachable_methods! {
        pub fn set_nonblocking(bool) -> Result<()>;
        pub fn local_addr() -> Result<SocketAddr>;
    }

    pub const fn from_std(listener: Self) -> Result<Self> {
        match listener {}
    }

    pub async fn accept(&self) -> Result<(UnixStream, SocketAddr)> {
        match *self {}
    }
}

impl AsFd for UnixListener {
    unreachable_methods! {
        fn as_fd() -> BorrowedFd<'_>;
    }
}

#[derive(Debug)]
pub enum UnixSocket {}

impl UnixSocket {
    unreachable_methods! {
        pub fn bind(&Path) -> Result<()>;
        pub fn listen(u32) -> Result<UnixListener>;
    }

    pub fn new_stream() -> Result<Self> {
        unsimulated("tokio::net::UnixSocket::new_stream")
    }
}

/// The command of a child process, whose handle would have the type `C`.
#[derive(Debug)]
pub struct Command<C>(std::marker::PhantomData<C>);

macro_rules! options {
    ($($name:ident($($argument:ty),*);)*) => {$(
        pub fn $name(&mut self, $(_: $argument),*) -> &mut Self {
            self
        }
    )*};
}

impl<C> Command<C> {
    options! {
        arg(impl AsRef<OsStr>);
        arg0(impl AsRef<OsStr>);
        args(impl IntoIterator<Item = impl AsRef<OsStr>>);
        envs(impl IntoIterator<Item = (impl AsRef<OsStr>, impl AsRef<OsStr>)>);
        process_group(i32);
        stdin(impl Into<Stdio>);
        stdout(impl Into<Stdio>);
        stderr(impl Into<Stdio>);
    }

    pub fn new(_: impl AsRef<OsStr>) -> Self {
        Self(std::marker::PhantomData)
    }

    pub fn spawn(&mut self) -> Result<C> {
        unsimulated("a child process (Command::spawn)")
    }
}

/// A child process of `std`.
#[derive(Debug)]
pub enum StdChild {}

impl StdChild {
    unreachable_methods! {
        pub fn id() -> u32;
        pub fn wait() -> Result<ExitStatus>;
    }
}

/// A child process of tokio.
#[derive(Debug)]
pub enum Child {}

impl Child {
    unreachable_methods! {
        pub fn id() -> Option<u32>;
        pub fn try_wait() -> Result<Option<ExitStatus>>;
    }

    pub async fn wait(&mut self) -> Result<ExitStatus> {
        match *self {}
    }
}
