//! The syslog settings, message format and socket. `console.rs` queues the messages.

use std::io::{self, Write as _};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::{Path, PathBuf};

use lictor_core::log_text::truncate;
use rustix::io::Errno;
use tracing::Level;

use super::json_line::json_line;
use crate::settings::PartialConfig;
use crate::support::line::one_line;

/// The names of the facilities with their codes (RFC 5424, section 6.2.1).
#[rustfmt::skip]
const FACILITIES: [(&str, u8); 20] = [
    ("KERN", 0), ("USER", 1), ("MAIL", 2), ("DAEMON", 3), ("AUTH", 4), ("SYSLOG", 5), ("LPR", 6), ("NEWS", 7), ("UUCP", 8),
    ("CRON", 9), ("AUTHPRIV", 10), ("FTP", 11), ("LOCAL0", 16), ("LOCAL1", 17), ("LOCAL2", 18), ("LOCAL3", 19), ("LOCAL4", 20),
    ("LOCAL5", 21), ("LOCAL6", 22), ("LOCAL7", 23),
];

/// The maximum length of a message's text in bytes. Common syslog daemons accept 8 KiB, including the header and any
/// escapes.
const TEXT_BYTES: usize = 4 << 10;

/// The validated settings for syslog.
#[derive(Clone, Debug)]
pub(crate) struct Syslog {
    pub(super) socket: PathBuf,
    facility: u8,
}

impl Syslog {
    /// Returns the settings, or `None` if syslog is disabled. Fails if the facility is unknown.
    pub(crate) fn of(config: &PartialConfig) -> Result<Option<Self>, String> {
        if !config.enable_syslog()? {
            return Ok(None);
        }
        let name = config.syslog_facility()?;
        let Some(&(_, facility)) = FACILITIES.iter().find(|(known, _)| known.eq_ignore_ascii_case(&name)) else {
            let names = FACILITIES.map(|(known, _)| known).join(", ");
            return Err(format!("syslog_facility {name:?} is unknown: use one of {names}"));
        };
        Ok(Some(Self { socket: config.syslog_socket()?.into(), facility }))
    }

    /// Formats one message. The daemon adds the time and the host name.
    pub(super) fn message(&self, level: Level, text: &str) -> String {
        // Use the same severities as Consul, because existing filter rules rely on them.
        let severity = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 5,
            Level::DEBUG => 6,
            Level::TRACE => 7,
        };
        let text = truncate(text, TEXT_BYTES);
        let line = json_line(level, &text).unwrap_or_else(|| one_line(&text).into_owned());
        format!("<{}>lictor[{}]: {}", self.facility * 8 + severity, std::process::id(), line.trim_end())
    }
}

/// A sender for a syslog daemon that listens on a datagram or stream socket. The daemon may start late or restart.
pub(super) struct Socket {
    datagrams: UnixDatagram,
    stream: Option<UnixStream>,
}

impl Socket {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { datagrams: UnixDatagram::unbound()?, stream: None })
    }

    /// Sends one message to the socket at `path`. Blocks while the daemon does not read.
    pub(super) fn send(&mut self, message: &str, path: &Path) -> io::Result<()> {
        let write_line = |stream: &mut UnixStream| stream.write_all(format!("{message}\n").as_bytes());
        if self.stream.as_mut().is_some_and(|stream| write_line(stream).is_ok()) {
            return Ok(());
        }
        self.stream = None;
        match self.datagrams.send_to(message.as_bytes(), path) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::PROTOTYPE) => {
                write_line(self.stream.insert(UnixStream::connect(path)?))
            }
            sent => sent.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Shutdown;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn stream_socket_gets_lines_and_is_reconnected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let daemon = UnixListener::bind(&path).unwrap();
        let mut socket = Socket::new().unwrap();
        for _ in 0..2 {
            socket.send("a", &path).unwrap();
            socket.send("b", &path).unwrap();
            let (connection, _) = daemon.accept().unwrap();
            connection.shutdown(Shutdown::Both).unwrap();
            assert_eq!(io::read_to_string(connection).unwrap(), "a\nb\n");
        }
    }
}
