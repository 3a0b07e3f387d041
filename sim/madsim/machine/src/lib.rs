//! Simulated Linux machines, on which the source of Lictor's driver runs unchanged.
//!
//! Each *host* is a madsim node. madsim schedules its tasks, and supplies the clock and the random source. This crate
//! adds what madsim lacks: processes that die without cleanup, blocking threads, TCP with backpressure, and disks that
//! lose unsynced data. The [`stand_ins`] offer all this under the names of `std`, `tokio` and other crates.
//!
//! A simulation has process-wide state, so a process runs only one. It needs `--cfg madsim` and x86-64 Linux. Otherwise,
//! this crate has only the stand-ins, which are then the original crates.
//!
//! Unsafe code is confined to `kernel/overrides.rs`, the stand-in for `ioctl` and one function of `kernel/thread.rs`.

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
mod kernel;
#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
pub mod stand_ins;

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
pub use kernel::{
    Observer,
    deletion::Deletion,
    disk::Shortage,
    host::{Hardware, Host},
    net, run, task, time, trace,
};

/// The original crates, so that the copies of the driver compile on every platform.
#[cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]
pub mod stand_ins {
    pub use ::{
        listenfd, nix, rustix, rustls_native_certs, sd_notify, socket2, std, tempfile, tokio, tokio_util, tracing,
    };
}
