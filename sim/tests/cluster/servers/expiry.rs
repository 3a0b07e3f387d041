//! Tests how expiring keys interact with locks, key history and restores.

use lictor_core::api::history::{self, Answer, Page, Scope, Settings, Version};
use lictor_core::api::kv::{ExpiringPut, PutMode, Request};
use lictor_core::api::snapshot::conditional_id;
use lictor_core::api::{ReadOptions, Reply, Response, session};
use lictor_core::config::DownPolicy;
use lictor_core::id::{Index, SessionId};
use lictor_core::time::{Duration, Instant};
use lictor_sim::Cluster;

use super::guarded::{CLIENT, ROOT, guarded};
use super::restores::{restore, save};
use crate::support::{ClusterExt as _, DONE, SECOND, put};

const KEY: &str = "a/k";
const TTL: Duration = Duration::from_secs(20);

/// The time within which a fault-free cluster must delete an expiring key. It is the sum of [`TTL`], a 5% margin, and
/// the time to commit the deletion.
const LATEST: Duration = Duration::from_millis(21_500);

fn write(cluster: &mut Cluster, value: &'static str, mode: PutMode) -> Reply {
    cluster.ask_as(
        CLIENT,
        ROOT,
        Request::PutWithTtl(Box::new(ExpiringPut::new(KEY.into(), value.into(), 0, mode, TTL))),
    )
}

fn has_key(cluster: &Cluster) -> bool {
    cluster.leading_agent().store().kv_len() > 0
}

fn has_ttl(cluster: &Cluster) -> bool {
    cluster.leading_agent().store().expiring_keys().next().is_some()
}

/// Runs until the key is deleted. Asserts that the time from `start` to the deletion is between `earliest` and
/// `latest`.
#[track_caller]
fn assert_expires(cluster: &mut Cluster, start: Instant, earliest: Duration, latest: Duration) {
    assert!(cluster.run_until(latest, |cluster| !has_key(cluster)), "the key has not expired");
    let lifetime = cluster.now().since(start);
    assert!((earliest..=latest).contains(&lifetime), "the key expired after {lifetime:?}");
}

fn create_session(cluster: &mut Cluster, behavior: &str) -> SessionId {
    let (checks, behavior) = (Some(Vec::new()), behavior.to_owned());
    let new = session::NewSession { lock_delay: SECOND * 15, checks, behavior, ..Default::default() };
    let Ok(Response::SessionCreated(id)) = cluster.ask_as(1, ROOT, session::Request::Create(new)) else {
        panic!("no session")
    };
    id
}

fn acquire(cluster: &mut Cluster, id: SessionId) -> Reply {
    write(cluster, "locked", PutMode::Acquire(id.to_string()))
}

fn destroy_session(cluster: &mut Cluster, id: SessionId) {
    assert_eq!(cluster.ask_as(1, ROOT, session::Request::Destroy { id: id.to_string() }), DONE);
}

fn ask_history(cluster: &mut Cluster, request: history::Request) -> Answer {
    match cluster.ask_as(CLIENT, ROOT, request) {
        Ok(Response::History(read)) => read.value,
        other => panic!("no result of history: {other:?}"),
    }
}

fn versions(cluster: &mut Cluster) -> Vec<Version> {
    let (scope, page, read) = (Scope::Key(KEY.into()), Page::default(), ReadOptions::default());
    let Answer::Versions { versions, .. } = ask_history(cluster, history::Request::Versions { scope, page, read })
    else {
        panic!("no versions")
    };
    versions
}

fn roll_back(cluster: &mut Cluster, to: Index) {
    let answer = ask_history(cluster, history::Request::Rollback { scope: Scope::Key(KEY.into()), to, cas: None });
    assert!(matches!(answer, Answer::Rollback { is_applied: true, .. }), "{answer:?}");
}

fn with_history(seed: u64) -> Cluster {
    let mut cluster = guarded(seed, DownPolicy::ExtendCache);
    let enable = history::Request::Enable { prefix: "a/".into(), settings: Settings::default() };
    assert_eq!(cluster.ask_as(CLIENT, ROOT, enable), DONE);
    cluster
}

#[test]
#[ignore = "slow"]
fn locked_key_expires_without_a_lock_delay_and_old_session_cannot_delete_its_successor() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    let [first, second] = [(); 2].map(|()| create_session(&mut cluster, "delete"));
    let start = cluster.now();
    assert_eq!(acquire(&mut cluster, first), DONE);
    cluster.run(TTL / 2);
    assert_eq!(acquire(&mut cluster, second), Ok(Response::Done(false)));
    assert_expires(&mut cluster, start, TTL, LATEST);
    assert!(!cluster.session_is_gone(first));

    let start = cluster.now();
    assert_eq!(acquire(&mut cluster, second), DONE);
    destroy_session(&mut cluster, first);
    assert_expires(&mut cluster, start, TTL, LATEST);
}

#[test]
#[ignore = "slow"]
fn ending_a_session_keeps_the_ttl_of_a_released_key_but_not_of_a_deleted_key() {
    let mut cluster = guarded(2, DownPolicy::ExtendCache);
    let [releasing, deleting] = ["release", "delete"].map(|behavior| create_session(&mut cluster, behavior));
    let start = cluster.now();
    assert_eq!(acquire(&mut cluster, releasing), DONE);
    destroy_session(&mut cluster, releasing);
    assert_expires(&mut cluster, start, TTL, LATEST);

    assert_eq!(acquire(&mut cluster, deleting), DONE);
    destroy_session(&mut cluster, deleting);
    assert!(!has_key(&cluster) && !has_ttl(&cluster));
    assert_eq!(cluster.ask_as(CLIENT, ROOT, put(KEY, "permanent")), DONE);
    cluster.run(LATEST);
    assert!(has_key(&cluster));
}

#[test]
fn history_records_expiry_without_a_writer_and_rollback_restores_the_key() {
    let mut cluster = with_history(3);
    let start = cluster.now();
    assert_eq!(write(&mut cluster, "1", PutMode::Set), DONE);
    assert_expires(&mut cluster, start, TTL, LATEST);

    let [expired, written] = &versions(&mut cluster)[..] else { panic!("the key does not have two versions") };
    assert!(written.entry.is_some() && written.accessor.is_some(), "{written:?}");
    assert!(expired.entry.is_none() && expired.accessor.is_none(), "{expired:?}");
    assert!(expired.time.unwrap() >= written.time.unwrap() + TTL);

    roll_back(&mut cluster, written.index);
    assert!(has_key(&cluster) && !has_ttl(&cluster));
}

#[test]
fn a_rollback_clears_a_ttl_only_if_it_writes_the_key() {
    let mut cluster = with_history(4);
    for value in ["same", "other", "same"] {
        assert_eq!(write(&mut cluster, value, PutMode::Set), DONE);
    }
    let [_, other, same] = &versions(&mut cluster)[..] else { panic!("the key does not have three versions") };
    roll_back(&mut cluster, same.index);
    assert!(has_ttl(&cluster));
    roll_back(&mut cluster, other.index);
    cluster.run(LATEST);
    assert!(has_key(&cluster) && !has_ttl(&cluster));
}

#[test]
#[ignore = "slow"]
fn restored_key_keeps_its_remaining_ttl_regardless_of_the_cluster_clock() {
    let mut cluster = guarded(5, DownPolicy::ExtendCache);
    let start = cluster.now();
    assert_eq!(write(&mut cluster, "1", PutMode::Set), DONE);
    // The snapshot contains the clock reading that the leader recorded 10 seconds after the write.
    cluster.run(SECOND * 12);
    let steps = save(&mut cluster);
    assert_expires(&mut cluster, start, TTL, LATEST);

    // The first cluster's clock is past the key's deadline, and the second cluster's clock has never run.
    for mut cluster in [cluster, guarded(6, DownPolicy::ExtendCache)] {
        let (start, id) = (cluster.now(), conditional_id(cluster.leading_agent().store().visible_index(), 1));
        assert_eq!(restore(&mut cluster, id, &steps), DONE);
        cluster.run(SECOND * 4);
        let leader = cluster.run_until_leader();
        cluster.power_off(leader);
        cluster.run_until_leader();
        assert_expires(&mut cluster, start, SECOND * 8, SECOND * 18);
    }
}

#[test]
fn key_that_expires_behind_an_uncommitted_expiry_is_deleted_right_after_it() {
    let mut cluster = Cluster::servers(3);
    let leader = cluster.run_until_leader();
    cluster.run(SECOND * 5);
    for (key, ttl) in [("a", SECOND), ("b", SECOND * 21 / 20)] {
        let put = ExpiringPut::new(key.into(), "v".into(), 0, PutMode::Set, ttl);
        cluster.ask(leader, Request::PutWithTtl(Box::new(put))).unwrap();
    }

    cluster.run(SECOND * 9 / 10);
    for follower in (1..=3).filter(|host| *host != leader) {
        cluster.pause(follower, SECOND * 3 / 4);
    }
    cluster.run(SECOND * 7 / 10);
    assert_eq!(cluster.leading_agent().store().kv_len(), 2);
    assert!(cluster.run_until(SECOND / 5, |cluster| !has_key(cluster)));
}
