//! A minimal driver for the fuzz targets. The agent's disk, clock and network are in memory, and every operation
//! completes immediately.

use std::collections::VecDeque;
use std::net::SocketAddr;

use lictor_core::agent::Agent;
use lictor_core::api::{Call, Reply};
use lictor_core::config::Config;
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{Input, JobOutcome, Output};
use lictor_core::raft::Configuration;
use lictor_core::recovery::Recovered;
use lictor_core::rpc::Body;
use lictor_core::time::Instant;

/// The maximum number of timeouts to process while waiting for a reply. The clock jumps from one timeout to the next.
const MAX_STEPS: usize = 200;

pub(crate) struct Owner {
    agent: Agent,
    now: Instant,
    last_call: u64,
    replies: VecDeque<(CallId, Reply)>,
    /// The messages that the agent has sent to other agents.
    pub(crate) sent: Vec<Body>,
}

/// Returns the ID and the address of a server.
pub(crate) fn server(number: u8) -> (PeerId, SocketAddr) {
    (PeerId::numbered(number.into()), SocketAddr::from(([10, 0, 0, number], 8300)))
}

impl Owner {
    /// Starts server 1 of a cluster that has `servers` servers.
    pub(crate) fn new(servers: u8) -> Self {
        let (id, address) = server(1);
        let mut config = Config::new(id, "n1", address);
        config.bootstrap = Some(Configuration::new((1..=servers).map(server)));
        let agent = Agent::start(config, 1, Recovered::default(), Instant::ZERO);
        let mut owner = Self { agent, now: Instant::ZERO, last_call: 0, replies: VecDeque::new(), sent: Vec::new() };
        owner.settle();
        owner
    }

    pub(crate) fn handle(&mut self, input: impl Into<Input>) {
        self.agent.handle(self.now, input.into());
        self.settle();
    }

    /// Advances the clock to the agent's next timeout, and handles that timeout.
    pub(crate) fn wait(&mut self) {
        if let Some(next) = self.agent.poll_timeout() {
            self.now = self.now.max(next);
            self.handle(Input::Timeout);
        }
    }

    /// Makes a call and returns its reply. Gives up and returns `None` after advancing the clock `MAX_STEPS` times
    /// without a reply.
    pub(crate) fn call(&mut self, call: Call) -> Option<Reply> {
        self.last_call += 1;
        let id = CallId(self.last_call);
        self.handle(Input::Call { id, call, is_audited: false });
        for _ in 0..MAX_STEPS {
            while let Some((of, reply)) = self.replies.pop_front() {
                if of == id {
                    return Some(reply);
                }
            }
            self.wait();
        }
        self.handle(Input::Hangup { id });
        None
    }

    /// Carries out all of the agent's pending outputs.
    fn settle(&mut self) {
        while let Some(output) = self.agent.poll() {
            let input = match output {
                Output::Persist(write) => Input::Persisted(write.seq),
                Output::Job(job) => Input::JobDone { id: job.id, outcome: JobOutcome::Done },
                Output::Reserve { file, size, .. } => Input::Reserved { file, size, granted: true },
                Output::Reply { id, completion } => {
                    self.replies.push_back((id, completion.reply));
                    continue;
                }
                Output::Packet { packet, .. } => {
                    self.sent.push(packet.into_envelope().body);
                    continue;
                }
                _ => continue,
            };
            self.agent.handle(self.now, input);
        }
    }
}
