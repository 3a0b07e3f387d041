//! Tests of the defaults and the validation of settings.

use std::time::Duration;

use lictor_core::config::Encryption;

use super::*;

const PORTS: Ports = Ports { server: Some(4000), gossip: 4001, wan: Some(4002), dns: None, http: None, https: None };

fn dev() -> PartialConfig {
    PartialConfig { dev: Some(true), ..PartialConfig::default() }
}

fn server() -> PartialConfig {
    let bind_addr = Some("127.0.0.1".into());
    PartialConfig { server: Some(true), data_dir: Some("/d".into()), bind_addr, ..PartialConfig::default() }
}

#[test]
fn only_a_client_agent_advertises_a_reconnect_timeout() {
    for (is_server, seconds, applies) in [(false, 10, true), (true, 10, false), (false, 0, false)] {
        let advertise_reconnect_timeout = Some(Duration::from_secs(seconds));
        let plan =
            Plan::of(PartialConfig { server: Some(is_server), advertise_reconnect_timeout, ..server() }).unwrap();
        assert_eq!(plan.advertised_reconnect_timeout.is_some(), applies);
        assert_eq!(plan.warnings.iter().any(|warning| warning.contains("advertise_reconnect_timeout")), !applies);
    }
}

#[test]
fn dev_mode_needs_no_data_directory() {
    let plan = Plan::of(dev()).unwrap();
    assert!(plan.bootstraps && plan.data_dir.is_none() && plan.warnings.is_empty());
    assert_eq!((plan.peer_addresses.bind.to_string().as_str(), plan.server_port), ("127.0.0.1", Some(8300)));
    assert_eq!(plan.peer_addresses.gossip_bind, "127.0.0.1:8301".parse().unwrap());
    assert_eq!(plan.http, [Address::Tcp("127.0.0.1:8500".parse().unwrap())]);
    assert_eq!(plan.core.settings.datacenter, "dc1");
    let with_directory = Plan::of(PartialConfig { data_dir: Some("/d".into()), ..dev() }).unwrap();
    assert!(with_directory.data_dir.is_none() && with_directory.warnings[0].contains("/d is not used"));
    assert!(!plan.core.settings.node_name.is_empty() && !plan.core.settings.bootstrap && plan.core.settings.server);
}

#[test]
fn invalid_settings_are_rejected_with_consul_messages() {
    let cases: [(PartialConfig, &str); 19] = [
        (PartialConfig::default(), "Must specify data directory using -data-dir"),
        (PartialConfig { server: None, bootstrap_expect: Some(1), ..server() }, "Expect mode cannot be enabled"),
        (
            PartialConfig { bootstrap: Some(true), bootstrap_expect: Some(3), ..server() },
            "Bootstrap cannot be provided with an expected server count",
        ),
        (PartialConfig { datacenter: Some("Bad Name".into()), ..dev() }, "Datacenter must be alpha-numeric"),
        (PartialConfig { node_id: Some("x".into()), ..dev() }, "the node ID must be a UUID"),
        (PartialConfig { bind_addr: Some("host".into()), ..dev() }, "the bind address must be an IP address"),
        (PartialConfig { client_addr: Some("host".into()), ..dev() }, "IP addresses or unix:///path"),
        (PartialConfig { server_port: Some(-1), ..dev() }, "ports.server must be from 0 to 65535"),
        (PartialConfig { raft_multiplier: Some(11), ..dev() }, "raft_multiplier must be from 1 to 10"),
        (PartialConfig { log_level: Some("loud".into()), ..dev() }, "Invalid log level: LOUD"),
        (PartialConfig { advertise_addr: Some("0.0.0.0".into()), ..dev() }, "cannot advertise the address"),
        (PartialConfig { bootstrap_expect: Some(3), ..dev() }, "development mode runs only one server"),
        (PartialConfig { encrypt: Some("bad".into()), ..dev() }, "Invalid encryption key: illegal base64"),
        (PartialConfig { serf_lan_bind: Some("host".into()), ..dev() }, "the serf_lan bind address must be"),
        (PartialConfig { serf_lan_port: Some(-1), ..dev() }, "ports.serf_lan must be from 0 to 65535"),
        (
            PartialConfig { lan_probe_interval: Some(Duration::ZERO), ..dev() },
            "gossip_lan.probe_interval must be greater than 0s, not 0s",
        ),
        (PartialConfig { session_ttl_min: Some(Duration::from_secs(86_401)), ..dev() }, "must be at most 24h"),
        (PartialConfig { start_join: Some(vec!["provider=aws".into()]), ..dev() }, "move the entry to retry_join"),
        (PartialConfig { node_meta: Some([("a b".to_owned(), String::new())].into()), ..dev() }, "node_meta"),
    ];
    for (config, expected) in cases {
        let error = Plan::of(config).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn errors_are_reported_in_the_same_order_as_consul() {
    let error = |config| Plan::of(config).unwrap_err();
    let name =
        PartialConfig { datacenter: Some("Bad Name".into()), encrypt: Some("bad".into()), ..PartialConfig::default() };
    assert!(error(name.clone()).starts_with("Must specify data directory"));
    assert!(error(PartialConfig { data_dir: Some("/d".into()), ..name.clone() }).starts_with("Invalid encryption key"));
    let client = PartialConfig { server: None, bootstrap: Some(true), bootstrap_expect: Some(3), ..server() };
    assert!(error(PartialConfig { datacenter: name.datacenter, ..client.clone() }).starts_with("Datacenter must be"));
    assert_eq!(
        error(client.clone()),
        "Bootstrap mode cannot be enabled when server mode is not enabled: add -server, or remove -bootstrap"
    );
    assert!(error(PartialConfig { bootstrap: None, ..client }).starts_with("Expect mode cannot be enabled when"));
}

#[test]
fn an_expected_server_count_of_one_is_bootstrap_mode() {
    let plan = Plan::of(PartialConfig { bootstrap_expect: Some(1), ..server() }).unwrap();
    assert!(plan.bootstraps && plan.core.settings.bootstrap);
    assert_eq!((plan.warnings.len(), plan.core.settings.bootstrap_expect), (2, 0));
}

#[test]
fn expected_servers_bootstrap_together() {
    let plan = Plan::of(PartialConfig { bootstrap_expect: Some(3), ..server() }).unwrap();
    assert!(!plan.bootstraps && !plan.core.settings.bootstrap);
    assert_eq!(plan.warnings, ["Expect Mode enabled, expecting 3 servers"]);
    let config = plan.config(PeerId::numbered(1), PORTS);
    assert_eq!((config.gossip.bootstrap_expect, config.bootstrap.is_none()), (3, true));
    assert_eq!(config.identity().tags["expect"], "3");
    let waiting = Plan::of(server()).unwrap();
    assert!(!waiting.bootstraps && waiting.warnings.is_empty());
}

#[test]
fn interrupted_servers_stay_members_and_clients_leave() {
    let plan = Plan::of(server()).unwrap();
    let stays = Leaving { on_interrupt: false, on_terminate: false, drain: Duration::ZERO };
    assert_eq!(plan.leaving, stays);
    assert!(plan.core.settings.skip_leave_on_int && !plan.core.settings.leave_on_term);
    let client = Plan::of(PartialConfig { server: None, ..server() }).unwrap();
    assert!(client.leaving.on_interrupt && client.leaving.on_terminate && client.server_port.is_none());
    let leaves = PartialConfig { skip_leave_on_interrupt: Some(false), leave_on_terminate: Some(true), ..server() };
    let leaves = Plan::of(leaves).unwrap();
    assert!(leaves.leaving.on_interrupt && leaves.leaving.on_terminate);
}

#[test]
fn remote_exec_is_off_by_default() {
    let enabled = |config: PartialConfig, disable_remote_exec| {
        let plan = Plan::of(PartialConfig { disable_remote_exec, ..config }).unwrap();
        plan.config(PeerId::numbered(1), PORTS).exec.enabled
    };
    assert_eq!((enabled(server(), None), enabled(dev(), None)), (false, false));
    assert_eq!((enabled(server(), Some(false)), enabled(dev(), Some(false))), (true, true));
}

#[test]
fn advertised_addresses_can_be_set_per_protocol() {
    let text = |text: &str| Some(text.to_owned());
    let config = PartialConfig {
        advertise_rpc: text("192.0.2.1:1"),
        advertise_serf_lan: text("192.0.2.1:2"),
        advertise_serf_wan: text("192.0.2.1:3"),
        ..server()
    };
    let config = Plan::of(config).unwrap().config(PeerId::numbered(1), PORTS);
    let advertised = [config.address, config.gossip.address, config.wan.unwrap().address];
    assert_eq!(advertised.map(|address| address.to_string()), ["192.0.2.1:1", "192.0.2.1:2", "192.0.2.1:3"]);
    let wrong = PartialConfig { advertise_rpc: text("192.0.2.1"), ..server() };
    assert!(Plan::of(wrong).unwrap_err().contains("advertise_addrs.rpc must be an IP address with a port"));
}

#[test]
fn gossip_can_bind_a_separate_address() {
    let elsewhere = PartialConfig { serf_lan_bind: Some("127.0.0.2".into()), serf_lan_port: Some(9), ..server() };
    let plan = Plan::of(elsewhere.clone()).unwrap();
    assert_eq!(plan.peer_addresses.gossip_bind, "127.0.0.2:9".parse().unwrap());
    let address = |plan: &Plan| plan.config(PeerId::numbered(1), PORTS).gossip.address;
    assert_eq!(address(&plan), "127.0.0.2:4001".parse().unwrap());
    let plan = Plan::of(PartialConfig { advertise_addr: Some("127.0.0.3".into()), ..elsewhere }).unwrap();
    assert_eq!(address(&plan), "127.0.0.3:4001".parse().unwrap());
}

#[test]
fn gossip_is_encrypted_with_the_configured_key() {
    let encryption = |config| Plan::of(config).unwrap().config(PeerId::numbered(1), PORTS).gossip.encryption;
    assert_eq!(encryption(dev()), Encryption::default());
    let encrypt = Some("pUqJrVyVRj5jsiYEkM/tFQ==".to_owned());
    let config = PartialConfig { encrypt, encrypt_verify_incoming: Some(false), ..dev() };
    let found = encryption(config.clone());
    assert!(found.key.is_some() && !found.verify_incoming && found.verify_outgoing);
    assert!(!format!("{:?}", Plan::of(config).unwrap()).contains("pUqJ"), "a plan may be printed");
}

#[test]
fn minimum_session_ttl_is_configurable() {
    let min = |given| {
        let plan = Plan::of(PartialConfig { session_ttl_min: given, ..dev() }).unwrap();
        plan.config(PeerId::numbered(1), PORTS).limits.session_ttl_min
    };
    assert_eq!(min(Some(Duration::from_secs(1))), Duration::from_secs(1));
    assert_eq!((min(None), min(Some(Duration::ZERO))), (Duration::from_secs(10), Duration::from_secs(10)));
}

#[test]
fn tokens_are_passed_to_the_engine_but_not_reported() {
    let config = PartialConfig { acl_datacenter: Some("DC1".into()), acl_master_token: Some("secret".into()), ..dev() };
    let config = Plan::of(config).unwrap().config(PeerId::numbered(1), PORTS);
    assert_eq!((config.acl.datacenter.as_deref(), config.acl.master_token.as_deref()), (Some("dc1"), Some("secret")));
    let settings = &config.settings;
    assert_eq!(
        (&*settings.acl_datacenter, &*settings.acl_default_policy, &*settings.acl_down_policy),
        ("dc1", "allow", "extend-cache")
    );
    assert!(!format!("{settings:?}").contains("secret"));
}

#[test]
fn unknown_protocol_is_rejected_at_startup() {
    let plan = Plan::of(PartialConfig { protocol: Some(1), ..dev() }).unwrap();
    assert!(plan.start_error.unwrap().contains("Protocol version '1' too low"));
}

#[test]
fn http_can_bind_a_separate_address() {
    let both = PartialConfig { client_addr: Some("0.0.0.0".into()), http_addr: Some("127.0.0.2".into()), ..dev() };
    assert_eq!(Plan::of(both).unwrap().http, [Address::Tcp("127.0.0.2:8500".parse().unwrap())]);
}

#[test]
fn https_needs_a_port_and_a_certificate() {
    let https = |port: Option<i32>, certificate: Option<&str>| {
        let file = certificate.map(str::to_owned);
        let (cert_file, https_addr) = (file.clone(), Some("127.0.0.2".into()));
        let config = PartialConfig {
            https_port: port.map(crate::settings::Port::Number),
            https_addr,
            cert_file,
            key_file: file,
            ..dev()
        };
        let plan = Plan::of(config).unwrap();
        (plan.https, plan.warnings.concat())
    };
    let address = Address::Tcp("127.0.0.2:8501".parse().unwrap());
    assert_eq!(https(Some(8501), Some("a.pem")), (vec![address], String::new()));
    assert!(https(Some(8501), None).1.contains("cert_file or key_file is missing"));
    assert!(https(None, Some("a.pem")).1.contains("ports.https is not"));
}

#[test]
fn core_configuration_contains_the_bound_ports() {
    let plan = Plan::of(PartialConfig { datacenter: Some("DC2".into()), ..dev() }).unwrap();
    let config = plan.config(PeerId::numbered(1), PORTS);
    assert_eq!(config.check(), Ok(()));
    assert_eq!((&*config.datacenter, &*config.gossip.options.pool), ("dc2", "lan:dc2"));
    assert_eq!(config.address, "127.0.0.1:4000".parse().unwrap());
    assert_eq!(config.gossip.address, "127.0.0.1:4001".parse().unwrap());
    let ports = &config.settings.ports;
    assert_eq!((ports["HTTP"], ports["Server"], ports["SerfLan"], ports["DNS"]), (-1, 4000, 4001, -1));
    assert!(config.bootstrap.is_some_and(|initial_members| initial_members.is_voter(PeerId::numbered(1))));
}
