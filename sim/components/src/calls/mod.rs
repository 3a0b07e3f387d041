//! Tests how an agent admits, forwards, answers and reports calls.

mod activity;
mod capacity;
mod commits;
mod forwarding;
mod handover;
mod keyring_timeouts;
mod messages;
mod operator_calls;
mod optional_fields;
mod peer_replies;
mod rates;
mod rerouting;
mod sizes;
mod status;
mod write_checks;

tests! {
    activity: events, catch_up;
    capacity: open_calls, read_memory, uncommitted_bytes, long_reads;
    commits: failures;
    forwarding: resends, remote_resends, no_leader, duplicates, closed_connections;
    handover: leadership, new_leader;
    keyring_timeouts: lost_changes;
    messages: validation, moves, announcements, keyring_resends;
    operator_calls: membership, reset_file;
    optional_fields: writes;
    peer_replies: sizes, remote, silent_server;
    rates: buckets, internal_calls;
    rerouting: outcomes, confirmations;
    sizes: boundaries;
    status: statistics, tags, wall_clock;
    write_checks: before_the_log;
}
