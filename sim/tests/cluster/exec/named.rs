//! Tests that only authorized tokens can run named commands, and that write access to `_rexec` is not enough.

use lictor_core::api::agent::{self, Reloadable};
use lictor_core::api::event::{self, Event as UserEvent};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Error, ReadOptions, Response, kv};
use lictor_core::exec::JobEvent;
use lictor_core::exec::layout::{Announcement, EVENT, JobPath, Malformed, Spec, named_prefix};
use lictor_core::id::Index;

use super::*;
use crate::support::{ClusterExt as _, DONE};

const MAY_DEPLOY: &str = r#"command "deploy" { policy = "write" }"#;
/// Rules that grant more permissions than a shell job needs.
const MAY_WRITE_ALL: &str = r#"key_prefix "" { policy = "write" } event_prefix "" { policy = "write" }
    session_prefix "" { policy = "write" } exec = "write""#;

fn on_n7(token: &str) -> Options {
    Options { node: "^n7$".to_owned(), token: Some(token.to_owned()), ..Options::default() }
}

fn spec(order: CommandSpec) -> bytes::Bytes {
    Spec { order, wait: SECOND, inbox: None }.encode()
}

fn set(key: kv::Key, value: bytes::Bytes) -> kv::Request {
    kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Set }
}

fn fire(name: String, payload: bytes::Bytes) -> event::Request {
    event::Request::Fire(UserEvent { name, payload, ..UserEvent::default() })
}

#[track_caller]
fn assert_denied(reply: &Reply) {
    assert!(matches!(reply, Err(Error::Lacks { .. } | Error::PermissionDenied)), "{reply:?}");
}

/// Advances a `deploy` job until it has been written to the store, and stops before the job is announced. Returns the
/// job's path.
fn written(job: &mut Job, cluster: &mut Cluster) -> JobPath {
    assert!(job.run_until(cluster, SECOND, |job, _| job.events.contains(&CoordinatorEvent::JobWritten)));
    let session = job.events.iter().find_map(|event| match event {
        CoordinatorEvent::Session(id) => Some(*id),
        _ => None,
    });
    JobPath::new(&named_prefix("deploy"), session.unwrap())
}

#[test]
fn token_with_one_command_runs_that_command_and_nothing_else() {
    let mut cluster = cluster_with(1, |_, _| {});
    let operator = token(&mut cluster, MAY_DEPLOY);
    let mut job = Job::new(deploy("42"), on_n7(&operator));
    let path = written(&mut job, &mut cluster);
    assert!(job.run_until(&mut cluster, SECOND * 5, |_, cluster| has_started(cluster)), "{:?}", job.events);
    let (7, Action::Start { order, env, .. }) = cluster.child_actions()[0].clone() else { panic!("another action") };
    assert_eq!(order, CommandSpec::Program(vec!["/opt/deploy".to_owned(), "42".to_owned()]));
    let id = path.session().to_string();
    for (name, value) in [("LICTOR_NODE_NAME", "n7"), ("LICTOR_JOB_ID", &id), ("LICTOR_PARAM_VERSION", "42")] {
        assert!(env.contains(&(name.to_owned(), value.to_owned())), "{env:?}");
    }
    let run = job.next_start(&mut cluster);
    // This wait is long enough that the coordinator has to renew its session.
    job.assert_nothing_starts(&mut cluster, SECOND * 10);
    exit(&mut cluster, run, 0);
    assert_eq!(job.finish(&mut cluster), Outcome::Success);
    assert!(matches!(job.events.last(), Some(CoordinatorEvent::Finished(_))), "{:?}", job.events);
    assert!(cluster.session_is_gone(path.session()));

    for other in [shell(), CommandSpec::Named { name: "reboot".to_owned(), params: [].into() }] {
        assert_eq!(Job::new(other, on_n7(&operator)).finish(&mut cluster), Outcome::Failed);
    }
    assert_denied(&cluster.ask_as(1, &operator, fire(EVENT.to_owned(), path.event_payload())));
    assert!(!has_started(&cluster));
}

#[test]
fn write_access_to_keys_and_events_cannot_create_a_named_job() {
    let mut cluster = cluster_with(2, |_, _| {});
    let writer = token(&mut cluster, MAY_WRITE_ALL);
    assert_eq!(Job::new(deploy("1"), on_n7(&writer)).finish(&mut cluster), Outcome::Failed);

    let Ok(Response::SessionCreated(id)) = cluster.ask_as(1, &writer, session::Request::Create(NewSession::default()))
    else {
        panic!("no session")
    };
    let (named, plain, value) =
        (JobPath::new(&named_prefix("deploy"), id), JobPath::new("_rexec", id), spec(deploy("1")));
    assert_denied(&cluster.ask_as(1, &writer, set(named.job(), value.clone())));
    let op = KvOp {
        verb: Verb::Set,
        key: named.job(),
        value: value.clone(),
        flags: 0,
        index: Index(0),
        session: String::new(),
    };
    let reply = cluster.ask_as(1, &writer, txn::Request { ops: vec![txn::Op::Kv(op)], read: ReadOptions::default() });
    assert!(matches!(&reply, Ok(Response::Txn(outcome)) if outcome.faults.len() == 1), "{reply:?}");
    let announcement = Announcement::named(named, "deploy", &value);
    for host in [1, 8] {
        assert_denied(&cluster.ask_as(host, &writer, fire(announcement.event_name(), announcement.payload())));
    }

    // The token may write and announce a plain job, but a plain job cannot name a command.
    assert_eq!(cluster.ask_as(1, &writer, set(plain.job(), value)), DONE);
    cluster.ask_as(1, &writer, fire(EVENT.to_owned(), plain.event_payload())).unwrap();
    cluster.run(SECOND * 3);
    assert!(cluster.exec_events().contains(&(7, &JobEvent::Malformed { place: plain, why: Malformed::NotAuthorized })));
    assert!(!has_started(&cluster));
}

#[test]
fn altered_job_does_not_run() {
    let mut cluster = cluster_with(3, |_, _| {});
    let writer = token(&mut cluster, MAY_WRITE_ALL);
    let mut job = Job::new(deploy("1"), Options { wait_repl: SECOND, ..on_n7(ROOT) });
    let path = written(&mut job, &mut cluster);
    assert_denied(&cluster.ask_as(1, &writer, set(path.job(), spec(deploy("2")))));
    // Even a token that may write the key cannot change what the event announces.
    assert_eq!(cluster.ask_as(1, ROOT, set(path.job(), spec(deploy("2")))), DONE);
    assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
    assert!(!has_started(&cluster));
}

#[test]
fn named_job_cannot_be_replayed_or_retargeted() {
    let mut cluster = cluster_with(4, |_, _| {});
    let writer = token(&mut cluster, MAY_WRITE_ALL);
    let mut job = Job::new(deploy("1"), Options { wait: SECOND * 60, ..on_n7(ROOT) });
    let path = written(&mut job, &mut cluster);
    job.next_start(&mut cluster);

    // The agent restarts and its acknowledgement is deleted, so it has no record of having run the job.
    cluster.restart(7);
    cluster.join(7, 1);
    let prefix = format!("{}n7/", path.root()).into();
    assert_eq!(cluster.ask_as(1, &writer, kv::Request::DeleteTree { prefix }), DONE);
    job.assert_nothing_starts(&mut cluster, SECOND * 5);

    let fired = job.requests.iter().find_map(|request| match request {
        Request::Event(event::Request::Fire(event)) => Some(event.clone()),
        _ => None,
    });
    let fired = fired.unwrap();
    assert_denied(&cluster.ask_as(1, &writer, event::Request::Fire(fired.clone())));
    assert_denied(&cluster.ask_as(8, &writer, fire(fired.name, fired.payload.clone())));
    for payload in [fired.payload, path.event_payload()] {
        cluster.ask_as(1, &writer, fire(EVENT.to_owned(), payload)).unwrap();
    }
    job.assert_nothing_starts(&mut cluster, SECOND * 5);
    assert!(!cluster.session_is_gone(path.session()), "the job must still exist for this test to show anything");
}

#[test]
fn agent_rejects_commands_disallowed_by_a_reload() {
    let mut cluster = cluster_with(5, |_, _| {});
    let mut config = cluster.agent(7).view().config().clone();
    config.exec.commands.only_named = true;
    config.exec.commands.defined.remove("reboot");
    assert_eq!(cluster.ask_as(7, ROOT, agent::Request::Reconfigure(Box::new(Reloadable::of(&config)))), DONE);
    for (command, why) in [
        (shell(), "only the named commands"),
        (deploy("1; reboot"), "does not match"),
        (CommandSpec::Named { name: "reboot".to_owned(), params: [].into() }, "does not define"),
    ] {
        let mut job = Job::new(command, on_n7(ROOT));
        assert_eq!(job.finish(&mut cluster), Outcome::Unsuccessful);
        assert_eq!(job.statuses(), [("n7", NodeStatus::CouldNotStart)]);
        assert!(job.summary().results[0].reason.contains(why), "{:?}", job.summary());
    }
    assert!(!has_started(&cluster));
}

#[test]
fn disabling_by_a_reload_stops_running_and_queued_commands() {
    let mut cluster = cluster_with(5, |_, config| config.exec.jobs = 1);
    let run = Job::new(shell(), on_n7(ROOT)).next_start(&mut cluster);
    let mut queued = Job::new(shell(), on_n7(ROOT));
    queued.assert_nothing_starts(&mut cluster, SECOND * 2);
    let mut config = cluster.agent(7).view().config().clone();
    config.exec.enabled = false;
    assert_eq!(cluster.ask_as(7, ROOT, agent::Request::Reconfigure(Box::new(Reloadable::of(&config)))), DONE);
    assert!(cluster.child_actions().iter().any(|(_, action)| matches!(action, Action::Signal { .. })));
    exit(&mut cluster, run, 143);
    queued.finish(&mut cluster);
    assert_eq!(queued.statuses(), [("n7", NodeStatus::CouldNotStart)]);
    Job::new(shell(), on_n7(ROOT)).finish(&mut cluster);
    assert!(!has_started(&cluster));
}
