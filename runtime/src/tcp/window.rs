//! Detects whether the peer of an outbound connection is unreachable or has only paused reading.
//!
//! `TCP_USER_TIMEOUT` closes a connection if sent bytes remain unacknowledged. It also closes the connection if the
//! peer's receive window stays closed (see tcp(7)). However, a busy agent stops reading on purpose, and its kernel
//! still answers zero-window probes. This module therefore uses a longer timeout for as long as the probes are
//! answered.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior, interval};

use super::UNACKNOWLEDGED;
use crate::platform;

/// The timeout for a peer that has paused reading. A partition that starts during the pause can also take this long to
/// detect, because the interval between zero-window probes keeps growing.
const UNREAD: Duration = Duration::from_secs(60);

/// The interval at which the window of an active connection is checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// How many times to check the peer's receive window after the last write. One check is not enough, because TCP does
/// not send its first zero-window probe immediately after the window closes.
const WINDOW_CHECKS: u8 = 4;

/// Returns whether the peer is reachable but its receive window is closed. In that state TCP is backing off without
/// retransmitting, and at most one probe is unanswered.
fn is_window_closed([_, _, retransmissions, probes, backoff]: [u8; 5]) -> bool {
    backoff > 0 && retransmissions == 0 && probes <= 1
}

/// A TCP stream that extends its timeout while the peer's receive window is closed. The stream checks the window only
/// when it is polled for a read or a write. A single task must do all the polling.
pub(super) struct WatchedStream {
    stream: TcpStream,
    check_timer: Interval,
    /// The number of remaining window checks. At zero, the timer is not polled, so an idle connection causes no
    /// wakeups.
    left: u8,
    timeout: Duration,
}

impl WatchedStream {
    /// Wraps a TCP connection. The caller must already have [set](super::prepare) its socket options.
    pub(super) fn new(stream: TcpStream) -> Self {
        let mut check_timer = interval(INTERVAL);
        check_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { stream, check_timer, left: 0, timeout: UNACKNOWLEDGED }
    }

    /// Periodically checks the peer's TCP receive window, and adjusts `TCP_USER_TIMEOUT`. Uses the long timeout while
    /// the window is closed. Uses the short timeout if the window is open or `TCP_INFO` is unavailable.
    fn maybe_check_window(&mut self, cx: &mut Context<'_>) {
        while self.left > 0 && self.check_timer.poll_tick(cx).is_ready() {
            let is_closed = platform::tcp_counters(&self.stream).is_some_and(is_window_closed);
            let (timeout, left) = if is_closed { (UNREAD, WINDOW_CHECKS) } else { (UNACKNOWLEDGED, self.left - 1) };
            self.left = left;
            if timeout != self.timeout && platform::set_user_timeout(&self.stream, timeout).is_ok() {
                self.timeout = timeout;
            }
        }
    }

    /// Prepares for a write, and returns the socket. Restarts the window checks, because the write may fill the peer's
    /// receive window.
    fn for_write(&mut self, cx: &mut Context<'_>) -> Pin<&mut TcpStream> {
        self.left = WINDOW_CHECKS;
        self.maybe_check_window(cx);
        Pin::new(&mut self.stream)
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.maybe_check_window(cx);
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
    use nix::libc;
    use socket2::{SockFilter, SockRef};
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

    /// Sends `count` bytes and waits for a one-byte reply.
    async fn send(stream: &mut WatchedStream, count: usize) -> io::Result<u8> {
        stream.write_all(&vec![7; count]).await?;
        stream.read_u8().await
    }

    #[tokio::test]
    async fn paused_reader_receives_all_data() {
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
        // The smaller transfer fits entirely in the send buffer, so none of its writes block.
        tokio::join!(transfer(400 << 10), transfer(32 << 20));
    }

    #[tokio::test]
    async fn unreachable_peer_times_out_quickly() {
        let vanish = async |is_paused| {
            let (mut sender, reader) = pair().await;
            if is_paused {
                assert!(timeout(INTERVAL * 5 / 4, send(&mut sender, 32 << 20)).await.is_err());
            }
            // Simulate a partition with a filter that drops every packet.
            let nothing = SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0);
            let attached = SockRef::from(&reader).attach_filter(&[nothing]);
            // Some kernels allow only root to attach a filter to a TCP socket.
            assert!(attached.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::PermissionDenied));
            let Some(()) = lictor_test_require::require("socket-filters", attached) else { return };
            let end = timeout(UNREAD / 2, send(&mut sender, 100)).await.expect("the connection is still open");
            assert_eq!(end.unwrap_err().kind(), io::ErrorKind::TimedOut);
        };
        tokio::join!(vanish(false), vanish(true));
    }
}
