//! The stand-ins through which a process talks to systemd.

use std::io::{Error, ErrorKind, Result};
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::kernel::world;

/// The value of `NOTIFY_SOCKET`.
pub(super) const NOTIFY_SOCKET: &str = "/run/systemd/notify";

/// A datagram socket that reaches only systemd.
#[derive(Debug)]
#[non_exhaustive]
pub struct UnixDatagram;

impl UnixDatagram {
    pub const fn unbound() -> Result<Self> {
        Ok(Self)
    }

    pub const fn set_write_timeout(&self, _: Option<Duration>) -> Result<()> {
        Ok(())
    }

    pub fn send_to(&self, bytes: &[u8], path: impl AsRef<Path>) -> Result<usize> {
        if path.as_ref() != Path::new(NOTIFY_SOCKET) {
            world::unsimulated("std::os::unix::net::UnixDatagram::send_to");
        }
        world::with(|world| world.process().is_ready = bytes.starts_with(b"READY=1"));
        Ok(bytes.len())
    }

    pub fn send_to_addr(&self, bytes: &[u8], address: &SocketAddr) -> Result<usize> {
        self.send_to(bytes, address.as_pathname().ok_or_else(|| Error::from(ErrorKind::ConnectionRefused))?)
    }
}

pub mod sd_notify {
    use std::io::Result;
    use std::os::fd::{BorrowedFd, RawFd};

    pub use sd_notify::NotifyState;

    use crate::kernel::net::descriptor;
    use crate::kernel::world::unsimulated;

    pub fn notify_with_fds(states: &[NotifyState<'_>], sockets: &[BorrowedFd<'_>]) -> Result<()> {
        let [NotifyState::FdStore, NotifyState::FdName(name)] = states else {
            unsimulated("sd_notify::notify_with_fds without FDSTORE")
        };
        descriptor::store(name, sockets)
    }

    pub fn notify(states: &[NotifyState<'_>]) -> Result<()> {
        let [NotifyState::FdStoreRemove, NotifyState::FdName(name)] = states else {
            unsimulated("sd_notify::notify without FDSTOREREMOVE")
        };
        descriptor::remove_from_store(name);
        Ok(())
    }

    pub fn listen_fds_with_names() -> Result<impl Iterator<Item = (RawFd, String)>> {
        const FIRST: RawFd = 3;
        Ok((FIRST..).zip(descriptor::stored_names()))
    }
}

pub mod listenfd {
    use std::io::Result;

    use crate::kernel::net::Protocol;
    use crate::kernel::net::descriptor::open_stored;
    use crate::kernel::net::tcp::StdListener;
    use crate::kernel::net::udp::StdUdpSocket;
    use crate::stand_ins::stubs::UnixListener;

    #[non_exhaustive]
    pub struct ListenFd;

    impl ListenFd {
        pub const fn from_env() -> Self {
            Self
        }

        pub fn take_tcp_listener(&mut self, place: usize) -> Result<Option<StdListener>> {
            Ok(open_stored(place, Protocol::Tcp)?.map(StdListener))
        }

        pub fn take_udp_socket(&mut self, place: usize) -> Result<Option<StdUdpSocket>> {
            Ok(open_stored(place, Protocol::Udp)?.map(StdUdpSocket))
        }

        pub const fn take_unix_listener(&mut self, _: usize) -> Result<Option<UnixListener>> {
            Ok(None)
        }
    }
}
