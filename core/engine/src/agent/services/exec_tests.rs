//! Tests of remote execution on a single agent whose file tasks complete late.

use std::collections::BTreeMap;

use crate::agent::tests::driver::{Driver, config};
use crate::api::event::{Event, Request};
use crate::id::SessionId;
use crate::io::Input;
use crate::recovery::Recovered;
use crate::services::exec::layout::{self, JobPath};

/// Starts an agent that has these files and allows remote execution.
fn start(files: BTreeMap<String, Vec<u8>>) -> Driver {
    let mut config = config(0);
    config.exec.enabled = true;
    let files = files.into_iter().map(|(name, content)| (name, content.into())).collect();
    let mut driver = Driver::start(config, Recovered { files, ..Recovered::default() });
    driver.input(Input::Timeout);
    driver
}

/// Checks that an agent starts a job only after it has saved the Lamport time of the job's event to disk. Until then, a
/// crash could make the agent receive the event a second time.
#[test]
fn job_begins_only_once_its_event_is_durable() {
    let mut before = start(BTreeMap::new());
    before.holds_job = |_| true;
    let place = JobPath::new("p", SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e").unwrap());
    let event = Event { name: layout::EVENT.to_owned(), payload: place.event_payload(), ..Event::default() };
    before.call(Request::Fire(event));
    assert!(!before.jobs.is_empty(), "the agent saves the event's time");
    assert!(before.agent.exec().is_empty(), "the job must not start before its event is durable");

    before.complete_jobs();
    assert_eq!(before.agent.exec().len(), 1);

    // After a restart, the agent restores the event clock, which gossip uses to drop duplicates of the event.
    let after = start(before.files);
    assert_eq!(after.agent.gossip().event_clock(), before.agent.gossip().event_clock());
    assert!(after.agent.exec().is_empty());
}
