//! Finds the user that owns the client's end of a local connection.
//!
//! Linux lists the owner of each TCP socket in `/proc`. On other systems, and in a sandbox without these tables, the
//! user of a TCP connection is unknown.

use std::fs::{self, File};
use std::net::SocketAddr;

use lictor_core::registrations::LocalUser;
use procfs_core::net::TcpNetEntries;
use procfs_core::{ExplicitSystemInfo, FromReadSI as _};
use tokio::sync::Semaphore;

const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// The number of searches for a socket. The kernel may skip rows if sockets close while a table is being read.
const ATTEMPTS: usize = 3;

/// The permit to search the tables. A search blocks a thread, and takes longer the more sockets the machine has.
static SEARCH: Semaphore = Semaphore::const_new(1);

/// The evidence for the user of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owner {
    /// The connection comes from the agent's own process.
    Process,
    /// The user ID that a Unix socket has reported.
    Id(u32),
    /// The ends of a TCP connection within this machine.
    Tcp {
        client: SocketAddr,
        server: SocketAddr,
    },
    Unknown,
}

impl Owner {
    /// Returns the user of the connection.
    pub(crate) async fn user(self) -> LocalUser {
        let id = match self {
            Self::Process => return LocalUser::Own,
            Self::Id(id) => Some(id),
            Self::Tcp { client, server } => {
                let permit = SEARCH.acquire().await;
                let search = move || {
                    let _permit = permit;
                    (0..ATTEMPTS).find_map(|_| search_tables(client, server))
                };
                tokio::task::spawn_blocking(search).await.ok().flatten()
            }
            Self::Unknown => None,
        };
        match id {
            Some(id) if id != 0 && id != rustix::process::geteuid().as_raw() => LocalUser::Other,
            Some(id) if !may_be_unmapped(id) => LocalUser::Own,
            _ => LocalUser::Unknown,
        }
    }
}

/// Returns whether the kernel reports `id` for all users from outside the agent's user namespace.
fn may_be_unmapped(id: u32) -> bool {
    let overflow = fs::read_to_string("/proc/sys/kernel/overflowuid").ok().and_then(|text| text.trim().parse().ok());
    let maps_all = |map: String| map.split_whitespace().eq(["0", "0", "4294967295"]);
    id == overflow.unwrap_or(65_534) && !fs::read_to_string("/proc/self/uid_map").is_ok_and(maps_all)
}

/// Returns the user ID of the open socket from `client` to `server`.
fn search_tables(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    // The parser of socket tables needs only the byte order.
    let is_little_endian = cfg!(target_endian = "little");
    let system = ExplicitSystemInfo { boot_time_secs: 0, ticks_per_second: 0, page_size: 0, is_little_endian };
    let parse = |path| TcpNetEntries::from_read(File::open(path).ok()?, &system).ok();
    let plain = |address: SocketAddr| (address.ip().to_canonical(), address.port());

    // An IPv6 socket can hold an IPv4 connection, so the addresses do not determine the table.
    let mut sockets = TABLES.into_iter().filter_map(parse).flat_map(|table| table.0);
    let socket = sockets.find(|socket| {
        // A socket that its process has closed has no inode, and may be listed as root's.
        socket.inode != 0
            && plain(socket.local_address) == plain(client)
            && plain(socket.remote_address) == plain(server)
    })?;
    Some(socket.uid)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn owner_is_known_only_while_the_client_holds_its_socket() {
        for (listen, connect) in [("127.0.0.1", "127.0.0.1"), ("127.0.0.1", "::ffff:127.0.0.1"), ("::1", "::1")] {
            let listener = TcpListener::bind((listen, 0));
            let ends = listener.and_then(|listener| {
                let stream = TcpStream::connect((connect, listener.local_addr()?.port()))?;
                Ok((stream, listener.accept()?))
            });
            let Ok((stream, (accepted, client))) = ends else {
                assert!(connect.contains(':'), "only IPv6 may be unavailable");
                continue;
            };

            let owner = Owner::Tcp { client, server: accepted.local_addr().unwrap() };
            assert_eq!(owner.user().await, LocalUser::Own, "{connect}");
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(owner.user().await, LocalUser::Own, "{connect}");
            drop(stream);
            assert_eq!(owner.user().await, LocalUser::Unknown, "{connect}");
        }
    }

    #[tokio::test]
    async fn only_root_and_the_own_user_count_as_own() {
        let other = rustix::process::geteuid().as_raw() + 1;
        assert_eq!(Owner::Id(0).user().await, LocalUser::Own);
        assert_eq!(Owner::Id(other).user().await, LocalUser::Other);
        assert_eq!(Owner::Unknown.user().await, LocalUser::Unknown);
    }
}
