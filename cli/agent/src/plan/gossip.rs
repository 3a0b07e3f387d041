//! Builds the timing options and the allowed networks of the LAN and WAN gossip pools.

use std::net::SocketAddr;
use std::time::Duration;

use lictor_core::config::AllowedNetworks;
use lictor_core::gossip::{Network, Options};

use super::endpoints::Endpoints;
use crate::settings::PartialConfig;

/// Builds the options of the LAN pool.
pub(crate) fn lan(config: &PartialConfig, default: Options) -> Result<Options, String> {
    Ok(Options {
        probe_interval: config.lan_probe_interval()?,
        probe_timeout: config.lan_probe_timeout()?,
        gossip_interval: config.lan_gossip_interval()?,
        gossip_nodes: config.lan_gossip_nodes()?.into(),
        retransmit_mult: config.lan_retransmit_mult()?,
        suspicion_mult: config.lan_suspicion_mult()?,
        reconnect_timeout: config.reconnect_timeout()?,
        ..default
    })
}

/// Builds the options of the WAN pool.
pub(crate) fn wan(config: &PartialConfig, default: Options) -> Result<Options, String> {
    Ok(Options {
        probe_interval: config.wan_probe_interval()?,
        probe_timeout: config.wan_probe_timeout()?,
        gossip_interval: config.wan_gossip_interval()?,
        gossip_nodes: config.wan_gossip_nodes()?.into(),
        retransmit_mult: config.wan_retransmit_mult()?,
        suspicion_mult: config.wan_suspicion_mult()?,
        reconnect_timeout: config.reconnect_timeout_wan()?,
        ..default
    })
}

/// Returns the reconnect timeout that this agent advertises. Warns if the setting has no effect.
pub(super) fn advertised_timeout(
    config: &PartialConfig,
    is_server: bool,
    warnings: &mut Vec<String>,
) -> Option<Duration> {
    let timeout = config.advertise_reconnect_timeout?;
    if is_server {
        warnings
            .push("advertise_reconnect_timeout has no effect on a server: autopilot removes dead servers".to_owned());
        return None;
    }
    if timeout.is_zero() {
        warnings.push("advertise_reconnect_timeout has no effect unless it is greater than 0s".to_owned());
        return None;
    }
    if config.reconnect_timeout().is_ok_and(|limit| timeout > limit) {
        warnings.push("advertise_reconnect_timeout has no effect beyond the servers' reconnect_timeout".to_owned());
    }
    Some(timeout)
}

/// Parses the allowed networks of both pools. Warns if they exclude the address that this agent advertises.
pub(super) fn allowed_networks(
    config: &PartialConfig,
    endpoints: &Endpoints,
    warnings: &mut Vec<String>,
) -> Result<AllowedNetworks, String> {
    let mut parse = |key: &str, given: &Option<Vec<String>>, own: Option<SocketAddr>| {
        let networks = given.iter().flatten().map(|text| text.trim().parse().map_err(|why| format!("{key}: {why}")));
        let networks: Vec<Network> = networks.collect::<Result<_, _>>()?;
        if let Some(own) = own.map(|own| own.ip())
            && !networks.is_empty()
            && !networks.iter().any(|network| network.contains(own))
        {
            warnings.push(format!("{key} lacks this agent's address {own}, so agents with the same list ignore it"));
        }
        Ok::<_, String>(networks)
    };
    let advertised = &endpoints.peers.advertised;
    let lan = advertised.lan.unwrap_or(endpoints.peers.gossip);
    let wan = endpoints.wan.as_ref().map(|wan| advertised.wan.unwrap_or(wan.pool.address));
    let mut networks = AllowedNetworks::default();
    networks.lan = parse("serf_lan_allowed_cidrs", &config.serf_lan_allowed_cidrs, Some(lan))?;
    networks.wan = parse("serf_wan_allowed_cidrs", &config.serf_wan_allowed_cidrs, wan)?;
    Ok(networks)
}
