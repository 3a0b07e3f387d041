//! Converts the agent's settings into a `Plan`, from which the agent is started. Planning fills in defaults, validates
//! the settings and chooses addresses.

mod acl;
mod addresses;
pub(crate) mod auto_join;
mod autopilot;
mod checks;
pub(crate) mod dns;
mod endpoints;
mod engine;
pub(crate) mod enrollment;
mod exec;
mod gossip;
mod interfaces;
mod limits;
mod mistyped_joins;
mod node;
mod normalize;
mod role;
pub(crate) mod sources;
mod templates;
pub(crate) mod tls;
mod trust;
mod ui;
mod upgrade;
mod validate;
pub(crate) mod wan;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use std::time::SystemTime;

pub(crate) use addresses::Address;
use addresses::{PeerAddresses, joinable, socket_permissions};
use endpoints::Endpoints;
use enrollment::Enrollment;
use lictor_api::restrictions::Restrictions;
use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::id::PeerId;
use lictor_core::migration::survey::Survey;
use lictor_core::raft::Configuration;
use lictor_core::registrations::check_definitions;
use lictor_http::listener::SocketPermissions;
use node::{Leaving, Node, host_name};
use sources::Sources;
use tls::Tls;

use crate::log::{Level, LogFile, Syslog};
use crate::metrics::Telemetry;
use crate::settings::PartialConfig;
use crate::{audit, backup};

/// Everything needed to start an agent.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) peer_addresses: PeerAddresses,
    /// The port for RPCs from other agents, or `None` on a client agent.
    pub(crate) server_port: Option<u16>,
    /// Whether this server bootstraps a new single-server cluster if its log is empty.
    bootstraps: bool,
    pub(crate) data_dir: Option<PathBuf>,
    /// The contents of the data directory when the plan was made.
    pub(crate) directory: Survey,
    pub(crate) http: Vec<Address>,
    pub(crate) https: Vec<Address>,
    pub(crate) unix_sockets: SocketPermissions,
    pub(crate) tls: Tls,
    /// The agent's identity, or `None` if the agent does not use enrollment.
    pub(crate) enrollment: Option<Enrollment>,
    pub(crate) log_level: Level,
    pub(crate) log_file: Option<LogFile>,
    pub(crate) syslog: Option<Syslog>,
    pub(crate) audit: Option<audit::Settings>,
    pub(crate) backup: Option<backup::Settings>,
    pub(crate) telemetry: Telemetry,
    pub(crate) node_id: Option<PeerId>,
    pub(crate) pid_file: Option<PathBuf>,
    /// Agents to join at startup. At least one must answer.
    pub(crate) start_join: Vec<String>,
    /// Host names by which browsers may reach the HTTP API.
    pub(crate) allowed_hosts: Vec<String>,
    pub(crate) restrictions: Restrictions,
    /// The path at which the web UI is served besides `/ui/`. It begins and ends with a slash.
    pub(crate) ui_path: Option<String>,
    /// The time after its failure at which the cluster removes this client agent.
    pub(crate) advertised_reconnect_timeout: Option<Duration>,
    pub(crate) checks: CheckSettings,
    /// Whether checks use the agent's certificates.
    pub(crate) checks_use_agent_tls: bool,
    /// The maximum size of a transaction's request body in bytes.
    pub(crate) txn_body_bytes: usize,
    /// The signals that make the agent leave the cluster, and how long it keeps serving afterwards.
    pub(crate) leaving: Leaving,
    pub(crate) dns: dns::Plan,
    /// The WAN gossip settings, or `None` on a client agent or if WAN gossip is disabled.
    pub(crate) wan: Option<wan::Plan>,
    /// The engine's configuration. The ID, addresses and ports are filled in once they are known.
    pub(crate) core: Config,
    /// The original settings. A reload compares the new settings against them.
    pub(crate) given: Given,
    /// The files that the settings were read from.
    pub(crate) sources: Sources,
    /// Whether a change to a file in `sources` triggers a reload.
    pub(crate) reloads_automatically: bool,
    /// A deferred error, such as an unsupported protocol version. It does not prevent the plan from being built, but
    /// starting the agent fails with this error.
    pub(crate) start_error: Option<String>,
    /// Warnings for the operator.
    pub(crate) warnings: Vec<String>,
}

/// The settings as the user wrote them. The `Debug` output omits the settings, because they contain keys and tokens.
#[derive(Clone, PartialEq)]
pub(crate) struct Given(pub(crate) PartialConfig);

impl fmt::Debug for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Given")
    }
}

/// Ports on which the agent listens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    /// The RPC port, or `None` on a client agent.
    pub(crate) server: Option<u16>,
    pub(crate) gossip: u16,
    /// The WAN gossip port, or `None` if WAN gossip is disabled.
    pub(crate) wan: Option<u16>,
    /// The DNS port, or `None` if DNS is disabled.
    pub(crate) dns: Option<u16>,
    /// The HTTP port, or `None` if HTTP is disabled or served only on Unix sockets.
    pub(crate) http: Option<u16>,
    /// The HTTPS port, or `None` if HTTPS is disabled or served only on Unix sockets.
    pub(crate) https: Option<u16>,
}

impl Plan {
    /// Returns the inputs to the quota for stored data.
    pub(crate) fn quota(&self) -> lictor_core::api::storage::Settings {
        limits::quota(&self.given.0)
    }

    /// Returns whether the agent has a gossip key.
    pub(crate) const fn has_keyring(&self) -> bool {
        self.core.gossip.encryption.key.is_some() || self.directory.stored.has_lan_keyring
    }

    /// Returns the non-empty lists of agents to join at startup, as `(addresses, is_wan)` pairs.
    pub(crate) fn initial_joins(&self) -> impl Iterator<Item = (Vec<String>, bool)> + use<> {
        let wan = self.wan.as_ref().map_or_default(|wan| wan.start_join.clone());
        [(self.start_join.clone(), false), (wan, true)].into_iter().filter(|(addresses, _)| !addresses.is_empty())
    }

    /// Fills in defaults and validates the settings. The error is a message for the user. The checks are ordered so
    /// that Lictor reports the same first error as Consul.
    pub(crate) fn of(config: PartialConfig) -> Result<Self, String> {
        let path = config.data_dir.as_deref().filter(|path| !path.is_empty() && config.dev != Some(true));
        let enrollment = match path {
            Some(path) => Enrollment::read(&config, path.as_ref())?,
            None => Enrollment::empty(&config),
        };
        let enrolled = enrollment.iter().flat_map(|found| &found.credentials).map(|it| it.datacenter.clone()).next();
        let datacenter = enrolled.unwrap_or_else(|| config.datacenter().unwrap_or_default()).to_lowercase();
        let survey = path.map(|path| lictor_runtime::survey(path.as_ref(), &datacenter)).transpose();
        // The start fails by itself with such a directory, but `validate` often runs as another user.
        let warning = survey.as_ref().err().map(|why| format!("checking the settings as for a new agent: {why}"));
        let mut plan = Self::build(config, survey.ok().flatten().unwrap_or_default(), enrollment)?;
        plan.warnings.extend(warning);
        Ok(plan)
    }

    /// Builds a plan like [`of`](Self::of), for a data directory with the given contents.
    pub(crate) fn for_directory(config: PartialConfig, directory: Survey) -> Result<Self, String> {
        let enrollment = Enrollment::empty(&config);
        Self::build(config, directory, enrollment)
    }

    fn build(mut config: PartialConfig, directory: Survey, enrollment: Option<Enrollment>) -> Result<Self, String> {
        let given = Given(config.clone());
        let mut warnings = mistyped_joins::redact(&mut config);
        if let Some(enrollment) = &enrollment {
            enrollment.apply(&mut config, &directory, &mut warnings)?;
        }
        let mut config = templates::filled(config)?;
        normalize::apply(&mut config, &mut warnings);
        warnings.extend(auto_join::warnings(&config));
        let node = Node::of(&config, &mut warnings)?;
        let endpoints = Endpoints::of(&config, &node, &directory, &mut warnings)?;
        let leaving = Leaving::of(&config, node.role.server)?;
        let data_dir = data_dir(&config, &mut warnings);
        let acl = acl::plan(&config, &node.datacenter, node.role.server, &mut warnings)?;
        let settings = engine::shown_settings(&config, &node, &endpoints, leaving, &acl)?;
        let node_id = config.node_id.as_deref().map(validate::node_id).transpose()?;
        let start_join = joinable(&config.start_join)?;
        let (limits, txn_body_bytes) = limits::plan(&config, node.role.server, &mut warnings)?;
        let mut core = engine::config(&config, &endpoints.peers, settings, acl, limits)?;
        let protocol_error = validate::protocol(config.protocol, node.role.server).err();
        let definition_error = check_definitions(&core.local.definitions, &core.local).err();
        let audit = audit::Settings::of(&config, data_dir.as_deref(), &mut warnings)?;
        core.networks = gossip::allowed_networks(&config, &endpoints, &mut warnings)?;
        core.is_loopback = endpoints.is_loopback(node.role.server);
        let own_names = [node.name, host_name()];
        let mut plan = Self {
            server_port: node.role.server.then_some(config.server_port()? as u16),
            bootstraps: node.role.bootstraps,
            data_dir,
            directory,
            http: endpoints.http,
            https: endpoints.https,
            unix_sockets: socket_permissions(&config)?,
            tls: endpoints.tls,
            enrollment,
            log_level: Level::parse(&node.log_level)?,
            log_file: LogFile::of(&config)?,
            syslog: Syslog::of(&config)?,
            audit,
            backup: backup::Settings::of(&config, node.role.server, &mut warnings)?,
            telemetry: Telemetry::of(&config, host_name(), &mut warnings)?,
            node_id,
            pid_file: config.pid_file.as_ref().filter(|path| !path.is_empty()).map(PathBuf::from),
            start_join,
            allowed_hosts: config.http_allowed_hosts.iter().flatten().cloned().chain(own_names).collect(),
            restrictions: endpoints.restrictions,
            ui_path: ui::content_path(&config, &mut warnings),
            advertised_reconnect_timeout: gossip::advertised_timeout(&config, node.role.server, &mut warnings),
            checks: checks::settings(&config, &mut warnings)?,
            checks_use_agent_tls: config.enable_agent_tls_for_checks()?,
            txn_body_bytes,
            leaving,
            dns: endpoints.dns,
            wan: endpoints.wan,
            core,
            start_error: protocol_error.or(definition_error.map(|error| error.to_string())),
            peer_addresses: endpoints.peers,
            given,
            sources: Sources::default(),
            reloads_automatically: config.auto_reload_config()?,
            warnings,
        };

        plan.core.peer_tls = plan.tls_enforcement();
        let mut warnings = Vec::new();
        let refusal = upgrade::check(&plan).and(plan.check_peers()).and(plan.check_advertised(&mut warnings));
        plan.start_error = plan.start_error.or(refusal.err());
        plan.warnings.extend(warnings);
        if let Some(setting) = plan.trust().unenforced_setting() {
            plan.warnings.push(format!("this agent accepts unauthenticated peers until {setting} is true"));
        }
        Ok(plan)
    }

    /// Builds the engine's configuration with the configured ports, and without a node ID.
    pub(crate) fn planned_config(&self) -> Config {
        let ports = Ports {
            server: self.server_port,
            gossip: self.peer_addresses.gossip_bind.port(),
            wan: self.wan.as_ref().map(|wan| wan.bind.port()),
            dns: None,
            http: None,
            https: None,
        };
        self.config(self.core.id, ports)
    }

    /// Builds the engine's configuration once the node ID and the bound ports are known.
    pub(crate) fn config(&self, id: PeerId, ports: Ports) -> Config {
        let mut config = self.core.clone();
        let advertised = &self.peer_addresses.advertised;
        // A client agent accepts no RPCs and has no RPC port, so its address uses the gossip port instead.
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

    /// Returns whether the HTTP, HTTPS or DNS socket for `address` must leave IPv4 to another socket.
    pub(crate) fn is_ipv6_only(&self, address: SocketAddr) -> bool {
        let api = self.http.iter().chain(&self.https).filter_map(Address::tcp);
        crate::ipv6_only::is_needed(address, api.chain(self.dns.addresses.iter().copied()))
    }

    /// Returns the IP addresses that an enrolled agent requests for its certificate.
    pub(crate) fn certified_addresses(&self) -> Vec<IpAddr> {
        let https = self.https.iter().filter_map(Address::tcp).map(|address| address.ip());
        let mut addresses: Vec<IpAddr> = https.chain([self.peer_addresses.advertise]).collect();
        addresses.retain(|address| !address.is_unspecified());
        addresses.sort();
        addresses.dedup();
        addresses
    }

    pub(crate) fn serves_ui(&self) -> bool {
        self.given.0.ui.unwrap_or(self.core.settings.dev_mode)
    }
}

/// Returns the data directory, or `None` in development mode.
fn data_dir(config: &PartialConfig, warnings: &mut Vec<String>) -> Option<PathBuf> {
    let path = config.data_dir.clone().unwrap_or_default();
    if config.dev != Some(true) {
        return Some(path.into());
    }
    if !path.is_empty() {
        warnings.push(format!("-dev keeps all state in memory: the data directory {path} is not used"));
    }
    None
}

#[cfg(test)]
mod reload_tests;
#[cfg(test)]
mod tests;
