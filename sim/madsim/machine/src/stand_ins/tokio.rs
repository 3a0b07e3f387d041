//! The stand-in for tokio. Its I/O traits, macros and most synchronization primitives work without its runtime.

pub use tokio::{join, pin, select, task_local, try_join};

pub use crate::kernel::task::spawn;

pub mod io {
    pub use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
    pub use tokio::io::{DuplexStream, Interest, ReadBuf, ReadHalf, WriteHalf, copy, duplex, join, sink, split};
}

pub mod net {
    use std::io::Result;
    use std::net::SocketAddr;

    use crate::kernel::net::ToSocketAddrs;
    pub use crate::kernel::net::tcp::{TcpListener, TcpSocket, TcpStream};
    pub use crate::kernel::net::udp::UdpSocket;
    pub use crate::stand_ins::stubs::{UnixListener, UnixSocket, UnixStream};

    pub async fn lookup_host(address: impl ToSocketAddrs) -> Result<impl Iterator<Item = SocketAddr>> {
        address.to_socket_addrs()
    }

    pub mod unix {
        // These types need a pipe, which cannot be created.
        pub mod pipe {
            pub use tokio::net::unix::pipe::{Receiver, Sender};
        }
    }
}

pub mod process {
    pub use crate::stand_ins::stubs::Child;

    pub type Command = crate::stand_ins::stubs::Command<Child>;
}

pub mod runtime {
    pub use crate::kernel::runtime::{Builder, EnterGuard, Handle, Metrics, Runtime, TryCurrentError};
}

pub mod signal {
    pub mod unix {
        pub use tokio::signal::unix::SignalKind;

        pub use crate::kernel::process::Signal;

        pub fn signal(kind: SignalKind) -> std::io::Result<Signal> {
            Ok(Signal::new(kind.as_raw_value()))
        }
    }
}

pub mod sync {
    pub use tokio::sync::{Mutex, MutexGuard, Notify, OnceCell, OwnedSemaphorePermit, Semaphore, oneshot, watch};

    /// Channels whose blocking methods block only a simulated thread. All other methods are the originals.
    pub mod mpsc {
        use std::ops::{Deref, DerefMut};

        use tokio::sync::mpsc as real;
        pub use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, error, unbounded_channel};

        use crate::kernel::thread::block_on;

        #[derive(Debug)]
        pub struct Sender<T>(real::Sender<T>);

        #[derive(Debug)]
        pub struct Receiver<T>(real::Receiver<T>);

        pub fn channel<T>(bound: usize) -> (Sender<T>, Receiver<T>) {
            let (sender, receiver) = real::channel(bound);
            (Sender(sender), Receiver(receiver))
        }

        impl<T> Sender<T> {
            pub fn blocking_send(&self, value: T) -> Result<(), error::SendError<T>> {
                block_on(self.0.send(value))
            }
        }

        impl<T> Receiver<T> {
            pub fn blocking_recv(&mut self) -> Option<T> {
                block_on(self.0.recv())
            }
        }

        impl<T> Clone for Sender<T> {
            fn clone(&self) -> Self {
                Self(self.0.clone())
            }
        }

        impl<T> Deref for Sender<T> {
            type Target = real::Sender<T>;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        impl<T> Deref for Receiver<T> {
            type Target = real::Receiver<T>;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }

        impl<T> DerefMut for Receiver<T> {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.0
            }
        }
    }
}

pub mod task {
    pub use tokio::task::yield_now;

    pub use crate::kernel::task::{AbortHandle, JoinError, JoinHandle, JoinSet, spawn_blocking};

    pub mod coop {
        pub use tokio::task::coop::has_budget_remaining;
    }
}

pub mod time {
    pub use tokio::time::{Instant, MissedTickBehavior};

    pub use crate::kernel::time::{Interval, Sleep, interval, sleep, sleep_until, timeout, timeout_at};

    pub mod error {
        pub use crate::kernel::time::Elapsed;
    }
}
