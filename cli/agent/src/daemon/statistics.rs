//! Prints statistics on SIGUSR1, in the format of Consul's metrics dump.

use lictor_core::api::agent::Request;
use lictor_core::api::{Call, Response};

use crate::log::console::say;
use crate::log::go_time;
use crate::running::Running;

/// Prints the request counters of the HTTP and DNS servers, and every numeric statistic of the agent as a gauge.
pub(crate) async fn print(running: &Running) {
    let dns = running.dns.counts().all().into_iter().map(|(kind, code, count)| (format!("dns.{kind}.{code}"), count));
    for (name, count) in std::iter::once(("http.refused".to_owned(), running.http.refused())).chain(dns) {
        say(&format!("[{}][C] 'consul.{name}': Count: {count} Sum: {count}.000", go_time()));
    }
    let Ok(Response::AgentInfo(info)) = running.handle().call(Call::new(Request::AgentInfo)).await.reply else {
        return;
    };
    let time = go_time();
    for (section, rows) in &info.stats {
        for (name, value) in rows {
            if let Ok(value) = value.parse::<f64>() {
                say(&format!("[{time}][G] 'consul.{section}.{name}': {value:.3}"));
            }
        }
    }
}
