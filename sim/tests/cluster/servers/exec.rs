//! Tests remote execution in a cluster. The tests stand in for the child processes.

use bytes::Bytes;
use lictor_core::api::event::Event as UserEvent;
use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::{ReadOptions, Response, agent, event, kv};
use lictor_core::config::{Config, Exec};
use lictor_core::exec::child::{Action, Ended, Event, Signal};
use lictor_core::exec::layout::{self, CHUNK_BYTES, CommandSpec, JobPath, Spec};
use lictor_core::exec::{JobEvent, Loss};
use lictor_core::id::RunId;
use lictor_core::io::Input;
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use crate::quiet::{client, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

const ME: u64 = 9;
const OTHER: u64 = 8;
const RUN: RunId = RunId(1);

fn runner(n: u64) -> Config {
    Config { exec: Exec { enabled: true, ..Exec::default() }, ..client(n) }
}

/// Starts three servers and a client agent. Remote execution is enabled only on the client agent.
fn with_runner(seed: u64) -> Cluster {
    let mut cluster = three_servers(seed);
    cluster.start(runner(ME));
    cluster.join(ME, 1);
    cluster.run(SECOND * 5);
    cluster
}

fn line() -> CommandSpec {
    CommandSpec::Command("uptime".to_owned())
}

/// Creates a session and writes the job under that session. The coordinator does the same before it fires the event.
fn prepare(cluster: &mut Cluster, at: u64, wait: Duration) -> JobPath {
    let ttl = Ttl { text: "15s".to_owned(), nanos: 15_000_000_000 };
    let wanted =
        NewSession { ttl, behavior: "delete".to_owned(), node: Some("n1".to_owned()), ..NewSession::default() };
    let Ok(Response::SessionCreated(id)) = cluster.ask(at, session::Request::Create(wanted)) else {
        panic!("no session")
    };
    let place = JobPath::new(layout::DEFAULT_PREFIX, id);
    let (value, mode) = (Spec { order: line(), wait, inbox: None }.encode(), kv::PutMode::Acquire(id.to_string()));
    assert_eq!(cluster.ask(at, kv::Request::Put { key: place.job(), value, flags: 0, mode }), DONE);
    place
}

fn fire(cluster: &mut Cluster, at: u64, place: &JobPath, node: &str) {
    let (name, payload) = (layout::EVENT.to_owned(), place.event_payload());
    let event = UserEvent { name, payload, node_filter: node.to_owned(), ..UserEvent::default() };
    assert!(matches!(cluster.ask(at, event::Request::Fire(event)), Ok(Response::Fired(_))));
}

/// Submits a job and runs the cluster until the agent asks its driver to start the command.
fn started(cluster: &mut Cluster, wait: Duration) -> JobPath {
    let place = prepare(cluster, 1, wait);
    fire(cluster, 1, &place, "");
    assert!(
        cluster.run_until(SECOND * 5, |cluster| !cluster.child_actions().is_empty()),
        "nothing is started: {:?}",
        cluster.exec_events()
    );
    let actions = cluster.take_child_actions();
    assert!(matches!(&actions[..], [(ME, Action::Start { id: RUN, order, .. })] if *order == line()), "{actions:?}");
    place
}

fn child(cluster: &mut Cluster, event: Event) {
    cluster.input(ME, Input::Child { id: RUN, event });
}

fn exit(cluster: &mut Cluster, code: i32) {
    child(cluster, Event::Ended(Ended::Exited { code: Some(code) }));
}

/// Returns the keys and values of a job, with the job's prefix stripped from the keys.
fn found(cluster: &mut Cluster, place: &JobPath) -> Vec<(String, Bytes)> {
    let prefix = Bytes::from(place.root());
    let at = cluster.leader().expect("there is a leader");
    match cluster.ask(at, kv::Request::List { prefix, read: ReadOptions::default() }) {
        Ok(Response::KvEntries(read)) => {
            let short = |key: &[u8]| String::from_utf8(key[place.root().len()..].to_vec()).unwrap();
            read.value
                .iter()
                .inspect(|entry| assert_eq!(entry.session, Some(place.session()), "all is locked"))
                .map(|entry| (short(&entry.key), entry.value.clone()))
                .collect()
        }
        other => panic!("{other:?}"),
    }
}

fn names(found: &[(String, Bytes)]) -> Vec<&str> {
    found.iter().map(|(key, _)| key.as_str()).collect()
}

fn jobs_finished(cluster: &Cluster) -> bool {
    cluster.agent(ME).exec().is_empty()
}

fn destroy(cluster: &mut Cluster, place: &JobPath) {
    assert_eq!(cluster.ask(2, session::Request::Destroy { id: place.session().to_string() }), DONE);
}

fn signalled(cluster: &Cluster, signal: Signal) -> bool {
    cluster.child_actions().contains(&(ME, Action::Signal { id: RUN, signal }))
}

#[test]
fn job_runs_where_enabled_and_reports_all_output() {
    let mut cluster = with_runner(1);
    let place = started(&mut cluster, SECOND * 2);
    let acknowledged = found(&mut cluster, &place);
    assert_eq!(names(&acknowledged), ["job", "n9/ack"]);
    let written: Vec<u8> = (0..10_000_u32).map(|n| (n % 251) as u8).collect();
    child(&mut cluster, Event::Wrote(written.clone().into()));
    exit(&mut cluster, 3);
    assert!(cluster.run_until(SECOND * 5, jobs_finished));
    let all = found(&mut cluster, &place);
    assert_eq!(names(&all), ["job", "n9/ack", "n9/exit", "n9/out/00000", "n9/out/00001", "n9/out/00002"]);
    assert_eq!((&all[2].1[..], all[3].1.len()), (&b"3"[..], CHUNK_BYTES));
    let reported: Vec<u8> = all[3..].iter().flat_map(|(_, value)| value.to_vec()).collect();
    assert_eq!(reported, written);
    cluster.run(SECOND * 2);
    assert_eq!(cluster.agent(ME).open_calls(), (0, 0), "nothing is asked any more");
    let refused = cluster.exec_events().into_iter().filter(|(_, event)| **event == JobEvent::Disabled);
    assert_eq!(refused.count(), 3, "servers were told not to: {:?}", cluster.exec_events());
    destroy(&mut cluster, &place);
    assert_eq!(found(&mut cluster, &place), []);
}

#[test]
fn event_for_other_nodes_starts_nothing() {
    let mut cluster = with_runner(2);
    let place = prepare(&mut cluster, 1, SECOND);
    fire(&mut cluster, ME, &place, "^n8$");
    cluster.run(SECOND * 5);
    assert_eq!((cluster.child_actions().len(), names(&found(&mut cluster, &place))), (0, vec!["job"]));
}

/// Checks that an agent runs a job only once, even if the job's event arrives again. A restarted agent receives recent
/// events again, and anyone may fire another event for the same job.
#[test]
fn job_runs_once_despite_restart_and_repeated_event() {
    let mut cluster = with_runner(3);
    cluster.start(runner(OTHER));
    cluster.join(OTHER, 1);
    cluster.run(SECOND * 2);
    let place = prepare(&mut cluster, 1, SECOND * 2);
    fire(&mut cluster, 1, &place, "n9");
    assert!(cluster.run_until(SECOND * 5, |cluster| !cluster.child_actions().is_empty()));
    cluster.take_child_actions();
    cluster.restart(ME);
    cluster.join(ME, OTHER);
    cluster.run(SECOND * 10);
    assert_eq!(cluster.child_actions(), []);
    fire(&mut cluster, OTHER, &place, "n9");
    cluster.run(SECOND * 5);
    assert_eq!((cluster.child_actions(), jobs_finished(&cluster)), (&[][..], true));
    assert_eq!(cluster.exec_events().last(), Some(&(ME, &JobEvent::Known { place: place.clone() })));
    // A job with a different session is a different job.
    let other = prepare(&mut cluster, 1, SECOND * 2);
    fire(&mut cluster, OTHER, &other, "n9");
    assert!(cluster.run_until(SECOND * 5, |cluster| !cluster.child_actions().is_empty()));
}

#[test]
fn destroyed_session_terminates_the_command() {
    let mut cluster = with_runner(4);
    let place = started(&mut cluster, SECOND * 3600);
    cluster.run(SECOND * 2);
    destroy(&mut cluster, &place);
    assert!(
        cluster.run_until(SECOND, |cluster| signalled(cluster, Signal::Terminate)),
        "it goes on: {:?}",
        cluster.exec_events()
    );
    assert!(!signalled(&cluster, Signal::Kill));
    assert!(cluster.run_until(SECOND * 6, |cluster| signalled(cluster, Signal::Kill)), "it may ignore that for ever");
    child(&mut cluster, Event::Wrote("too late".into()));
    exit(&mut cluster, 0);
    cluster.run(SECOND * 2);
    assert!(jobs_finished(&cluster) && found(&mut cluster, &place).is_empty(), "nothing is written any more");
    assert_eq!(cluster.exec_events().last(), Some(&(ME, &JobEvent::Lost { place, why: Loss::SessionEnded })));
    assert_eq!(cluster.agent(ME).open_calls(), (0, 0));
}

/// Checks that an agent terminates a command when the job's session expires. The test never renews the session, as if
/// the coordinator had died.
#[test]
#[ignore = "slow"]
fn expired_session_terminates_the_command() {
    let mut cluster = with_runner(5);
    let place = started(&mut cluster, SECOND * 3600);
    assert!(cluster.run_until(SECOND * 40, |cluster| signalled(cluster, Signal::Terminate)));
    exit(&mut cluster, 0);
    cluster.run(SECOND);
    assert!(jobs_finished(&cluster) && found(&mut cluster, &place).is_empty());
}

#[test]
fn output_survives_leader_loss_in_order() {
    let mut cluster = with_runner(6);
    let place = started(&mut cluster, SECOND * 2);
    let leader = cluster.leader().unwrap();
    let mut written = Vec::new();
    for n in 0..8_u8 {
        if n == 3 {
            // Host 1 is the coordinator, so it is isolated rather than stopped.
            if leader == 1 {
                cluster.isolate(1);
            } else {
                cluster.power_off(leader);
            }
        }
        let chunk = vec![n; 3000];
        written.extend_from_slice(&chunk);
        child(&mut cluster, Event::Wrote(chunk.into()));
        cluster.run(Duration::from_millis(300));
    }
    exit(&mut cluster, 0);
    assert!(cluster.run_until(SECOND * 20, jobs_finished), "{:?}", cluster.exec_events());
    let all = found(&mut cluster, &place);
    let reported: Vec<u8> =
        all.iter().filter(|(key, _)| key.contains("/out/")).flat_map(|(_, value)| value.to_vec()).collect();
    assert_eq!(reported, written);
    assert_eq!(all.iter().find(|(key, _)| key == "n9/exit").map(|(_, value)| &value[..]), Some(&b"0"[..]));
}

#[test]
fn leaving_agent_terminates_its_commands() {
    let mut cluster = with_runner(7);
    let place = started(&mut cluster, SECOND * 3600);
    cluster.call(ME, agent::Request::Leave);
    assert!(signalled(&cluster, Signal::Terminate), "at once");
    child(&mut cluster, Event::Ended(Ended::Exited { code: None }));
    cluster.run(SECOND * 20);
    assert!(!cluster.is_running(ME), "it has left");
    let all = found(&mut cluster, &place);
    let exit = all.iter().find(|(key, _)| key == "n9/exit");
    assert!(exit.is_none_or(|(_, value)| &value[..] == b"-1"), "as long as there is time, it is told");
}

/// Checks that an agent terminates its commands on `StepDown`, and reports their exit codes. The runtime sends
/// `StepDown` before it shuts the agent down.
#[test]
fn stopping_agent_terminates_its_commands_and_reports_their_exit() {
    let mut cluster = with_runner(8);
    let place = started(&mut cluster, SECOND * 3600);
    cluster.call(ME, agent::Request::StepDown);
    assert!(signalled(&cluster, Signal::Terminate), "at once");
    assert!(cluster.agent(ME).has_unfinished());
    child(&mut cluster, Event::Ended(Ended::Exited { code: None }));
    cluster.run(SECOND);
    assert!(!cluster.agent(ME).has_unfinished());
    let all = found(&mut cluster, &place);
    assert_eq!(all.iter().find(|(key, _)| key == "n9/exit").map(|(_, value)| &value[..]), Some(&b"-1"[..]));
}
