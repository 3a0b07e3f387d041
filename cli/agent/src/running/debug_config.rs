//! Provides additional `DebugConfig` keys for `/v1/agent/self`. The engine cannot fill in these keys, because it does
//! not know their values.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use lictor_core::duration;
use serde_json::{Map, Value, json};

use crate::plan::tls::Tls;
use crate::settings::{Count, PartialConfig};

/// The connection limit to report if no limit is configured. This is Consul's default.
const CONNECTIONS_PER_CLIENT: usize = 200;

/// The additional keys of `DebugConfig`. Clones share the same map.
#[derive(Clone, Default)]
pub(crate) struct DebugConfig(Arc<Mutex<Map<String, Value>>>);

impl DebugConfig {
    /// Builds the keys from the agent's startup settings. `dns` lists the addresses of the DNS server.
    pub(crate) fn new(config: &PartialConfig, tls: &Tls, dns: &[SocketAddr]) -> Result<Self, String> {
        let dns = ["tcp", "udp"].iter().flat_map(|protocol| dns.iter().map(move |at| format!("{protocol}://{at}")));
        let retention = duration::format(config.prometheus_retention_time()?);
        let telemetry = json!({
            "DisableHostname": config.disable_hostname()?,
            "MetricsPrefix": config.metrics_prefix()?,
            "PrometheusOpts": { "Expiration": retention },
            // Consul used this key before version 1.9.
            "PrometheusRetentionTime": retention,
            "StatsdAddr": config.statsd_address.clone().unwrap_or_default(),
        });
        let keys = Self::default();
        keys.lock().extend([("DNSAddrs".to_owned(), dns.collect()), ("Telemetry".to_owned(), telemetry)]);
        keys.lock().insert("EnableSyslog".to_owned(), config.enable_syslog()?.into());
        keys.reload(config, tls);
        Ok(keys)
    }

    /// Updates the keys that a reload may change.
    pub(crate) fn reload(&self, config: &PartialConfig, tls: &Tls) {
        let limit = config.http_max_conns_per_client.and_then(Count::positive).unwrap_or(CONNECTIONS_PER_CLIENT);
        let keys = [
            ("HTTPMaxConnsPerClient", json!(limit)),
            ("VerifyIncoming", json!(tls.policy.verify_incoming)),
            ("VerifyOutgoing", json!(tls.policy.verify_outgoing)),
        ];
        self.lock().extend(keys.map(|(key, value)| (key.to_owned(), value)));
    }

    pub(crate) fn keys(&self) -> Map<String, Value> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Map<String, Value>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
