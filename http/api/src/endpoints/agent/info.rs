//! `/v1/agent/self`: the agent's configuration, membership and statistics.

use std::net::SocketAddr;

use lictor_core::api::agent::{AgentInfo, Settings};
use lictor_core::config::COMPATIBLE_BUILD;
use serde_json::{Value, json};

use super::members::PROTOCOL;
use crate::options::{Options, TlsSettings};
use crate::types::{CoordinateJson, MemberJson};

/// Returns the body of `/v1/agent/self`.
pub(crate) fn agent_info(info: &AgentInfo, options: &Options) -> Value {
    let mut stats = json!(info.stats);
    if let Some(process) = &options.process {
        stats["runtime"] = process.runtime();
        process.statistics().into_iter().for_each(|(name, section)| stats[name] = section);
    }
    let mut debug = debug_config(&info.config, options);
    debug["SerfAdvertiseAddrLAN"] = format!("tcp://{}", SocketAddr::new(info.member.address, info.member.port)).into();
    let mut config = config(&info.config, &options.tls);
    config["EnableSyslog"] = (debug["EnableSyslog"] == true).into();
    // A reload may have changed these settings.
    for key in ["VerifyIncoming", "VerifyOutgoing"] {
        config[key] = debug[key].clone();
    }
    json!({
        "Config": config,
        "DebugConfig": debug,
        "Coord": CoordinateJson::from(&info.coordinate),
        "Member": MemberJson::new(&info.member, false),
        "Stats": stats,
        "Meta": info.config.node_meta,
        "xDS": { "SupportedProxies": { "envoy": [] } },
    })
}

/// Returns the version of Consul's API that the agent serves. Clients use the version to decide which features they can
/// use.
pub(crate) fn api_version() -> &'static str {
    COMPATIBLE_BUILD.split_once(':').map_or(COMPATIBLE_BUILD, |(version, _)| version)
}

fn primary_datacenter(settings: &Settings) -> &str {
    if settings.acl_datacenter.is_empty() { &settings.datacenter } else { &settings.acl_datacenter }
}

/// Returns the `DebugConfig` section, which Consul introduced in release 1.0.
fn debug_config(settings: &Settings, options: &Options) -> Value {
    /// The per-client connection limit to report when no limit is configured. This is Consul's default. Lictor treats
    /// it as a guaranteed minimum, and allows more connections if it has spare capacity.
    const CONNECTIONS: usize = 200;
    // Consul converts `bootstrap_expect = 1` to bootstrap mode.
    let is_alone = settings.bootstrap_expect == 1;
    let mut json = json!({
        "ACLsEnabled": !settings.acl_datacenter.is_empty(),
        "ACLDatacenter": settings.acl_datacenter,
        "ACLDefaultPolicy": settings.acl_default_policy,
        "ACLDownPolicy": settings.acl_down_policy,
        "AdvertiseAddrLAN": settings.advertise_addr,
        "BindAddr": settings.bind_addr,
        "Bootstrap": settings.bootstrap || is_alone,
        "BootstrapExpect": if is_alone { 0 } else { settings.bootstrap_expect },
        "ClientAddrs": settings.client_addr.split_whitespace().collect::<Vec<_>>(),
        "ConnectEnabled": false,
        "DNSDomain": settings.domain,
        "DNSRecursors": settings.dns_recursors,
        "DataDir": settings.data_dir,
        "Datacenter": settings.datacenter,
        "DevMode": settings.dev_mode,
        "EnableDebug": false,
        "GRPCPort": -1,
        "HTTPMaxConnsPerClient": options.connections_per_client.unwrap_or(CONNECTIONS),
        "NodeID": settings.node_id,
        "NodeMeta": settings.node_meta,
        "NodeName": settings.node_name,
        "PrimaryDatacenter": primary_datacenter(settings),
        "Revision": settings.revision,
        "ServerMode": settings.server,
        "TranslateWANAddrs": options.translates_addresses,
        "VerifyIncoming": options.tls.verify_incoming,
        "VerifyOutgoing": options.tls.verify_outgoing,
        "Version": api_version(),
    });
    let ports = [
        ("DNS", "DNSPort"),
        ("HTTP", "HTTPPort"),
        ("HTTPS", "HTTPSPort"),
        ("SerfLan", "SerfPortLAN"),
        ("SerfWan", "SerfPortWAN"),
        ("Server", "ServerPort"),
    ];
    for (port, field) in ports {
        json[field] = json!(settings.ports.get(port).copied().unwrap_or(-1));
    }
    for (key, value) in options.process.iter().flat_map(|process| process.debug_config()) {
        json[key] = value;
    }
    json
}

/// Returns the `Config` section. Features that Lictor does not have are shown as disabled.
fn config(settings: &Settings, tls: &TlsSettings) -> Value {
    json!({
        "ACLDatacenter": settings.acl_datacenter,
        "ACLDefaultPolicy": settings.acl_default_policy,
        "ACLDownPolicy": settings.acl_down_policy,
        "ACLEnforceVersion8": settings.acl_enforce_version_8,
        "Bootstrap": settings.bootstrap,
        "BootstrapExpect": settings.bootstrap_expect,
        "Server": settings.server,
        "DevMode": settings.dev_mode,
        "Datacenter": settings.datacenter,
        "DataDir": settings.data_dir,
        "DNSRecursor": settings.dns_recursors.first().map_or("", String::as_str),
        "DNSRecursors": settings.dns_recursors,
        "Domain": settings.domain,
        "LogLevel": settings.log_level,
        "NodeName": settings.node_name,
        "NodeID": settings.node_id,
        "ClientAddr": settings.client_addr,
        "BindAddr": settings.bind_addr,
        "AdvertiseAddr": settings.advertise_addr,
        "Ports": settings.ports,
        "LeaveOnTerm": settings.leave_on_term,
        "SkipLeaveOnInt": settings.skip_leave_on_int,
        "Performance": { "RaftMultiplier": settings.raft_multiplier },
        "StatsiteAddr": "",
        "Protocol": PROTOCOL.2,
        "EnableDebug": false,
        "VerifyIncoming": tls.verify_incoming,
        "VerifyOutgoing": tls.verify_outgoing,
        "CAFile": tls.ca_file,
        "CertFile": tls.cert_file,
        "KeyFile": tls.key_file,
        "StartJoin": settings.start_join,
        "UiDir": "",
        "PidFile": settings.pid_file,
        "RejoinAfterLeave": settings.rejoin_after_leave,
        "PrimaryDatacenter": primary_datacenter(settings),
        "Version": api_version(),
        "LictorVersion": settings.version,
        "Revision": settings.revision,
    })
}

#[cfg(test)]
mod tests {
    use lictor_core::api::agent::{Member, MemberStatus};

    use super::*;

    #[test]
    fn agent_info_has_the_documented_sections() {
        let info = AgentInfo {
            config: Settings {
                node_name: "foobar".into(),
                ports: [("HTTP".to_owned(), 8500), ("HTTPS".to_owned(), -1)].into(),
                dns_recursors: vec!["8.8.8.8".into(), "1.1.1.1".into()],
                raft_multiplier: 5,
                node_meta: [("rack".to_owned(), "4".to_owned())].into(),
                ..Settings::default()
            },
            member: Member {
                name: "foobar".into(),
                address: [10, 1, 10, 12].into(),
                port: 8301,
                tags: [("role".to_owned(), "consul".to_owned())].into(),
                status: MemberStatus::Alive,
            },
            coordinate: lictor_core::coordinate::Coordinate::default(),
            stats: [("raft".to_owned(), [("term".to_owned(), "3".to_owned())].into())].into(),
        };
        let tls = TlsSettings { verify_outgoing: true, ca_file: "ca.pem".into(), ..TlsSettings::default() };
        let body = agent_info(&info, &Options { tls, ..Options::default() });
        let shown = &body["Config"];
        assert_eq!((&shown["VerifyIncoming"], &shown["VerifyOutgoing"]), (&json!(false), &json!(true)));
        assert_eq!((&shown["CAFile"], &shown["KeyFile"]), (&json!("ca.pem"), &json!("")));
        assert_eq!((&body["Config"]["NodeName"], &body["Meta"]), (&json!("foobar"), &json!({ "rack": "4" })));
        assert_eq!(body["Config"]["Ports"], json!({ "HTTP": 8500, "HTTPS": -1 }));
        assert_eq!(body["Config"]["DNSRecursor"], "8.8.8.8");
        assert_eq!(body["Config"]["StartJoin"], json!([]));
        assert_eq!(body["Coord"]["Vec"].as_array().map(Vec::len), Some(8));
        assert_eq!(body["Member"]["Addr"], "10.1.10.12");
        assert_eq!(body["Member"]["Tags"]["segment"], "");
        assert_eq!(body["Member"], json!(super::super::members::members(&[info.member], false))[0]);
        assert_eq!(body["Member"]["Status"], 1);
        assert_eq!(body["Stats"]["raft"]["term"], "3");
    }
}
