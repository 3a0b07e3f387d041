//! Fails the writes to a client that has stopped reading, and tells it apart from a slow client.
//!
//! A blocked write proves nothing. Linux grows a send buffer to megabytes, and wakes the writer only when a third of the
//! buffer is free, which can take a steady reader many minutes. While a write is blocked, this module therefore samples
//! the length of the kernel's send queue. The queue shrinks whenever the client's kernel accepts more data.

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nix::libc;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The number of samples within one timeout.
const SAMPLES: u32 = 30;

/// A stream whose writes fail once the client has accepted no data for a while. It must lie below TLS, which buffers writes.
pub(crate) struct WriteTimeout<S> {
    stream: S,
    /// The descriptor of `stream`, or `None` for an in-process pipe. A pipe wakes its writer after every read.
    socket: Option<RawFd>,
    timeout: Duration,
    blocked: Option<BlockedWrite>,
}

/// The progress of the client since the current write has blocked.
struct BlockedWrite {
    next_sample: Pin<Box<Sleep>>,
    /// The length of the send queue at the previous sample.
    queued: Option<libc::c_int>,
    /// The number of consecutive samples without progress.
    idle_samples: u32,
}

impl<S> WriteTimeout<S> {
    /// Wraps a TCP or Unix socket.
    pub(crate) fn for_socket(stream: S, timeout: Duration) -> Self
    where
        S: AsRawFd,
    {
        Self { socket: Some(stream.as_raw_fd()), stream, timeout, blocked: None }
    }

    /// Wraps an in-process pipe.
    pub(crate) const fn for_pipe(stream: S, timeout: Duration) -> Self {
        Self { stream, socket: None, timeout, blocked: None }
    }

    pub(crate) const fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Returns the result of a write, or a timeout error if the write is blocked and the client has stalled.
    #[inline]
    fn check(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if written.is_pending() {
            return self.poll_stalled(cx).map(Err);
        }
        self.blocked = None;
        written
    }

    fn poll_stalled(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        let interval = self.timeout / SAMPLES;
        // The first sample waits too, so that a fast download needs no further system call.
        let blocked = self.blocked.get_or_insert_with(|| BlockedWrite {
            next_sample: Box::pin(sleep(interval)),
            queued: None,
            idle_samples: 0,
        });
        while blocked.idle_samples < SAMPLES {
            ready!(blocked.next_sample.as_mut().poll(cx));
            blocked.next_sample.set(sleep(interval));

            let queued = self.socket.and_then(queued_bytes);
            blocked.idle_samples = if queued == blocked.queued { blocked.idle_samples + 1 } else { 0 };
            blocked.queued = queued;
        }
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading the response"))
    }
}

/// Returns how many written bytes the peer has not accepted yet (`SIOCOUTQ`). Returns `None` on macOS, which lacks the call.
#[expect(unsafe_code, reason = "neither rustix nor nix has a safe function for this ioctl")]
fn queued_bytes(socket: RawFd) -> Option<libc::c_int> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this request writes one `c_int` to the pointer, which is valid during the call.
    let result = unsafe { libc::ioctl(socket, libc::TIOCOUTQ, &raw mut bytes) };
    (result == 0).then_some(bytes)
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.check(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        chunks: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, chunks);
        self.check(cx, written)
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
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Writes until the timeout, while `reader` takes `bytes` at intervals of 10 s, `reads` times. Returns the time from
    /// the last read to the timeout.
    async fn time_to_drop(
        mut writer: impl AsyncWrite + Unpin,
        mut reader: impl AsyncRead + Unpin,
        bytes: usize,
        reads: usize,
    ) -> Duration {
        let writing = async {
            let error = writer.write_all(&vec![0; 64 << 20]).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
            Instant::now()
        };
        let reading = async {
            for _ in 0..reads {
                sleep(Duration::from_secs(10)).await;
                reader.read_exact(&mut vec![0; bytes]).await.unwrap();
            }
            Instant::now()
        };
        let (dropped, last_read) = tokio::join!(writing, reading);
        dropped.duration_since(last_read)
    }

    #[tokio::test(start_paused = true)]
    async fn pipe_times_out_only_after_its_reader_has_stopped() {
        for reads in [0, 9] {
            let (writer, reader) = tokio::io::duplex(16);
            assert_eq!(time_to_drop(WriteTimeout::for_pipe(writer, TIMEOUT), reader, 1, reads).await, TIMEOUT);
        }
    }

    /// The kernel wakes the writer of a Unix socket only when three quarters of its 208 KiB are free. This reader needs
    /// 80 s for that, and frees a buffer of 36 KiB every 20 s.
    #[cfg(target_os = "linux")]
    #[tokio::test(start_paused = true)]
    async fn socket_times_out_only_after_its_reader_has_stopped() {
        for reads in [0, 30] {
            let (writer, reader) = tokio::net::UnixStream::pair().unwrap();
            let waited = time_to_drop(WriteTimeout::for_socket(writer, TIMEOUT), reader, 20 << 10, reads).await;
            assert!((TIMEOUT / 2..TIMEOUT * 2).contains(&waited), "{waited:?} after {reads} reads");
        }
    }
}
