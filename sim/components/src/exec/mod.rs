//! Tests of remote execution, on the agent and in the coordinator.

mod coordinator;
mod formats;
mod health_gate;
mod jobs;
mod output;
mod runner;
mod validation;

tests! {
    coordinator: check_job * 120;
    formats: check_event * 60, check_job * 60;
    health_gate: refusals, outcomes * 3;
    jobs: admission * 8, capacity, queue * 3, failed_writes * 16, session_watch * 4, termination * 8;
    output: heartbeats * 6, store_rate, truncation, routes * 8, idle_inbox * 3;
    validation: check_options * 60, check_commands * 60;
}
