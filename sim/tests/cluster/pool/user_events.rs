//! Tests of user events under faults. No agent may receive an event twice, even after a restart. If an agent is running
//! when an event is fired, the agent must eventually receive that event. Each seed produces a different fault schedule.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::Response;
use lictor_core::api::event::{Event, Request};
use lictor_core::config::Config;
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};
use lictor_sim::Cluster;
use lictor_sim::cluster::{client, gossip_address, server};
use lictor_tests::sweep;
use uuid::Uuid;

use crate::support::SECOND;

const AGENTS: u64 = 6;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn config(n: u64) -> Config {
    let mut config = server(n);
    config.gossip.retry_join = [1, 2].map(|n| gossip_address(n).to_string()).to_vec();
    config.gossip.retry_interval = SECOND * 2;
    config
}

fn list(index: u64) -> Request {
    let none = String::new;
    Request::List { name: none(), node_filter: none(), service_filter: none(), tag_filter: none(), index, wait: None }
}

/// A client that watches one agent for new events.
struct Listener {
    call: CallId,
    started: Instant,
    /// The events in the last reply.
    listed: Vec<Uuid>,
    /// All events received on this host, across restarts of its agent.
    received: BTreeSet<Uuid>,
}

struct Pool {
    cluster: Cluster,
    listeners: BTreeMap<u64, Listener>,
    /// Open calls that fire events, with their hosts and start times.
    firing: Vec<(CallId, u64, Instant)>,
    /// Fired events, with their hosts and times.
    fired: Vec<(Uuid, u64, Instant)>,
}

impl Pool {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(seed);
        cluster.set_latency(ms(1)..ms(20));
        cluster.set_packet_loss(25);
        cluster.set_packet_duplication(10);
        cluster.set_packet_delay(5);
        cluster.disks().log_latency = ms(2)..ms(2);
        cluster.disks().task_latency = ms(15)..ms(15);
        let mut pool = Self { cluster, listeners: BTreeMap::new(), firing: Vec::new(), fired: Vec::new() };
        (1..=AGENTS).for_each(|n| pool.start(n));
        pool
    }

    fn start(&mut self, n: u64) {
        self.cluster.start(config(n));
        let (call, started) = (self.cluster.call(n, list(1)), self.cluster.now());
        let received = self.listeners.remove(&n).map_or_default(|listener| listener.received);
        self.listeners.insert(n, Listener { call, started, listed: Vec::new(), received });
    }

    /// Advances time. Each listener sends its next call as soon as it gets a reply.
    fn run(&mut self, time: Duration) {
        let until = self.cluster.now() + time;
        let calls = |pool: &Self| pool.listeners.values().map(|listener| listener.call).collect::<Vec<_>>();
        loop {
            let calls = calls(self);
            let left = until.since(self.cluster.now());
            if !self.cluster.run_until(left, |cluster| calls.iter().any(|call| cluster.has_reply(*call))) {
                return;
            }
            self.take_events();
        }
    }

    fn take_events(&mut self) {
        for (n, listener) in &mut self.listeners {
            let Some((_, reply)) = self.cluster.take_reply(listener.call) else { continue };
            let Ok(Response::Events(answer)) = reply else { panic!("{reply:?}") };
            let ids: Vec<Uuid> = answer.events.iter().map(|event| event.id).collect();
            assert_eq!(ids[..listener.listed.len()], listener.listed, "what was listed stays as it was");
            for id in &ids[listener.listed.len()..] {
                assert!(listener.received.insert(*id), "n{n} receives {id} twice, the agent of {}", listener.started);
            }
            listener.listed = ids;
            listener.call = self.cluster.call(*n, list(answer.index));
        }
    }

    fn fire(&mut self, n: u64) {
        let payload = Bytes::from(self.cluster.rng().u64().to_string());
        let event = Event { name: "deploy".to_owned(), payload, ..Event::default() };
        let call = self.cluster.call(n, Request::Fire(event));
        self.firing.push((call, n, self.cluster.now()));
    }

    /// Collects the replies to the calls that fire events. An agent replies once it has added the event to its own
    /// event list.
    fn take_fired(&mut self) {
        for (call, n, at) in std::mem::take(&mut self.firing) {
            match self.cluster.take_reply(call) {
                Some((_, Ok(Response::Fired(event)))) => self.fired.push((event.id, n, at)),
                // The agent crashed before it replied.
                None => {}
                other => panic!("not fired: {other:?}"),
            }
        }
    }

    fn wait_until_all_meet(&mut self) {
        let all_meet = |cluster: &Cluster| cluster.agents().all(|(_, agent)| agent.gossip().live() as u64 == AGENTS);
        for _ in 0..600 {
            if all_meet(&self.cluster) {
                return;
            }
            self.run(ms(200));
        }
        panic!("they do not find each other");
    }

    /// Checks that each event has reached all agents, except for agents that have been down since the event was fired.
    /// Skips an event if its sender has restarted in the meantime.
    fn check_all_received(&mut self) {
        self.take_fired();
        for (id, by, at) in self.fired.iter().filter(|(_, by, at)| self.listeners[by].started <= *at) {
            for (n, listener) in self.listeners.iter().filter(|(_, listener)| listener.started <= *at) {
                assert!(listener.received.contains(id), "n{n} has not received what n{by} fired at {at}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn events_are_delivered_exactly_once_under_faults() {
    let (mut restarts, mut fired) = (0, 0);
    let seeds: usize = sweep(1, 8);
    let settling_time = SECOND * sweep(45, 120);
    for seed in 0..seeds as u64 {
        println!("seed {seed}");
        let mut pool = Pool::new(seed);
        pool.wait_until_all_meet();
        for _ in 0..60 {
            let n = 1 + pool.cluster.rng().below(AGENTS);
            match (pool.cluster.rng().below(10), pool.cluster.is_running(n)) {
                (0, true) => pool.cluster.power_off(n),
                (_, true) => pool.fire(n),
                (_, false) => {
                    pool.start(n);
                    restarts += 1;
                }
            }
            let pause = pool.cluster.rng().duration(ms(0), SECOND * 2);
            pool.run(pause);
        }
        pool.cluster.end_faults();
        for n in 1..=AGENTS {
            if !pool.cluster.is_running(n) {
                pool.start(n);
            }
        }
        pool.wait_until_all_meet();
        // Push/pull delivers the events that an agent missed in gossip.
        pool.run(settling_time);
        pool.check_all_received();
        fired += pool.fired.len();
        pool.fire(1);
        pool.run(settling_time);
        pool.take_fired();
        let (last, ..) = pool.fired.last().unwrap();
        assert!(pool.listeners.values().all(|listener| listener.received.contains(last)), "all receive events again");
    }
    assert!(restarts > seeds * 5 / 2 && fired > seeds * 25, "too little happens: {restarts} restarts, {fired} events");
}

/// A new member makes the agent save its clocks just before it retries the write that found the disk full.
#[test]
fn event_waits_for_its_own_write_when_a_retry_meets_another_write() {
    const WRITE_TIME: Duration = Duration::from_millis(300);
    let fire = || Request::Fire(Event { name: "deploy".to_owned(), ..Event::default() });
    let mut cluster = Cluster::new(1);
    cluster.start(client(1));
    cluster.start(client(2));
    cluster.run(SECOND);

    cluster.fill_disk(1, true);
    cluster.call(1, fire());
    cluster.run(ms(4_400));
    cluster.fill_disk(1, false);
    cluster.disks().task_latency = WRITE_TIME..WRITE_TIME;
    cluster.join(2, 1);
    // This query returns when the first event is delivered.
    cluster.ask(1, list(1)).unwrap();

    cluster.run(WRITE_TIME / 6);
    let fired = cluster.now();
    cluster.ask(1, fire()).unwrap();
    assert!(cluster.now().since(fired) >= WRITE_TIME, "the event was delivered before its time was on disk");
}
