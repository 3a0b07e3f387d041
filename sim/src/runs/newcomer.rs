//! A server from an unrelated cluster that claims the name of an existing datacenter.
//!
//! The multi-datacenter simulation uses this server to test how the other servers react. The server is the only member
//! of its cluster. It has no clients, and its clock and disk never fail.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use lictor_core::agent::Agent;
use lictor_core::config::{Config, Wan};
use lictor_core::gossip::Transmit;
use lictor_core::id::PeerId;
use lictor_core::io::{Input, JobOutcome, Output};
use lictor_core::raft::Configuration;
use lictor_core::recovery::Recovered;
use lictor_core::time::{Duration, Instant};

/// The newcomer's node name.
const NAME: &str = "newcomer";

/// A single-server cluster that claims the name of an existing datacenter.
#[derive(Debug)]
pub(crate) struct Newcomer {
    agent: Agent,
    config: Config,
    inputs: BTreeMap<(Instant, u64), Input>,
    input_count: u64,
}

impl Newcomer {
    /// Starts a server that bootstraps a new cluster and joins the WAN pool through `contacts`.
    ///
    /// `like` is the configuration of an existing server. The new server copies that configuration, and so claims the
    /// same datacenter name.
    pub(crate) fn start(like: &Config, wan: Wan, contacts: &[SocketAddr], seed: u64, now: Instant) -> Self {
        let (id, address) = (PeerId::numbered(u64::MAX - 1), SocketAddr::new(wan.address.ip(), 8300));
        let mut config = Config { id, name: NAME.to_owned(), address, wan: Some(wan), ..like.clone() };
        config.bootstrap = Some(Configuration::new([(id, address)]));
        config.datacenter_id = None;
        config.gossip.address.set_ip(address.ip());
        config.gossip.retry_join.clear();
        config.gossip.bootstrap_expect = 0;
        if let Some(wan) = &mut config.wan {
            wan.retry.join = contacts.iter().map(ToString::to_string).collect();
            wan.retry.interval = Duration::from_secs(3);
        }
        let agent = Agent::start(config.clone(), seed, Recovered::default(), now);
        Self { agent, config, inputs: BTreeMap::new(), input_count: 0 }
    }

    /// Returns the server's name and address in the WAN pool.
    pub(crate) fn identity(&self) -> (String, SocketAddr) {
        let address = self.config.wan.as_ref().map_or(self.config.address, |wan| wan.address);
        (self.config.wan_name(NAME), address)
    }

    /// Returns the datacenter name that the server claims.
    pub(crate) fn datacenter(&self) -> &str {
        &self.config.datacenter
    }

    /// Schedules an input for delivery at time `at`.
    pub(crate) fn receive(&mut self, at: Instant, input: Input) {
        self.input_count += 1;
        self.inputs.insert((at, self.input_count), input);
    }

    /// Returns the time of the next input or timeout.
    pub(crate) fn next(&self) -> Option<Instant> {
        let input = self.inputs.first_key_value().map(|((at, _), _)| *at);
        input.into_iter().chain(self.agent.poll_timeout()).min()
    }

    /// Processes the inputs and timeouts that are due. Returns the messages to send to other datacenters.
    pub(crate) fn step(&mut self, now: Instant) -> Vec<Transmit> {
        let mut inputs = vec![Input::Timeout];
        while let Some(entry) = self.inputs.first_entry().filter(|entry| entry.key().0 <= now) {
            inputs.push(entry.remove());
        }
        let mut sent = Vec::new();
        while !inputs.is_empty() {
            inputs.drain(..).for_each(|input| self.agent.handle(now, input));
            while let Some(output) = self.agent.poll() {
                match output {
                    Output::Persist(write) => inputs.push(Input::Persisted(write.seq)),
                    Output::Job(job) => inputs.push(Input::JobDone { id: job.id, outcome: JobOutcome::Done }),
                    Output::Reserve { file, size } => inputs.push(Input::Reserved { file, size, granted: true }),
                    Output::Wan(transmit) => sent.push(transmit),
                    // The newcomer has no LAN peers and no clients.
                    _ => {}
                }
            }
        }
        sent
    }
}
