//! Tests key history in a cluster: the recorded time and writer, permissions, pruning by the leader, restarts and
//! restores.

use lictor_core::api::history::{Answer, Page, Problem, Request, Scope, Settings, Version};
use lictor_core::api::snapshot::{self, conditional_id};
use lictor_core::api::{Error, ReadOptions, Reply, Response, kv, session};
use lictor_core::config::DownPolicy;
use lictor_core::id::Index;
use lictor_core::io::Input;
use lictor_sim::Cluster;

use super::guarded::{CLIENT, ROOT, guarded, set_token};
use super::restores::{restore, save};
use crate::support::{ClusterExt as _, DONE, SECOND, put};

const APP: &str = "app";
const APP_RULES: &str = r#"key "a/" { policy = "write" } key "a/hidden" { policy = "deny" }"#;

/// Returns a cluster that has the token [`APP`]. The default ACL policy is deny, and key history is disabled.
fn cluster(seed: u64) -> Cluster {
    let mut cluster = guarded(seed, DownPolicy::ExtendCache);
    set_token(&mut cluster, APP, APP_RULES);
    cluster
}

fn enable(settings: Settings) -> Request {
    Request::Enable { prefix: "a/".into(), settings }
}

fn tree() -> Scope {
    Scope::Prefix("a/".into())
}

/// Writes a key through the client agent, and returns the index of the write.
fn write(cluster: &mut Cluster, token: &str, key: &'static str, value: &'static str) -> Index {
    assert_eq!(cluster.ask_as(CLIENT, token, put(key, value)), DONE);
    cluster.leading_agent().store().kv_changed()
}

fn answer(reply: Reply) -> Answer {
    match reply {
        Ok(Response::History(read)) => read.value,
        other => panic!("no result of history: {other:?}"),
    }
}

/// Lists the versions under `a/` through the client agent, one version per page.
fn versions(cluster: &mut Cluster, token: &str) -> Vec<Version> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let request = Request::Versions { scope: tree(), page: Page::new(after, 1), read: ReadOptions::default() };
        let Answer::Versions { versions, next, .. } = answer(cluster.ask_as(CLIENT, token, request)) else { panic!() };
        all.extend(versions);
        after = next;
        if after.is_none() {
            return all;
        }
    }
}

fn read_at(cluster: &mut Cluster, index: Index) -> Reply {
    cluster.ask_as(
        CLIENT,
        ROOT,
        Request::At { scope: tree(), index, page: Page::default(), read: ReadOptions::default() },
    )
}

fn is_not_covered(reply: &Reply) -> bool {
    matches!(reply, Err(Error::History { problem: Problem::NotCovered, .. }))
}

#[test]
fn write_right_after_enabling_history_records_its_time_and_writer() {
    let mut cluster = cluster(1);
    assert!(cluster.ask_as(CLIENT, APP, enable(Settings::default())).unwrap_err().is_permission_denied());
    let leader = cluster.run_until_leader();
    let calls =
        [cluster.call_as(leader, ROOT, enable(Settings::default())), cluster.call_as(leader, APP, put("a/k", "1"))];
    assert_eq!(calls.map(|call| cluster.wait_for_reply(call)), [DONE, DONE]);
    write(&mut cluster, ROOT, "a/hidden", "2");

    let accessor = |secret| cluster.agent(leader).store().token(secret).map(|token| token.accessor());
    let writers = [accessor(ROOT), accessor(APP)];
    let all = versions(&mut cluster, ROOT);
    assert_eq!(all.iter().map(|version| version.accessor).collect::<Vec<_>>(), writers);
    let own = versions(&mut cluster, APP);
    assert_eq!(own.len(), 1, "the hidden key is omitted");
    assert!(own[0].time.is_some() && own[0].accessor.is_none(), "{own:?}");
}

#[test]
fn a_rollback_needs_to_read_all_keys_and_to_write_those_that_it_changes() {
    let mut cluster = cluster(2);
    assert_eq!(cluster.ask_as(CLIENT, ROOT, enable(Settings::default())), DONE);
    let before_hidden = write(&mut cluster, APP, "a/k", "good");
    let after_hidden = write(&mut cluster, ROOT, "a/hidden", "1");
    write(&mut cluster, APP, "a/k", "bad");
    let rollback = |to| Request::Rollback { scope: tree(), to, cas: None };

    let error = cluster.ask_as(CLIENT, APP, rollback(before_hidden)).unwrap_err();
    assert!(error.is_permission_denied() && !error.to_string().contains("hidden"), "{error}");
    assert_eq!(cluster.ask_as(CLIENT, APP, rollback(after_hidden)), Err(error));

    set_token(&mut cluster, APP, &APP_RULES.replace("deny", "read"));
    assert!(cluster.ask_as(CLIENT, APP, rollback(before_hidden)).unwrap_err().is_permission_denied());
    let applied = Answer::Rollback { is_applied: true, written: vec!["a/k".into()], deleted: Vec::new() };
    assert_eq!(answer(cluster.ask_as(CLIENT, APP, rollback(after_hidden))), applied);

    // When the leader authorizes the rollback, this write is in the log but has not been applied yet.
    let (leader, last) = (cluster.run_until_leader(), write(&mut cluster, APP, "a/k", "worse"));
    let racing = cluster.call_as(leader, ROOT, put("a/hidden", "2"));
    let refused = answer(cluster.ask_as(leader, APP, rollback(after_hidden)));
    assert!(matches!(refused, Answer::Rollback { is_applied: false, .. }), "{refused:?}");
    assert_eq!(cluster.wait_for_reply(racing), DONE);
    assert_eq!(versions(&mut cluster, APP)[1].index, last);
}

#[test]
fn the_expiry_of_a_session_is_recorded_with_a_time_and_without_a_writer() {
    let mut cluster = cluster(3);
    assert_eq!(cluster.ask_as(CLIENT, ROOT, enable(Settings::default())), DONE);
    let ttl = session::Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 };
    let new = session::NewSession { ttl, checks: Some(Vec::new()), ..Default::default() };
    let Ok(Response::SessionCreated(id)) = cluster.ask_as(1, ROOT, session::Request::Create(new)) else { panic!() };
    let mode = kv::PutMode::Acquire(id.to_string());
    assert_eq!(
        cluster.ask_as(1, ROOT, kv::Request::Put { key: "a/lock".into(), value: "".into(), flags: 0, mode }),
        DONE
    );
    cluster.wait_for("the session to expire", SECOND * 30, |cluster| cluster.session_is_gone(id));

    let [released, locked] = &versions(&mut cluster, ROOT)[..] else { panic!("the key does not have two versions") };
    assert!(released.time > locked.time && released.accessor.is_none() && locked.accessor.is_some());
    assert_eq!([released, locked].map(|version| version.entry.as_ref().unwrap().session), [None, Some(id)]);
}

#[test]
#[ignore = "slow"]
fn history_survives_a_restart_of_all_servers_and_the_next_leader_prunes_it() {
    let mut cluster = cluster(4);
    let mut settings = Settings::default();
    settings.max_age = SECOND * 60;
    assert_eq!(cluster.ask_as(CLIENT, ROOT, enable(settings)), DONE);
    let (first, last) = (write(&mut cluster, APP, "a/k", "1"), write(&mut cluster, APP, "a/k", "2"));
    let before = versions(&mut cluster, ROOT);
    (1..=3).for_each(|host| cluster.restart(host));
    cluster.run_until_leader();
    cluster.run(SECOND * 10);
    assert_eq!(versions(&mut cluster, ROOT), before);

    cluster.run(SECOND * 60);
    assert_eq!(versions(&mut cluster, ROOT), before[..1], "the current version keeps its time and writer");
    assert!(is_not_covered(&read_at(&mut cluster, first)));
    assert!(read_at(&mut cluster, last).is_ok());
    let idle = cluster.last_index();
    cluster.run(SECOND * 10);
    assert!(!cluster.log_after(idle).iter().any(|entry| entry.starts_with("age-history")));
}

#[test]
fn jumps_of_the_wall_clock_neither_shorten_nor_extend_history() {
    let mut cluster = cluster(6);
    let mut settings = Settings::default();
    settings.max_age = SECOND * 20;
    assert_eq!(cluster.ask_as(CLIENT, ROOT, enable(settings)), DONE);
    let first = write(&mut cluster, APP, "a/k", "1");
    write(&mut cluster, APP, "a/k", "2");
    let leader = cluster.run_until_leader();
    for (time, is_retained) in [(1_500_000_000, true), (2_000_000_000, true), (1_000_000_000, false)] {
        cluster.input(leader, Input::TimeOfDay(SECOND * time));
        cluster.run(SECOND * 8);
        assert_eq!(read_at(&mut cluster, first).is_ok(), is_retained, "at {time}");
    }
}

#[test]
fn restore_includes_history_and_the_next_write_records_its_writer() {
    let mut cluster = cluster(5);
    assert_eq!(cluster.ask_as(CLIENT, ROOT, enable(Settings::default())), DONE);
    let saved = write(&mut cluster, APP, "a/k", "saved");
    let mut steps = save(&mut cluster);
    let undone = write(&mut cluster, APP, "a/k", "undone");
    assert_eq!(cluster.ask_as(CLIENT, ROOT, Request::Disable { prefix: "a/".into() }), DONE);

    let (id, step) = (conditional_id(undone, 1), steps.pop().unwrap());
    assert_eq!(restore(&mut cluster, id, &steps), DONE);
    let leader = cluster.run_until_leader();
    let finish = cluster.call_as(leader, ROOT, snapshot::Request::Restore { id, step });
    assert_eq!(cluster.ask_as(leader, APP, put("a/k", "next")), DONE);
    assert_eq!(cluster.wait_for_reply(finish), DONE);

    let all = versions(&mut cluster, ROOT);
    assert!(all.len() == 2 && all[1].index == saved && all.iter().all(|version| version.accessor.is_some()), "{all:?}");
    assert!(is_not_covered(&read_at(&mut cluster, undone)));
}
