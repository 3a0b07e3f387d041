//! Tests how locks and semaphores handle lost responses, unresponsive agents, and a key that is already in use for
//! another purpose.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_client::lock::{LOCK_FLAGS, SEMAPHORE_FLAGS};
use lictor_client::{LockError, LockOptions};
use serde_json::{Value, json};

use crate::script::{Reply, Script, ok, status};

type Step = (&'static str, Reply);

fn entry(key: &str, flags: u64, value: &str, session: Option<&str>) -> Value {
    json!({ "Key": key, "Flags": flags, "Value": STANDARD.encode(value), "Session": session, "ModifyIndex": 7 })
}

fn created() -> Step {
    ("session/create", ok(0, r#"{"ID":"me"}"#))
}

fn destroyed() -> Step {
    ("session/destroy/me", ok(0, "true"))
}

fn held_by(session: Option<&str>) -> Step {
    ("GET", ok(7, json!([entry("l", LOCK_FLAGS, "", session)]).to_string()))
}

/// Returns a script in which the client acquires a free lock. The steps in `more` are appended to the script.
fn acquired(more: impl IntoIterator<Item = Step>) -> Vec<Step> {
    [created(), held_by(None), ("acquire=me", ok(0, "true")), held_by(Some("me"))].into_iter().chain(more).collect()
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_lost_one_ttl_after_the_last_renewal_was_sent() {
    let (script, client) = Script::start(acquired([held_by(Some("me")), ("renew", ok(0, "[{}]"))]));
    let guard = client.lock("l").with(LockOptions::default().ttl(Duration::from_secs(16))).acquire().await.unwrap();
    assert!(!guard.is_lost());
    guard.lost().await;
    assert_eq!((client.now().as_secs(), guard.is_lost()), (24, true));
    assert_eq!(script.log("renew"), [8, 16, 21].map(|time| format!("{time} PUT /v1/session/renew/me")));
    client.sleep(Duration::from_secs(60)).await;
    assert_eq!(script.log("release"), [""; 0], "the owner may still be working");
}

#[tokio::test(start_paused = true)]
async fn default_lock_delay_outlasts_an_isolated_holder_for_any_ttl() {
    for (ttl, lost_after, delay) in
        [(10, 10, "20s"), (15, 15, "25s"), (50, 50, "1m0s"), (51, 50, "1m0s"), (86_400, 50, "1m0s")]
    {
        let (script, client) = Script::start(acquired([]));
        let options = LockOptions::default().ttl(Duration::from_secs(ttl)).retries(u32::MAX);
        client.lock("l").with(options).acquire().await.unwrap().lost().await;

        assert_eq!(client.now().as_secs(), lost_after, "TTL {ttl}");
        assert_eq!(script.log(&format!(r#""LockDelay":"{delay}""#)).len(), 1, "{:?}", script.log("create"));
        assert_eq!(script.log("renew")[0], format!("{} PUT /v1/session/renew/me", lost_after / 2));
    }
}

#[tokio::test(start_paused = true)]
async fn explicit_lock_delay_is_sent_unchanged_and_keeps_the_whole_ttl() {
    let (script, client) = Script::start(acquired([]));
    let options = LockOptions::default().ttl(Duration::from_secs(120)).lock_delay(Duration::from_secs(15));
    client.lock("l").with(options.retries(u32::MAX)).acquire().await.unwrap().lost().await;
    assert_eq!(client.now().as_secs(), 120);
    assert_eq!(script.log(r#""LockDelay":"15s""#).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn lock_is_lost_when_its_key_or_session_check_fails() {
    for (steps, seconds) in [
        (vec![held_by(Some("other"))], 0),
        (vec![("renew", status(404, 0, "not found"))], 7),
        (vec![("GET", status(403, 0, "denied"))], 0),
        ((0..4).map(|_| ("GET", Reply::Unreachable)).collect(), 3),
    ] {
        let (_, client) = Script::start(acquired(steps));
        client.lock("l").acquire().await.unwrap().lost().await;
        assert_eq!(client.now().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_guard_releases_the_lock_before_the_session() {
    let (script, client) =
        Script::start(acquired([("release", Reply::Interrupted), ("release", ok(0, "true")), destroyed()]));
    drop(client.lock("l").acquire().await.unwrap());
    client.sleep(Duration::from_secs(60)).await;
    let release = format!("PUT /v1/kv/l?flags={LOCK_FLAGS}&release=me");
    assert_eq!(
        script.log("PUT")[2..],
        [format!("0 {release}"), format!("1 {release}"), "1 PUT /v1/session/destroy/me".into()]
    );
}

#[tokio::test(start_paused = true)]
async fn an_acquisition_whose_response_was_lost_is_confirmed_by_a_quorum() {
    let steps = [created(), held_by(None), ("acquire", Reply::Interrupted), held_by(Some("me")), held_by(Some("me"))];
    let (script, client) = Script::start(steps);
    let guard = client.with_stale_reads(true).lock("l").acquire().await.unwrap();
    assert_eq!((guard.sequencer().unwrap().index, script.log("acquire").len()), (7, 1));
    assert_eq!(script.log("GET"), ["0 GET /v1/kv/l", "1 GET /v1/kv/l", "1 GET /v1/kv/l?consistent="]);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_wait_releases_a_lock_that_it_may_hold() {
    let (script, client) = Script::start([created(), held_by(None), ("release", ok(0, "true")), destroyed()]);
    assert!(client.lock("l").acquire_until(client.sleep(Duration::from_secs(2))).await.unwrap().is_none());
    assert_eq!(client.now().as_secs(), 2);
    assert_eq!((script.log("release=me").len(), script.log("destroy").len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_lock_delay_is_polled_once_a_second() {
    let refused = || [held_by(None), ("acquire", ok(0, "false"))];
    let (_, client) = Script::start(refused().into_iter().chain(refused()).chain(acquired([])));
    let _guard = client.lock("l").acquire().await.unwrap();
    assert_eq!(client.now().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn waiting_fails_when_the_session_ends() {
    let (_, client) = Script::start([created(), held_by(Some("other")), ("renew", status(404, 0, "")), destroyed()]);
    assert!(matches!(client.lock("l").acquire().await, Err(LockError::SessionLost)));
}

#[tokio::test(start_paused = true)]
async fn a_semaphore_drops_holders_without_a_session() {
    let record = entry("s/.lock", SEMAPHORE_FLAGS, r#"{"Limit":2,"Holders":{"dead":true,"live":true}}"#, None);
    let entries = json!([record, entry("s/dead", SEMAPHORE_FLAGS, "", None), entry("s/live", 0, "", Some("live"))]);
    let steps = [created(), ("acquire", ok(0, "true")), ("GET", ok(7, entries.to_string())), ("cas", ok(0, "true"))];
    let (script, client) = Script::start(steps);
    let _guard = client.semaphore("/s/", 2).acquire().await.unwrap();
    let written = r#"{"Limit":2,"Holders":{"live":true,"me":true}}"#;
    assert_eq!(script.log("cas"), [format!("0 PUT /v1/kv/s/.lock?cas=7&flags={SEMAPHORE_FLAGS} {written}")]);
}

#[tokio::test(start_paused = true)]
async fn semaphore_rejects_incompatible_records() {
    for (flags, value, message) in [
        (LOCK_FLAGS, "", "Existing key does not match semaphore use"),
        (SEMAPHORE_FLAGS, "x", "lock decoding failed: "),
        (SEMAPHORE_FLAGS, r#"{"Limit":3,"Holders":null}"#, "semaphore limit conflict (lock: 3, local: 2)"),
    ] {
        let record = || ("GET", ok(7, json!([entry("s/.lock", flags, value, None)]).to_string()));
        let steps = [created(), ("acquire", ok(0, "true")), record(), record(), ("DELETE", ok(0, "true")), destroyed()];
        let (script, client) = Script::start(steps);
        let error = client.semaphore("s", 2).acquire().await.unwrap_err().to_string();
        assert!(error.starts_with(message) && script.log("destroy").len() == 1, "{error}");
    }
}

/// Checks at compile time that the futures of locks and semaphores are `Send`, so that they can run on a multi-threaded
/// executor.
#[tokio::test(start_paused = true)]
async fn locks_can_be_held_in_spawned_tasks() {
    let (_, client) = Script::start(acquired([held_by(None), ("create", Reply::Unreachable)]));
    let task = tokio::spawn(async move {
        client.lock("l").acquire().await?.lost().await;
        client.semaphore("s", 1).acquire().await?.release().await
    });
    assert_eq!(task.await.unwrap().unwrap_err().to_string(), "failed to create session: refused");
}

#[tokio::test(start_paused = true)]
async fn creation_of_the_session_is_retried_after_a_transient_status() {
    for (code, failures, expected) in [(500, 3, (true, 4)), (500, 4, (false, 4)), (403, 1, (false, 1))] {
        let refusals = (0..failures).map(|_| ("session/create", status(code, 0, "refused")));
        let (script, client) = Script::start(refusals.chain(acquired([held_by(Some("me"))])));
        assert_eq!((client.lock("l").acquire().await.is_ok(), script.log("create").len()), expected, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_lets_the_first_attempt_complete() {
    let (_, client) = Script::start([("GET", Reply::Interrupted)].into_iter().chain(acquired([])));
    assert!(client.lock("l").acquire_within(Duration::ZERO).await.unwrap().is_some());
    assert_eq!(client.now().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_busy_lock_is_awaited_for_exactly_the_timeout() {
    for seconds in [0, 3] {
        let (_, client) = Script::start([created(), held_by(Some("other")), destroyed()]);
        assert!(client.lock("l").acquire_within(Duration::from_secs(seconds)).await.unwrap().is_none());
        assert_eq!(client.now().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_first_attempt_is_an_error() {
    let (script, client) = Script::start([created(), held_by(None), ("release", ok(0, "true")), destroyed()]);
    let error = client.lock("l").acquire_within(Duration::from_nanos(1)).await.unwrap_err();
    assert_eq!(error.to_string(), "failed to acquire lock: the agent did not respond within 10s");
    assert_eq!((client.now().as_secs(), script.log("release=me").len()), (10, 1));
}

#[tokio::test(start_paused = true)]
async fn a_lost_race_for_a_free_slot_is_repeated_after_the_timeout() {
    let empty = || ("GET", ok(7, "[]"));
    let lost = [created(), ("acquire", ok(0, "true")), empty(), ("cas", ok(0, "false"))];
    let won = [("GET", Reply::Interrupted), empty(), ("cas", ok(0, "true"))];
    let (_, client) = Script::start(lost.into_iter().chain(won));
    assert!(client.semaphore("s", 2).acquire_within(Duration::ZERO).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn session_creation_has_a_deadline_and_keeps_its_cause() {
    let (_, client) = Script::start([("session/create", status(500, 0, "No cluster leader"))]);
    let error = client.lock("l").acquire_within(Duration::from_secs(1)).await.unwrap_err();
    assert!(error.to_string().contains("No cluster leader"), "{error}");
    assert_eq!(client.now().as_secs(), 10);
}
