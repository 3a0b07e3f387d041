//! The crates as the copies of the driver see them.
//!
//! Each module lists its items, so a call to anything else fails to compile. An item is one of three kinds:
//!
//! - The original, if it does no I/O.
//! - A simulation, from this crate's other modules.
//! - A stub, which ends the run with its name. Child processes and Unix sockets are stubs.
//!
//! The methods of `Path`, such as `exists`, cannot be replaced. They only read.
#![expect(missing_docs, reason = "the items are those of the originals")]

pub mod nix;
pub mod rustix;
pub mod std;
mod stubs;
mod systemd;
pub mod tokio;

pub use systemd::{listenfd, sd_notify};

pub mod rustls_native_certs {
    pub use rustls_native_certs::CertificateResult;

    /// Finds no certificate, so that a run does not depend on the real machine.
    pub fn load_native_certs() -> CertificateResult {
        CertificateResult::default()
    }
}

pub mod socket2 {
    use std::io::{Error, Result};
    use std::time::Duration;

    pub use socket2::{Domain, SockAddr, Type};

    use crate::kernel::net::descriptor::Descriptor;
    use crate::kernel::net::tcp::StdListener;
    use crate::kernel::net::udp::StdUdpSocket;

    /// The options of a socket.
    pub struct SockRef<'a>(&'a Descriptor);

    impl<'a, S: AsRef<Descriptor>> From<&'a S> for SockRef<'a> {
        fn from(socket: &'a S) -> Self {
            Self(socket.as_ref())
        }
    }

    macro_rules! without_effect {
        ($($name:ident($value:ty)),*) => {$(
            pub const fn $name(&self, _: $value) -> Result<()> {
                Ok(())
            }
        )*};
    }

    impl SockRef<'_> {
        without_effect!(set_tcp_nodelay(bool), set_recv_buffer_size(usize));

        /// Changes the backlog. A negative one means the maximum.
        pub fn listen(&self, backlog: i32) -> Result<()> {
            self.0.set_backlog(backlog.try_into().unwrap_or(usize::MAX))
        }

        pub fn set_send_buffer_size(&self, bytes: usize) -> Result<()> {
            self.0.set_send_buffer_size(bytes);
            Ok(())
        }

        pub fn set_tcp_notsent_lowat(&self, bytes: u32) -> Result<()> {
            self.0.set_unsent_limit(bytes as usize);
            Ok(())
        }

        pub fn set_tcp_keepalive(&self, keepalive: &TcpKeepalive) -> Result<()> {
            self.0.set_keepalive(keepalive.0);
            Ok(())
        }

        pub fn set_tcp_user_timeout(&self, timeout: Option<Duration>) -> Result<()> {
            self.0.set_user_timeout(timeout);
            Ok(())
        }
    }

    /// The time between keepalive probes. An unanswered probe is repeated like data.
    pub struct TcpKeepalive(Duration);

    #[expect(clippy::new_without_default, reason = "the original has no default")]
    impl TcpKeepalive {
        pub const fn new() -> Self {
            Self(Duration::from_hours(2))
        }

        pub const fn with_time(self, time: Duration) -> Self {
            Self(time)
        }

        pub const fn with_interval(self, _: Duration) -> Self {
            self
        }

        pub const fn with_retries(self, _: u32) -> Self {
            self
        }
    }

    /// A socket for IPv6, which the hosts lack.
    pub enum Socket {}

    impl Socket {
        without_effect!(set_only_v6(bool), set_reuse_address(bool), bind(&SockAddr), listen(i32));

        pub fn new(domain: Domain, _: Type, _: Option<socket2::Protocol>) -> Result<Self> {
            if domain != Domain::IPV6 {
                crate::kernel::world::unsimulated("socket2::Socket::new");
            }
            Err(Error::from_raw_os_error(libc::EAFNOSUPPORT))
        }
    }

    impl From<Socket> for StdListener {
        fn from(socket: Socket) -> Self {
            match socket {}
        }
    }

    impl From<Socket> for StdUdpSocket {
        fn from(socket: Socket) -> Self {
            match socket {}
        }
    }
}

pub mod tempfile {
    use std::io::Result;
    use std::path::Path;

    pub use tempfile::TempPath;

    use crate::kernel::file::File;

    pub fn tempfile_in(directory: impl AsRef<Path>) -> Result<File> {
        File::unnamed(directory.as_ref())
    }

    /// A builder of named files, which only the scripts of child processes need.
    #[derive(Default)]
    pub struct Builder;

    impl Builder {
        pub const fn new() -> Self {
            Self
        }

        pub const fn prefix(&mut self, _: &str) -> &mut Self {
            self
        }

        pub const fn permissions(&mut self, _: std::fs::Permissions) -> &mut Self {
            self
        }

        pub fn tempfile(&self) -> Result<tempfile::NamedTempFile> {
            crate::kernel::world::unsimulated("tempfile::Builder::tempfile")
        }
    }
}

pub mod tokio_util {
    pub mod either {
        pub use tokio_util::either::Either;
    }

    pub mod sync {
        pub use tokio_util::sync::{CancellationToken, DropGuard};
    }

    pub mod task {
        use tokio_util::task::task_tracker::{TaskTrackerToken, TaskTrackerWaitFuture};

        use crate::kernel::runtime::Handle;
        use crate::kernel::task::JoinHandle;

        pub mod task_tracker {
            pub use tokio_util::task::task_tracker::TaskTrackerToken;
        }

        #[derive(Clone, Debug, Default)]
        pub struct TaskTracker(tokio_util::task::TaskTracker);

        impl TaskTracker {
            pub fn new() -> Self {
                Self::default()
            }

            pub fn token(&self) -> TaskTrackerToken {
                self.0.token()
            }

            pub fn close(&self) -> bool {
                self.0.close()
            }

            pub fn is_closed(&self) -> bool {
                self.0.is_closed()
            }

            pub fn wait(&self) -> TaskTrackerWaitFuture<'_> {
                self.0.wait()
            }

            pub fn spawn_on<F>(&self, future: F, runtime: &Handle) -> JoinHandle<F::Output>
            where
                F: Future<Output: Send> + Send + 'static,
            {
                runtime.spawn(self.0.track_future(future))
            }

            pub fn spawn_blocking_on<T, F>(&self, work: F, runtime: &Handle) -> JoinHandle<T>
            where
                T: Send + 'static,
                F: FnOnce() -> T + Send + 'static,
            {
                let token = self.token();
                runtime.spawn_blocking(move || {
                    let _token = token;
                    work()
                })
            }
        }
    }
}

pub mod tracing {
    pub use tracing::{Event, Level, Metadata, Subscriber, callsite, field, level_filters};
    pub use tracing::{debug, enabled, error, event, info, trace, warn};

    pub mod dispatcher {
        pub fn has_been_set() -> bool {
            crate::kernel::world::with(|world| world.process().subscriber.is_some())
        }
    }

    pub mod subscriber {
        pub use tracing::subscriber::{Interest, SetGlobalDefaultError};

        /// Sets the subscriber of the running process only.
        pub fn set_global_default<S>(subscriber: S) -> Result<(), SetGlobalDefaultError>
        where
            S: tracing::Subscriber + Send + Sync,
        {
            crate::kernel::log::set_subscriber(std::sync::Arc::new(subscriber));
            Ok(())
        }
    }
}
