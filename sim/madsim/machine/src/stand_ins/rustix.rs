//! The stand-in for rustix, which would bypass libc and therefore madsim.

pub use rustix::cmsg_space;

/// Defines functions that end the run with their name.
macro_rules! stubs {
    ($module:literal: $(fn $name:ident($($argument:ty),*) -> $result:ty;)*) => {$(
        pub fn $name($(_: $argument),*) -> rustix::io::Result<$result> {
            crate::kernel::world::unsimulated(concat!("rustix::", $module, "::", stringify!($name)))
        }
    )*};
}

pub mod fs {
    use std::borrow::Borrow;
    use std::num::NonZeroU64;
    use std::path::Path;

    pub use rustix::fs::{Advice, FallocateFlags, FlockOperation, OFlags, Stat, StatFs, StatVfs, StatVfsMountFlags};
    use rustix::io::{Errno, Result};

    use crate::kernel::file::{self, BLOCK_BYTES, File};

    stubs! {
        "fs":
        fn fcntl_setfl(&File, OFlags) -> ();
        fn fstat(impl Sized) -> Stat;
    }

    pub fn fallocate(file: &File, flags: FallocateFlags, offset: u64, length: u64) -> Result<()> {
        if !flags.is_empty() {
            return Err(Errno::OPNOTSUPP);
        }
        let grow = || if file.metadata()?.len() < offset + length { file.set_len(offset + length) } else { Ok(()) };
        grow().map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
    }

    /// Has no effect, because a sync never fails.
    pub const fn fadvise(_: &File, _: u64, _: Option<NonZeroU64>, _: Advice) -> Result<()> {
        Ok(())
    }

    pub fn flock(file: impl Borrow<File>, operation: FlockOperation) -> Result<()> {
        if ![FlockOperation::NonBlockingLockExclusive, FlockOperation::NonBlockingLockShared].contains(&operation) {
            crate::kernel::world::unsimulated("a blocking rustix::fs::flock");
        }
        rustix::fs::flock(file.borrow().real(), operation)
    }

    /// Fails, because the real file system must not affect a run.
    pub fn statfs(_: impl AsRef<Path>) -> Result<StatFs> {
        Err(Errno::NOSYS)
    }

    /// Describes a large disk that is half empty, except for what it has run out of.
    pub fn statvfs(path: impl AsRef<Path>) -> Result<StatVfs> {
        const BLOCKS: u64 = (64 << 30) / BLOCK_BYTES;
        const INODES: u64 = 4 << 20;

        file::functions::metadata(path).map_err(|_| Errno::NOENT)?;
        let shortage = file::shortage();
        let free_blocks = if shortage.blocks { 0 } else { BLOCKS / 2 };
        let free_inodes = if shortage.inodes { 0 } else { INODES / 2 };
        Ok(StatVfs {
            f_bsize: BLOCK_BYTES,
            f_frsize: BLOCK_BYTES,
            f_blocks: BLOCKS,
            f_bfree: free_blocks,
            f_bavail: free_blocks,
            f_files: INODES,
            f_ffree: free_inodes,
            f_favail: free_inodes,
            f_fsid: 0,
            f_flag: StatVfsMountFlags::empty(),
            f_namemax: 255,
        })
    }
}

pub mod io {
    pub use rustix::io::{Errno, Result};

    use crate::kernel::net::TcpStream;

    pub fn read(stream: &TcpStream, buffer: &mut [u8]) -> std::io::Result<usize> {
        stream.try_read(buffer)
    }

    pub fn write(stream: &TcpStream, bytes: &[u8]) -> std::io::Result<usize> {
        stream.write_directly(bytes)
    }
}

pub mod net {
    use std::io::{IoSlice, IoSliceMut};

    pub use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, RecvMsg};
    pub use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};

    use crate::stand_ins::stubs::StdUnixStream;

    stubs! {
        "net":
        fn sendmsg(&StdUnixStream, &[IoSlice<'_>], &mut SendAncillaryBuffer<'_, '_, '_>, SendFlags) -> usize;
        fn recvmsg(&StdUnixStream, &mut [IoSliceMut<'_>], &mut RecvAncillaryBuffer<'_>, RecvFlags) -> RecvMsg;
    }
}

pub mod process {
    pub use rustix::process::{Pid, Resource, Rlimit, Signal, Uid, WaitId, WaitIdOptions, WaitIdStatus};
    pub use rustix::process::{WaitOptions, WaitStatus};

    stubs! {
        "process":
        fn kill_process(Pid, Signal) -> ();
        fn kill_process_group(Pid, Signal) -> ();
        fn test_kill_process_group(Pid) -> ();
        fn set_child_subreaper(Option<Pid>) -> ();
        fn setrlimit(Resource, Rlimit) -> ();
        fn wait(WaitOptions) -> Option<(Pid, WaitStatus)>;
        fn waitid(WaitId<'_>, WaitIdOptions) -> Option<WaitIdStatus>;
    }

    pub fn getrlimit(resource: Resource) -> Rlimit {
        let open_files = crate::kernel::world::with(|world| world.here().hardware.open_files);
        let limit = (resource == Resource::Nofile).then_some(open_files);
        Rlimit { current: limit, maximum: limit }
    }

    pub const fn geteuid() -> Uid {
        Uid::ROOT
    }

    pub fn getpid() -> Pid {
        Pid::from_raw(crate::stand_ins::std::process::id().cast_signed()).expect("a process ID should be positive")
    }
}

pub mod stdio {
    use crate::kernel::file::File;

    stubs! {
        "stdio":
        fn dup2_stdout(&File) -> ();
        fn dup2_stderr(&File) -> ();
    }
}

pub mod system {
    use std::ffi::{CStr, CString};

    pub struct Uname(CString);

    impl Uname {
        pub fn nodename(&self) -> &CStr {
            &self.0
        }
    }

    pub fn uname() -> Uname {
        Uname(CString::new(crate::kernel::world::with(|world| world.here().name.clone())).unwrap_or_default())
    }
}

pub mod time {
    pub use rustix::time::{ClockId, Timespec};

    /// Returns the simulated time. Computing takes none, so a process uses no processor time.
    pub fn clock_gettime(clock: ClockId) -> Timespec {
        match clock {
            ClockId::Monotonic | ClockId::Boottime => {
                crate::kernel::time::elapsed().try_into().expect("a run should be short")
            }
            ClockId::ProcessCPUTime => Timespec::default(),
            _ => crate::kernel::world::unsimulated(&format!("rustix::time::clock_gettime({clock:?})")),
        }
    }
}
