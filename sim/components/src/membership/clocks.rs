//! Checks that an agent stores its Lamport clocks, and delivers a user event only after the event's time is on disk.

use lictor_core::api::{Response, agent, event};
use lictor_core::rng::Rng;

use super::site::{self, Site, US};
use super::{CheckOutcome, RngExt as _, ms, same};

const RULE: &str = "events/stored-clocks";

fn delivered(site: &mut Site) -> Option<usize> {
    let (name, node_filter, service_filter, tag_filter) = Default::default();
    match site.call(US, event::Request::List { name, node_filter, service_filter, tag_filter, index: 0, wait: None }) {
        Some(Ok(Response::Events(list))) => Some(list.events.len()),
        _ => None,
    }
}

/// Fires events while the disk is full, forces a member to leave, and restarts the agent.
pub(super) fn persistence(rng: &mut Rng) -> CheckOutcome {
    let config = site::client(US);
    let mut site = Site::new(&config, rng);
    site.gossip(9, false, &[site::alive(site::client(10).identity(), 1), site::dead("n10", 1)]);
    site.wait(ms(500));
    same(RULE, "whether unchanged clocks were written", &site.files.contains_key("agent/clocks"), &false)?;
    let events = rng.between(1, 3) as usize;
    site.is_full = true;
    for _ in 0..events {
        site.call(US, event::Request::Fire(event::Event { name: "deploy".to_owned(), ..event::Event::default() }));
        site.is_full = false;
    }
    for (delay, expected) in [(4_999, 0), (1, events)] {
        site.wait(ms(delay));
        same(RULE, "the number of delivered events after a failed write", &delivered(&mut site), &Some(expected))?;
    }
    site.call(US, agent::Request::ForceLeave { node: "n10".to_owned(), prune: false });
    site.wait(ms(500));
    let files = std::mem::take(&mut site.files);
    site.wait(ms(6_000));
    same(RULE, "whether unchanged members were written", &site.files.contains_key("agent/members"), &false)?;
    site.files = files;
    let clocks = |site: &Site| (site.us().gossip().clock(), site.us().gossip().event_clock());
    let before = clocks(&site);
    site.start(&config, rng);
    same(RULE, "the clocks after a restart", &clocks(&site), &before)
}
