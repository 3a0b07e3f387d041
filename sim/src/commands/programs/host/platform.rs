//! The system calls that only Linux has. Elsewhere, `test` and `serve` fail at their start, because they also need
//! `/proc` and a whole network of loopback addresses.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::SocketAddr;

#[cfg(not(target_os = "linux"))]
fn unsupported<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this command needs Linux: use a container or a virtual machine"))
}

/// Returns a socket address that has no file.
pub(super) fn abstract_address(name: &str) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    #[cfg(not(target_os = "linux"))]
    {
        let _ = name;
        unsupported()
    }
}

/// Makes this process the parent of its orphaned descendants.
pub(super) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?);
    #[cfg(not(target_os = "linux"))]
    unsupported()
}

/// Opens the master of a new pseudo-terminal, which no child process inherits.
pub(super) fn open_master() -> io::Result<OwnedFd> {
    #[cfg(target_os = "linux")]
    {
        use rustix::pty::{OpenptFlags, openpt};
        Ok(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?)
    }
    #[cfg(not(target_os = "linux"))]
    unsupported()
}
