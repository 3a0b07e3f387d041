//! A process's references to sockets, and systemd's descriptor store.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::sync::OnceLock;

use rustix::fs::{MemfdFlags, fstat, memfd_create};

use super::{Kind, Protocol, SocketId};
use crate::kernel::process::Pid;
use crate::kernel::world::{self, World};

/// A reference to a socket. The socket closes with its last reference.
#[derive(Debug)]
pub struct Descriptor {
    pub(super) socket: SocketId,
    number: u64,
    pid: Pid,
    /// An empty real file that stands for the socket where the agent needs an `OwnedFd`. A duplicate of that file does not
    /// keep the socket open.
    name: OnceLock<OwnedFd>,
}

fn inode(file: BorrowedFd<'_>) -> u64 {
    fstat(file).expect("an open file should have an inode").st_ino
}

impl Descriptor {
    /// Gives the running process the reference that `open` returns, unless the process has no free descriptor.
    pub(super) fn new(open: impl FnOnce(&mut World) -> io::Result<SocketId>) -> io::Result<Self> {
        world::with(|world| {
            let number = world.next_descriptor()?;
            let socket = open(world)?;
            world.process().sockets.insert(number, socket);
            Ok(Self { socket, number, pid: world::pid(), name: OnceLock::new() })
        })
    }

    /// Gives the running process another reference to `socket`.
    fn share(socket: SocketId) -> io::Result<Self> {
        Self::new(|world| {
            world.socket(socket).references += 1;
            Ok(socket)
        })
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Self::share(self.socket)
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        world::with(|world| world.socket(self.socket).local)
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        let create = || {
            let file = memfd_create("socket", MemfdFlags::CLOEXEC).expect("the real process should have descriptors");
            world::with(|world| world.network.named.insert(inode(file.as_fd()), self.socket));
            file
        };
        self.name.get_or_init(create).as_fd()
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        world::with(|world| {
            if let Some(socket) = world.processes[self.pid.0].sockets.remove(&self.number) {
                world.release_socket(socket);
            }
        });
    }
}

/// Implements what all types of socket have in common. Each type wraps a [`Descriptor`].
macro_rules! socket_types {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name(pub(crate) $crate::kernel::net::descriptor::Descriptor);

        #[expect(missing_docs, reason = "the methods are those of the original")]
        impl $name {
            pub fn local_addr(&self) -> std::io::Result<std::net::SocketAddr> {
                Ok(self.0.local_addr())
            }

            pub fn try_clone(&self) -> std::io::Result<Self> {
                self.0.try_clone().map(Self)
            }

            /// Has no effect, because only the async types can wait.
            pub const fn set_nonblocking(&self, _: bool) -> std::io::Result<()> {
                Ok(())
            }
        }

        impl AsRef<$crate::kernel::net::descriptor::Descriptor> for $name {
            fn as_ref(&self) -> &$crate::kernel::net::descriptor::Descriptor {
                &self.0
            }
        }

        impl std::os::fd::AsFd for $name {
            fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
                self.0.as_fd()
            }
        }

        impl From<$name> for std::os::fd::OwnedFd {
            fn from(socket: $name) -> Self {
                socket.0.as_fd().try_clone_to_owned().expect("the real process should have descriptors")
            }
        }
    )*};
}
pub(super) use socket_types;

/// Adds sockets to the descriptor store of the running process's host.
pub(crate) fn store(name: &str, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    world::with(|world| {
        for socket in sockets {
            let id = world.network.named[&inode(*socket)];
            let open = world.network.sockets.get_mut(&id).ok_or_else(|| super::error(libc::EBADF))?;
            open.references += 1;
            world.here().stored_sockets.push((name.to_owned(), id));
        }
        Ok(())
    })
}

/// Removes the sockets with this name from the descriptor store.
pub(crate) fn remove_from_store(name: &str) {
    world::with(|world| {
        let removed: Vec<_> = world.here().stored_sockets.extract_if(.., |(own, _)| own == name).collect();
        for (_, socket) in removed {
            world.release_socket(socket);
        }
    });
}

/// Returns the name of each socket in the descriptor store.
pub(crate) fn stored_names() -> Vec<String> {
    world::with(|world| world.here().stored_sockets.iter().map(|(name, _)| name.clone()).collect())
}

/// Opens the socket at `place` in the descriptor store, if it uses `protocol`.
pub(crate) fn open_stored(place: usize, protocol: Protocol) -> io::Result<Option<Descriptor>> {
    let found = world::with(|world| {
        let id = world.here().stored_sockets.get(place)?.1;
        let is_udp = matches!(world.socket(id).kind, Kind::Udp { .. });
        (is_udp == (protocol == Protocol::Udp)).then_some(id)
    });
    found.map(Descriptor::share).transpose()
}
