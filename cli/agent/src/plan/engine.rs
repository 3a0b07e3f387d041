//! Builds the configuration of the engine, `lictor-core`, from the settings.

use std::net::SocketAddr;

use lictor_core::api::agent::{Definitions, Settings};
use lictor_core::config::{Acl, Config, Encryption, Gossip, Limits, Local};
use lictor_core::id::PeerId;
use lictor_core::raft;
use uuid::Uuid;

use super::addresses::{PeerAddresses, retry_joinable};
use super::endpoints::Endpoints;
use super::node::{Leaving, Node};
use super::{acl, autopilot, exec, gossip, validate};
use crate::settings::PartialConfig;
use crate::version::{REVISION, VERSION};

/// Builds the settings that `/v1/agent/self` shows. The node ID and the ports are filled in when the agent starts.
pub(super) fn shown_settings(
    config: &PartialConfig,
    node: &Node,
    endpoints: &Endpoints,
    leaving: Leaving,
    acl: &Acl,
) -> Result<Settings, String> {
    let dev_mode = config.dev.unwrap_or(false);
    let [acl_datacenter, acl_default_policy, acl_down_policy] = acl::settings_texts(acl);
    Ok(Settings {
        bootstrap: node.role.bootstrap,
        bootstrap_expect: node.role.expect,
        server: node.role.server,
        dev_mode,
        datacenter: node.datacenter.clone(),
        node_name: node.name.clone(),
        node_meta: config.node_meta.clone().unwrap_or_default(),
        data_dir: config.data_dir.clone().filter(|_| !dev_mode).unwrap_or_default(),
        domain: format!("{}.", endpoints.domain.trim_end_matches('.')),
        dns_recursors: endpoints.dns.options.recursors.iter().map(ToString::to_string).collect(),
        log_level: node.log_level.clone(),
        client_addr: endpoints.client_addr.to_string(),
        bind_addr: endpoints.peers.bind.to_string(),
        advertise_addr: endpoints.peers.advertise.to_string(),
        leave_on_term: leaving.on_terminate,
        skip_leave_on_int: !leaving.on_interrupt,
        raft_multiplier: node.raft_multiplier,
        pid_file: config.pid_file.clone().unwrap_or_default(),
        acl_datacenter,
        acl_default_policy,
        acl_down_policy,
        acl_enforce_version_8: acl.enforced.version_8,
        start_join: config.start_join.iter().flatten().map(|address| address.to_string()).collect(),
        rejoin_after_leave: config.rejoin_after_leave()?,
        version: VERSION.to_owned(),
        revision: REVISION.to_owned(),
        ..Settings::default()
    })
}

/// Builds the engine's configuration. The node ID, the addresses and the ports are filled in when the agent starts.
pub(super) fn config(
    config: &PartialConfig,
    addresses: &PeerAddresses,
    settings: Settings,
    acl: Acl,
    limits: Limits,
) -> Result<Config, String> {
    let local = local(config, addresses)?;
    Ok(Config {
        datacenter: settings.datacenter.clone(),
        datacenter_id: config.datacenter_id.as_deref().map(validate::datacenter_id).transpose()?,
        server: settings.server,
        gossip: gossip_options(config, addresses.gossip, &settings)?,
        local,
        exec: exec::config(config)?,
        autopilot: autopilot::settings(config)?,
        acl,
        raft: raft::Options::with_multiplier(settings.raft_multiplier),
        protocol: validate::max_protocol(config.max_protocol()?)?,
        limits,
        settings: settings.clone(),
        ..Config::new(PeerId(Uuid::nil()), settings.node_name, addresses.gossip)
    })
}

/// Builds the gossip configuration.
fn gossip_options(config: &PartialConfig, address: SocketAddr, settings: &Settings) -> Result<Gossip, String> {
    let default = Gossip::new(address, &settings.datacenter);
    let encryption = Encryption {
        key: validate::encryption_key(config.encrypt.as_deref())?,
        verify_incoming: config.encrypt_verify_incoming()?,
        verify_outgoing: config.encrypt_verify_outgoing()?,
        ..default.encryption
    };
    Ok(Gossip {
        encryption,
        options: gossip::lan(config, default.options)?,
        bootstrap_expect: settings.bootstrap_expect,
        retry_join: retry_joinable(&config.retry_join)?,
        retry_interval: config.retry_interval()?,
        retry_max: config.retry_max()?.saturating_u32(),
        rejoin_after_leave: settings.rejoin_after_leave,
        send_coordinates: !config.disable_coordinates()?,
        ..default
    })
}

/// Builds the configuration of local services and checks.
fn local(config: &PartialConfig, addresses: &PeerAddresses) -> Result<Local, String> {
    let node_meta = config.node_meta.clone().unwrap_or_default();
    validate::node_meta(&node_meta)?;
    Ok(Local {
        wan_address: addresses.advertise_wan,
        definitions: Definitions {
            services: config.services.clone().unwrap_or_default(),
            checks: config.checks.clone().unwrap_or_default(),
        },
        node_meta,
        script_checks: config.script_checks(),
        output_interval: config.check_update_interval()?,
        reap_interval: config.check_reap_interval()?,
        ..Local::default()
    })
}
