//! Turns settings into a plan: fills in defaults, validates, and chooses addresses.

mod addresses;
mod role;
mod templates;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use addresses::socket_permissions;
pub(crate) use addresses::{PeerAddresses, api_addresses, ip, joinable, parse_ip};
use lictor_core::api::agent::{Definitions, Settings};
use lictor_core::config::{ApiScripts, Config, Encryption, Exec, Gossip, Limits, Local};
use lictor_core::id::PeerId;
use lictor_core::protocol::Protocol;
use lictor_core::raft::{self, Configuration};
use lictor_core::registrations::check_definitions;
use lictor_http::listener::SocketPermissions;
use role::Role;
use uuid::Uuid;

use super::listeners::Address;
use super::log::{Level, LogFile};
use super::metrics::Telemetry;
use super::settings::PartialConfig;
use super::sources::Sources;
use super::tls::Tls;
use super::{acl, autopilot, dns, gossip, tls, validate, wan};
use crate::version::{REVISION, VERSION};

/// Everything needed to start an agent.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) peer_addresses: PeerAddresses,
    /// Port for RPC from other agents; `None` for a client.
    pub(crate) server_port: Option<u16>,
    /// Whether this server bootstraps a cluster of its own if its log is empty.
    bootstraps: bool,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) http: Vec<Address>,
    pub(crate) https: Vec<Address>,
    pub(crate) unix_sockets: SocketPermissions,
    pub(crate) tls: Tls,
    pub(crate) log_level: Level,
    pub(crate) log_file: Option<LogFile>,
    pub(crate) telemetry: Telemetry,
    pub(crate) node_id: Option<PeerId>,
    pub(crate) pid_file: Option<PathBuf>,
    /// Agents to join at startup. At least one must answer.
    pub(crate) start_join: Vec<String>,
    /// Host names by which browsers may reach the HTTP API.
    pub(crate) allowed_hosts: Vec<String>,
    /// Behaviour on signals.
    pub(crate) leaving: Leaving,
    pub(crate) dns: dns::Plan,
    /// `None` on a client, or without gossip between datacenters.
    pub(crate) wan: Option<wan::Plan>,
    /// The core's configuration. Its ID, addresses and ports are filled in once they are known.
    pub(crate) core: Config,
    /// The settings as given, for detecting what a reload changes.
    pub(crate) given: Given,
    /// The files that the settings were read from.
    pub(crate) sources: Sources,
    /// Whether a change to those files causes a reload.
    pub(crate) reloads_automatically: bool,
    /// Reason why the agent cannot start although the settings are valid.
    pub(crate) start_error: Option<String>,
    /// Warnings for the operator.
    pub(crate) warnings: Vec<String>,
}

/// The settings as given. `Debug` hides them, because they contain keys and tokens.
#[derive(Clone, PartialEq)]
pub(crate) struct Given(pub(crate) PartialConfig);

impl fmt::Debug for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Given")
    }
}

/// Effect of signals on the agent's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leaving {
    pub(crate) on_interrupt: bool,
    pub(crate) on_terminate: bool,
    /// The time for which the agent keeps serving requests after it has left.
    pub(crate) drain: Duration,
}

/// Ports on which the agent listens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    /// `None` for a client.
    pub(crate) server: Option<u16>,
    pub(crate) gossip: u16,
    /// `None` without gossip between datacenters.
    pub(crate) wan: Option<u16>,
    /// `None` without DNS.
    pub(crate) dns: Option<u16>,
    /// `None` if HTTP is disabled or only served on unix sockets.
    pub(crate) http: Option<u16>,
    /// As for HTTP.
    pub(crate) https: Option<u16>,
}

impl Plan {
    /// Returns whether the ports for other agents are reachable from the network and accept unauthenticated peers.
    pub(crate) fn believes_anybody(&self, has_keyring: bool) -> bool {
        let verifies = self.tls.policy.verify_incoming || has_keyring && self.core.gossip.encryption.verify_incoming;
        !verifies && !self.peer_addresses.gossip_bind.ip().is_loopback()
    }

    /// Fills in defaults and validates the settings. The error is a message for the user.
    pub(crate) fn of(config: PartialConfig) -> Result<Self, String> {
        let given = Given(config.clone());
        let config = templates::filled(config)?;
        let mut warnings = Vec::new();
        let dev = config.dev.unwrap_or(false);
        role::check_data_dir(&config)?;
        validate::encryption_key(config.encrypt.as_deref())?;
        let datacenter = validate::datacenter(&config.datacenter()?)?;
        let role = Role::of(&config, &mut warnings)?;
        let log_level = config.log_level()?;
        let raft_multiplier = if dev && config.raft_multiplier.is_none() { 1 } else { config.raft_multiplier()? };
        let addresses = PeerAddresses::of(&config)?;
        let client_addr = config.client_addr()?;
        let http = api_addresses(config.http_addr.as_ref().unwrap_or(&client_addr), config.http_port()?)?;
        let domain = config.domain()?;
        let tls = tls::plan(&config, &datacenter, &domain, &mut warnings)?;
        let https = https_addresses(&config, &client_addr, &tls, &mut warnings)?;
        let dns = dns::plan(&config, &client_addr, &domain, &datacenter)?;
        let wan = role.server.then(|| wan::plan(&config, &addresses)).transpose()?.flatten();
        let leaving = Leaving {
            on_interrupt: !config.skip_leave_on_interrupt.unwrap_or(role.server),
            on_terminate: config.leave_on_terminate.unwrap_or(!role.server),
            drain: config.leave_drain_time()?,
        };
        let node_name = config.node_name.clone().filter(|name| !name.is_empty()).unwrap_or_else(host_name);
        let mut data_dir = config.data_dir.clone().unwrap_or_default();
        if dev && !data_dir.is_empty() {
            warnings.push(format!("-dev keeps all state in memory: the data directory {data_dir} is not used"));
            data_dir.clear();
        }
        let pid_file = config.pid_file.clone().unwrap_or_default();
        let acl = acl::plan(&config, &datacenter, role.server, &mut warnings)?;
        let [acl_datacenter, acl_default_policy, acl_down_policy] = acl::settings_texts(&acl);
        let settings = Settings {
            bootstrap: role.bootstrap,
            bootstrap_expect: role.expect,
            server: role.server,
            dev_mode: dev,
            datacenter,
            node_name,
            node_meta: config.node_meta.clone().unwrap_or_default(),
            data_dir: data_dir.clone(),
            domain: format!("{}.", domain.trim_end_matches('.')),
            dns_recursors: dns.options.recursors.iter().map(ToString::to_string).collect(),
            log_level: log_level.clone(),
            client_addr: client_addr.to_string(),
            bind_addr: addresses.bind.to_string(),
            advertise_addr: addresses.advertise.to_string(),
            leave_on_term: leaving.on_terminate,
            skip_leave_on_int: !leaving.on_interrupt,
            raft_multiplier,
            pid_file: pid_file.clone(),
            acl_datacenter,
            acl_default_policy,
            acl_down_policy,
            acl_enforce_version_8: acl.enforced.version_8,
            start_join: config.start_join.iter().flatten().map(|address| address.to_string()).collect(),
            rejoin_after_leave: config.rejoin_after_leave()?,
            version: VERSION.to_owned(),
            revision: REVISION.to_owned(),
            // The ID and the ports are set once the directory and the sockets are open.
            ..Settings::default()
        };
        let protocol = validate::protocol(config.protocol, role.server).err();
        let node_id = config.node_id.as_deref().map(validate::node_id).transpose()?;
        let start_join = joinable(&config.start_join)?;
        let own_names = [settings.node_name.clone(), host_name()];
        let allowed_hosts = config.http_allowed_hosts.iter().flatten().cloned().chain(own_names).collect();
        let local = local(&config, &addresses)?;
        let definitions = check_definitions(&local.definitions, &local).map_err(|error| error.to_string()).err();
        let core = Config {
            datacenter: settings.datacenter.clone(),
            datacenter_id: config.datacenter_id.as_deref().map(validate::datacenter_id).transpose()?,
            server: role.server,
            gossip: gossip_options(&config, addresses.gossip, &settings)?,
            local,
            // Development mode allows remote execution; everywhere else it must be enabled.
            exec: Exec { enabled: !config.disable_remote_exec.unwrap_or(!dev), ..Exec::default() },
            autopilot: autopilot::settings(&config)?,
            acl,
            raft: raft::Options::with_multiplier(raft_multiplier),
            // The setting of a later release holds nothing back here.
            protocol: Protocol(config.max_protocol()?).min(Protocol::NEWEST),
            limits: limits(&config)?,
            settings: settings.clone(),
            ..Config::new(PeerId(Uuid::nil()), settings.node_name, addresses.gossip)
        };
        Ok(Self {
            server_port: role.server.then_some(config.server_port()? as u16),
            bootstraps: role.bootstraps,
            data_dir: (!dev).then(|| PathBuf::from(data_dir)),
            http,
            https,
            unix_sockets: socket_permissions(&config)?,
            tls,
            log_level: Level::parse(&log_level)?,
            log_file: LogFile::of(&config)?,
            telemetry: Telemetry::of(&config, host_name(), &mut warnings)?,
            node_id,
            pid_file: (!pid_file.is_empty()).then(|| pid_file.into()),
            start_join,
            allowed_hosts,
            leaving,
            dns,
            wan,
            core,
            start_error: protocol.or(definitions),
            peer_addresses: addresses,
            given,
            sources: Sources::default(),
            reloads_automatically: config.auto_reload_config()?,
            warnings,
        })
    }

    /// Builds the core's configuration once the node ID and the bound ports are known.
    pub(crate) fn config(&self, id: PeerId, ports: Ports) -> Config {
        let mut config = self.core.clone();
        let advertised = &self.peer_addresses.advertised;
        // A client accepts no RPC, so its address is that of its gossip.
        let own = SocketAddr::new(self.peer_addresses.advertise, ports.server.unwrap_or(ports.gossip));
        config.id = id;
        config.address = advertised.rpc.filter(|_| ports.server.is_some()).unwrap_or(own);
        config.bootstrap = self.bootstraps.then(|| Configuration::new([(id, config.address)]));
        config.gossip.address.set_port(ports.gossip);
        config.gossip.address = advertised.lan.unwrap_or(config.gossip.address);
        config.wan = self.wan.as_ref().zip(ports.wan).map(|(plan, port)| {
            let mut pool = plan.pool.clone();
            pool.address.set_port(port);
            pool.address = advertised.wan.unwrap_or(pool.address);
            pool
        });
        config.local.time_of_day = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok();
        config.settings.node_id = id.0.to_string();
        let listening = [
            ("RPC", None),
            ("DNS", ports.dns),
            ("HTTP", ports.http),
            ("HTTPS", ports.https),
            ("Server", ports.server),
            ("SerfLan", Some(ports.gossip)),
            ("SerfWan", ports.wan),
        ];
        config.settings.ports = listening.map(|(name, port)| (name.to_owned(), port.map_or(-1, i32::from))).into();
        config
    }
}

/// Returns the addresses for HTTPS. A port without a certificate only causes a warning, because test harnesses
/// configure that.
fn https_addresses(
    config: &PartialConfig,
    client_addr: &str,
    tls: &Tls,
    warnings: &mut Vec<String>,
) -> Result<Vec<Address>, String> {
    let own = config.https_addr.as_deref().filter(|address| !address.is_empty());
    let https = api_addresses(own.unwrap_or(client_addr), config.https_port()?)?;
    let has_certificate = tls.https_files.cert_file.is_some() && tls.https_files.key_file.is_some();
    if https.is_empty() && own.is_some() {
        warnings.push("HTTPS is disabled: addresses.https needs ports.https".to_owned());
    }
    if !https.is_empty() && !has_certificate {
        if config.http_port.is_some_and(|port| port < 0) {
            return Err("no client could reach this agent: ports.http is off, and ports.https needs cert_file and \
                        key_file"
                .to_owned());
        }
        warnings.push("HTTPS is disabled: ports.https needs cert_file and key_file".to_owned());
        return Ok(Vec::new());
    }
    Ok(https)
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
        retry_join: joinable(&config.retry_join)?,
        retry_interval: config.retry_interval()?,
        retry_max: config.retry_max()?,
        rejoin_after_leave: settings.rejoin_after_leave,
        send_coordinates: !config.disable_coordinates()?,
        ..default
    })
}

/// Builds the configuration of local services and checks.
fn local(config: &PartialConfig, addresses: &PeerAddresses) -> Result<Local, String> {
    let node_meta = config.node_meta.clone().unwrap_or_default();
    validate::node_meta(&node_meta)?;
    let (script_checks, api_scripts) = match (config.enable_script_checks, config.enable_local_script_checks) {
        (Some(true), _) => (true, ApiScripts::Allowed),
        (None, None) => (true, ApiScripts::NeedAgentWrite),
        (_, in_files) => (in_files == Some(true), ApiScripts::Refused),
    };
    Ok(Local {
        wan_address: addresses.advertise_wan,
        definitions: Definitions {
            services: config.services.clone().unwrap_or_default(),
            checks: config.checks.clone().unwrap_or_default(),
        },
        node_meta,
        script_checks,
        api_scripts,
        output_interval: config.check_update_interval()?,
        reap_interval: config.check_reap_interval()?,
        ..Local::default()
    })
}

fn limits(config: &PartialConfig) -> Result<Limits, String> {
    let default = Limits::default();
    let session_ttl_min =
        Some(config.session_ttl_min()?).filter(|min| !min.is_zero()).unwrap_or(default.session_ttl_min);
    Ok(Limits { session_ttl_min, ..default })
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PORTS: Ports =
        Ports { server: Some(4000), gossip: 4001, wan: Some(4002), dns: None, http: None, https: None };

    fn dev() -> PartialConfig {
        PartialConfig { dev: Some(true), ..PartialConfig::default() }
    }

    fn server() -> PartialConfig {
        let bind_addr = Some("127.0.0.1".into());
        PartialConfig { server: Some(true), data_dir: Some("/d".into()), bind_addr, ..PartialConfig::default() }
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
    fn invalid_settings_are_refused_in_consuls_wording() {
        let cases: [(PartialConfig, &str); 21] = [
            (PartialConfig::default(), "Must specify data directory using -data-dir"),
            (PartialConfig { server: None, bootstrap_expect: Some(1), ..server() }, "Expect mode cannot be enabled"),
            (
                PartialConfig { bootstrap: Some(true), bootstrap_expect: Some(3), ..server() },
                "Bootstrap cannot be provided with an expected server count",
            ),
            (PartialConfig { datacenter: Some("Bad Name".into()), ..dev() }, "Datacenter must be alpha-numeric"),
            (PartialConfig { node_id: Some("x".into()), ..dev() }, "the node ID must be a UUID"),
            (PartialConfig { bind_addr: Some("host".into()), ..dev() }, "the bind address must be an IP address"),
            (PartialConfig { client_addr: Some("host".into()), ..dev() }, "an IP address or unix:///path"),
            (PartialConfig { server_port: Some(-1), ..dev() }, "ports.server must be from 0 to 65535"),
            (PartialConfig { raft_multiplier: Some(11), ..dev() }, "raft_multiplier must be from 1 to 10"),
            (PartialConfig { log_level: Some("loud".into()), ..dev() }, "Invalid log level: LOUD"),
            (PartialConfig { advertise_addr: Some("0.0.0.0".into()), ..dev() }, "cannot be advertised"),
            (PartialConfig { bootstrap_expect: Some(3), ..dev() }, "Expect mode cannot be enabled in development mode"),
            (PartialConfig { encrypt: Some("bad".into()), ..dev() }, "Invalid encryption key: illegal base64"),
            (PartialConfig { serf_lan_bind: Some("host".into()), ..dev() }, "the serf_lan bind address must be"),
            (PartialConfig { serf_lan_port: Some(-1), ..dev() }, "ports.serf_lan must be from 0 to 65535"),
            (
                PartialConfig { retry_interval: Some(Duration::ZERO), ..dev() },
                "retry_interval must be above 0s, not 0s",
            ),
            (
                PartialConfig { reconnect_timeout: Some(Duration::from_secs(60)), ..dev() },
                "reconnect_timeout must be at least 8h, not 1m",
            ),
            (PartialConfig { session_ttl_min: Some(Duration::from_secs(86_401)), ..dev() }, "must be at most 24h"),
            (PartialConfig { lan_probe_timeout: Some(Duration::from_secs(2)), ..dev() }, "must not be above"),
            (
                PartialConfig { start_join: Some(vec!["provider=aws".into()]), ..dev() },
                "only IP addresses and host names",
            ),
            (PartialConfig { node_meta: Some([("a b".to_owned(), String::new())].into()), ..dev() }, "node_meta"),
        ];
        for (config, expected) in cases {
            let error = Plan::of(config).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn errors_have_consuls_precedence() {
        let error = |config| Plan::of(config).unwrap_err();
        let name = PartialConfig {
            datacenter: Some("Bad Name".into()),
            encrypt: Some("bad".into()),
            ..PartialConfig::default()
        };
        assert!(error(name.clone()).starts_with("Must specify data directory"));
        assert!(
            error(PartialConfig { data_dir: Some("/d".into()), ..name.clone() }).starts_with("Invalid encryption key")
        );
        let client = PartialConfig { server: None, bootstrap: Some(true), bootstrap_expect: Some(3), ..server() };
        assert!(
            error(PartialConfig { datacenter: name.datacenter, ..client.clone() }).starts_with("Datacenter must be")
        );
        assert_eq!(error(client.clone()), "Bootstrap mode cannot be enabled when server mode is not enabled");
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
        assert_eq!((enabled(server(), None), enabled(dev(), None)), (false, true));
        assert_eq!((enabled(server(), Some(false)), enabled(dev(), Some(true))), (true, false));
    }

    #[test]
    fn others_may_be_told_addresses_for_one_purpose() {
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
    fn gossip_may_have_an_address_of_its_own() {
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
    fn minimal_session_ttl_is_configurable() {
        let min = |given| {
            let plan = Plan::of(PartialConfig { session_ttl_min: given, ..dev() }).unwrap();
            plan.config(PeerId::numbered(1), PORTS).limits.session_ttl_min
        };
        assert_eq!(min(Some(Duration::from_secs(1))), Duration::from_secs(1));
        assert_eq!((min(None), min(Some(Duration::ZERO))), (Duration::from_secs(10), Duration::from_secs(10)));
    }

    #[test]
    fn tokens_reach_the_core_but_not_the_shown_settings() {
        let config =
            PartialConfig { acl_datacenter: Some("DC1".into()), acl_master_token: Some("secret".into()), ..dev() };
        let config = Plan::of(config).unwrap().config(PeerId::numbered(1), PORTS);
        assert_eq!(
            (config.acl.datacenter.as_deref(), config.acl.master_token.as_deref()),
            (Some("dc1"), Some("secret"))
        );
        let settings = &config.settings;
        assert_eq!(
            (&*settings.acl_datacenter, &*settings.acl_default_policy, &*settings.acl_down_policy),
            ("dc1", "allow", "extend-cache")
        );
        assert!(!format!("{settings:?}").contains("secret"));
    }

    #[test]
    fn an_unknown_protocol_is_refused_at_the_start() {
        let plan = Plan::of(PartialConfig { protocol: Some(1), ..dev() }).unwrap();
        assert!(plan.start_error.unwrap().contains("Protocol version '1' too low"));
    }

    #[test]
    fn http_may_have_an_address_of_its_own() {
        let both = PartialConfig { client_addr: Some("0.0.0.0".into()), http_addr: Some("127.0.0.2".into()), ..dev() };
        assert_eq!(Plan::of(both).unwrap().http, [Address::Tcp("127.0.0.2:8500".parse().unwrap())]);
    }

    #[test]
    fn https_needs_a_port_and_a_certificate() {
        let https = |port, certificate: Option<&str>| {
            let file = certificate.map(str::to_owned);
            let (cert_file, https_addr) = (file.clone(), Some("127.0.0.2".into()));
            let config = PartialConfig { https_port: port, https_addr, cert_file, key_file: file, ..dev() };
            let plan = Plan::of(config).unwrap();
            (plan.https, plan.warnings.concat())
        };
        let address = Address::Tcp("127.0.0.2:8501".parse().unwrap());
        assert_eq!(https(Some(8501), Some("a.pem")), (vec![address], String::new()));
        assert!(https(Some(8501), None).1.contains("needs cert_file and key_file"));
        assert!(https(None, Some("a.pem")).1.contains("needs ports.https"));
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
}
