//! Checks how long an agent waits for the reply to a forwarded keyring change.

use lictor_core::api::{Call, Request, Response, keyring};
use lictor_core::gossip::Key;
use lictor_core::keyring::format_key;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use lictor_core::time::Duration;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape};

const RULE: &str = "keyring/forward-timeout";

/// The timeout of a client agent. A server waits a third as long, which leaves time for a rollback.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Loses every copy of a change that a client agent sends to its server, or that a server sends to another datacenter.
pub(super) fn lost_changes(rng: &mut Rng) -> CheckOutcome {
    let key = |byte| Key::new(&[byte; 16]).expect("the key length should be valid");
    let is_client = rng.one_in(2);
    let (shape, timeout) =
        if is_client { (Shape::of(1, 1), CLIENT_TIMEOUT) } else { (Shape::LONE.with_remote(), CLIENT_TIMEOUT / 3) };
    let cluster = &mut Cluster::start(rng, shape, |config| config.gossip.encryption.key = Some(key(1)))?;
    cluster.drops = Some(|body| matches!(body, Body::Forward(it) if matches!(it.call.request, Request::Keyring(_))));
    let id = cluster.send(usize::from(is_client), Call::new(keyring::Request::Install(format_key(&key(2)))));
    let copies =
        |cluster: &Cluster| cluster.forwards().filter(|(_, it)| matches!(it.call.request, Request::Keyring(_))).count();
    cluster.wait_until("a keyring change is forwarded", |cluster| copies(cluster) > 0)?;
    cluster.run(timeout / 2);
    let (elapsed, reply) = cluster.wait(id)?;
    same!(RULE, elapsed, timeout / 2, "the second half of the wait for {reply:?}");
    same!(RULE, copies(cluster) > 1, true, "whether the change was resent");
    let reports_failure = match &reply {
        Ok(Response::Keyrings(rings)) => rings.iter().any(|ring| ring.datacenter == "dc2" && ring.error().is_some()),
        other => is_client && other.is_err(),
    };
    same!(RULE, reports_failure, true, "whether {reply:?} reports the lost change");
    Ok(())
}
