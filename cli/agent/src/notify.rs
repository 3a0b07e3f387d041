//! Reports the agent's state to systemd, for units with `Type=notify`.

use std::ffi::{OsStr, OsString};
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use sd_notify::NotifyState;
use tracing::warn;

/// The timeout for sending a notification to systemd, which may be busy during boot. The timeout is short because the
/// agent cannot handle signals while it waits.
const TIMEOUT: Duration = Duration::from_millis(200);

/// An agent state that is reported to systemd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The agent is serving requests, after startup or a reload.
    Ready,
    Reloading,
    Stopping,
}

/// Returns the address at which systemd receives notifications, or `None` if systemd does not supervise the agent.
pub(crate) fn socket() -> Option<OsString> {
    std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
}

/// Sends the state to systemd if `NOTIFY_SOCKET` is set.
pub(crate) fn report(state: State) {
    let Some(socket) = socket() else { return };
    if let Err(error) = send(&socket, state) {
        warn!("agent: cannot report the state {state:?} to systemd: {error}");
    }
}

fn send(socket: &OsStr, state: State) -> io::Result<()> {
    let text = match state {
        State::Ready => format!("{}\n", NotifyState::Ready),
        State::Reloading => format!("{}\n{}\n", NotifyState::Reloading, NotifyState::monotonic_usec_now()?),
        State::Stopping => format!("{}\n", NotifyState::Stopping),
    };
    let address = match socket.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(TIMEOUT))?;
    sender.send_to_addr(text.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_reach_the_socket() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        for (state, begin) in [(State::Ready, "READY=1\n"), (State::Reloading, "RELOADING=1\nMONOTONIC_USEC=")] {
            send(path.as_os_str(), state).unwrap();
            let mut buffer = [0; 100];
            let length = socket.recv(&mut buffer).unwrap();
            assert!(std::str::from_utf8(&buffer[..length]).unwrap().starts_with(begin));
        }
        assert!(send(OsStr::new("/nosuch/socket"), State::Stopping).is_err());
    }

    #[test]
    fn unread_socket_does_not_block() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let _socket = UnixDatagram::bind(&path).unwrap();
        let refused = std::iter::repeat_with(|| send(path.as_os_str(), State::Ready)).find_map(Result::err);
        assert_eq!(refused.unwrap().kind(), io::ErrorKind::WouldBlock);
    }
}
