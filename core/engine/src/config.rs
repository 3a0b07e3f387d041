//! The configuration of an agent. Defaults match Consul's, except where a different value is known to work better.

use std::net::{IpAddr, SocketAddr};

use uuid::Uuid;

use crate::api::acl::AgentToken;
pub use crate::api::agent::ScriptChecks;
use crate::api::agent::{Definitions, Execution, Settings};
use crate::api::catalog::Meta;
use crate::api::enrollment;
use crate::api::operator::Autopilot;
use crate::api::rate_limit::RateLimits;
use crate::api::storage::DEFAULT_VALUE_BYTES;
use crate::disk::wal;
use crate::gossip;
use crate::id::PeerId;
pub use crate::identity::cluster::{DATACENTER_ID_TAG, IN_MEMORY_TAG};
use crate::protocol::Protocol;
pub use crate::protocol::{BUILD_TAG, GOSSIP_TAG, PROTOCOL_TAG};
use crate::raft::{self, Configuration};
use crate::rules::acl::Enforced;
use crate::time::{Duration, Instant};
use crate::trust::{Enforcement, PoolFacts, Stored, Trust};

/// The value of the `build` gossip tag. Tools use this tag for version checks, so it gives the Consul version that
/// Lictor is compatible with.
pub const COMPATIBLE_BUILD: &str = "1.10.0:lictor";

/// Consul's default port for the WAN pool.
const WAN_PORT: u16 = 8302;

/// The gossip tag that holds a server's port in the WAN pool.
pub const WAN_PORT_TAG: &str = "wan_join_port";

/// The gossip tag that holds a server's WAN address, if that address differs from its LAN address.
pub const WAN_ADDRESS_TAG: &str = "wan_join_addr";

/// The LAN gossip tag that holds the proposed datacenter ID until all servers agree on it.
pub const PROPOSED_DATACENTER_ID_TAG: &str = "dc_id_proposed";

/// The tag that marks a server as not belonging to the datacenter whose name it uses. The tag is added only to member
/// lists in API responses, and is never gossiped.
pub const OTHER_DATACENTER_TAG: &str = "dc_other";

/// The gossip tag that indicates whether a member has remote execution enabled: `1` or `0`.
///
/// An agent of 0.7.0 omits the value `1` if it has access control but no token. Consul has no such tag, so the API hides
/// it unless the client asks for it.
pub const EXEC_TAG: &str = "exec";

/// The configuration of an agent.
#[derive(Clone, Debug)]
pub struct Config {
    /// The stable ID from the data directory.
    pub id: PeerId,
    /// The node name.
    pub name: String,
    /// The datacenter.
    pub datacenter: String,
    /// An explicit datacenter ID. Set it on servers that replace an earlier datacenter, or on a client agent that moves
    /// to another cluster. If it is `None`, the agent uses the ID that it has stored.
    pub datacenter_id: Option<Uuid>,
    /// The address at which peers reach this agent (Consul's server port, 8300).
    pub address: SocketAddr,
    /// Whether the agent is a server, which takes part in Raft. A client agent forwards its clients' calls to servers.
    pub server: bool,
    /// The settings for the LAN gossip pool.
    pub gossip: Gossip,
    /// The settings for the WAN gossip pool, or `None` if this agent does not join that pool.
    pub wan: Option<Wan>,
    /// The networks in which the agent's peers may be.
    pub networks: AllowedNetworks,
    /// Whether the driver has certificates for connections between agents, and requires them of peers.
    pub peer_tls: Enforcement,
    /// The public key of an enrolled agent. Gossip carries its digest, so that the agent can enroll again while it
    /// runs.
    pub enrolled_key: Option<Vec<u8>>,
    /// Whether the driver binds all ports between agents to loopback addresses.
    pub is_loopback: bool,
    /// The settings for this agent's services and checks.
    pub local: Local,
    /// The settings for remote execution.
    pub exec: Exec,
    /// The settings for access control.
    pub acl: Acl,
    /// The initial members of the cluster, if this server may bootstrap the cluster. The list becomes the first entry
    /// of an empty log. All bootstrapping servers must list exactly the same members.
    pub bootstrap: Option<Configuration>,
    /// The initial autopilot settings of a new cluster, or `None` for the defaults.
    pub autopilot: Option<Autopilot>,
    /// Raft's timing and limits.
    pub raft: raft::Options,
    /// The sizes of the log's segments.
    pub wal: wal::Options,
    /// The thresholds for taking snapshots and compacting the log.
    pub snapshots: Snapshots,
    /// Limits that keep memory bounded.
    pub limits: Limits,
    /// Whether the agent occasionally takes rare but valid code paths on purpose. For example, it re-evaluates a
    /// blocked query whose data has not changed, sends a read down the slow path, or takes a snapshot early. This is
    /// meant only for simulations. [`raft::Options::rare_choices`] is the equivalent option for consensus.
    pub rare_choices: bool,
    /// The newest protocol version that this agent advertises. Set it below the build's version to allow a later
    /// downgrade to an earlier release.
    pub protocol: Protocol,
    /// The settings that `/v1/agent/self` shows.
    pub settings: Settings,
}

/// The settings for the LAN gossip pool: joining, bootstrapping and failure detection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// This agent's address for gossip datagrams and streams (Consul's `serf_lan` port, 8301).
    pub address: SocketAddr,
    /// The gossip protocol's timing and limits.
    pub options: gossip::Options,
    /// The number of servers that must find each other before they bootstrap the cluster together. It is 0 if the
    /// cluster is bootstrapped another way.
    pub bootstrap_expect: u32,
    /// The agents to join. They are tried until one responds. Each entry is an IP address or host name, with an
    /// optional port.
    pub retry_join: Vec<String>,
    /// The time between two attempts to join.
    pub retry_interval: Duration,
    /// The number of join attempts before the agent gives up, or 0 for no limit.
    pub retry_max: u32,
    /// Whether a restarted agent rejoins the members that it knew before, even if it had left the cluster.
    pub rejoin_after_leave: bool,
    /// Whether the agent sends its network coordinate to the servers.
    pub send_coordinates: bool,
    /// The encryption settings for the pool's packets.
    pub encryption: Encryption,
}

/// The networks that the operator has listed for the gossip pools. [`crate::trust`] has the defaults for empty lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AllowedNetworks {
    /// The networks of the LAN pool (`serf_lan_allowed_cidrs`).
    pub lan: Vec<gossip::Network>,
    /// The networks of the WAN pool (`serf_wan_allowed_cidrs`).
    pub wan: Vec<gossip::Network>,
}

/// The `retry_join` settings of a gossip pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retry {
    /// The agents to join. They are tried until one responds. Each entry is an IP address or host name, with an
    /// optional port.
    pub join: Vec<String>,
    /// The time between two attempts.
    pub interval: Duration,
    /// The number of attempts before the agent gives up, or 0 for no limit.
    pub max: u32,
}

/// The settings for the WAN gossip pool, which contains the servers of all datacenters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wan {
    /// This server's address in the WAN pool (Consul's `serf_wan` port, 8302). Other datacenters send gossip to this
    /// address. They send calls to the same IP address, but use the port from [`Config::address`].
    pub address: SocketAddr,
    /// The gossip protocol's timing and limits.
    pub options: gossip::Options,
    /// The WAN servers to join, with retries. It is enough to list a single server from another datacenter.
    pub retry: Retry,
}

impl Wan {
    /// Returns Consul's defaults.
    #[must_use]
    pub fn new(address: SocketAddr) -> Self {
        let options = gossip::Options { max_newcomers: MAX_NEWCOMERS, ..gossip::Options::wan() };
        Self { address, options, retry: Retry { join: Vec::new(), interval: Duration::from_secs(30), max: 0 } }
    }
}

/// The settings for gossip encryption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encryption {
    /// The initial key (`encrypt`). A keyring in the data directory takes precedence. Without a key or a keyring,
    /// packets are sent in plain text.
    pub key: Option<gossip::Key>,
    /// Whether incoming plain-text packets are dropped (`encrypt_verify_incoming`).
    pub verify_incoming: bool,
    /// Whether outgoing packets are encrypted (`encrypt_verify_outgoing`).
    pub verify_outgoing: bool,
    /// 32 random bytes from the operating system. The bytes must be fresh at each start. Without them, gossip
    /// encryption (see [`gossip::encryption`]) is insecure, and so are the token secrets that the agent generates.
    pub entropy: [u8; 32],
}

impl Default for Encryption {
    fn default() -> Self {
        Self { key: None, verify_incoming: true, verify_outgoing: true, entropy: [0; 32] }
    }
}

/// The maximum number of new members that one packet may introduce. See [`gossip::Options::max_newcomers`].
const MAX_NEWCOMERS: usize = 64;

impl Gossip {
    /// Returns Consul's defaults.
    #[must_use]
    pub fn new(address: SocketAddr, datacenter: &str) -> Self {
        Self {
            address,
            options: gossip::Options {
                pool: format!("lan:{datacenter}"),
                max_newcomers: MAX_NEWCOMERS,
                ..gossip::Options::default()
            },
            bootstrap_expect: 0,
            retry_join: Vec::new(),
            retry_interval: Duration::from_secs(30),
            retry_max: 0,
            rejoin_after_leave: false,
            send_coordinates: true,
            encryption: Encryption::default(),
        }
    }

    /// Returns the pool's `retry_join` settings.
    #[must_use]
    pub fn retry(&self) -> Retry {
        Retry { join: self.retry_join.clone(), interval: self.retry_interval, max: self.retry_max }
    }
}

/// The settings for this agent's services and checks, and for their synchronization with the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The definitions in the configuration files.
    pub definitions: Definitions,
    /// The checks that may run commands.
    pub script_checks: ScriptChecks,
    /// The base interval between full synchronizations with the catalog (one minute, as in Consul). A cluster of up to
    /// 128 agents uses the base interval. Each doubling of the cluster size adds one more base interval. Zero disables
    /// synchronization entirely, for example in tests that count an agent's messages.
    pub sync_interval: Duration,
    /// The delay before a check is synced to the catalog if only its output has changed (`check_update_interval`). The
    /// default is five minutes, as in Consul. With zero, every change is synced immediately.
    pub output_interval: Duration,
    /// The minimum interval between two runs of a check.
    pub min_interval: Duration,
    /// The interval between scans for services that have been critical for too long.
    pub reap_interval: Duration,
    /// The minimum time for which a service must be critical before it is deregistered.
    pub min_deregister_after: Duration,
    /// The node's metadata in the catalog (`node_meta`).
    pub node_meta: Meta,
    /// The address at which other datacenters reach this node (`advertise_addr_wan`), if it differs from the LAN gossip
    /// address.
    pub wan_address: Option<IpAddr>,
    /// The wall-clock time at which the agent starts, as a duration since 1970. `None` means that the agent has no wall
    /// clock, which has two effects:
    ///
    /// - Tokens cannot have an expiry time.
    /// - A restart restores the saved status of a TTL check, no matter how old that status is.
    pub time_of_day: Option<Duration>,
    /// The instant on the agent's monotonic clock that corresponds to [`time_of_day`](Self::time_of_day). The agent
    /// sets this field.
    pub time_of_day_at: Instant,
    /// The maximum number of checks that run concurrently. A driver lowers it to fit its limit on open files.
    pub probes: usize,
    /// The maximum number of registered services.
    pub services: usize,
    /// The maximum number of registered checks.
    pub checks: usize,
}

impl Local {
    /// Converts a past or future instant to the time of the wall clock as it is set now.
    pub(crate) fn wall_time(&self, at: Instant) -> Option<Duration> {
        let set_at = self.time_of_day_at;
        self.time_of_day.map(|time| time.saturating_add(at.since(set_at)).saturating_sub(set_at.since(at)))
    }
}

impl Default for Local {
    fn default() -> Self {
        Self {
            definitions: Definitions::default(),
            script_checks: ScriptChecks::default(),
            sync_interval: Duration::from_secs(60),
            output_interval: Duration::from_secs(300),
            min_interval: Duration::from_secs(1),
            reap_interval: Duration::from_secs(15),
            min_deregister_after: Duration::from_secs(60),
            node_meta: Meta::new(),
            wan_address: None,
            time_of_day: None,
            time_of_day_at: Instant::ZERO,
            probes: 65_536,
            services: 65_536,
            checks: 65_536,
        }
    }
}

impl Config {
    /// Validates the agent's name and tags.
    ///
    /// # Errors
    /// Fails if the name or tags are invalid. The error's message is meant for the operator.
    pub fn check(&self) -> Result<(), gossip::BadIdentity> {
        self.identity().check()?;
        self.wan_identity().map_or(Ok(()), |identity| identity.check())
    }

    /// Returns the rules for the peers of an agent with this configuration and this data directory.
    #[must_use]
    pub fn trust(&self, stored: Stored) -> Trust {
        let encryption = &self.gossip.encryption;
        let key = |has_keyring| Enforcement::new(has_keyring || encryption.key.is_some(), encryption.verify_incoming);
        let founders =
            self.bootstrap.as_ref().map_or(self.gossip.bootstrap_expect as usize, |first| first.servers.len());
        // A server that has no log and founds no cluster can only wait for another server.
        let expects_servers = stored.has_servers || founders > 1 || founders == 0 && !stored.has_log;
        let is_secondary = self.acl.datacenter.as_ref().is_some_and(|primary| *primary != self.datacenter);
        let expects_remote = |wan: &Wan| stored.has_remote_servers || is_secondary || !wan.retry.join.is_empty();
        Trust {
            needs_reason: self.server && self.acl.is_on() && self.acl.by_default == DefaultPolicy::Deny,
            is_loopback: self.is_loopback,
            tls: self.peer_tls,
            lan: PoolFacts { key: key(stored.has_lan_keyring), listed: self.networks.lan.clone(), expects_servers },
            wan: PoolFacts {
                key: key(stored.has_wan_keyring),
                listed: self.networks.wan.clone(),
                expects_servers: self.wan.as_ref().is_some_and(expects_remote),
            },
        }
    }

    /// Returns the wall-clock time as a duration since 1970, if the driver provided the start time.
    pub(crate) fn time_of_day(&self, now: Instant) -> Option<Duration> {
        self.local.wall_time(now)
    }

    /// Returns the port of the WAN pool.
    #[must_use]
    pub fn wan_port(&self) -> u16 {
        self.settings.ports.get("SerfWan").and_then(|port| u16::try_from(*port).ok()).unwrap_or(WAN_PORT)
    }

    /// Returns the agent's identity in the LAN pool. The identity's tags advertise whether remote execution is enabled.
    /// A server's tags also advertise its address in the WAN pool.
    #[must_use]
    pub fn identity(&self) -> gossip::Identity {
        let mut tags = self.tags();
        tags.insert(EXEC_TAG.to_owned(), u8::from(self.exec.enabled).to_string());
        if let Some(key) = &self.enrolled_key {
            tags.insert(enrollment::KEY_TAG.to_owned(), enrollment::key_digest(key));
        }
        if let Some(wan) = self.wan.as_ref().filter(|_| self.server) {
            tags.insert(WAN_PORT_TAG.to_owned(), wan.address.port().to_string());
            if wan.address.ip() != self.gossip.address.ip() {
                tags.insert(WAN_ADDRESS_TAG.to_owned(), wan.address.ip().to_string());
            }
        }
        gossip::Identity { name: self.name.clone(), address: self.gossip.address, tags }
    }

    /// Returns the server's identity in the WAN pool, or `None` if the agent is not in that pool.
    #[must_use]
    pub fn wan_identity(&self) -> Option<gossip::Identity> {
        let wan = self.wan.as_ref().filter(|_| self.server)?;
        let mut tags = self.tags();
        if self.settings.dev_mode {
            tags.insert(IN_MEMORY_TAG.to_owned(), "1".to_owned());
        }
        Some(gossip::Identity { name: self.wan_name(&self.name), address: wan.address, tags })
    }

    /// Returns the name that a server of this datacenter has in the WAN pool.
    #[must_use]
    pub fn wan_name(&self, node: &str) -> String {
        format!("{node}.{}", self.datacenter)
    }

    /// Returns the gossip tags common to both pools. The `port` tag is the port at which peers reach a server.
    fn tags(&self) -> gossip::Tags {
        let id = self.id.0.to_string();
        let common = [
            ("role", if self.server { "consul" } else { "node" }),
            ("dc", self.datacenter.as_str()),
            (gossip::ID_TAG, id.as_str()),
            ("vsn", "2"),
            ("vsn_min", "2"),
            ("vsn_max", "3"),
            ("build", COMPATIBLE_BUILD),
        ];
        let mut tags: gossip::Tags =
            common.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        tags.extend(self.acl.is_on().then(|| ("acls".to_owned(), "1".to_owned())));
        let Settings { version, revision, .. } = &self.settings;
        let build = if revision.is_empty() { version.clone() } else { format!("{version} ({revision})") };
        let versions = [
            (BUILD_TAG, build),
            (PROTOCOL_TAG, self.protocol.to_string()),
            (GOSSIP_TAG, gossip::packet::VERSION.to_string()),
        ];
        tags.extend(versions.map(|(name, value)| (name.to_owned(), value)));
        if self.server {
            tags.insert("port".to_owned(), self.address.port().to_string());
            if self.settings.bootstrap {
                tags.insert("bootstrap".to_owned(), "1".to_owned());
            }
            if self.gossip.bootstrap_expect > 0 {
                tags.insert("expect".to_owned(), self.gossip.bootstrap_expect.to_string());
            }
        }
        tags
    }

    /// Returns a server configuration with Consul's defaults. The server does not bootstrap a cluster. Its gossip port
    /// is the port of `address` plus one.
    #[must_use]
    pub fn new(id: PeerId, name: impl Into<String>, address: SocketAddr) -> Self {
        let datacenter = "dc1".to_owned();
        let gossip = SocketAddr::new(address.ip(), address.port().wrapping_add(1));
        Self {
            id,
            name: name.into(),
            address,
            server: true,
            gossip: Gossip::new(gossip, &datacenter),
            wan: None,
            networks: AllowedNetworks::default(),
            peer_tls: Enforcement::Off,
            enrolled_key: None,
            is_loopback: false,
            datacenter,
            datacenter_id: None,
            local: Local::default(),
            exec: Exec::default(),
            acl: Acl::default(),
            bootstrap: None,
            autopilot: None,
            raft: raft::Options::default(),
            wal: wal::Options::default(),
            snapshots: Snapshots::default(),
            limits: Limits::default(),
            rare_choices: false,
            protocol: Protocol::NEWEST,
            settings: Settings::default(),
        }
    }
}

/// The settings for access control. Access control is enabled only if `datacenter` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl {
    /// The datacenter whose servers store the tokens (`acl_datacenter`), or `None` to disable access control.
    pub datacenter: Option<String>,
    /// The policy that applies when no rule matches (`acl_default_policy`).
    pub by_default: DefaultPolicy,
    /// The policy that applies while a token cannot be resolved (`acl_down_policy`).
    pub when_down: DownPolicy,
    /// A management token (`acl_master_token`). The leader creates this token if it does not exist.
    pub master_token: Option<String>,
    /// The default token for calls that carry no token (`acl_token`). If it is unset, such calls use the anonymous
    /// token.
    pub token: Option<String>,
    /// The token that the agent itself uses (`acl_agent_token`). Defaults to [`Acl::token`].
    pub agent_token: Option<String>,
    /// A token that grants access to this agent even when no server is reachable (`acl_agent_master_token`).
    pub agent_master_token: Option<String>,
    /// The management token that the leader uses to replicate tokens from another datacenter (`acl_replication_token`).
    /// `None` disables replication.
    pub replication_token: Option<String>,
    /// Whether replication may destroy the records that this datacenter created as a primary (`acl.replace_own_tokens`).
    pub replaces_own_tokens: bool,
    /// The token for DNS queries (`acl.tokens.dns`). Defaults to [`Acl::token`].
    pub dns_token: Option<String>,
    /// The default token for the services and checks in configuration files
    /// (`acl.tokens.config_file_service_registration`). It applies if a definition has no token. Defaults to
    /// [`Acl::token`].
    pub config_file_token: Option<String>,
    /// The rules that are enforced in addition to those of Consul 0.7.
    pub enforced: Enforced,
    /// How long a token's permissions are cached (`acl_ttl`), or `None` for the default. This setting applies to agents
    /// that do not store the tokens themselves.
    pub ttl: Option<Duration>,
    /// Whether the agent returns Consul 1.10's errors for requests that Consul 0.7 handles silently (`acl.enabled`). If
    /// this is set, reading a forbidden key returns a permission error instead of "not found". Deregistering an unknown
    /// service or check also fails.
    pub refuses_openly: bool,
    /// Whether agent tokens that were set through the API survive a restart (`acl.enable_token_persistence`).
    pub persists_tokens: bool,
}

/// The policy that applies when no rule matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DefaultPolicy {
    /// Allows everything except token management.
    #[default]
    Allow,
    /// Denies everything.
    Deny,
}

/// The policy that applies while a token cannot be resolved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    /// Allows everything except token management.
    Allow,
    /// Denies everything.
    Deny,
    /// Uses the token's last cached policy, or denies everything if none is cached.
    #[default]
    ExtendCache,
}

impl Acl {
    /// The default value of [`ttl`](Self::ttl).
    pub const TTL: Duration = Duration::from_secs(30);

    /// Returns each kind of agent token with its secret. The secret is empty if the token is not set.
    pub(crate) fn agent_tokens(&self) -> impl Iterator<Item = (AgentToken, String)> {
        let tokens = [
            (AgentToken::Default, &self.token),
            (AgentToken::Agent, &self.agent_token),
            (AgentToken::Recovery, &self.agent_master_token),
            (AgentToken::Replication, &self.replication_token),
            (AgentToken::Dns, &self.dns_token),
            (AgentToken::ConfigFileRegistration, &self.config_file_token),
        ];
        tokens.into_iter().map(|(which, secret)| (which, secret.clone().unwrap_or_default()))
    }

    /// Replaces one of the agent's tokens. An empty secret removes the token.
    pub(crate) fn set_token(&mut self, which: AgentToken, secret: &str) {
        let token = match which {
            AgentToken::Default => &mut self.token,
            AgentToken::Agent => &mut self.agent_token,
            AgentToken::Recovery => &mut self.agent_master_token,
            AgentToken::Replication => &mut self.replication_token,
            AgentToken::Dns => &mut self.dns_token,
            AgentToken::ConfigFileRegistration => &mut self.config_file_token,
        };
        *token = (!secret.is_empty()).then(|| secret.to_owned());
    }

    /// Returns whether access control is enabled.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.datacenter.is_some()
    }
}

/// The settings for remote execution (`exec`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exec {
    /// Whether the agent runs remote commands. If so, anyone who may write under the job prefix can run any command as
    /// this agent's user. Disabled by default, as in Consul since 0.8 (`disable_remote_exec`).
    pub enabled: bool,
    /// The maximum number of commands that run concurrently. Further jobs are queued.
    pub jobs: usize,
    /// The maximum output of one job in bytes. Any excess is replaced by a truncation notice.
    pub output_bytes: u64,
    /// The maximum rate at which a job writes output to the store, in bytes per second. The rate must not be zero. The
    /// first mebibyte is exempt. The limit exists because this output goes through the raft log, which all writes
    /// share.
    pub output_rate: u32,
    /// The number of output bytes that a job sends through the raft log. The job streams any further output directly to
    /// the coordinator's agent. This setting applies only to jobs that specify an inbox on that agent.
    pub direct_after: u64,
    /// The maximum rate at which a job sends output over the direct stream, in bytes per second. The rate must not be
    /// zero. The limit keeps the stream from crowding out the agents' other work.
    pub direct_rate: u32,
    /// The size of a job's output buffer, in bytes. The buffer holds the output until this agent's client fetches it.
    /// All nodes of the job share the buffer. The minimum size is 64 KiB.
    pub inbox_bytes: usize,
    /// The named commands, and whether the agent rejects all other commands.
    pub commands: crate::api::exec::Commands,
}

impl Default for Exec {
    fn default() -> Self {
        Self {
            enabled: false,
            jobs: 32,
            output_bytes: 64 << 20,
            output_rate: 2 << 20,
            direct_after: 64 << 10,
            direct_rate: 4 << 20,
            inbox_bytes: 4 << 20,
            commands: crate::api::exec::Commands::default(),
        }
    }
}

/// The settings that determine when to take snapshots and how much of the log to retain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshots {
    /// The number of new log entries that triggers the next snapshot. The default is twice Consul's 8192.
    pub entries: u64,
    /// The total size of new log entries that triggers the next snapshot.
    ///
    /// The log must also have grown by at least half the size of the last snapshot. This condition applies to both the
    /// `bytes` and the `entries` threshold. It keeps the cost of writing snapshots within twice the cost of writing the
    /// log, however large the store is.
    pub bytes: u64,
    /// The number of log entries that stay in memory after a snapshot has covered them (10240, as in Consul). These
    /// entries let a slightly lagging follower catch up without a snapshot.
    pub trailing_entries: u64,
    /// The maximum total size of the log entries that stay in memory for a follower that is catching up, in bytes.
    /// These entries are kept in addition to `trailing_entries`.
    pub kept_bytes: usize,
    /// The chunk size for writing and sending snapshots, in bytes. A row that exceeds this size gets its own chunk.
    pub piece_bytes: usize,
    /// The maximum number of chunks in flight to one server.
    pub inflight_pieces: u32,
}

impl Default for Snapshots {
    fn default() -> Self {
        Self {
            entries: 16_384,
            bytes: 64 << 20,
            trailing_entries: 10_240,
            kept_bytes: 256 << 20,
            piece_bytes: 256 << 10,
            inflight_pieces: 8,
        }
    }
}

/// Limits that keep memory bounded. A call that exceeds a limit fails with a descriptive error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a value in bytes (512 KiB, as in Consul). Must not exceed [`Limits::MAX_VALUE_BYTES`].
    pub value_bytes: usize,
    /// The maximum size of a key in bytes.
    pub key_bytes: usize,
    /// The maximum number of unanswered calls, excluding blocked queries.
    pub open_calls: usize,
    /// The maximum number of blocked queries.
    pub blocked_queries: usize,
    /// The maximum total size in bytes of the entries that this server has proposed but not yet committed.
    pub uncommitted_bytes: usize,
    /// How long a call waits for a leader (Consul's `RPCHoldTimeout`).
    pub leader_wait: Duration,
    /// How long a forwarded call waits for the leader's answer. For a blocking query, the query's own wait time is
    /// added.
    pub forward_wait: Duration,
    /// The maximum time for which a query may block. This is also the default wait time.
    pub max_wait: Duration,
    /// How long a server must be unresponsive before the leader considers it dead and may replace it.
    pub dead_after: Duration,
    /// The maximum number of operations in a transaction (128, as in Consul).
    pub txn_ops: usize,
    /// The maximum total size in bytes of a transaction's keys, values and other strings. A transaction is stored as a
    /// single log entry.
    pub txn_bytes: usize,
    /// The minimum TTL of a session (`session_ttl_min`, 10 s as in Consul).
    pub session_ttl_min: Duration,
    /// The maximum TTL of a session. This is one day, as in Consul, although Consul's documentation says one hour.
    pub session_ttl_max: Duration,
    /// How long tombstones are kept. This must be longer than the maximum wait time of a blocking query.
    pub tombstone_ttl: Duration,
    /// The minimum lifetime of a new token. It applies only to tokens that expire.
    pub token_ttl_min: Duration,
    /// The maximum lifetime of a new token. It applies only to tokens that expire. The default of 200 years keeps the
    /// expiration time within 63 bits of nanoseconds.
    pub token_ttl_max: Duration,
    /// The interval at which the leader advances the clock that measures the absence of enrolled machines.
    pub enrollment_tick: Duration,
    /// The threshold for a large change. A change that affects at least this many keys is written incrementally instead
    /// of in one step.
    pub large_change: usize,
    /// The number of rows that one step of the store's background cleanup writes or removes. A step takes a few
    /// milliseconds.
    pub sweep_rows: usize,
    /// The row count threshold for background reads. A read of at least this many rows runs as an
    /// [`Output::Background`](crate::io::Output::Background) task. With `None`, the agent evaluates every read itself.
    pub offload_rows: Option<usize>,
    /// The limits on the rate of requests.
    pub rates: RateLimits,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            value_bytes: DEFAULT_VALUE_BYTES,
            key_bytes: 64 << 10,
            open_calls: 16_384,
            blocked_queries: 65_536,
            uncommitted_bytes: 64 << 20,
            leader_wait: Duration::from_secs(7),
            forward_wait: Duration::from_secs(7),
            max_wait: Duration::from_secs(600),
            dead_after: Duration::from_secs(30),
            txn_ops: 128,
            txn_bytes: 2 << 20,
            session_ttl_min: Duration::from_secs(10),
            session_ttl_max: Duration::from_secs(86_400),
            tombstone_ttl: Duration::from_secs(900),
            enrollment_tick: Duration::from_hours(1),
            token_ttl_min: Duration::from_secs(60),
            token_ttl_max: Duration::from_secs(200 * 365 * 24 * 3600),
            large_change: 1024,
            sweep_rows: 1024,
            offload_rows: None,
            rates: RateLimits::default(),
        }
    }
}

impl crate::api::agent::Reloadable {
    /// Returns the reloadable settings of a configuration.
    #[must_use]
    pub fn of(config: &Config) -> Self {
        Self {
            tokens: config.acl.agent_tokens().collect(),
            node_meta: config.local.node_meta.clone(),
            exec_commands: config.exec.commands.clone(),
            dns_recursors: config.settings.dns_recursors.clone(),
            rate_limits: config.limits.rates,
            execution: Some(Execution { remote_exec: config.exec.enabled, script_checks: config.local.script_checks }),
            peer_tls: Some(config.peer_tls),
            replaces_own_tokens: Some(config.acl.replaces_own_tokens),
            next_definitions: None,
        }
    }
}
