//! Tells a peer that does not read from one that is gone.
//!
//! `TCP_USER_TIMEOUT` ends a connection whose bytes stay unacknowledged, and just as well one whose receive window stays closed (tcp(7)). A
//! busy agent closes its window on purpose, and its system still answers the probes of that window. For as long as it does, the
//! connection has a longer timeout.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;
use nix::{getsockopt_impl, libc};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::UNACKNOWLEDGED;

/// Longest time for which a peer may read nothing. Probes of its window are ever further apart, so that a partition which begins
/// meanwhile may not be noticed earlier.
const UNREAD: Duration = Duration::from_secs(60);

/// Time between two looks at a connection that sends.
const INTERVAL: Duration = Duration::from_secs(1);

/// Number of looks after the last write. The first probe leaves some time after the window has closed.
const LOOKS: u8 = 4;

/// The first fields of `struct tcp_info`: state, congestion state, retransmissions, unanswered probes, and backoff.
type Counters = [u8; 5];

/// The socket option `TCP_INFO`.
#[derive(Clone, Copy)]
struct TcpInfo;

getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, Counters, GetStruct<Counters>);

/// Returns whether TCP waits for a peer that is there: it backs off, and nothing is lost. One probe may be on its way.
fn is_window_closed([_, _, retransmissions, probes, backoff]: Counters) -> bool {
    backoff > 0 && retransmissions == 0 && probes <= 1
}

/// Connection whose timeout follows the peer's window, as long as one task waits for a read or a write.
pub(super) struct WatchedStream {
    stream: TcpStream,
    looks: Interval,
    /// Looks that are left. An idle connection has no timer.
    left: u8,
    timeout: Duration,
}

impl WatchedStream {
    /// Watches a connection that was [prepared](super::prepare).
    pub(super) fn new(stream: TcpStream) -> Self {
        let mut looks = interval(INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { stream, looks, left: 0, timeout: UNACKNOWLEDGED }
    }

    /// Adapts the timeout, if a look is due. Where the system does not tell, it stays the short one.
    fn maybe_look(&mut self, cx: &mut Context<'_>) {
        while self.left > 0 && self.looks.poll_tick(cx).is_ready() {
            let is_closed = getsockopt(&self.stream, TcpInfo).is_ok_and(is_window_closed);
            let (timeout, left) = if is_closed { (UNREAD, LOOKS) } else { (UNACKNOWLEDGED, self.left - 1) };
            self.left = left;
            if timeout != self.timeout && SockRef::from(&self.stream).set_tcp_user_timeout(Some(timeout)).is_ok() {
                self.timeout = timeout;
            }
        }
    }

    /// Returns the socket for a write, which may close the window.
    fn for_write(&mut self, cx: &mut Context<'_>) -> Pin<&mut TcpStream> {
        self.left = LOOKS;
        self.maybe_look(cx);
        Pin::new(&mut self.stream)
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.maybe_look(cx);
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.for_write(cx).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.for_write(cx).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use socket2::SockFilter;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::time::{sleep, timeout};

    use super::*;

    async fn pair() -> (WatchedStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        crate::tcp::prepare(&stream);
        (WatchedStream::new(stream), listener.accept().await.unwrap().0)
    }

    /// Sends so many bytes, and waits for an answer.
    async fn send(stream: &mut WatchedStream, count: usize) -> io::Result<u8> {
        stream.write_all(&vec![7; count]).await?;
        stream.read_u8().await
    }

    #[tokio::test]
    async fn reader_that_pauses_gets_everything() {
        let transfer = async |count| {
            let (mut sender, mut reader) = pair().await;
            let read = async {
                sleep(UNACKNOWLEDGED * 2).await;
                reader.read_exact(&mut vec![0; count]).await?;
                reader.write_u8(1).await
            };
            tokio::try_join!(send(&mut sender, count), read).unwrap();
            assert!(timeout(INTERVAL * 2, sender.read_u8()).await.is_err());
            assert_eq!(SockRef::from(&sender.stream).tcp_user_timeout().unwrap(), Some(UNACKNOWLEDGED));
        };
        // The sender's buffer takes the smaller one whole, so that no write waits.
        tokio::join!(transfer(400 << 10), transfer(32 << 20));
    }

    #[tokio::test]
    async fn peer_that_vanishes_is_given_up_soon() {
        let vanish = async |is_paused| {
            let (mut sender, reader) = pair().await;
            if is_paused {
                assert!(timeout(INTERVAL * 5 / 4, send(&mut sender, 32 << 20)).await.is_err());
            }
            // A filter that accepts no packet, as behind a partition.
            let nothing = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
            let attached = SockRef::from(&reader).attach_filter(&[nothing]);
            // Some kernels let only root filter a TCP socket.
            assert!(attached.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::PermissionDenied));
            let Some(()) = lictor_test_require::require("socket-filters", attached) else { return };
            let end = timeout(UNREAD / 2, send(&mut sender, 100)).await.expect("the connection is still open");
            assert_eq!(end.unwrap_err().kind(), io::ErrorKind::TimedOut);
        };
        tokio::join!(vanish(false), vanish(true));
    }
}
