//! The system calls of Linux.

use std::fs::File;
use std::io;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;
use nix::{getsockopt_impl, libc};
use rustix::fs::{Advice, FallocateFlags};
use rustix::net::RecvFlags;
use rustix::time::ClockId;
use socket2::SockRef;
use tokio::net::TcpStream;

/// The monotonic clock that keeps running while the machine is suspended.
pub(crate) const CLOCK: ClockId = ClockId::Boottime;

/// The flag that keeps received descriptors from child processes.
pub(crate) const RECEIVE_CLOEXEC: RecvFlags = RecvFlags::CMSG_CLOEXEC;

/// Sets how long sent bytes may stay unacknowledged.
pub(crate) fn set_user_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

/// Limits the bytes that the kernel accepts before it has sent them.
pub(crate) fn limit_unsent(stream: &TcpStream, bytes: u32) -> io::Result<()> {
    SockRef::from(stream).set_tcp_notsent_lowat(bytes)
}

/// The first fields of `struct tcp_info`: state, congestion state, retransmissions, unanswered probes, and backoff.
type Counters = [u8; 5];

/// The socket option `TCP_INFO`.
#[derive(Clone, Copy)]
struct TcpInfo;

getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, Counters, GetStruct<Counters>);

/// Returns the first fields of a connection's `TCP_INFO`.
pub(crate) fn tcp_counters(stream: &TcpStream) -> Option<Counters> {
    getsockopt(stream, TcpInfo).ok()
}

/// Allocates disk space for the first `size` bytes of a file.
pub(crate) fn preallocate(file: &File, size: u64, keeps_length: bool) -> rustix::io::Result<()> {
    rustix::fs::fallocate(file, if keeps_length { FallocateFlags::KEEP_SIZE } else { FallocateFlags::empty() }, 0, size)
}

/// Removes a file's clean pages from the page cache.
pub(crate) fn drop_cached_pages(file: &File) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, Advice::DontNeed)?)
}

/// Makes this process the parent of its descendants whose own parents exit.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?)
}
