//! Return paths: inbound connections on which a server sends its replies.
//!
//! If a server opened its own connections for replies, it would need two descriptors and two handshakes for each client
//! agent. An agent therefore reads replies on the connections that it has opened.
//!
//! The engine sends a reply to the address given in the request, and a sender can give any address. To keep replies
//! from reaching another agent, a connection *claims* the address when it carries a request. A reply uses a return path
//! only if exactly one connection claims the address, and that connection comes from the address's IP. In all other
//! cases the server connects to the address.
//!
//! A claim ends when its connection closes, but a forwarded call may stay open for longer. Another agent on the same IP
//! address could then claim the address. The reply to a call therefore has one more condition: the connection must have
//! carried a call with the same run ID, which identifies the calling process.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Buf as _;
use lictor_core::rpc::Body;
use lictor_core::wire;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use super::protection::{Protection, Sender};
use super::queue::Queue;

/// The inbound connections that can carry replies, keyed by the reply address that their requests named. Each list is
/// ordered oldest first. Clones share the map.
#[derive(Clone, Default)]
pub(super) struct ReturnPaths(Arc<Mutex<HashMap<SocketAddr, Vec<Claimant>>>>);

/// An inbound connection that claims a reply address. A connection makes this claim by carrying a request with that
/// address.
pub(super) struct Claimant {
    /// The frames to send on the connection. The queue also identifies the connection.
    pub(super) queue: Arc<Queue>,
    pub(super) sender: Sender,
    /// Whether replies may be sent on this connection.
    pub(super) takes_replies: bool,
    /// The random run ID of the calling agent. It is taken from the first call on the connection.
    pub(super) origin: Arc<OnceLock<u64>>,
}

/// A registration that offers an inbound connection as the route for replies to `address`. Dropping this value removes
/// the registration.
pub(super) struct Claim {
    pub(super) address: SocketAddr,
    queue: Arc<Queue>,
    paths: ReturnPaths,
}

impl ReturnPaths {
    /// Records that a connection has claimed `address` as its reply address.
    pub(super) fn claim(&self, address: SocketAddr, claimant: Claimant) -> Claim {
        let queue = claimant.queue.clone();
        let mut paths = self.lock();
        let claimants = paths.entry(address).or_default();
        // After a partition, the peer has usually abandoned its previous connection. A write makes the peer's operating
        // system reset that connection long before a keepalive would. A live peer ignores the frame.
        if let Some(previous) = claimants.last().filter(|previous| previous.takes_replies) {
            let _ = previous.queue.push(wire::gossip_frame(&[]), false);
            previous.queue.arrived.notify_one();
        }
        claimants.push(claimant);
        Claim { address, queue, paths: self.clone() }
    }

    /// Finds the return path for a reply to `address`, and returns its queue. Returns `None` if there is no such path
    /// or `protection` forbids using it.
    pub(super) fn find(&self, address: SocketAddr, reply: &Body, protection: &Protection) -> Option<Arc<Queue>> {
        let is_caller = |claimant: &Claimant| match reply {
            Body::ForwardReply { origin, .. } => claimant.origin.get() == Some(origin),
            _ => true,
        };
        match self.lock().get(&address)?.as_slice() {
            [only] if only.takes_replies && is_caller(only) && protection.may_send_to(&only.sender) => {
                Some(only.queue.clone())
            }
            _ => None,
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<SocketAddr, Vec<Claimant>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut paths = self.paths.lock();
        if let Some(claimants) = paths.get_mut(&self.address) {
            claimants.retain(|claimant| !Arc::ptr_eq(&claimant.queue, &self.queue));
            if claimants.is_empty() {
                paths.remove(&self.address);
            }
        }
    }
}

/// Writes the replies in `queue` to the inbound connection `stream`. Returns once the queue is closed and empty.
pub(super) async fn send_replies(stream: &mut (impl AsyncWrite + Unpin), queue: &Queue) -> io::Result<()> {
    loop {
        let is_closed = queue.is_closed();
        let mut frames = queue.take();
        if frames.has_remaining() {
            stream.write_all_buf(&mut frames).await?;
            stream.flush().await?;
        } else if is_closed {
            return Ok(());
        } else {
            queue.arrived.notified().await;
        }
    }
}
