//! The substitutes on macOS. Most report that the call is unsupported, which their callers also handle on Linux.

use std::fs::File;
use std::io;
use std::time::Duration;

use rustix::net::RecvFlags;
use rustix::time::ClockId;
use tokio::net::TcpStream;

/// Unlike on Linux, this clock includes sleep.
pub(crate) const CLOCK: ClockId = ClockId::Monotonic;

/// Without the flag, a command inherits a second descriptor for its own standard input.
pub(crate) const RECEIVE_CLOEXEC: RecvFlags = RecvFlags::empty();

pub(crate) fn set_user_timeout(_: &TcpStream, _: Duration) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn limit_unsent(_: &TcpStream, _: u32) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) const fn tcp_counters(_: &TcpStream) -> Option<[u8; 5]> {
    None
}

/// Fails, because APFS copies on write, so preallocated space guarantees nothing.
pub(crate) const fn preallocate(_: &File, _: u64, _: bool) -> rustix::io::Result<()> {
    Err(rustix::io::Errno::OPNOTSUPP)
}

pub(crate) fn drop_cached_pages(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn adopt_orphans() -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
