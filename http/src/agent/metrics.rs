//! `/v1/agent/metrics`: the numbers of the agent's statistics, and counts since its start.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use lictor_core::api::agent::Request;
use lictor_core::api::{Call, Response};
use serde_json::{Value, json};
use warp::http::StatusCode;

use crate::api_call::{Form, Parsed, Parsing};
use crate::reply::{self, Refusal};

/// The number of requests, and the time that they took in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Timings(AtomicU64, AtomicU64);

impl Timings {
    pub(crate) fn add(&self, time: Duration) {
        self.0.fetch_add(1, Ordering::Relaxed);
        self.1.fetch_add(u64::try_from(time.as_micros()).unwrap_or_default(), Ordering::Relaxed);
    }
}

pub(crate) fn read(form: Form<'_>) -> Parsing {
    form.check_method()?;
    if form.params.first("format") == Some(b"prometheus") {
        return Err(Refusal::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "Prometheus is not enabled: this release has metrics in JSON alone",
        )
        .into());
    }
    Ok(Parsed::Own(None, |exchange| {
        Box::pin(async move {
            let (handler, token) = (exchange.handler, Some(exchange.token().unwrap_or_default()));
            let reply = (handler.call)(Call { token, ..Call::new(Request::AgentInfo) })
                .await
                .map_err(|error| reply::failed(&error))?;
            let stats = if let Response::AgentInfo(info) = reply { info.stats } else { Default::default() };
            let gauges =
                stats.iter().flat_map(|(section, rows)| rows.iter().map(move |(name, value)| (section, name, value)));
            let gauges = gauges.filter(|(section, ..)| *section != "build").filter_map(|(section, name, value)| {
                Some(json!({ "Name": format!("consul.{section}.{name}"), "Value": value.parse::<f64>().ok()?, "Labels": {} }))
            });
            let refused = ("http.refused".to_owned(), handler.refused.load(Ordering::Relaxed));
            let counters = [refused]
                .into_iter()
                .chain(handler.hooks.counts())
                .map(|(name, count)| sample(&name, count, count as f64));
            let [requests, micros] =
                [&handler.timings.0, &handler.timings.1].map(|number| number.load(Ordering::Relaxed));
            let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
            let json = json!({
                "Timestamp": time.replace('T', " ").replace('Z', " +0000 UTC"),
                "Gauges": gauges.collect::<Vec<_>>(),
                "Points": [],
                "Counters": counters.collect::<Vec<_>>(),
                "Samples": [sample("api.http", requests, micros as f64 / 1e3)],
            });
            Ok(reply::json(&json, exchange.params.layout()))
        })
    }))
}

fn sample(name: &str, count: u64, sum: f64) -> Value {
    json!({ "Name": format!("consul.{name}"), "Count": count, "Sum": sum, "Mean": sum / count.max(1) as f64, "Labels": {} })
}
