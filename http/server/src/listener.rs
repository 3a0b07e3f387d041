//! Listeners for TCP, Unix sockets and in-process pipes, with an optional handshake such as TLS.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, duplex};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixSocket, UnixStream};
use tokio::sync::{Mutex, mpsc};
use tokio_util::either::Either;
use tracing::{info, warn};

use crate::client::Client;
use crate::write_timeout::WriteTimeout;

/// The buffer size of an in-process connection.
const PIPE_BYTES: usize = 64 << 10;

/// The length of the accept queue.
const BACKLOG: u32 = 4096;

/// A bidirectional byte stream to a client.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A type-erased stream.
pub type BoxedStream = Box<dyn Stream>;

/// A function that performs a handshake, such as TLS, at the start of each connection. The function must enforce its
/// own timeout.
pub type Handshake = Arc<dyn Fn(BoxedStream) -> Pin<Box<dyn Future<Output = Secured> + Send>> + Send + Sync>;

/// The result of a [`Handshake`]. `Ok` holds the stream on which to serve HTTP, or `None` if the client disconnected.
/// `Err` holds the reason for rejecting the client, which is logged.
pub type Secured = Result<Option<BoxedStream>, String>;

/// An accepted stream. Most clients use plain TCP, so that case is not boxed and needs no dynamic dispatch.
pub(crate) type Accepted = Either<WriteTimeout<TcpStream>, BoxedStream>;

/// A source of HTTP connections: a TCP socket, a Unix socket or an in-process channel.
pub struct Listener {
    socket: Socket,
    pub(crate) handshake: Option<Handshake>,
}

enum Socket {
    Tcp(TcpListener),
    /// A Unix socket. Its file is removed when the listener is dropped.
    Unix(UnixListener, SocketFile),
    /// A channel of in-process connections.
    Within(Mutex<mpsc::Receiver<DuplexStream>>),
}

/// A handle that opens connections to an in-process listener.
#[derive(Clone, Debug)]
pub struct Connector(mpsc::Sender<DuplexStream>);

impl Connector {
    /// Opens an in-process connection to the listener.
    ///
    /// # Errors
    /// Fails if the listener has been dropped.
    pub async fn connect(&self) -> io::Result<DuplexStream> {
        let (ours, theirs) = duplex(PIPE_BYTES);
        self.0.send(theirs).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(ours)
    }
}

/// Returns an in-process listener and its connector.
#[must_use]
pub fn within_process() -> (Listener, Connector) {
    let (connector, accepted) = mpsc::channel(1);
    (Listener { socket: Socket::Within(Mutex::new(accepted)), handshake: None }, Connector(connector))
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self { socket: Socket::Tcp(listener), handshake: None }
    }
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.socket {
            Socket::Tcp(listener) => listener.fmt(f),
            Socket::Unix(_, file) => file.fmt(f),
            Socket::Within(_) => f.write_str("Within"),
        }
    }
}

impl Listener {
    /// Makes the listener run `handshake` at the start of each connection.
    #[must_use]
    pub fn with_handshake(self, handshake: Handshake) -> Self {
        Self { handshake: Some(handshake), ..self }
    }

    /// Takes over a Unix socket that is bound to `path`. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the socket's file does not exist, or if the socket cannot be registered with the runtime.
    pub fn from_unix(listener: std::os::unix::net::UnixListener, path: &Path) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let socket = Socket::Unix(UnixListener::from_std(listener)?, SocketFile::new(path)?);
        Ok(Self { socket, handshake: None })
    }

    /// Duplicates the socket's descriptor, so that another process can take the socket over. Returns `None` for an
    /// in-process listener.
    ///
    /// # Errors
    /// Fails if the process has no free descriptor.
    pub fn duplicate(&self) -> io::Result<Option<OwnedFd>> {
        match &self.socket {
            Socket::Tcp(listener) => listener.as_fd().try_clone_to_owned().map(Some),
            Socket::Unix(listener, _) => listener.as_fd().try_clone_to_owned().map(Some),
            Socket::Within(_) => Ok(None),
        }
    }

    /// Closes the listener, but leaves a Unix socket's file for the process that takes the socket over.
    pub(crate) fn close_keeping_file(mut self) {
        if let Socket::Unix(_, file) = &mut self.socket {
            file.is_kept = true;
        }
    }

    /// Returns whether only this process can connect.
    pub(crate) fn is_within_process(&self) -> bool {
        matches!(self.socket, Socket::Within(_))
    }

    /// Accepts a connection. Its writes fail if the client reads nothing for `stall`.
    pub(crate) async fn accept(&self, stall: Duration) -> io::Result<(Accepted, Client)> {
        match &self.socket {
            Socket::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // Without `TCP_NODELAY`, small responses wait for the client's delayed ACK. An error means that the
                // connection is already closed, which the server detects when it serves the connection.
                let _ = stream.set_nodelay(true);
                let to = stream.local_addr().ok().map(|to| to.ip());
                Ok((Either::Left(WriteTimeout::for_socket(stream, stall)), Client::of_tcp(from, to)))
            }
            Socket::Unix(listener, file) => {
                let (stream, _) = listener.accept().await?;
                let stream = WriteTimeout::for_socket(stream, stall);
                Ok((Either::Right(Box::new(stream)), Client::of_unix(file.path.display().to_string())))
            }
            Socket::Within(accepted) => match accepted.lock().await.recv().await {
                Some(stream) => {
                    let stream = WriteTimeout::for_pipe(stream, stall);
                    Ok((Either::Right(Box::new(stream)), Client::of_unix("this process".to_owned())))
                }
                // All connectors have been dropped.
                None => std::future::pending().await,
            },
        }
    }
}

/// Opens a TCP listener.
///
/// # Errors
/// Fails if the address is in use or does not belong to this machine. The message includes the address.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let open = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    open().map_err(|error| io::Error::new(error.kind(), format!("cannot serve HTTP on {address}: {error}")))
}

/// The owner and mode of a socket file. A field that is `None` keeps the system's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SocketPermissions {
    /// The user ID of the socket file's owner.
    pub user: Option<u32>,
    /// The group ID of the socket file.
    pub group: Option<u32>,
    /// The permission bits of the socket file.
    pub mode: Option<u32>,
}

/// Opens a listener on a Unix socket, replacing a stale socket file. Must be called within a tokio runtime.
///
/// # Errors
/// Fails if another process listens on the path, the existing file is not a socket, or the permissions cannot be set. The message includes
/// the path.
pub fn listen_unix(path: &Path, permissions: SocketPermissions) -> io::Result<Listener> {
    let open = || {
        remove_stale(path)?;
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let file = SocketFile::new(path)?;
        // Clients cannot connect before `listen`, so the socket is never reachable with the wrong permissions.
        if permissions.user.is_some() || permissions.group.is_some() {
            chown(path, permissions.user, permissions.group)?;
        }
        if let Some(mode) = permissions.mode {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
        }
        Ok(Listener { socket: Socket::Unix(socket.listen(BACKLOG)?, file), handshake: None })
    };
    open().map_err(|error: io::Error| {
        io::Error::new(error.kind(), format!("cannot serve HTTP on unix://{}: {error}", path.display()))
    })
}

/// Removes a stale socket file, that is, one on which no process listens. Fails if the socket is in use or the file is
/// not a socket.
fn remove_stale(path: &Path) -> io::Result<()> {
    let found = match std::fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if !found.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path already exists and is not a socket"));
    }
    // The kernel immediately refuses connections to a stale socket. A connection that is still pending therefore has a
    // listener.
    match UnixStream::connect(path).now_or_never() {
        Some(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            info!("http: replacing the socket file {}, because no process is listening on it", path.display());
            std::fs::remove_file(path)
        }
        Some(Err(error)) => Err(error),
        Some(Ok(_)) | None => {
            Err(io::Error::new(io::ErrorKind::AddrInUse, "another process is listening on this socket"))
        }
    }
}

/// The file of a bound Unix socket. Dropping this value removes the file, unless another file has replaced it.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    /// The file's device and inode numbers.
    id: (u64, u64),
    /// Whether the file outlives this value.
    is_kept: bool,
}

impl SocketFile {
    fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), id: file_id(path)?, is_kept: false })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if !self.is_kept
            && file_id(&self.path).is_ok_and(|id| id == self.id)
            && let Err(error) = std::fs::remove_file(&self.path)
        {
            warn!("http: cannot remove the socket {}: {error}", self.path.display());
        }
    }
}

fn file_id(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_stale_socket_files_are_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("http.sock");
        let listen = || listen_unix(&path, SocketPermissions { mode: Some(0o600), ..Default::default() });
        let refused = || listen().unwrap_err().to_string();
        // The standard library's listener leaves its socket file behind when dropped.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let listener = listen().unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(refused().ends_with("http.sock: another process is listening on this socket"), "{}", refused());
        drop(listener);
        assert!(!path.exists(), "the file is removed with its listener");
        std::fs::write(&path, "precious").unwrap();
        assert!(refused().ends_with("the path already exists and is not a socket"), "{}", refused());
        assert_eq!(std::fs::read(&path).unwrap(), b"precious");
    }

    #[tokio::test]
    async fn dropping_a_listener_keeps_a_replaced_socket_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("http.sock");
        let listen = || listen_unix(&path, SocketPermissions::default()).unwrap();
        let first = listen();
        std::fs::rename(&path, directory.path().join("moved")).unwrap();
        let second = listen();
        drop(first);
        assert!(path.exists());
        drop(second);
        assert!(!path.exists());
    }
}
