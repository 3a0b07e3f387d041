//! The configuration of an agent. Defaults are Consul's, unless a better value is known.

use std::net::{IpAddr, SocketAddr};

use uuid::Uuid;

use crate::api::acl::AgentToken;
use crate::api::agent::{Definitions, Settings};
use crate::api::catalog::Meta;
use crate::api::operator::Autopilot;
use crate::api::rate_limit::RateLimits;
use crate::disk::wal;
use crate::gossip;
use crate::id::PeerId;
use crate::protocol::Protocol;
pub use crate::protocol::{BUILD_TAG, GOSSIP_TAG, PROTOCOL_TAG};
use crate::raft::{self, Configuration};
use crate::rules::acl::Enforced;
use crate::time::{Duration, Instant};

/// The build that agents gossip (tag `build`): the release of Consul whose API they implement, as tools read and
/// compare it.
pub const COMPATIBLE_BUILD: &str = "1.10.0:lictor";

/// Consul's port of the WAN pool.
const WAN_PORT: u16 = 8302;

/// The tag with a server's port in the pool of all datacenters' servers.
pub const WAN_PORT_TAG: &str = "wan_join_port";

/// The tag with its address there, if that is another one than in its datacenter's pool.
pub const WAN_ADDRESS_TAG: &str = "wan_join_addr";

/// The tag with the ID of a server's datacenter, once all its servers have the same one. It tells a datacenter from another one that
/// takes its name.
pub const DATACENTER_ID_TAG: &str = "dc_id";

/// The tag with that ID until then, in the datacenter's own pool.
pub const PROPOSED_DATACENTER_ID_TAG: &str = "dc_id_proposed";

/// The tag of servers without a disk (`-dev`) in the pool of all datacenters' servers: once they are gone, so is their datacenter.
pub const IN_MEMORY_TAG: &str = "in_memory";

/// The mark, in the list of members that clients get, of a server that is not of the datacenter that it names. No member has it by itself.
pub const OTHER_DATACENTER_TAG: &str = "dc_other";

/// The tag that says whether a member takes part in remote execution: `1` or `0`. It is absent if only the servers can
/// tell, as under access control for an agent without a token. Consul has no such tag, so clients see it on request only.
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
    /// The datacenter's ID, if it takes the place of a former one of its name; `None` for the one that its servers have agreed on.
    pub datacenter_id: Option<Uuid>,
    /// The address at which peers reach this agent (Consul's server port, 8300).
    pub address: SocketAddr,
    /// Whether the agent is a server, which takes part in Raft. A client agent forwards its clients' calls to servers.
    pub server: bool,
    /// Membership of the gossip pool.
    pub gossip: Gossip,
    /// Membership of the pool of all datacenters' servers; `None` if this agent knows no other datacenter.
    pub wan: Option<Wan>,
    /// Services and checks of this agent.
    pub local: Local,
    /// Remote execution.
    pub exec: Exec,
    /// Access control.
    pub acl: Acl,
    /// The initial members of the cluster, if this server may bootstrap it: with an empty log, they become the first
    /// entry. Every bootstrapping server must have the very same members.
    pub bootstrap: Option<Configuration>,
    /// The settings of autopilot that a new cluster begins with; `None` for the defaults.
    pub autopilot: Option<Autopilot>,
    /// Timing and limits of Raft.
    pub raft: raft::Options,
    /// Sizes of the log's segments.
    pub wal: wal::Options,
    /// When to take snapshots and compact the log.
    pub snapshots: Snapshots,
    /// Limits that keep memory bounded.
    pub limits: Limits,
    /// Whether the agent now and then does something that is allowed at any time, and that hardly ever happens: it looks at a blocked query
    /// that nothing has changed for, has a read go the long way, or takes a snapshot early. Only simulations want that;
    /// [`raft::Options::rare_choices`] is the same for consensus.
    pub rare_choices: bool,
    /// The newest version of the protocol that this agent admits to know. An older one than the build's keeps the way back to an earlier
    /// release open.
    pub protocol: Protocol,
    /// The settings that `/v1/agent/self` shows.
    pub settings: Settings,
}

/// Membership of the gossip pool: joining, bootstrapping and failure detection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// The address at which others reach this agent's gossip (Consul's `serf_lan` port, 8301), by datagram and by
    /// stream.
    pub address: SocketAddr,
    /// Timing and limits of the protocol.
    pub options: gossip::Options,
    /// The number of servers that bootstrap the cluster together once they have found each other; 0 if it is
    /// bootstrapped in another way.
    pub bootstrap_expect: u32,
    /// The agents to join, tried until one answers. IP addresses or host names, each with or without a port.
    pub retry_join: Vec<String>,
    /// The time between two attempts to join.
    pub retry_interval: Duration,
    /// The number of attempts before the agent gives up; 0 for no limit.
    pub retry_max: u32,
    /// Whether the agent rejoins the members of a previous run although it had left.
    pub rejoin_after_leave: bool,
    /// Whether the agent sends its network coordinate to the servers.
    pub send_coordinates: bool,
    /// Encryption of the pool's packets.
    pub encryption: Encryption,
}

/// The agents that the configuration names to be joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retry {
    /// The agents, tried until one answers. IP addresses or host names, each with or without a port.
    pub join: Vec<String>,
    /// The time between two attempts.
    pub interval: Duration,
    /// The number of attempts before the agent gives up; 0 for no limit.
    pub max: u32,
}

/// Membership of the pool of all datacenters' servers. Only servers are in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wan {
    /// The address at which other datacenters reach this server's gossip (Consul's `serf_wan` port, 8302). They reach its
    /// [`Config::address`] at the same IP address.
    pub address: SocketAddr,
    /// Timing and limits of the protocol.
    pub options: gossip::Options,
    /// The servers to join. One of any other datacenter is enough.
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

/// Encryption of gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encryption {
    /// The first key (`encrypt`). If the data directory has a keyring, that counts. Without either, packets are in plain
    /// text.
    pub key: Option<gossip::Key>,
    /// Whether packets in plain text are dropped (`encrypt_verify_incoming`).
    pub verify_incoming: bool,
    /// Whether packets are encrypted (`encrypt_verify_outgoing`).
    pub verify_outgoing: bool,
    /// 32 random bytes of the operating system, new ones at each start. An agent that encrypts is not safe without them
    /// (see [`gossip::encryption`]), nor are the secrets of the tokens that it draws.
    pub entropy: [u8; 32],
}

impl Default for Encryption {
    fn default() -> Self {
        Self { key: None, verify_incoming: true, verify_outgoing: true, entropy: [0; 32] }
    }
}

/// The most new members that one packet may bring: see [`gossip::Options::max_newcomers`].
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

    /// Returns whom the configuration names to be joined.
    #[must_use]
    pub fn retry(&self) -> Retry {
        Retry { join: self.retry_join.clone(), interval: self.retry_interval, max: self.retry_max }
    }
}

/// Services and checks of this agent, and their synchronization with the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The definitions in the configuration files.
    pub definitions: Definitions,
    /// Whether checks may run commands.
    pub script_checks: bool,
    /// Who may register such checks through the API, if [`script_checks`](Self::script_checks) allows them at all.
    pub api_scripts: ApiScripts,
    /// The time between two full comparisons with the catalog in a cluster of up to 128 agents; every doubling of the
    /// cluster adds as much again (Consul's minute). Zero disables any synchronization, for an agent that is to stay
    /// silent, such as one whose messages a test counts.
    pub sync_interval: Duration,
    /// How long the synchronization of a check is deferred if only its output changed (`check_update_interval`,
    /// Consul's five minutes). Zero synchronizes every change at once.
    pub output_interval: Duration,
    /// The shortest interval between two runs of a check.
    pub min_interval: Duration,
    /// The time between two searches for services that have been critical for too long.
    pub reap_interval: Duration,
    /// The shortest time for which a service must be critical before it is deregistered.
    pub min_deregister_after: Duration,
    /// The node's metadata in the catalog (`node_meta`).
    pub node_meta: Meta,
    /// The address at which other datacenters reach this node (`advertise_addr_wan`), if it is not that of the gossip
    /// pool.
    pub wan_address: Option<IpAddr>,
    /// The time of day when the agent starts, since the beginning of 1970. Without it, the status of a TTL check from a
    /// previous run stays valid however old it is, and no token can be given an expiry.
    pub time_of_day: Option<Duration>,
    /// The moment of [`time_of_day`](Self::time_of_day) on the agent's own clock. The agent sets it.
    pub time_of_day_at: Instant,
    /// The number of checks that may run at the same time.
    pub probes: usize,
    /// The number of services that can be registered.
    pub services: usize,
    /// The number of checks that can be registered.
    pub checks: usize,
}

/// The policy for checks that run commands and are registered through the API. Docker checks count as such.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApiScripts {
    /// The caller needs `agent` write where rules for agents are enforced. This applies if neither setting is given.
    #[default]
    NeedAgentWrite,
    /// The permission for the check's service or node is enough (`enable_script_checks`).
    Allowed,
    /// Only configuration files may define them (`enable_local_script_checks`).
    Refused,
}

impl Default for Local {
    fn default() -> Self {
        Self {
            definitions: Definitions::default(),
            script_checks: true,
            api_scripts: ApiScripts::default(),
            sync_interval: Duration::from_secs(60),
            output_interval: Duration::from_secs(300),
            min_interval: Duration::from_secs(1),
            reap_interval: Duration::from_secs(15),
            min_deregister_after: Duration::from_secs(60),
            node_meta: Meta::new(),
            wan_address: None,
            time_of_day: None,
            time_of_day_at: Instant::ZERO,
            probes: 128,
            services: 65_536,
            checks: 65_536,
        }
    }
}

impl Config {
    /// Validates the agent's name and tags.
    ///
    /// # Errors
    /// Returns a sentence for the operator.
    pub fn check(&self) -> Result<(), gossip::BadIdentity> {
        self.identity().check()?;
        self.wan_identity().map_or(Ok(()), |identity| identity.check())
    }

    /// Returns the time of day, since the beginning of 1970, if the owner has told it.
    pub(crate) fn time_of_day(&self, now: Instant) -> Option<Duration> {
        self.local.time_of_day.map(|time| time + now.since(self.local.time_of_day_at))
    }

    /// Returns the port of the WAN pool.
    #[must_use]
    pub fn wan_port(&self) -> u16 {
        self.settings.ports.get("SerfWan").and_then(|port| u16::try_from(*port).ok()).unwrap_or(WAN_PORT)
    }

    /// Returns the agent's identity in the gossip pool. It tells whoever runs commands there whether to expect an answer,
    /// and the other servers where this one is in the pool of all datacenters' servers.
    #[must_use]
    pub fn identity(&self) -> gossip::Identity {
        let mut tags = self.tags();
        let may_need_token = self.acl.is_on() && self.acl.agent_token.as_ref().or(self.acl.token.as_ref()).is_none();
        if !(self.exec.enabled && may_need_token) {
            tags.insert(EXEC_TAG.to_owned(), u8::from(self.exec.enabled).to_string());
        }
        if let Some(wan) = self.wan.as_ref().filter(|_| self.server) {
            tags.insert(WAN_PORT_TAG.to_owned(), wan.address.port().to_string());
            if wan.address.ip() != self.gossip.address.ip() {
                tags.insert(WAN_ADDRESS_TAG.to_owned(), wan.address.ip().to_string());
            }
        }
        gossip::Identity { name: self.name.clone(), address: self.gossip.address, tags }
    }

    /// Returns the server's identity in the pool of all datacenters' servers; `None` if it is not in it.
    #[must_use]
    pub fn wan_identity(&self) -> Option<gossip::Identity> {
        let wan = self.wan.as_ref().filter(|_| self.server)?;
        let mut tags = self.tags();
        if self.settings.dev_mode {
            tags.insert(IN_MEMORY_TAG.to_owned(), "1".to_owned());
        }
        Some(gossip::Identity { name: self.wan_name(&self.name), address: wan.address, tags })
    }

    /// Returns the name that a server of this datacenter has in the pool of all datacenters' servers.
    #[must_use]
    pub fn wan_name(&self, node: &str) -> String {
        format!("{node}.{}", self.datacenter)
    }

    /// Returns the agent's tags. `port` is where peers reach a server.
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

    /// Returns the configuration of a server with Consul's defaults that bootstraps nothing. Its gossip port is one
    /// above its port for peers.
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

/// Access control, enabled by naming the datacenter that stores the tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl {
    /// The datacenter whose servers store the tokens (`acl_datacenter`); `None` for no access control.
    pub datacenter: Option<String>,
    /// The policy where no rule matches (`acl_default_policy`).
    pub by_default: DefaultPolicy,
    /// The policy while a token cannot be resolved (`acl_down_policy`).
    pub when_down: DownPolicy,
    /// A management token that the leader creates if it does not exist (`acl_master_token`).
    pub master_token: Option<String>,
    /// The token for calls without one (`acl_token`); if absent, the anonymous token.
    pub token: Option<String>,
    /// The token that the agent itself uses (`acl_agent_token`); if absent, [`Acl::token`].
    pub agent_token: Option<String>,
    /// A token for this very agent, which works without any server (`acl_agent_master_token`).
    pub agent_master_token: Option<String>,
    /// The management token with which the leader copies the tokens of another datacenter (`acl_replication_token`); `None` for no
    /// copies.
    pub replication_token: Option<String>,
    /// The token for DNS queries (`acl.tokens.dns`); if absent, [`Acl::token`].
    pub dns_token: Option<String>,
    /// The token for services and checks in configuration files that name none (`acl.tokens.config_file_service_registration`);
    /// if absent, [`Acl::token`].
    pub config_file_token: Option<String>,
    /// The rules that are enforced besides those of Consul 0.7.
    pub enforced: Enforced,
    /// Time for which an agent that stores no tokens remembers what one allows (`acl_ttl`), if not the default.
    pub ttl: Option<Duration>,
    /// Whether requests are refused as Consul 1.10 refuses them, where 0.7 does not (`acl.enabled`): a key that may not be read is not
    /// reported as missing, and the deregistration of what is unknown fails.
    pub refuses_openly: bool,
    /// Whether tokens that clients give to the agent count after a restart (`acl.enable_token_persistence`).
    pub persists_tokens: bool,
}

/// The policy where no rule matches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DefaultPolicy {
    /// Allows everything but the management of tokens.
    #[default]
    Allow,
    /// Allows nothing.
    Deny,
}

/// The policy while a token cannot be resolved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DownPolicy {
    /// Allows everything but the management of tokens.
    Allow,
    /// Allows nothing.
    Deny,
    /// Applies the policy that was last resolved; without one, allows nothing.
    #[default]
    ExtendCache,
}

impl Acl {
    /// The default of [`ttl`](Self::ttl).
    pub const TTL: Duration = Duration::from_secs(30);

    /// Returns all kinds of the agent's tokens with their secrets. The secret of a token that is not set is empty.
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

    /// Replaces one of the agent's tokens. An empty secret takes it away.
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

    /// Returns whether only those who have the right to a service or node can register checks of it.
    #[must_use]
    pub fn guards_checks(&self) -> bool {
        self.is_on() && self.enforced.version_8 && self.by_default == DefaultPolicy::Deny
    }

    /// Returns whether access control is enabled.
    #[must_use]
    pub const fn is_on(&self) -> bool {
        self.datacenter.is_some()
    }
}

/// Remote execution of commands (`exec`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exec {
    /// Whether the agent runs commands at all: whoever may write below the jobs' prefix may run anything as this
    /// agent's user. Disabled by default, as in Consul since 0.8 (`disable_remote_exec`).
    pub enabled: bool,
    /// The number of jobs whose commands may run at the same time. Further ones wait.
    pub jobs: usize,
    /// The maximum output of one job in bytes. The rest is dropped, and a line in its place says so.
    pub output_bytes: u64,
    /// The rate in bytes per second at which a job writes output to the store, after the first mebibyte; not zero. The
    /// command waits meanwhile: all of the output goes through the servers' log, which others need too.
    pub output_rate: u32,
    /// The number of bytes after which a job's output bypasses the log and goes directly to the agent that its
    /// coordinator uses, if the job names one.
    pub direct_after: u64,
    /// The rate in bytes per second at which one job sends output that way; not zero. The command waits meanwhile: the
    /// agents have other things to do, too.
    pub direct_rate: u32,
    /// The size in bytes of the buffer for one job's output that a client of this agent has not fetched yet. All nodes
    /// share it. At least 64 KiB.
    pub inbox_bytes: usize,
    /// The named commands, and whether the agent runs only those.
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

/// When to take snapshots, and how much of the log to keep behind them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshots {
    /// A snapshot is due after this many entries since the last one (Consul's 8192, doubled), or …
    pub entries: u64,
    /// … this many bytes of entries, but never before they take half of what the last snapshot took: so writing
    /// snapshots never costs more than twice what writing the log does, however large the store is.
    pub bytes: u64,
    /// The number of entries that stay in memory behind a snapshot, so that a follower that lags a little needs no
    /// snapshot (Consul's 10240).
    pub trailing_entries: u64,
    /// The number of bytes of entries that stay in memory, beyond the trailing ones, for a follower that is catching
    /// up.
    pub kept_bytes: usize,
    /// The size in bytes of the pieces in which snapshots are written and sent. A single larger row makes a piece of
    /// its own.
    pub piece_bytes: usize,
    /// The number of pieces that may be in flight to one server.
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

/// Limits that keep memory bounded. A call beyond one of them is answered with a clear error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The size of a value in bytes (Consul's 512 KiB), at most [`Limits::MAX_VALUE_BYTES`].
    pub value_bytes: usize,
    /// The size of a key in bytes.
    pub key_bytes: usize,
    /// The number of unanswered calls, without blocked queries.
    pub open_calls: usize,
    /// The number of blocked queries.
    pub blocked_queries: usize,
    /// The size in bytes of all entries that were proposed here and are not committed yet.
    pub uncommitted_bytes: usize,
    /// How long a call waits for a leader (Consul's `RPCHoldTimeout`).
    pub leader_wait: Duration,
    /// How long a forwarded call waits for the leader's answer, beyond the time for which it may block.
    pub forward_wait: Duration,
    /// The longest time for which a query may block, and the default.
    pub max_wait: Duration,
    /// How long a server must be silent before the leader considers it dead and may replace it.
    pub dead_after: Duration,
    /// The number of operations in a transaction (Consul's 128).
    pub txn_ops: usize,
    /// The size in bytes of all keys, values and other texts of a transaction together: it is one log entry.
    pub txn_bytes: usize,
    /// The shortest TTL of a session (`session_ttl_min`, Consul's 10 s).
    pub session_ttl_min: Duration,
    /// The longest TTL of a session (Consul's day, although its documentation says an hour).
    pub session_ttl_max: Duration,
    /// How long tombstones are kept; longer than any query may block.
    pub tombstone_ttl: Duration,
    /// The shortest time after which a new token may expire.
    pub token_ttl_min: Duration,
    /// The longest such time.
    pub token_ttl_max: Duration,
    /// The number of keys from which on a change is written step by step.
    pub large_change: usize,
    /// The number of rows that are written or cleared away in one step: a matter of a few milliseconds.
    pub sweep_rows: usize,
    /// The limits on the rate of requests.
    pub rates: RateLimits,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            value_bytes: 512 << 10,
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
            token_ttl_min: Duration::from_secs(60),
            token_ttl_max: Duration::from_secs(24 * 3600),
            large_change: 1024,
            sweep_rows: 1024,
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
        }
    }
}
