//! Checks exactly when the background tasks of a single server write to the log, and when they retry after a full disk.

use bytes::Bytes;
use lictor_core::api::acl::{self, ANONYMOUS, ANONYMOUS_ACCESSOR, TokenSpec};
use lictor_core::api::coordinate::{self, NodeCoordinate};
use lictor_core::api::kv::{self, ExpiringPut, PutMode};
use lictor_core::api::operator::Autopilot;
use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::snapshot::{self, Step};
use lictor_core::api::{Error, Request, Response, history};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::coordinate::Coordinate;
use lictor_core::io::{Input, Notice};
use lictor_core::protocol::Protocol;
use lictor_core::raft::Payload;
use lictor_core::rng::Rng;
use lictor_core::store::Command;
use lictor_core::store::image::Encoder;
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, secs};
use crate::harness::pool::START;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "leader/timers";
const TICK: Duration = Duration::from_nanos(1);
/// The wall-clock time at which the server starts.
const EPOCH: Duration = secs(1_800_000_000);

/// Returns the configuration of a single server without anti-entropy.
pub(super) fn config() -> Config {
    let mut config = Config { bootstrap: Some(peers::voters(&[US])), ..peers::server(US) };
    config.local.sync_interval = Duration::ZERO;
    (config.local.time_of_day, config.local.time_of_day_at) = (Some(EPOCH), START);
    config
}

fn config_with_acls() -> Config {
    let mut config = config();
    (config.acl.datacenter, config.acl.by_default) = (Some("dc1".to_owned()), DefaultPolicy::Deny);
    (config.acl.master_token, config.acl.token) = (Some("root".to_owned()), Some("root".to_owned()));
    config
}

/// Starts a server, and waits for a random time so that later deadlines do not coincide with periodic timers.
pub(super) fn start(config: &Config, rng: &mut Rng) -> Cluster {
    let mut cluster = Cluster::single(config, rng);
    cluster.run(millis(rng.between(1_001, 3_000)));
    cluster
}

/// Sends a request that must succeed immediately.
pub(super) fn must(cluster: &mut Cluster, request: Request) -> Result<Response, String> {
    match cluster.try_call(US, request) {
        Some(Ok(response)) => Ok(response),
        reply => Err(violation!(RULE, "a valid request returned {reply:?}")),
    }
}

pub(super) fn put(key: usize, mode: PutMode) -> Request {
    kv::Request::Put { key: key.to_string().into(), value: Bytes::new(), flags: 0, mode }.into()
}

/// Runs the server for `time`, and checks the number of entries that it writes.
pub(super) fn writes_within(cluster: &mut Cluster, what: &str, time: Duration, count: u64) -> CheckOutcome {
    let before = cluster.us().store().index();
    cluster.run(time);
    same!(RULE, (cluster.us().store().index().0 - before.0), count, "the entries for {what} within {time:?}");
    Ok(())
}

/// Checks that the server writes `count` entries after exactly `delay`, and none before.
pub(super) fn writes_after(cluster: &mut Cluster, what: &str, delay: Duration, count: u64) -> CheckOutcome {
    writes_within(cluster, what, delay - TICK, 0)?;
    writes_within(cluster, what, TICK, count)
}

/// Reports whether the disk has free space, and runs another batch so that the leader's tasks notice the change.
pub(super) fn set_space(cluster: &mut Cluster, is_available: bool) {
    cluster.feed(US, Input::DiskSpace { is_available });
    cluster.feed(US, Input::Timeout);
}

/// Randomly keeps the disk full until an attempt that is due after `delay` has failed. Returns the remaining time until
/// the successful attempt.
fn maybe_fail(cluster: &mut Cluster, rng: &mut Rng, delay: Duration, retry: Duration) -> Duration {
    if rng.one_in(2) {
        return delay;
    }
    set_space(cluster, false);
    cluster.run(delay);
    set_space(cluster, true);
    retry
}

/// Checks that coordinates are written every five seconds, in batches of 512, and that at most 8,192 are pending.
pub(super) fn coordinates(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(&config(), rng);
    let count = if rng.one_in(24) { 8_193 } else { *rng.pick(&[1, 3, 3, 513]) };
    let update = |node: usize, height| NodeCoordinate {
        node: format!("c{node}"),
        coordinate: Coordinate { height, ..Coordinate::default() },
    };
    cluster.try_call(US, coordinate::Request::Update(update(count, f64::NAN)));
    must(&mut cluster, coordinate::Request::Update(update(0, 0.5)).into())?;
    let mut delay = millis(rng.between(1, 4_999));
    cluster.run(secs(5) - delay);
    let updates: Vec<_> = (0..count).map(|node| update(node, 0.25)).collect();
    for update in &updates {
        must(&mut cluster, coordinate::Request::Update(update.clone()).into())?;
    }
    for batch in updates.chunks(512).take(16) {
        writes_after(&mut cluster, "coordinates", std::mem::replace(&mut delay, secs(5)), 1)?;
        let written =
            cluster.us().raft().log().from(cluster.us().store().index()).find_map(|entry| match &entry.payload {
                Payload::Command(bytes) => Command::decode(bytes, Protocol::NEWEST).ok(),
                _ => None,
            });
        require!(
            written == Some(Command::UpdateCoordinates(batch.to_vec())),
            RULE,
            "a batch has the wrong coordinates"
        );
    }
    writes_within(&mut cluster, "coordinates", secs(6), 0)
}

/// Checks that a restore is aborted one minute after its last step.
pub(super) fn stalled_restore(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, id) = (start(&config(), rng), rng.uuid());
    let image = Encoder::new(Bytes::new(), cluster.us().store().clone(), 1 << 20).collect::<Vec<_>>().concat();
    for (number, chunk) in (0..2).zip(image.chunks(16)) {
        cluster.run(millis(rng.below(5_000)));
        let step = Step::Piece { number, bytes: Bytes::copy_from_slice(chunk) };
        must(&mut cluster, snapshot::Request::Restore { id, step }.into())?;
    }
    let delay = maybe_fail(&mut cluster, rng, secs(60), secs(60));
    writes_after(&mut cluster, "a stalled restore", delay, 1)?;
    require!(cluster.us().store().restoring().is_none(), RULE, "a stalled restore was not aborted");
    Ok(())
}

/// Checks that each tombstone is reaped once, at most one thirtieth of the TTL late.
pub(super) fn tombstones(rng: &mut Rng) -> CheckOutcome {
    let (mut config, step) = (config(), millis(rng.between(20, 200)));
    config.limits.tombstone_ttl = step * 30;
    let mut cluster = start(&config, rng);
    for key in 0..2 {
        must(&mut cluster, put(key, PutMode::Set))?;
        must(&mut cluster, kv::Request::Delete { key: key.to_string().into(), cas: None }.into())?;
        cluster.run(step * 10);
    }
    for (steps, remains) in [(10, true), (9, false)] {
        writes_within(&mut cluster, "recent tombstones", step * steps, 0)?;
        writes_within(&mut cluster, "old tombstones", step, 1)?;
        same!(RULE, cluster.us().store().newest_tombstone().is_some(), remains, "whether a tombstone remains");
    }
    writes_within(&mut cluster, "reaped tombstones", step * 32, 0)
}

/// Checks the expiry of a session, and the end of the lock delays that it leaves behind.
pub(super) fn sessions(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(&config(), rng);
    let (keys, lock_delay) = (*rng.pick(&[1_u64, 2, 3, 257]), millis(rng.between(1, 3_000)));
    let ttl = Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 };
    let create = |ttl| session::Request::Create(NewSession { ttl, lock_delay, ..NewSession::default() }).into();
    let (Response::SessionCreated(holder), Response::SessionCreated(waiter)) =
        (must(&mut cluster, create(ttl))?, must(&mut cluster, create(Ttl::default()))?)
    else {
        return Err(violation!(RULE, "a session was not created"));
    };
    for key in 0..keys as usize {
        must(&mut cluster, put(key, PutMode::Acquire(holder.to_string())))?;
    }
    let delay = maybe_fail(&mut cluster, rng, secs(20), secs(1));
    if delay == secs(1) {
        let reply = cluster.try_call(US, session::Request::Renew { id: holder.to_string() });
        require!(matches!(reply, Some(Err(Error::NoSuchSession(_)))), RULE, "an expired session was renewed");
    }
    writes_after(&mut cluster, "an expired session", delay, 1)?;
    let delay = maybe_fail(&mut cluster, rng, lock_delay, secs(5));
    // A delay that has ended does not block the lock, even if the leader could not remove the delay yet.
    if matches!(keys, 2 | 3) {
        let reply = must(&mut cluster, put(1, PutMode::Acquire(waiter.to_string())))?;
        same!(RULE, reply, Response::Done(delay == secs(5)), "the reply to a lock request");
    }
    writes_after(&mut cluster, "lock delays", delay, keys.div_ceil(256))?;
    require!(cluster.us().store().lock_delay(b"0").is_none(), RULE, "a lock delay was not removed");
    writes_within(&mut cluster, "removed lock delays", secs(6), 0)
}

/// Checks that keys expire after their TTL plus 5 % for clock drift, with a checkpoint every ten seconds.
pub(super) fn expiring_keys(rng: &mut Rng) -> CheckOutcome {
    /// The tolerance for rounding errors.
    const MARGIN: Duration = Duration::from_micros(10);
    let mut cluster = start(&config(), rng);
    let (checkpoints, rest) = (rng.below(3), millis(rng.between(1_000, 9_000)));
    // The second key is due during the pause after the deletion of the first key.
    for (key, extra) in [("a", 0), ("b", rng.between(1, 8))] {
        let ttl = secs(10 * checkpoints) + rest + millis(extra);
        let put = ExpiringPut::new(key.into(), Bytes::new(), 0, PutMode::Set, ttl);
        must(&mut cluster, kv::Request::PutWithTtl(Box::new(put)).into())?;
    }
    cluster.run(MARGIN);
    let expect = |cluster: &mut Cluster, delay: Duration, keys: usize| {
        writes_within(cluster, "keys that are not due", delay - MARGIN * 2, 0)?;
        writes_within(cluster, "key expiry", MARGIN * 2, 1)?;
        same!(RULE, cluster.us().store().kv_len(), keys, "the number of keys");
        Ok(())
    };
    for _ in 0..checkpoints {
        expect(&mut cluster, millis(10_500), 2)?;
    }
    let mut delay = maybe_fail(&mut cluster, rng, rest * 105 / 100, secs(1));
    if delay != secs(1) {
        expect(&mut cluster, std::mem::replace(&mut delay, millis(10)), 1)?;
    }
    expect(&mut cluster, delay, 0)?;
    writes_within(&mut cluster, "expired keys", secs(11), 0)
}

/// Checks that expired tokens are deleted on time, with a pause between two deletions.
pub(super) fn retention(rng: &mut Rng) -> CheckOutcome {
    let mut config = config_with_acls();
    config.limits.token_ttl_min = secs(1);
    let mut cluster = start(&config, rng);
    let age = secs(rng.between(3, 6));
    let gap = millis(rng.between(1, 1_200));
    let what = "expired tokens";
    for _ in 0..2 {
        cluster.run(gap);
        let token = TokenSpec { ttl: Some(age), ..TokenSpec::default() };
        let create = acl::Request::Change(Box::new(acl::Change::CreateToken(token)));
        must(&mut cluster, create.into())?;
    }
    writes_after(&mut cluster, what, age - gap, 1)?;
    writes_after(&mut cluster, what, gap.max(secs(1)), 1)?;
    writes_within(&mut cluster, what, secs(2), 0)
}

/// Checks that the leader writes a reading of the expiry clock at a fixed interval, but only until the last change has
/// reached its age limit.
pub(super) fn history_ageing(rng: &mut Rng) -> CheckOutcome {
    const WHAT: &str = "readings of the expiry clock";
    let mut cluster = start(&config(), rng);
    let mut settings = history::Settings::default();
    let age = secs(*rng.pick(&[3, 6, 64]));
    settings.max_age = age;
    must(&mut cluster, history::Request::Enable { prefix: "1".into(), settings }.into())?;
    must(&mut cluster, put(1, PutMode::Set))?;

    // A change begins to age at the first reading.
    let interval = (age / 64).max(millis(500));
    for _ in 0..=age.as_millis() / interval.as_millis() {
        writes_after(&mut cluster, WHAT, interval, 1)?;
    }
    // The expiry clock allows for a drift of a tenth.
    cluster.run(age / 9 + interval);
    writes_within(&mut cluster, WHAT, secs(5), 0)
}

/// Starts a new cluster on a full disk. Checks when the leader retries its initial writes, and what it writes.
pub(super) fn initial_writes(rng: &mut Rng) -> CheckOutcome {
    let mut config = Config { autopilot: Some(Autopilot::default()), ..config_with_acls() };
    config.acl.refuses_openly = rng.one_in(2);

    let mut cluster = Cluster::new(rng, START, []);
    cluster.create(config.clone(), rng);
    set_space(&mut cluster, false);
    let seconds = rng.between(1, 4);
    let rest = millis(rng.between(1, 999));
    cluster.run(secs(seconds) - rest);
    let has_node = |cluster: &Cluster| cluster.us().store().node(&config.name).is_some();
    same!(RULE, has_node(&cluster), false, "whether the server has a node on a full disk");
    set_space(&mut cluster, true);
    same!(RULE, has_node(&cluster), true, "whether the server has a node as soon as its disk has space");
    writes_after(&mut cluster, "the settings, the built-in records and the upgrade", rest, 5)?;
    writes_within(&mut cluster, "further initial writes", secs(5), 0)?;
    let tokens = [ANONYMOUS, "root"].map(|id| cluster.us().store().token(id).cloned().unwrap_or_default());
    for (token, name) in tokens.iter().zip(["Anonymous Token", "Master Token"]) {
        let details =
            token.details.as_ref().map(|it| (it.created, it.accessor == ANONYMOUS_ACCESSOR, it.accessor.is_nil()));
        let expected = Some((EPOCH, token.id == ANONYMOUS, false));
        same!(RULE, (token.name.as_str(), details), (name, expected), "a built-in token");
    }
    let [anonymous, root] = tokens.map(|token| token.create_index);
    same!(RULE, (root < anonymous), config.acl.refuses_openly, "whether the management token is older");
    Ok(())
}

/// Checks that the server logs each denial once per minute, and at most 64 denials per minute.
pub(super) fn denials(rng: &mut Rng) -> CheckOutcome {
    let mut config = config_with_acls();
    config.acl.token = None;
    let (mut cluster, keys) = (start(&config, rng), *rng.pick(&[1, 3, 66]));
    for (wait, expected) in [(TICK, keys.min(64)), (secs(60) - TICK, 0), (TICK, keys.min(64))] {
        cluster.run(wait);
        for key in 0..keys {
            cluster.try_call(US, put(key, PutMode::Set));
        }
        let logged = cluster.notices.drain(..).filter(|(.., notice)| matches!(notice, Notice::Denied { .. })).count();
        same!("acl/denials-limited", logged, expected, "the number of logged denials");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_server_logs_no_commit_events_for_a_full_disk() -> CheckOutcome {
        let mut cluster = start(&config(), &mut Rng::seeded(1));
        must(&mut cluster, put(0, PutMode::Set))?;
        cluster.notices.clear();
        for is_available in [false, true] {
            set_space(&mut cluster, is_available);
            cluster.run(secs(1));
        }
        must(&mut cluster, put(1, PutMode::Set))?;
        same!(RULE, cluster.take_server_events(), Vec::new(), "the server events");
        Ok(())
    }
}
