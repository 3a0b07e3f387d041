//! Helpers that the cluster tests share for building requests and inspecting a cluster.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::{Consistency, ReadOptions, Reply, Response, event, kv};
use lictor_core::dns::{self, Caching, Code, Kind, Lookup, Options, Question};
use lictor_core::exec::JobEvent;
use lictor_core::gossip::Status;
use lictor_core::id::{Index, SessionId};
use lictor_core::identity::NotReady;
use lictor_core::io::{Notice, PoolEvent, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::raft::Payload;
use lictor_core::rng::Rng;
use lictor_core::status::{Observations, Warning};
use lictor_core::store::Command;
use lictor_core::time::Duration;
use lictor_sim::Cluster;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The reply to a successful request that has no other result.
pub(crate) const DONE: Reply = Ok(Response::Done(true));

/// Starts three servers and runs until they have formed a cluster.
pub(crate) fn three_servers(seed: u64) -> Cluster {
    Cluster::servers_with(seed, 3, |_| {})
}

pub(crate) fn readiness(cluster: &Cluster, host: u64) -> Result<(), NotReady> {
    cluster.agent(host).view().readiness(cluster.clock_of(host))
}

/// Advances virtual time, with the production driver's inspections.
pub(crate) fn run_inspected(cluster: &mut Cluster, seconds: u32) {
    for _ in 0..seconds {
        cluster.run(SECOND);
        cluster.inspect();
    }
}

/// Returns the gossiped warnings that `lictor status` shows at a host.
pub(crate) fn warnings(cluster: &Cluster, host: u64) -> Vec<Warning> {
    let mut seen = Observations::default();
    for member in cluster.agent(host).gossip().members() {
        seen.add_member(member.name.as_str(), member.status() == Status::Alive, &member.tags);
    }
    seen.warnings()
}

pub(crate) fn put(key: &'static str, value: &'static str) -> kv::Request {
    kv::Request::Put { key: key.into(), value: value.into(), flags: 0, mode: kv::PutMode::Set }
}

/// Returns a write that succeeds only the first time that it is applied.
pub(crate) fn create(number: usize) -> kv::Request {
    kv::Request::Put {
        key: format!("new/{number}").into(),
        value: "x".into(),
        flags: 0,
        mode: kv::PutMode::Cas(Index(0)),
    }
}

pub(crate) fn get(key: &'static str, consistency: Consistency) -> kv::Request {
    kv::Request::Get { key: key.into(), read: ReadOptions { consistency, ..ReadOptions::default() } }
}

/// Returns the value in the reply to a read, or `None` if the key does not exist.
pub(crate) fn value(reply: &Reply) -> Option<String> {
    match reply {
        Ok(Response::KvEntries(read)) => {
            read.value.first().map(|entry| String::from_utf8_lossy(&entry.value).into_owned())
        }
        other => panic!("no entries: {other:?}"),
    }
}

/// Resolves a name through an agent, as its DNS server would, and returns the response code.
pub(crate) fn dns_code(cluster: &mut Cluster, host: u64, name: &str, token: &str, caching: Option<Caching>) -> Code {
    let options = Options { datacenter: cluster.agent(host).view().config().datacenter.clone(), ..Options::default() };
    let mut lookup = dns::look_up(&options, Question { name: name.to_owned(), kind: Kind::A, time: 0, client: None });
    loop {
        let query = match lookup {
            Lookup::Ask(query) => query,
            Lookup::Answer(answer) | Lookup::Elsewhere(answer) => return answer.code,
        };
        let mut call = query.call_with_token(&options, Some(token));
        if let Some(caching) = caching {
            call = caching.apply(call);
        }
        let call = cluster.call_with(host, call);
        lookup = query.answer(&options, cluster.wait_for_reply(call), &mut Rng::seeded(0));
    }
}

/// Helper methods for making calls and for inspecting the leader and the agents' notices.
pub(crate) trait ClusterExt {
    /// Returns the leader's agent.
    fn leading_agent(&self) -> &Agent;

    /// Writes a key through the agent on a host.
    fn put_at(&mut self, n: u64, key: &'static str, value: &'static str) -> Reply;

    /// Returns the names of the user events that an agent has received since it started.
    fn heard(&mut self, n: u64) -> Vec<String>;

    /// Returns the voters and the non-voters in the leader's configuration.
    fn members(&self) -> (Vec<u64>, Vec<u64>);

    /// Returns the catalog's nodes. Each value holds the status of the node's serf check, and whether the node is a
    /// server.
    fn catalog(&self) -> BTreeMap<String, (String, bool)>;

    fn last_index(&self) -> Index;

    /// Describes the leader's log entries after an index.
    fn log_after(&self, index: Index) -> Vec<String>;

    /// Returns whether there is a leader and the session is absent from the leader's store.
    fn session_is_gone(&self, id: SessionId) -> bool;

    /// Returns the number of keys with a lock delay.
    fn lock_delays(&self) -> usize;

    /// Returns the initial members of every cluster that was bootstrapped.
    fn clusters(&self) -> BTreeSet<String>;

    fn server_events(&self) -> impl Iterator<Item = (u64, &ServerEvent)>;

    /// Returns the agents' notices about `exec` jobs.
    fn exec_events(&self) -> Vec<(u64, &JobEvent)>;

    /// Returns an agent's notices about its LAN pool.
    fn pool_events(&self, n: u64) -> Vec<PoolEvent>;
}

impl ClusterExt for Cluster {
    fn leading_agent(&self) -> &Agent {
        self.agent(self.leader().expect("there is a leader"))
    }

    fn put_at(&mut self, n: u64, key: &'static str, value: &'static str) -> Reply {
        self.ask(n, put(key, value))
    }

    fn heard(&mut self, n: u64) -> Vec<String> {
        let list = event::Request::List {
            name: String::new(),
            node_filter: String::new(),
            service_filter: String::new(),
            tag_filter: String::new(),
            index: 0,
            wait: None,
        };
        match self.ask(n, list) {
            Ok(Response::Events(listed)) => listed.events.into_iter().map(|event| event.name).collect(),
            other => panic!("no events: {other:?}"),
        }
    }

    fn members(&self) -> (Vec<u64>, Vec<u64>) {
        let members = self.leading_agent().raft().members();
        let numbers = |voters| {
            let servers = members.servers.iter().filter(|(_, server)| server.voter == voters);
            servers.map(|(id, _)| u64::try_from(id.0.as_u128()).unwrap()).collect()
        };
        (numbers(true), numbers(false))
    }

    fn catalog(&self) -> BTreeMap<String, (String, bool)> {
        let store = self.leading_agent().store();
        let of = |name: &str| {
            let check = store.checks_of(name).find(|check| check.id == SERF_CHECK_ID);
            let serves = store.services_of(name).any(|service| service.name == "consul");
            (check.map_or_else(String::new, |check| check.status.clone()), serves)
        };
        store.nodes().map(|node| (node.name.clone(), of(&node.name))).collect()
    }

    fn last_index(&self) -> Index {
        self.leading_agent().raft().log().last().index
    }

    fn log_after(&self, index: Index) -> Vec<String> {
        let entries = self.leading_agent().raft().log().from(index.next());
        let text = |payload: &Payload| match payload {
            Payload::Command(bytes) => Command::decode(bytes, Protocol::NEWEST).unwrap().to_string(),
            other => format!("{other:?}"),
        };
        entries.map(|entry| text(&entry.payload)).collect()
    }

    fn session_is_gone(&self, id: SessionId) -> bool {
        self.leader().is_some_and(|n| self.agent(n).store().session(id).is_none())
    }

    fn lock_delays(&self) -> usize {
        self.leading_agent().store().lock_delays().count()
    }

    fn clusters(&self) -> BTreeSet<String> {
        let first = self.agents().filter_map(|(_, agent)| agent.raft().log().get(Index(1)));
        first
            .map(|entry| match &entry.payload {
                Payload::Configuration(configuration) => configuration.to_string(),
                other => panic!("{other:?}"),
            })
            .collect()
    }

    fn server_events(&self) -> impl Iterator<Item = (u64, &ServerEvent)> {
        self.notices().iter().filter_map(|(n, notice)| match notice {
            Notice::Servers(event) => Some((*n, event)),
            _ => None,
        })
    }

    fn exec_events(&self) -> Vec<(u64, &JobEvent)> {
        let events = self.notices().iter().filter_map(|(n, notice)| match notice {
            Notice::Exec(event) => Some((*n, event)),
            _ => None,
        });
        events.collect()
    }

    fn pool_events(&self, n: u64) -> Vec<PoolEvent> {
        let of_host = self.notices().iter().filter(|(at, _)| *at == n);
        of_host
            .filter_map(|(_, notice)| if let Notice::Pool(event) = notice { Some(event.clone()) } else { None })
            .collect()
    }
}
