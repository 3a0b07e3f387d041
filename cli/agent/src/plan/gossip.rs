//! Builds the timing options of the LAN and WAN gossip pools.

use lictor_core::gossip::Options;

use crate::settings::PartialConfig;

/// Builds the options of the LAN pool.
pub(crate) fn lan(config: &PartialConfig, default: Options) -> Result<Options, String> {
    let options = Options {
        probe_interval: config.lan_probe_interval()?,
        probe_timeout: config.lan_probe_timeout()?,
        gossip_interval: config.lan_gossip_interval()?,
        gossip_nodes: config.lan_gossip_nodes()?.into(),
        retransmit_mult: config.lan_retransmit_mult()?,
        suspicion_mult: config.lan_suspicion_mult()?,
        reconnect_timeout: config.reconnect_timeout()?,
        ..default
    };
    checked(options, "gossip_lan")
}

/// Builds the options of the WAN pool.
pub(crate) fn wan(config: &PartialConfig, default: Options) -> Result<Options, String> {
    let options = Options {
        probe_interval: config.wan_probe_interval()?,
        probe_timeout: config.wan_probe_timeout()?,
        gossip_interval: config.wan_gossip_interval()?,
        gossip_nodes: config.wan_gossip_nodes()?.into(),
        retransmit_mult: config.wan_retransmit_mult()?,
        suspicion_mult: config.wan_suspicion_mult()?,
        reconnect_timeout: config.reconnect_timeout_wan()?,
        ..default
    };
    checked(options, "gossip_wan")
}

fn checked(options: Options, pool: &str) -> Result<Options, String> {
    match options.probe_timeout > options.probe_interval {
        true => Err(format!("{pool}.probe_timeout must not exceed {pool}.probe_interval")),
        false => Ok(options),
    }
}
