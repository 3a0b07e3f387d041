//! The events that other threads and tasks send to the agent's thread.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use lictor_core::agent::Agent;
use lictor_core::api::{Completion, Submission};
use lictor_core::gossip::{Gossip, Key};
use lictor_core::id::{CallId, WriteSeq};
use lictor_core::io::Input;
use lictor_core::status::{Condition, Inspection};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::statistics::Statistics;

/// The channel for a call's reply.
pub(crate) type ReplySender = oneshot::Sender<Completion>;

/// The gossip keys of both pools, each with the primary key first.
#[derive(Debug)]
pub(crate) struct Keyrings {
    pub(crate) lan: Vec<Key>,
    pub(crate) wan: Vec<Key>,
}

impl Keyrings {
    pub(crate) fn from_agent(agent: &Agent) -> Self {
        let keys = |pool: &Gossip| pool.encryption().map_or_default(|encryption| encryption.keyring.keys().to_vec());
        Self { lan: keys(agent.gossip()), wan: agent.wan().map_or_default(keys) }
    }
}

/// An event for the agent's thread.
#[derive(Debug)]
pub(crate) enum Event {
    /// A call from a client.
    Call {
        /// An ID that is unique among the open calls.
        id: CallId,
        submission: Submission,
        caller: ReplySender,
    },
    /// A message from a peer. The permit counts the message towards the memory limit for unprocessed messages, and is
    /// released once the agent has processed the message.
    Message(Input, OwnedSemaphorePermit),
    /// Any other input.
    Input(Input),
    /// A request for statistics, with the channel for the response.
    Statistics(oneshot::Sender<Statistics>),
    /// A request for the current gossip keys, with the channel for the response.
    Keyrings(oneshot::Sender<Keyrings>),
    /// An inspection, with the channel for the resulting conditions.
    Inspection(Box<Inspection>, oneshot::Sender<Vec<Condition>>),
    /// A signal that makes the agent's thread recompute how long to sleep. Other threads can also run the agent, and
    /// they send this signal if doing so has moved the agent's next timeout earlier. A caller sends it when
    /// the backlog of replies has drained.
    Wake,
    /// A request for a graceful shutdown.
    Shutdown,
    /// A request to stop immediately, as if the process had been killed.
    Abort,
}

/// Lets another thread run the agent for one event, so that the agent's thread need not be woken. `inline.rs`
/// implements this trait.
pub(crate) trait Inline: Debug + RefUnwindSafe + Send + Sync {
    /// Handles a call if the agent is idle. Otherwise returns the event, which the caller must queue.
    fn try_call(&self, event: Event) -> Option<Event>;

    /// Tries to notify the agent that the write `seq` is durable, bypassing the event queue. Returns whether the agent
    /// was notified.
    ///
    /// This works only if the agent is idle and has received all earlier inputs from the disk thread. `queued` is the
    /// total number of those inputs.
    fn try_persisted(&self, seq: WriteSeq, queued: u64) -> bool;
}
