//! Loses the messages of forwarded writes, and checks that each write takes effect once and returns its true result.

use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{Call, Error, Reply, Request, Response};
use lictor_core::error::CommitFailure;
use lictor_core::id::{Index, Term};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, ForwardOutcome};

use super::route::Route;
use crate::harness::cluster::{Cluster, Sent, Shape};
use crate::harness::packets::{Verdict, WriteNote};
use crate::harness::requests::{bytes, put};
use crate::harness::{CheckOutcome, RngExt as _};

const DONE: Reply = Ok(Response::Done(true));

/// Returns a write that creates the key `k`. A repetition of the write would return `false`.
fn create() -> Request {
    kv::Request::Put { key: bytes("k"), value: bytes("v"), flags: 0, mode: PutMode::Cas(Index(0)) }.into()
}

/// Returns whether a message forwards a call. An inquiry for a remote server's run ID does not count.
fn is_attempt(sent: &Sent) -> bool {
    matches!(&sent.envelope.body, Body::Forward(forward) if forward.term != Term(0) || forward.run != 0)
}

fn reply_in(sent: &Sent) -> Option<&Reply> {
    match &sent.envelope.body {
        Body::ForwardReply { outcome: ForwardOutcome::Reply(reply), .. } => Some(reply),
        _ => None,
    }
}

/// Returns the notes of the recorded attempts and replies.
fn notes(cluster: &Cluster) -> Vec<WriteNote> {
    let messages = cluster.sent.iter().filter(|sent| is_attempt(sent) || reply_in(sent).is_some());
    messages.filter_map(|sent| sent.header.write).collect()
}

/// Checks that a write whose reply is lost returns the recorded result after the first probe.
pub(super) fn lost_reply(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "settlement/recorded-result";
    let mut route = Route::draw(rng)?;
    let exists = rng.one_in(2);
    if exists {
        route.cluster.must(route.server, put("k", 1))?;
    }

    route.cluster.intercepts = Some(|sent| reply_in(sent).is_some());
    let id = route.send(create());
    route.cluster.intercepts = None;
    // A repetition of the write would now have the opposite result.
    if exists {
        route.cluster.must(route.server, kv::Request::Delete { key: bytes("k"), cas: None })?;
    }

    let expected = (route.interval, Ok(Response::Done(!exists)));
    same!(RULE, route.cluster.wait(id)?, expected, "the end of a write whose reply was lost");
    same!(RULE, route.cluster.agents[route.server].store().kv_len(), usize::from(!exists), "the number of keys");
    let notes = notes(&route.cluster);
    let is_settled = matches!(
        notes[..],
        [WriteNote::Apply(applied), WriteNote::Settle(settled), WriteNote::Verdict(Verdict::Final)] if applied == settled
    );
    require!(is_settled, RULE, "the messages have the notes {notes:?}");
    Ok(())
}

/// Checks that a lost write is cancelled and then repeated under a new ID. The first attempt must have no effect when it
/// arrives after all.
pub(super) fn lost_request(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "settlement/cancelled";
    let mut route = Route::draw(rng)?;
    route.cluster.intercepts = Some(is_attempt);
    let id = route.send(create());
    route.cluster.intercepts = None;

    same!(RULE, route.cluster.wait(id)?, (route.interval, DONE), "the end of a lost write");
    let notes = notes(&route.cluster);
    let is_repeated = matches!(
        notes[..],
        [WriteNote::Apply(first), WriteNote::Settle(settled), WriteNote::Verdict(Verdict::NotApplied), WriteNote::Apply(second)]
            if first == settled && first != second
    );
    require!(is_repeated, RULE, "the messages have the notes {notes:?}");

    route.cluster.must(route.server, kv::Request::Delete { key: bytes("k"), cas: None })?;
    let delayed = route.cluster.intercepted.remove(0);
    route.cluster.deliver(&delayed);
    same!(RULE, route.cluster.agents[route.server].store().kv_len(), 0, "the keys after a cancelled write has arrived");
    Ok(())
}

/// Checks that the error of a settlement never reaches the client, who would conclude that the write had no effect. The
/// agent keeps asking, and at its deadline reports that the outcome is unknown.
pub(super) fn own_errors(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "settlement/own-errors";
    let mut route = Route::from_client(rng)?;
    let config = route.cluster.agents[route.host].view().config();
    let forward_wait = config.limits.forward_wait;
    let retry = config.raft.heartbeat_interval;

    route.cluster.drops = Some(Body::is_reply);
    let id = route.send(create());
    route.cluster.drops = None;
    route.cluster.feed(route.server, Input::DiskSpace { is_available: false });
    route.cluster.sent.clear();

    let retries = rng.between(0, 5) as u32;
    let elapsed = route.interval + retry * retries;
    route.cluster.run(elapsed);
    let errors: Vec<_> = route.cluster.sent.iter().filter_map(reply_in).cloned().collect();
    same!(RULE, errors, vec![Err(Error::DiskFull); retries as usize + 1], "the replies to the settlements");
    same!(RULE, route.cluster.take_reply(id), None, "the client's reply while settlements fail");

    let recovers = rng.one_in(2);
    route.cluster.feed(route.server, Input::DiskSpace { is_available: recovers });
    let expected = if recovers { (retry, DONE) } else { (forward_wait - elapsed, Err(Error::LeaderUnreachable)) };
    same!(RULE, route.cluster.wait(id)?, expected, "the end of a write whose settlements have failed");
    Ok(())
}

/// Checks that a write whose settlements cannot be committed fails with the leader's cause, and an unknown outcome.
pub(super) fn full_followers(rng: &mut Rng) -> CheckOutcome {
    const CLIENT: usize = 3;
    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |_| {})?;
    let leader = cluster.leader();
    let followers: Vec<usize> = (0..3).filter(|host| *host != leader).collect();
    cluster.must(CLIENT, put("other", 1))?;

    cluster.drops = Some(Body::is_reply);
    let id = cluster.send(CLIENT, Call::new(create()));
    cluster.drops = None;
    cluster.is_holding = true;
    for host in &followers {
        cluster.feed(*host, Input::DiskSpace { is_available: false });
    }

    let cause = CommitFailure::NoSpace(followers.iter().map(|host| format!("n{}", host + 1)).collect());
    let expected = Err(Error::CannotCommit { cause, is_in_log: true });
    same!("settlement/commit-failure", cluster.wait(id)?.1, expected, "the end of a write that cannot be settled");
    Ok(())
}
