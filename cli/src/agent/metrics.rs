//! Metrics on SIGUSR1, in the form in which Consul's agents print them.

use lictor_core::api::agent::Request;
use lictor_core::api::{Call, Response};

use super::console::say;
use super::log::go_time;
use super::running::Running;

/// Prints every number of the agent's statistics as a gauge, and as counters since its start what its front ends have refused
/// and answered.
pub(super) async fn print(running: &Running) {
    let dns = of_dns(running.dns.counts());
    for (name, count) in std::iter::once(("http.refused".to_owned(), running.http.refused())).chain(dns) {
        say(&format!("[{}][C] 'consul.{name}': Count: {count} Sum: {count}.000", go_time()));
    }
    let Ok(Response::AgentInfo(info)) = running.handle().call(Call::new(Request::AgentInfo)).await else { return };
    let time = go_time();
    for (section, rows) in &info.stats {
        for (name, value) in rows {
            if let Ok(value) = value.parse::<f64>() {
                say(&format!("[{time}][G] 'consul.{section}.{name}': {value:.3}"));
            }
        }
    }
}

/// Returns the counts of the DNS server under the names of their metrics.
pub(super) fn of_dns(counts: Vec<(String, u64)>) -> Vec<(String, u64)> {
    counts.into_iter().map(|(name, count)| (format!("dns.{name}"), count)).collect()
}
