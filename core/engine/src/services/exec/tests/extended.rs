//! Tests of named commands, timeouts and health gates on one agent.

use super::*;
use crate::api::exec::NamedCommand;
use crate::services::exec::layout::{Extensions, HealthGate, NOT_RUN, UNHEALTHY, decode_exit, named_prefix};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Announces a job, and lets the agent read and acknowledge it.
fn acknowledged(options: config::Exec, order: CommandSpec, extensions: Extensions) -> Harness {
    let mut harness = Harness::new(options);
    let value = Spec { order: order.clone(), wait: HOUR, inbox: None }.encode_with(extensions);
    let announcement = match order {
        CommandSpec::Named { name, .. } => {
            Announcement::named(JobPath::new(&named_prefix(&name), session()), &name, &value)
        }
        _ => Announcement { path: path(), kind: layout::JobKind::Plain },
    };
    harness.runner.handle_announcement(harness.now, &announcement.event_name(), &announcement.payload());
    harness.drain();
    harness.answer_read(Some((value, Some(session()))));
    harness.answer_read(None);
    harness.accept();
    harness
}

#[test]
fn rejection_reason_is_sent_as_output_if_details_are_not_requested() {
    let mut options = enabled();
    options.commands.only_named = true;
    let mut harness = acknowledged(options, order(), Extensions::default());
    assert_eq!(harness.accept().1, "the agent runs only the named commands that are defined in its configuration\n");
    assert_eq!(harness.accept().1, layout::encode_exit(NOT_RUN));
    assert!(harness.actions.is_empty() && harness.runner.is_empty());
}

#[test]
fn job_cannot_extend_the_timeout_of_a_named_command() {
    let mut options = enabled();
    let command = NamedCommand { args: vec!["sleep".to_owned()], timeout: Some(SECOND), ..NamedCommand::default() };
    options.commands.defined.insert("nap".to_owned(), command);
    let order = CommandSpec::Named { name: "nap".to_owned(), params: BTreeMap::new() };
    let mut harness = acknowledged(options, order, Extensions { timeout: Some(HOUR), ..Extensions::default() });
    harness.take_actions();
    harness.pass(SECOND);
    assert_eq!(harness.take_actions(), [signal(Signal::Terminate)]);
}

#[test]
fn stopping_agent_does_not_wait_for_a_healthy_service() {
    let health = Some(HealthGate { service: "web".to_owned(), limit: HOUR });
    let mut harness = acknowledged(enabled(), order(), Extensions { health, details: true, timeout: None });
    assert_eq!(harness.actions, [], "the agent first verifies that the service has checks");
    harness.runner.observe_health(harness.now, |_, _| ServiceHealth::Healthy);
    harness.exit(Some(0));
    assert_eq!(harness.request(RequestKind::Work), None);
    harness.runner.stop(harness.now);
    harness.drain();
    assert_eq!(decode_exit(&harness.accept().1), Ok(UNHEALTHY));
}
