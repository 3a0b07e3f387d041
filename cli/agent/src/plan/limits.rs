//! The limits on the size and the rate of requests.

use lictor_core::api::rate_limit::{Rate, RateLimits};
use lictor_core::api::storage;
use lictor_core::config::Limits;

use crate::memory_limit;
use crate::settings::{Count, Decimal, PartialConfig};

/// The factor that converts a server's rate limit to its burst size. As in Consul, a burst may contain this many
/// seconds' worth of requests.
const BURST_SECONDS: f64 = 10.0;

/// Returns the engine's limits, and the maximum size of a transaction's request body in bytes.
pub(super) fn plan(
    config: &PartialConfig,
    server: bool,
    warnings: &mut Vec<String>,
) -> Result<(Limits, usize), String> {
    let default = Limits::default();
    let session_ttl_min =
        Some(config.session_ttl_min()?).filter(|min| !min.is_zero()).unwrap_or(default.session_ttl_min);
    let value = size("limits.kv_max_value_size", config.kv_max_value_size, Limits::MAX_VALUE_BYTES, warnings);
    let txn = size("limits.txn_max_req_len", config.txn_max_req_len, Limits::MAX_TXN_BYTES, warnings);
    let value_bytes = value.unwrap_or(default.value_bytes);
    let (txn_bytes, body_bytes) = if let Some(txn) = txn {
        // As in Consul, if the limit for values is larger than the limit for transactions, the larger limit applies to
        // both.
        let bytes = txn.max(value.unwrap_or(0));
        (bytes, bytes)
    } else {
        // The largest value must fit in a transaction, and the body must allow for the overhead of base64 and JSON.
        let bytes = default.txn_bytes.max(2 * value_bytes);
        (bytes, (2 * bytes).min(Limits::MAX_TXN_BYTES))
    };
    let rates = rates(config, server, warnings)?;
    Ok((Limits { value_bytes, txn_bytes, session_ttl_min, rates, ..default }, body_bytes))
}

/// Returns the configured quota for stored data, and the current memory limit.
pub(super) fn quota(config: &PartialConfig) -> storage::Settings {
    let mut settings = memory_limit::detect();
    settings.quota = config.storage_quota_bytes.map(|bytes| bytes as u64);
    settings
}

/// Returns the configured size, or `None` if the default applies. A size above `max` is reduced to `max` with a
/// warning, so that a configuration file written for Consul still works.
fn size(key: &str, given: Option<usize>, max: usize, warnings: &mut Vec<String>) -> Option<usize> {
    let given = given.filter(|bytes| *bytes > 0)?;
    if given > max {
        warnings.push(format!("{key} is {given}, which exceeds the supported maximum: using {max} bytes"));
    }
    Some(given.min(max))
}

/// Returns the rate limits that apply to a server or a client agent.
fn rates(config: &PartialConfig, server: bool, warnings: &mut Vec<String>) -> Result<RateLimits, String> {
    let mut rates = RateLimits::default();
    let mode = config.request_limits_mode()?;
    let is_enabled = match &*mode {
        "disabled" => false,
        "permissive" | "enforcing" => true,
        _ => return Err(format!("limits.request_limits.mode must be disabled, permissive or enforcing, not {mode:?}")),
    };
    // As in Consul, a rate of 0 means "no limit" on a client agent, but "admit no requests" on a server.
    let client_rate = config.rpc_rate.map(Decimal::get).filter(|rate| *rate > 0.0);
    let server_rate = |rate: Option<Decimal>| {
        let rate = rate.map(Decimal::get).filter(|rate| is_enabled && *rate >= 0.0)?;
        Some(Rate::new(rate, (rate * BURST_SECONDS).ceil() as u32))
    };
    if server {
        (rates.reads, rates.writes) = (server_rate(config.read_rate), server_rate(config.write_rate));
        rates.is_permissive = mode == "permissive";
        if client_rate.is_some() {
            warnings.push(
                "limits.rpc_rate applies only to client agents: use limits.request_limits on a server".to_owned(),
            );
        }
        if config.request_limits_mode.is_none() && config.read_rate.or(config.write_rate).is_some() {
            warnings.push(
                "limits.request_limits has no effect unless limits.request_limits.mode is set to permissive or \
                 enforcing"
                    .to_owned(),
            );
        }
    } else {
        let burst = match config.rpc_max_burst()? {
            Count(0) => PartialConfig::default().rpc_max_burst()?,
            burst => burst,
        };
        rates.client = client_rate.map(|rate| Rate::new(rate, burst.saturating_u32()));
        if is_enabled {
            warnings.push(
                "limits.request_limits applies only to servers: use limits.rpc_rate on a client agent".to_owned(),
            );
        }
    }
    Ok(rates)
}
