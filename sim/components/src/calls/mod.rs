//! Tests how an agent admits, forwards, answers and reports calls.

mod activity;
mod capacity;
mod caveats;
mod chunks;
mod commits;
mod forwarding;
mod handover;
mod keyring_timeouts;
mod local_memory;
mod messages;
mod operator_calls;
mod peer_replies;
mod probes;
mod quota;
mod quota_default;
mod rate_classes;
mod rates;
mod reply_budget;
mod rerouting;
mod route;
mod settlement;
mod sizes;
mod status;
mod write_checks;

tests! {
    activity: events, catch_up;
    capacity: open_calls, read_memory, uncommitted_bytes, long_reads;
    caveats: failed_failover * 2;
    chunks: threshold, window, losses * 2, slow_link, kept_replies;
    commits: failures;
    forwarding: resends, remote_resends, no_leader, duplicates, closed_connections;
    handover: leadership, new_leader;
    keyring_timeouts: lost_changes;
    local_memory: registrations, blocking_queries, pages;
    messages: validation, moves, announcements, keyring_resends;
    operator_calls: membership, reset_file;
    peer_replies: sizes, remote, silent_server;
    probes: schedule * 2, idle_links * 2, repairs, silence;
    quota: tiers, check_results, recorded_results, uncommitted, tombstones, anti_entropy;
    quota_default: value, small_server, upgrade * 2, restores * 2, restored_suspension, soft_limits;
    rate_classes: floods;
    rates: buckets, internal_calls;
    reply_budget: long_waits, stalled_receiver, parked_result;
    rerouting: outcomes, confirmations;
    settlement: lost_reply * 2, lost_request * 2, own_errors * 2, full_followers;
    sizes: boundaries;
    status: statistics, tags, wall_clock;
    write_checks: before_the_log;
}
