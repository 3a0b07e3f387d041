//! Tests of remote execution, on the agent and in the coordinator.

mod coordinator;
mod formats;
mod health_gate;
mod inbox;
mod jobs;
mod lines;
mod output;
mod runner;
mod stream;
mod third_party;
mod validation;

tests! {
    coordinator: check_job * 120;
    formats: check_event * 60, check_job * 60;
    health_gate: refusals, outcomes * 3;
    inbox: traffic * 12, ownership, limit;
    jobs: admission * 8, capacity, queue * 3, failed_writes * 16, session_watch * 4, termination * 8;
    lines: splitting * 40;
    output: heartbeats * 6, store_rate, truncation, routes * 8, idle_inbox * 3;
    stream: schedule * 12;
    third_party: commands, named_commands, forgeries, results;
    validation: check_options * 120, check_commands * 60;
}
