//! Passes the HTTP and DNS sockets to the agent's next run, through systemd's descriptor store.
//!
//! The sockets are in the store only during a restart. An agent that has crashed or cannot start therefore refuses
//! connections, and its clients can turn to another agent. For the same reason, the ports for other agents are never
//! stored: a refused connection makes an agent choose another server at once.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use lictor_http::listener::SocketPermissions;
use listenfd::ListenFd;
use sd_notify::NotifyState;
use tracing::{info, warn};

use crate::ipv6_only;
use crate::plan::{Address, Plan};

/// The start of the name under which the agent stores its sockets. Later releases must recognize it.
const NAME_PREFIX: &str = "lictor-sockets";

/// How long the agent waits for systemd to close a socket that the configuration no longer uses, and how often it looks.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_POLL: Duration = Duration::from_millis(5);

/// Returns the name for the stored sockets. The name records `unix_sockets`, because a socket's file would otherwise keep
/// a permission that has been removed from the configuration.
fn store_name(permissions: SocketPermissions) -> String {
    let SocketPermissions { user, group, mode } = permissions;
    let [user, group, mode] = [user, group, mode].map(|number| number.map_or_default(|it| it.to_string()));
    format!("{NAME_PREFIX}.{user}.{group}.{mode}")
}

/// Hands `sockets` to systemd, which passes them to the next run. This may block.
pub(crate) fn store(sockets: &[OwnedFd], permissions: SocketPermissions) {
    if sockets.is_empty() {
        return;
    }
    let name = store_name(permissions);
    let descriptors: Vec<_> = sockets.iter().map(OwnedFd::as_fd).collect();
    if let Err(error) = sd_notify::notify_with_fds(&[NotifyState::FdStore, NotifyState::FdName(&name)], &descriptors) {
        warn!("agent: cannot pass the sockets to systemd, so connections are refused during the restart: {error}");
    }
}

/// The sockets of the previous run. Dropping this value closes the remaining ones, and removes all from the store.
#[derive(Debug, Default)]
pub(crate) struct Inherited {
    /// The names under which the store still holds the sockets.
    names: Vec<String>,
    tcp: Vec<(SocketAddr, TcpListener)>,
    udp: Vec<(SocketAddr, UdpSocket)>,
    unix: Vec<(PathBuf, UnixListener)>,
}

impl Inherited {
    /// Takes the sockets that systemd has passed to this process. Descriptors with other names are ignored. This changes
    /// the environment, so it must run before the process starts a thread.
    pub(crate) fn from_environment() -> Self {
        let mut inherited = Self::default();
        let Ok(passed) = sd_notify::listen_fds_with_names() else { return inherited };
        let names = passed.map(|(_, name)| name).enumerate();
        let own: Vec<_> = names.filter(|(_, name)| name.starts_with(NAME_PREFIX)).collect();
        if own.is_empty() {
            return inherited;
        }

        let mut descriptors = ListenFd::from_env();
        for (at, name) in own {
            if let Ok(Some(listener)) = descriptors.take_tcp_listener(at) {
                inherited.tcp.extend(listener.local_addr().ok().map(|address| (address, listener)));
            } else if let Ok(Some(socket)) = descriptors.take_udp_socket(at) {
                inherited.udp.extend(socket.local_addr().ok().map(|address| (address, socket)));
            } else if let Ok(Some(listener)) = descriptors.take_unix_listener(at) {
                let path = listener.local_addr().ok().and_then(|address| address.as_pathname().map(Path::to_owned));
                inherited.unix.extend(path.map(|path| (path, listener)));
            }
            if !inherited.names.contains(&name) {
                inherited.names.push(name);
            }
        }
        inherited
    }

    /// Removes the sockets from the store, and closes those that `plan` does not use. Blocks until their addresses are
    /// free, because a new address may overlap with an old one.
    pub(crate) fn keep_only_for(&mut self, plan: &Plan) {
        let has_same_permissions = self.names == [store_name(plan.unix_sockets)];
        self.leave_store();
        let serves_http = |address: Address| plan.http.contains(&address) || plan.https.contains(&address);

        let is_outdated = |path: &Path| !has_same_permissions || !serves_http(Address::Unix(path.to_owned()));
        for (path, _) in self.unix.extract_if(.., |(path, _)| !is_socket(path) || is_outdated(path)) {
            // Without its file, the old socket cannot get in the way of a new one.
            if is_socket(&path)
                && let Err(error) = fs::remove_file(&path)
            {
                warn!("agent: cannot remove the socket {}: {error}", path.display());
            }
        }

        // A socket on `::` cannot start or stop serving IPv4.
        let before: Vec<_> = self.tcp.iter().map(|(address, _)| *address).collect();
        let was_ipv6_only = |address: SocketAddr| ipv6_only::is_needed(address, before.iter().copied());
        let has_same_families = |address: SocketAddr| was_ipv6_only(address) == plan.is_ipv6_only(address);

        // A DNS address needs both of its sockets.
        let has_pair = |address: &SocketAddr| {
            holds(&self.tcp, *address) && holds(&self.udp, *address) && has_same_families(*address)
        };
        let dns: Vec<_> = plan.dns.addresses.iter().copied().filter(has_pair).collect();
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let is_used = |address: SocketAddr| {
            dns.contains(&address) || serves_http(Address::Tcp(address)) && has_same_families(address)
        };
        for (address, listener) in self.tcp.extract_if(.., |(address, _)| !is_used(*address)) {
            info!("agent: closing the previous run's socket on {address}");
            drop(listener);
            let bind = if was_ipv6_only(address) { ipv6_only::tcp } else { TcpListener::bind };
            wait_until_free(deadline, || bind(address));
        }
        for (address, socket) in self.udp.extract_if(.., |(address, _)| !dns.contains(address)) {
            drop(socket);
            let bind = if was_ipv6_only(address) { ipv6_only::udp } else { UdpSocket::bind };
            wait_until_free(deadline, || bind(address));
        }
    }

    /// Takes the TCP listener for `address`, if there is one.
    pub(crate) fn take_tcp(&mut self, address: SocketAddr) -> Option<TcpListener> {
        take(&mut self.tcp, &address)
    }

    /// Takes the UDP socket for `address`, if there is one.
    pub(crate) fn take_udp(&mut self, address: SocketAddr) -> Option<UdpSocket> {
        take(&mut self.udp, &address)
    }

    /// Takes the Unix socket for `path`, if there is one.
    pub(crate) fn take_unix(&mut self, path: &Path) -> Option<UnixListener> {
        take(&mut self.unix, &path.to_owned())
    }

    fn leave_store(&mut self) {
        for name in self.names.drain(..) {
            if let Err(error) = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(&name)]) {
                warn!("agent: cannot remove the previous run's sockets from systemd's store: {error}");
            }
        }
    }
}

impl Drop for Inherited {
    fn drop(&mut self) {
        self.leave_store();
    }
}

fn holds<S>(sockets: &[(SocketAddr, S)], address: SocketAddr) -> bool {
    sockets.iter().any(|(bound, _)| *bound == address)
}

fn take<A: PartialEq, S>(sockets: &mut Vec<(A, S)>, address: &A) -> Option<S> {
    let at = sockets.iter().position(|(bound, _)| bound == address)?;
    Some(sockets.swap_remove(at).1)
}

fn is_socket(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket())
}

/// Waits until `bind` no longer finds its address in use. systemd closes its descriptors in the background.
fn wait_until_free<S>(deadline: Instant, bind: impl Fn() -> io::Result<S>) {
    while bind().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) && Instant::now() < deadline {
        thread::sleep(CLOSE_POLL);
    }
}
