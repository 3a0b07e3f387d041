//! Checks that an agent stores its Lamport clocks, and delivers a user event only after the event's time is on disk.

use lictor_core::api::{Response, agent, event};
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "events/stored-clocks";

fn delivered(cluster: &mut Cluster) -> Option<usize> {
    let (name, node_filter, service_filter, tag_filter) = Default::default();
    match cluster
        .try_call(US, event::Request::List { name, node_filter, service_filter, tag_filter, index: 0, wait: None })
    {
        Some(Ok(Response::Events(list))) => Some(list.events.len()),
        _ => None,
    }
}

/// Fires events while the disk is full, forces a member to leave, and restarts the agent.
pub(super) fn persistence(rng: &mut Rng) -> CheckOutcome {
    let config = peers::client(US);
    let mut cluster = Cluster::single(&config, rng);
    cluster.gossip(9, false, &[peers::alive(peers::client(10).identity(), 1), peers::dead("n10", 1)]);
    cluster.run(millis(500));
    same!(RULE, cluster.files.contains_key("agent/clocks"), false, "whether unchanged clocks were written");
    let events = rng.between(1, 3) as usize;
    cluster.is_full = true;
    for _ in 0..events {
        cluster
            .try_call(US, event::Request::Fire(event::Event { name: "deploy".to_owned(), ..event::Event::default() }));
        cluster.is_full = false;
    }
    for (delay, expected) in [(4_999, 0), (1, events)] {
        cluster.run(millis(delay));
        same!(RULE, delivered(&mut cluster), Some(expected), "the number of delivered events after a failed write");
    }
    cluster.try_call(US, agent::Request::ForceLeave { node: "n10".to_owned(), prune: false });
    cluster.run(millis(500));
    let files = std::mem::take(&mut cluster.files);
    cluster.run(millis(6_000));
    same!(RULE, cluster.files.contains_key("agent/members"), false, "whether unchanged members were written");
    cluster.files = files;
    let clocks = |cluster: &Cluster| (cluster.us().gossip().clock(), cluster.us().gossip().event_clock());
    let before = clocks(&cluster);
    cluster.start_agent(&config, rng);
    same!(RULE, clocks(&cluster), before, "the clocks after a restart");
    Ok(())
}
