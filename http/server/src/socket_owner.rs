//! Finds the user that owns the client's end of a local connection.
//!
//! Linux lists the owner of each TCP socket in `/proc`. On other systems, and in a sandbox without these tables, the
//! user of a TCP connection is unknown.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

use lictor_core::registrations::LocalUser;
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

fn search_tables(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    // An IPv6 socket can hold an IPv4 connection, so the addresses do not determine the table.
    let tables = TABLES.iter().filter_map(|path| File::open(path).ok());
    let mut rows = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    rows.find_map(|row| owner_in_row(&row, client, server))
}

/// Returns the user ID in a row of a socket table, if the row describes an open socket from `client` to `server`.
fn owner_in_row(row: &str, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let is_at = |field: &str, address: SocketAddr| {
        parse_address(field) == Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
    };
    let mut fields = row.split_whitespace().skip(1);
    if !is_at(fields.next()?, client) || !is_at(fields.next()?, server) {
        return None;
    }

    let id = fields.nth(4)?;
    let inode = fields.nth(1)?;
    // A socket that its process has closed has no inode, and may be listed as root's.
    if inode == "0" { None } else { id.parse().ok() }
}

/// Parses an address such as `0100007F:2134`. The IP address consists of 32-bit words in the machine's byte order.
fn parse_address(field: &str) -> Option<SocketAddr> {
    let (words, port) = field.split_once(':')?;
    let mut octets = [0; 16];
    for (at, chunk) in octets.chunks_mut(4).take(words.len() / 8).enumerate() {
        let word = u32::from_str_radix(words.get(at * 8..at * 8 + 8)?, 16).ok()?;
        chunk.copy_from_slice(&word.to_ne_bytes());
    }
    let ip = match words.len() {
        8 => IpAddr::from(*octets.first_chunk::<4>()?),
        32 => IpAddr::from(octets).to_canonical(),
        _ => return None,
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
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
