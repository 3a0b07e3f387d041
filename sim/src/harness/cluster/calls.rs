//! Client calls to agents. The `call` methods return a call ID immediately, and the `ask` methods wait for the reply.

use bytes::Bytes;
use lictor_core::api::audit::Attribution;
use lictor_core::api::{Call, Error, ReadOptions, Reply, Request, Response, agent, kv};
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};

use super::{Cluster, gossip_address, index};
use crate::world::kernel::effect::Effect;
use crate::world::kernel::history::{Outcome, outcome_of_error};
use crate::world::kernel::{Answer, Ask};

/// Maximum time that [`Cluster::wait_for_reply`] waits.
const REPLY_LIMIT: Duration = Duration::from_secs(20);

impl Cluster {
    /// Writes a key and waits for the reply. The request goes to the running agent with the lowest host number.
    ///
    /// # Errors
    /// Returns the agent's error, for example if there is no leader.
    ///
    /// # Panics
    /// Panics if no agent is running, if there is no reply within 20 seconds of virtual time, or if a checker finds a
    /// violation.
    #[track_caller]
    pub fn put(&mut self, key: &str, value: &str) -> Result<(), Error> {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
        self.ask(self.first_running(), kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Set }).map(drop)
    }

    /// Reads a key with the default consistency. The request goes to the running agent with the lowest host number.
    /// Returns `None` if the key does not exist. Invalid UTF-8 in the value becomes U+FFFD.
    ///
    /// # Errors
    /// Returns the agent's error, for example if there is no leader.
    ///
    /// # Panics
    /// Panics if no agent is running, if there is no reply within 20 seconds of virtual time, or if a checker finds a
    /// violation.
    #[track_caller]
    pub fn get(&mut self, key: &str) -> Result<Option<String>, Error> {
        let get = kv::Request::Get { key: Bytes::from(key.to_owned()), read: ReadOptions::default() };
        match self.ask(self.first_running(), get)? {
            Response::KvEntries(read) => {
                Ok(read.value.first().map(|entry| String::from_utf8_lossy(&entry.value).into_owned()))
            }
            other => panic!("unexpected response to a read of {key:?}: {other:?}"),
        }
    }

    #[track_caller]
    fn first_running(&self) -> u64 {
        self.agents().next().expect("no agent is running").0
    }

    /// Tells the agent on `host` to join the gossip pool of `other`. Does not wait for the result.
    #[track_caller]
    pub fn join(&mut self, host: u64, other: u64) {
        self.call(host, agent::Request::Join { addresses: vec![gossip_address(other).to_string()], wan: false });
    }

    /// Sends a request without a token.
    #[track_caller]
    pub fn call(&mut self, host: u64, request: impl Into<Request>) -> CallId {
        self.call_with(host, Call::new(request))
    }

    /// Sends a request with a token. An empty string means no token.
    #[track_caller]
    pub fn call_as(&mut self, host: u64, token: &str, request: impl Into<Request>) -> CallId {
        let token = (!token.is_empty()).then(|| token.to_owned());
        self.call_with(host, Call { token, ..Call::new(request) })
    }

    /// Sends a request for `datacenter`, which may differ from the agent's datacenter.
    #[track_caller]
    pub fn call_in(&mut self, host: u64, datacenter: &str, request: impl Into<Request>) -> CallId {
        self.call_with(host, Call { datacenter: Some(datacenter.to_owned()), ..Call::new(request) })
    }

    /// Sends a call to the agent on `host`. The agent handles the call without advancing time. If the reply needs no
    /// network traffic, it is therefore available immediately.
    ///
    /// # Panics
    /// Panics if no agent is running on the host.
    #[track_caller]
    pub fn call_with(&mut self, host: u64, call: Call) -> CallId {
        self.start_call(host, call, |ask| ask)
    }

    /// Sends a call like [`call_with`](Self::call_with), and asks for its [attribution](Self::take_attribution).
    #[track_caller]
    pub fn call_audited(&mut self, host: u64, call: Call) -> CallId {
        self.start_call(host, call, Ask::audited)
    }

    /// Takes the attribution of an audited call. Returns `None` if the call is still open.
    pub fn take_attribution(&mut self, call: CallId) -> Option<Attribution> {
        self.world.directed_mut().attributions.remove(&call)
    }

    #[track_caller]
    fn start_call(&mut self, host: u64, call: Call, adjust: impl FnOnce(Ask) -> Ask) -> CallId {
        assert!(self.is_running(host), "no agent is running on host {host}");
        let effects = Effect::of(&call.request);
        let ask = adjust(self.classify(index(host), call));
        let id = self.world.ask(index(host), ask).expect("the agent should be running");
        if let Some(follower) = &mut self.follower {
            follower.handle_call(self.world.now(), id, effects);
        }
        self.settle(Ok(()));
        id
    }

    /// Sends a request without a token, and [waits for the reply](Self::wait_for_reply).
    ///
    /// # Errors
    /// Returns the agent's error.
    #[track_caller]
    pub fn ask(&mut self, host: u64, request: impl Into<Request>) -> Reply {
        self.ask_as(host, "", request)
    }

    /// Sends a request with a token, and [waits for the reply](Self::wait_for_reply). An empty string means no token.
    ///
    /// # Errors
    /// Returns the agent's error.
    #[track_caller]
    pub fn ask_as(&mut self, host: u64, token: &str, request: impl Into<Request>) -> Reply {
        let call = self.call_as(host, token, request);
        self.wait_for_reply(call)
    }

    /// Sends a request to `datacenter` through the agent on `host`, and [waits for the reply](Self::wait_for_reply).
    ///
    /// # Errors
    /// Returns the agent's error.
    #[track_caller]
    pub fn ask_in(&mut self, host: u64, datacenter: &str, request: impl Into<Request>) -> Reply {
        let call = self.call_in(host, datacenter, request);
        self.wait_for_reply(call)
    }

    /// Advances virtual time until a call has a reply, and takes the reply.
    ///
    /// # Errors
    /// Returns the agent's error.
    ///
    /// # Panics
    /// Panics if there is no reply within 20 seconds.
    #[track_caller]
    pub fn wait_for_reply(&mut self, call: CallId) -> Reply {
        self.run_until(REPLY_LIMIT, |cluster| cluster.has_reply(call));
        let Some((_, reply)) = self.take_reply(call) else {
            panic!("call {call} received no reply within {REPLY_LIMIT:?}")
        };
        reply
    }

    /// Returns whether a call's reply has arrived and has not been taken yet.
    #[must_use]
    pub fn has_reply(&self, call: CallId) -> bool {
        matches!(self.world.directed().answers.get(&call), Some((_, Answer::Reply(_))))
    }

    /// Takes the reply to a call, with its arrival time. Returns `None` if the call is still open or its agent has
    /// stopped.
    pub fn take_reply(&mut self, call: CallId) -> Option<(Instant, Reply)> {
        let (at, Answer::Reply(reply)) = self.world.directed_mut().answers.remove(&call)? else { return None };
        let is_unknown = |error: &Error| matches!(outcome_of_error(error.clone()), Outcome::Unknown(_));
        if let Some(follower) = self.follower.as_mut().filter(|_| !reply.as_ref().is_err_and(is_unknown)) {
            follower.handle_outcome(&self.world, call);
        }
        Some((at, reply))
    }

    /// Closes the client connection of an open call, so that the call never gets a reply.
    pub fn hang_up(&mut self, call: CallId) {
        if self.world.open_call(call).is_some() {
            self.world.directed_mut().abandoned.insert(call);
            self.world.cancel(call);
            self.settle(Ok(()));
        }
    }

    /// Returns whether a call is still waiting for its reply.
    #[must_use]
    pub fn is_open(&self, call: CallId) -> bool {
        self.world.open_call(call).is_some()
    }

    /// Returns the calls that are still waiting for a reply from a running agent.
    #[must_use]
    pub fn open_calls(&self) -> Vec<CallId> {
        self.world.open_calls().map(|(id, _)| id).collect()
    }
}
