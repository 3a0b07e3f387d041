//! Checks which user events an agent accepts and lists, and when a blocked listing returns.

use lictor_core::api::agent::{self, ServiceDefinition};
use lictor_core::api::event::{Event, Request};
use lictor_core::api::{Call, Error, Response};
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "events/listing";

fn fire(name: &str, filters: [&str; 3]) -> Request {
    let [node_filter, service_filter, tag_filter] = filters.map(str::to_owned);
    Request::Fire(Event { name: name.to_owned(), node_filter, service_filter, tag_filter, ..Event::default() })
}

fn list(name: &str, index: u64) -> Call {
    let [name, node_filter, service_filter, tag_filter] = [name, "", "", ""].map(str::to_owned);
    Call::new(Request::List { name, node_filter, service_filter, tag_filter, index, wait: None })
}

/// Checks that a blocked listing returns if and only if a matching user event targets the agent.
pub(super) fn listings(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    let (id, name, tags) = ("web1".to_owned(), "web".to_owned(), Some(vec!["blue".to_owned()]));
    cluster.must(
        0,
        agent::Request::RegisterService(Box::new(ServiceDefinition { id, name, tags, ..Default::default() })),
    )?;
    let (watched, mut expected) = (*rng.pick(&["", "deploy"]), Vec::new());
    let mut blocked = cluster.send(0, list(watched, 1));
    for _ in 0..12 {
        let name = *rng.pick(&["deploy", "deploy", "deploy", "other", "_rexec", "_lictor-run:restart"]);
        let (filters, is_target) = *rng.pick(&[
            (["", "", ""], true),
            (["n1", "consul", ""], true),
            (["", "web1", "blue"], true),
            (["n2", "", ""], false),
            (["", "consul", "blue"], false),
        ]);
        let fired = cluster.must(0, fire(name, filters))?;
        let is_listed = is_target && !name.starts_with('_') && (watched.is_empty() || watched == name);
        match (fired, cluster.take(blocked)) {
            (_, None) if !is_listed => {}
            (Response::Fired(event), Some((_, Ok(Response::Events(found))))) if is_listed => {
                expected.push(event.id);
                same!(RULE, Vec::from_iter(found.events.iter().map(|event| event.id)), expected, "the listed events");
                blocked = cluster.send(0, list(watched, found.index));
            }
            (fired, reply) => return Err(violation!(RULE, "a listing of {watched:?} got {reply:?} for {fired:?}")),
        }
    }
    check_filter_size(rng, &mut cluster)
}

/// Checks that filters are compiled only if their total size is within the limit. An invalid filter reveals whether
/// the agent tried to compile it.
fn check_filter_size(rng: &mut Rng, cluster: &mut Cluster) -> CheckOutcome {
    let limit = cluster.agents[0].view().config().gossip.options.user_event_bytes;
    let (service, tag) = ("s".repeat(rng.between(3, 50) as usize), "t".repeat(rng.between(3, 50) as usize));
    for size in limit - 1..=limit + 2 {
        let node = "(".to_owned() + &"n".repeat(size - 1 - service.len() - tag.len());
        let reply = cluster.ask(0, fire("deploy", [&node, &service, &tag]))?;
        let is_expected = match size > limit {
            true => reply == Err(Error::EventTooLarge { limit }),
            false => matches!(reply, Err(Error::InvalidEventFilter { .. })),
        };
        require!(is_expected, "events/filter-size", "invalid filters of {size} bytes got the reply {reply:?}");
    }
    Ok(())
}

/// Checks that the event of a named command has a format version of its own, so that older agents ignore it.
pub(super) fn versions(_: &mut Rng) -> CheckOutcome {
    for (name, version) in [("deploy", 1), ("_lictor-run:deploy", 2)] {
        let event = Event { name: name.to_owned(), ..Event::default() };
        let mut sent = lictor_core::event::encode(&event);
        same!("events/version", sent.payload[0], version, "the version of {name}");
        sent.payload = [&[3 - version], &sent.payload[1..]].concat().into();
        let decoded = lictor_core::event::decode(lictor_core::gossip::TimedEvent { time: event.time, event: sent });
        same!("events/version", decoded, None, "{name} with the other version");
    }
    Ok(())
}
