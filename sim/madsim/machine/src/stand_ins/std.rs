//! The stand-in for the standard library.

pub use std::{
    any, array, backtrace, borrow, boxed, cell, char, clone, cmp, collections, convert, default, error, ffi,
};
pub use std::{assert, assert_eq, assert_ne, debug_assert, debug_assert_eq, debug_assert_ne, matches, unreachable};
pub use std::{cfg, column, concat, file, include_bytes, include_str, line, module_path, option_env, stringify};
pub use std::{eprintln, format, format_args, thread_local, write, writeln};
pub use std::{fmt, future, hash, hint, iter, marker, mem, num, ops, option, path, pin, prelude, primitive, result};
// madsim overrides the clocks behind `time`.
pub use std::{slice, str, string, task, time, vec};

pub mod env {
    use std::ffi::{OsStr, OsString};
    use std::path::PathBuf;

    pub use std::env::{VarError, consts, split_paths};

    use crate::kernel::{disk, world};
    use crate::stand_ins::systemd::NOTIFY_SOCKET;

    pub fn vars_os() -> impl Iterator<Item = (OsString, OsString)> {
        [("NOTIFY_SOCKET".into(), NOTIFY_SOCKET.into())].into_iter()
    }

    pub fn var_os(name: impl AsRef<OsStr>) -> Option<OsString> {
        vars_os().find(|(own, _)| own == name.as_ref()).map(|(_, value)| value)
    }

    pub fn var(name: impl AsRef<OsStr>) -> Result<String, VarError> {
        var_os(name).ok_or(VarError::NotPresent)?.into_string().map_err(VarError::NotUnicode)
    }

    /// # Safety
    /// This function is safe, but has the signature of the original.
    #[expect(unsafe_code, reason = "the original is unsafe")]
    pub unsafe fn remove_var(_: impl AsRef<OsStr>) {
        world::unsimulated("std::env::remove_var");
    }

    pub fn args_os() -> impl Iterator<Item = OsString> {
        ["/usr/bin/lictor".into(), "agent".into()].into_iter()
    }

    pub fn temp_dir() -> PathBuf {
        world::with(|world| world.here().disk.root.join(disk::TEMPORARY))
    }
}

pub mod fs {
    pub use std::fs::{DirEntry, Metadata, Permissions, TryLockError};

    pub use crate::kernel::file::functions::*;
    pub use crate::kernel::file::{DirBuilder, File, OpenOptions};
}

pub mod io {
    pub use std::io::{
        BufRead, BufReader, BufWriter, Chain, Cursor, Error, ErrorKind, IoSlice, IoSliceMut, PipeReader,
    };
    pub use std::io::{PipeWriter, Read, Result, Seek, SeekFrom, Take, Write, copy, empty, repeat, sink};
    use std::os::fd::{AsFd, BorrowedFd};

    use crate::kernel::world::unsimulated;

    /// A standard stream. Both output streams lead to the host's console.
    #[derive(Debug)]
    #[non_exhaustive]
    pub struct Console;

    pub const fn stdout() -> Console {
        Console
    }

    pub const fn stderr() -> Console {
        Console
    }

    pub fn stdin() -> Console {
        unsimulated("std::io::stdin")
    }

    pub fn pipe() -> Result<(PipeReader, PipeWriter)> {
        unsimulated("a child process (std::io::pipe)")
    }

    impl Console {
        #[must_use]
        pub const fn lock(&self) -> Self {
            Self
        }
    }

    impl Write for Console {
        fn write(&mut self, bytes: &[u8]) -> Result<usize> {
            crate::kernel::process::print(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> Result<()> {
            Ok(())
        }
    }

    impl AsFd for Console {
        fn as_fd(&self) -> BorrowedFd<'_> {
            unsimulated("the descriptor of a standard stream")
        }
    }
}

pub mod net {
    pub use std::net::{AddrParseError, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

    pub use crate::kernel::net::ToSocketAddrs;
    pub use crate::kernel::net::tcp::StdListener as TcpListener;
    pub use crate::kernel::net::udp::StdUdpSocket as UdpSocket;
}

pub mod os {
    pub mod fd {
        pub use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
    }

    pub mod linux {
        pub mod net {
            pub use std::os::linux::net::SocketAddrExt;
        }
    }

    pub mod unix {
        pub use std::os::unix::ffi;

        pub use super::fd as io;

        pub mod fs {
            use std::io::Result;
            pub use std::os::unix::fs::{
                DirBuilderExt, FileExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt,
            };
            use std::path::Path;

            use crate::kernel::world::unsimulated;

            pub fn chown(_: impl AsRef<Path>, _: Option<u32>, _: Option<u32>) -> Result<()> {
                unsimulated("std::os::unix::fs::chown")
            }

            pub fn lchown(_: impl AsRef<Path>, _: Option<u32>, _: Option<u32>) -> Result<()> {
                unsimulated("std::os::unix::fs::lchown")
            }
        }

        pub mod net {
            pub use std::os::unix::net::SocketAddr;

            pub use crate::stand_ins::stubs::{StdUnixStream as UnixStream, UnixListener};
            pub use crate::stand_ins::systemd::UnixDatagram;
        }

        pub mod process {
            pub use std::os::unix::process::{CommandExt, ExitStatusExt};
        }
    }
}

pub mod panic {
    pub use std::panic::{PanicHookInfo, RefUnwindSafe, UnwindSafe, resume_unwind};

    /// Has no effect, because the simulator's own hook reports a panic.
    pub fn set_hook(_: Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>) {}
}

pub mod process {
    pub use std::process::{ExitCode, ExitStatus, Stdio};

    pub use crate::stand_ins::stubs::StdChild as Child;

    pub type Command = crate::stand_ins::stubs::Command<Child>;

    pub fn exit(status: i32) -> ! {
        crate::kernel::process::exit(status as u8)
    }

    pub fn id() -> u32 {
        // The agent behaves differently as process 1.
        const FIRST: u32 = 100;
        FIRST + crate::kernel::world::pid().0 as u32
    }
}

pub mod sync {
    // No thread blocks while it holds one of these locks. If one did, the next wait for the lock would end the run.
    pub use std::sync::{Arc, LazyLock, Once, PoisonError, RwLock, Weak, atomic};

    pub use crate::kernel::locks::{Condvar, Mutex, MutexGuard, OnceLock, WaitTimeoutResult};

    pub mod mpsc {
        pub use std::sync::mpsc::{RecvError, RecvTimeoutError, SendError, TryRecvError, TrySendError};

        pub use crate::kernel::channel::{Receiver, Sender, SyncSender, channel, sync_channel};
    }
}

pub mod thread {
    pub use std::thread::{LocalKey, panicking};

    pub use crate::kernel::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle, Thread};
    pub use crate::kernel::thread::{available_parallelism, current, park, scope, sleep};
}
