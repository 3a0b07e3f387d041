//! Tests of remote execution on a single agent whose file tasks complete late.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::agent::Agent;
use crate::api::event::{Event, Request};
use crate::config::{self, Config};
use crate::id::{CallId, PeerId, SessionId};
use crate::io::{FileOp, Input, Job, JobOutcome};
use crate::recovery::Recovered;
use crate::services::exec::layout::{self, JobPath};
use crate::time::Instant;

fn agent(files: &BTreeMap<String, Bytes>) -> Agent {
    let local = config::Local { sync_interval: crate::time::Duration::ZERO, ..config::Local::default() };
    let exec = config::Exec { enabled: true, ..config::Exec::default() };
    let address = "127.0.0.1:8300".parse().unwrap();
    let config = Config { local, exec, ..Config::new(PeerId::numbered(1), "n1", address) };
    Agent::new(config, 7, Recovered { files: files.clone(), ..Recovered::default() }, Instant::ZERO)
}

/// Feeds an input to the agent and returns the file tasks that it requests.
fn feed(agent: &mut Agent, input: Input) -> Vec<Job> {
    agent.handle_input(Instant::ZERO, input);
    std::iter::from_fn(|| agent.poll_output())
        .filter_map(|output| match output {
            Output::Job(job) => Some(job),
            _ => None,
        })
        .collect()
}

/// Checks that an agent starts a job only after it has saved the Lamport time of the job's event to disk. Until then, a
/// crash could make the agent receive the event a second time.
#[test]
fn job_begins_only_once_its_event_is_durable() {
    let mut files = BTreeMap::new();
    let mut before = agent(&files);
    feed(&mut before, Input::Timeout);
    let place = JobPath::new("p", SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e").unwrap());
    let event = Event { name: layout::EVENT.to_owned(), payload: place.event_payload(), ..Event::default() };
    let call = Call::new(Request::Fire(event));
    let jobs = feed(&mut before, Input::Call { id: CallId(1), call });
    assert!(!jobs.is_empty() && before.exec().is_empty(), "the job must not start before its event is durable");
    for job in jobs {
        for op in &job.ops {
            match op {
                FileOp::Write { file, bytes, .. } => drop(files.insert(file.clone(), bytes.clone())),
                FileOp::Rename { file, to } => {
                    let bytes = files.remove(file).expect("a draft");
                    files.insert(to.clone(), bytes);
                }
                _ => {}
            }
        }
        feed(&mut before, Input::JobDone { id: job.id, outcome: JobOutcome::Done });
    }
    assert_eq!(before.exec().len(), 1);
    // After a restart, the agent restores the event clock, which gossip uses to drop duplicates of the event.
    let after = agent(&files);
    assert_eq!(after.gossip().event_clock(), before.gossip().event_clock());
    assert!(after.exec().is_empty());
}
