//! Combines the conditions of all agents into one list of warnings, and words them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::backups::Backups;
use super::condition::{Condition, Kind, Level, advertises};
use super::shortage::Shortage;
use super::summary::{first_names, list_names};
use crate::api::enrollment::KEY_TAG;
use crate::api::storage::{ByteSize, DEFAULT_VALUE_BYTES, Quota, WARNING_PERCENT};
use crate::backup::{self, Report};
use crate::gossip::Tags;
use crate::peers::floor::{is_too_old, refuses_old_agents};
use crate::protocol::{Protocol, REMEDY};
use crate::time::Duration;

/// The maximum number of client agents that are named because they cannot update the catalog.
pub(crate) const NAMED_AGENTS: usize = 10;

/// A key prefix for the storage report that [`Observations::add_storage`] needs. It keeps the leader from scanning keys.
pub const UNUSED_PREFIX: &str = "_lictor/status/";

/// One problem, which several agents may share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Warning {
    /// The urgency.
    pub level: Level,
    /// The type.
    pub kind: Kind,
    /// The agents that report the problem. The list is empty for a problem of the whole datacenter.
    pub nodes: Vec<String>,
    /// The problem, with its cause or remedy. The text may quote other agents, so it must be escaped for display.
    pub text: String,
}

/// Returns the sentence that says why the datacenter counts as degraded, or `None` if no warning is a failure.
#[must_use]
pub fn headline(warnings: &[Warning]) -> Option<&'static str> {
    Some(match warnings.iter().find(|warning| warning.level == Level::Failing)?.kind {
        Kind::DataFiles => "A server has lost its files.",
        Kind::OtherCluster => "Agents of another cluster were refused.",
        Kind::CertificateExpiry | Kind::HttpsExpiry | Kind::CaExpiry => "A certificate must be replaced now.",
        Kind::CertificateRefused | Kind::PeerRefused | Kind::ServerName => "A certificate is refused.",
        Kind::Lockout => "A restart would lock an agent out.",
        Kind::AutoEncrypt => "A client agent has no certificate.",
        Kind::EnrollAgain => "An agent must enroll again.",
        Kind::Renewal => "An agent's certificate has expired.",
        Kind::Replication => "ACL replication is failing.",
        Kind::Backup | Kind::BackupOverdue => "Scheduled snapshots are not being saved.",
        Kind::Audit | Kind::AuditRotation | Kind::AuditLoss => "An audit log is failing.",
        Kind::Datacenter => "A datacenter is unreachable.",
        Kind::CatalogSync => "Registrations are rejected.",
        Kind::HiddenServices => "Unchecked services remain in the catalog.",
        Kind::Quota | Kind::QuotaSuspended => "The stored data has reached its quota.",
        Kind::WritesRefused | Kind::Inodes => "A server's disk is almost full.",
        Kind::RaftSnapshot => "A server cannot store raft snapshots.",
        Kind::GossipPort => "Gossip between the servers is blocked.",
        Kind::ServerPort => "A server port is blocked.",
        Kind::LargePackets => "Large packets between servers are lost.",
        Kind::Clock => "A wall clock is wrong.",
        Kind::SmallServer => "A server has too little memory.",
        Kind::OldAgent | Kind::OldDatacenter => "An agent is too old for this release.",
        Kind::Unenforced => "Unauthenticated hosts can join.",
    })
}

/// The answers from which warnings are derived. The caller adds whatever its token may read.
#[derive(Debug, Default)]
pub struct Observations {
    time_of_day: Duration,
    /// The gossiped conditions of live members, each with the member's name.
    advertised: BTreeSet<(Condition, String)>,
    /// The warnings whose cause is known. Each replaces the gossiped condition, which has no space for a cause.
    explained: Vec<Warning>,
    backups: Option<Backups>,
    /// The names of the live members that have enrolled.
    enrolled: BTreeSet<String>,
    /// Whether a live member refuses old agents. Otherwise the cluster is of an older release, or is Consul's.
    has_floor: bool,
}

impl Observations {
    /// Creates an empty set of observations at a wall-clock time.
    #[must_use]
    pub fn new(time_of_day: Duration) -> Self {
        Self { time_of_day, ..Self::default() }
    }

    /// Adds a member of the LAN pool, with all of its tags.
    pub fn add_member(&mut self, name: &str, is_alive: bool, tags: &Tags) {
        if is_alive {
            self.advertised.extend(Condition::of_tags(tags).map(|condition| (condition, name.to_owned())));
            if is_too_old(tags) {
                self.advertised.insert((Condition::new(Level::Failing, Kind::OldAgent), name.to_owned()));
            }
            self.has_floor |= refuses_old_agents(tags);
            if tags.contains_key(KEY_TAG) {
                self.enrolled.insert(name.to_owned());
            }
        }
        if let Some(report) = tags.get(backup::TAG).and_then(|tag| Report::parse(tag)) {
            let backups = self.backups.get_or_insert_default();
            backups.has_wrong_clock |= is_alive && report.last_good.is_some() && advertises(tags, Kind::Clock);
            backups.add(name, is_alive, report, self.time_of_day);
        }
    }

    /// Adds the `Stats` of `/v1/agent/self`. `name` is the queried agent's name.
    pub fn add_statistics(&mut self, name: &str, stats: &BTreeMap<String, BTreeMap<String, String>>) {
        // The caller usually shares the queried agent's clock.
        if let Some(backups) = &mut self.backups {
            backups.has_wrong_clock |= self.advertised.iter().any(|(it, node)| it.kind == Kind::Clock && node == name);
        }

        let stat = |section: &str, key: &str| stats.get(section)?.get(key);
        let mut add =
            |level, kind, text| self.explained.push(Warning { level, kind, nodes: vec![name.to_owned()], text });
        for refusal in (1..).map_while(|number| stat("cluster", &format!("refusal_{number}"))) {
            add(Level::Failing, Kind::OtherCluster, refusal.clone());
        }
        if let Some(cause) = stat("audit", "failure") {
            add(Level::Failing, Kind::Audit, format!("This agent's audit log is failing: {cause}"));
        }
        if let Some(cause) = stat("audit", "rotation_failure") {
            add(Level::Warning, Kind::AuditRotation, format!("This agent's audit log keeps growing: {cause}"));
        }
        if let Some(lost) = stat("audit", "lost").filter(|lost| *lost != "0") {
            let text = format!("Number of records that this agent's audit log has lost since startup: {lost}");
            add(Level::Warning, Kind::AuditLoss, text);
        }
        if let Some(addresses) = stat("peers", "blocked_ports") {
            let condition = Condition { level: Level::Warning, kind: Kind::ServerPort, detail: addresses.clone() };
            add(condition.level, condition.kind, condition.describe(name, self.time_of_day));
        }
        if let Some(cause) = stat("catalog", "sync_failure") {
            add(Level::Warning, Kind::CatalogSync, format!("This agent is out of sync with the catalog: {cause}"));
        }
    }

    /// Adds the error that the leader reports for ACL replication. `source` is empty if the leader names no datacenter.
    pub fn add_replication_failure(&mut self, source: &str, cause: &str) {
        let source =
            if source.is_empty() { "the primary datacenter".to_owned() } else { format!("datacenter {source}") };
        let text = format!("This datacenter is failing to replicate ACL tokens from {source}: {cause}");
        self.explained.push(Warning { level: Level::Failing, kind: Kind::Replication, nodes: Vec::new(), text });
    }

    /// Adds a server that is healthy according to the leader, but has failed in gossip. Such a server cannot gossip its
    /// own conditions. `address` is its gossip address.
    pub fn add_server_without_gossip(&mut self, name: &str, address: SocketAddr) {
        let text = format!(
            "Server {name} is running, but does not answer this agent's gossip at {address}. Check that the firewalls of \
             both admit UDP and TCP to the gossip port."
        );
        self.explained.push(Warning {
            level: Level::Warning,
            kind: Kind::GossipPort,
            nodes: vec![name.to_owned()],
            text,
        });
    }

    /// Adds the size of the stored data and its enforced quota, in bytes. The leader gossips this state, so only a caller
    /// that cannot see the leader's tags needs this method.
    pub fn add_storage(&mut self, stored: u64, quota: u64) {
        if (Quota { bytes: quota, is_enforced: true }).refuses_keys(stored, DEFAULT_VALUE_BYTES) {
            let text =
                Condition { level: Level::Failing, kind: Kind::Quota, detail: quota.to_string() }.describe_quota();
            self.explained.push(Warning { level: Level::Failing, kind: Kind::Quota, nodes: Vec::new(), text });
        }
    }

    /// Returns the state of scheduled snapshots, or `None` if no server saves them.
    #[must_use]
    pub const fn backups(&self) -> Option<&Backups> {
        self.backups.as_ref()
    }

    /// Returns the warnings, most important first.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        // Agents share a warning if its text is the same for each of them.
        let mut groups: BTreeMap<(Level, String), (&Condition, Vec<String>)> = BTreeMap::new();
        for (condition, node) in self.advertised.iter().filter(|(it, _)| it.kind != Kind::OldAgent || self.has_floor) {
            let explains = |it: &Warning| it.kind == condition.kind && (it.nodes.is_empty() || it.nodes.contains(node));
            if !self.explained.iter().any(explains) {
                let key = (condition.level, condition.describe("", self.time_of_day));
                groups.entry(key).or_insert_with(|| (condition, Vec::new())).1.push(node.clone());
            }
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort();

        // A client agent's warning about the catalog may already name the blocked ports.
        let mut warnings = self.explained.clone();
        for (_, nodes) in groups.iter().filter(|(it, _)| it.kind == Kind::CatalogSync && !it.detail.is_empty()) {
            warnings.retain(|it| it.kind != Kind::ServerPort || !it.nodes.iter().any(|node| nodes.contains(node)));
        }

        for (condition, mut nodes) in groups {
            nodes.sort();
            let who = match condition.kind {
                // Further agents do not gossip this condition.
                Kind::CatalogSync | Kind::HiddenServices if nodes.len() >= NAMED_AGENTS => {
                    format!("at least {}", list_names(&nodes, NAMED_AGENTS))
                }
                Kind::CatalogSync | Kind::HiddenServices => nodes.join(", "),
                _ => first_names(&nodes),
            };
            let are_enrolled = nodes.iter().all(|node| self.enrolled.contains(node));
            let text = condition.describe_for(&who, are_enrolled, self.time_of_day);
            warnings.push(Warning { level: condition.level, kind: condition.kind, nodes, text });
        }
        if let Some(backups) = &self.backups {
            for (server, cause) in &backups.failures {
                let text = format!("Scheduled snapshots are failing on {server}: {cause}");
                warnings.push(Warning { level: Level::Failing, kind: Kind::Backup, nodes: vec![server.clone()], text });
            }
            if let Some(level) = backups.overdue() {
                let text = Condition::new(level, Kind::BackupOverdue).describe("the leader", self.time_of_day);
                warnings.push(Warning { level, kind: Kind::BackupOverdue, nodes: Vec::new(), text });
            }
        }
        warnings.sort_by_key(|warning| (warning.level, warning.kind));
        warnings
    }
}

impl Condition {
    /// Returns the remaining validity of the certificate that this condition is about, if there is one.
    #[must_use]
    pub fn time_left(&self, time_of_day: Duration) -> Option<Duration> {
        let expiry = self
            .detail
            .parse()
            .ok()
            .filter(|_| matches!(self.kind, Kind::CertificateExpiry | Kind::HttpsExpiry | Kind::CaExpiry))?;
        Some(Duration::from_secs(expiry).saturating_sub(time_of_day))
    }

    fn describe_files(&self, who: &str) -> String {
        const SAVE: &str =
            "Unless other servers are healthy, run `lictor snapshot save -stale` there before a restart.";
        match self.detail.as_str() {
            _ if self.level == Level::Warning => format!(
                "Files in the data directory of {who} were deleted or replaced, and are complete again. Find the program \
                 that changed them. The log there has details."
            ),
            Self::DISOWNED => format!(
                "The data directory of {who}, its lock or its node ID was deleted or replaced, so the server stores \
                 nothing. {SAVE}"
            ),
            Self::NO_SPACE => format!(
                "Files in the data directory of {who} were deleted or replaced, and the disk is too full to write them \
                 again. Free some space. {SAVE}"
            ),
            _ => {
                format!("Files in the data directory of {who} were deleted or replaced, and are still missing. {SAVE}")
            }
        }
    }

    /// Describes the problem and its remedy. `who` names the agents that have the problem.
    #[must_use]
    pub fn describe(&self, who: &str, time_of_day: Duration) -> String {
        const ASK: &str = "Run `lictor status` there for details.";
        let expiry = |what: &str, setting: &str| {
            let when = self.describe_time_left(time_of_day);
            format!("The {what} of {who} {when}. Replace {setting} and reload.")
        };
        let at = if self.detail.is_empty() { String::new() } else { format!(" at {}", self.detail.replace(' ', ", ")) };
        match self.kind {
            Kind::DataFiles => self.describe_files(who),
            Kind::OtherCluster => format!("An agent of another cluster was refused by {who}. {ASK}"),
            Kind::CertificateExpiry => expiry("TLS certificate", "cert_file"),
            Kind::HttpsExpiry => expiry("HTTPS certificate", "tls.https.cert_file"),
            Kind::CaExpiry => expiry("CA certificate", "ca_file"),
            Kind::CertificateRefused => {
                format!("The TLS certificate of {who} is refused by a peer. Check its CA, its names and the clocks.")
            }
            Kind::PeerRefused => format!("A peer's TLS certificate is refused by {who}. The log there names the peer."),
            Kind::Lockout => self.describe_lockout(who, "correct ca_file or cert_file before you restart an agent"),
            Kind::ServerName => {
                let name = if self.detail.is_empty() { "of servers" } else { &self.detail };
                format!(
                    "Other agents do not accept {who} as a server, because its TLS certificate lacks the name {name}. \
                     Install a certificate from `lictor tls cert create -server`, or set verify_server_hostname to \
                     false on all agents."
                )
            }
            Kind::AutoEncrypt => format!("No server issues a certificate to {who}. The log there gives the reason."),
            Kind::EnrollAgain if self.level == Level::Warning => format!(
                "No leader answers {who}, and a server's address presents another CA. Unless the servers are only \
                 down, the agent must enroll again. The log there names the address."
            ),
            Kind::EnrollAgain => format!(
                "The cluster refuses the identity of {who}, which must enroll again. Stop the agent, and run \
                 `lictor enroll` with a new join token."
            ),
            Kind::Renewal => format!("No leader renews the certificate of {who}. The log there gives the reason."),
            Kind::Replication if self.level == Level::Warning => format!(
                "The replication token is missing on {who}. Set acl.tokens.replication there, or requests can be \
                 denied during an outage of the primary datacenter."
            ),
            Kind::Replication => {
                format!(
                    "The ACL replica on {who} does not follow the primary datacenter. Check acl.tokens.replication."
                )
            }
            Kind::Backup => format!("Scheduled snapshots are failing on {who}."),
            Kind::BackupOverdue => format!("The next scheduled snapshot is overdue. Check backup.directory on {who}."),
            Kind::Audit => format!("The audit log is failing on {who}. {ASK}"),
            Kind::AuditRotation => format!("The audit log cannot be rotated on {who}. {ASK}"),
            Kind::AuditLoss => format!("The audit log has lost records on {who}. {ASK}"),
            Kind::Datacenter => {
                let name = if self.detail.is_empty() {
                    "A datacenter".to_owned()
                } else {
                    format!("Datacenter {}", self.detail)
                };
                format!("{name} is unreachable from {who}. Run `lictor members -wan` there to list its servers.")
            }
            Kind::GossipPort if self.level == Level::Warning => format!(
                "No agent answers the gossip of {who}{at}, so the health of nodes may be wrong. Check that its firewall \
                 admits UDP and TCP to the gossip port."
            ),
            Kind::GossipPort => format!(
                "No other server answers the gossip of {who}{at}, so dead nodes may keep their services and locks. Check \
                 that the servers' firewalls admit UDP and TCP to the gossip port."
            ),
            Kind::LargePackets => self.describe_large_packets(who),
            Kind::Clock => self.describe_clock(who),
            // The answers may be addressed to this agent's own server port.
            Kind::ServerPort if self.detail.contains(' ') => format!(
                "Check the firewall and the TLS settings of {who}: gossip works, but no answer arrives from the \
                 servers{at}."
            ),
            Kind::ServerPort => format!(
                "The server port{at} does not answer {who}, although gossip works. Check the firewalls and the TLS \
                 settings."
            ),
            Kind::CatalogSync if !at.is_empty() => format!(
                "The catalog gets no updates from {who}, because the server port{at} does not answer. Check the \
                 firewalls and the TLS settings."
            ),
            Kind::CatalogSync => format!("The servers reject the registrations of {who}. {ASK}"),
            Kind::HiddenServices => format!(
                "The catalog lists services on {who} that the agent neither has nor can read, so they may be dead. \
                 Deregister them from the catalog, or give the agent's token service:read for all services."
            ),
            Kind::Quota | Kind::QuotaSuspended => self.describe_quota(),
            Kind::WritesRefused => Shortage::describe(&self.detail, who),
            Kind::RaftSnapshot => format!(
                "The disk of {who} has no room for a raft snapshot, so it will fill up. Free space or inodes there, or \
                 delete data."
            ),
            Kind::Inodes => format!(
                "The disk of {who} has few or no free inodes, and writes that need a new file fail without one. Delete \
                 other files on the file system of its data directory."
            ),
            Kind::SmallServer => {
                let server =
                    if self.detail.is_empty() { "A server".to_owned() } else { format!("Server {}", self.detail) };
                format!(
                    "{server} has less memory than the others, and the stored data uses more than {WARNING_PERCENT} % \
                     of what it can safely hold. The quota does not protect it. Give it more memory, or remove it."
                )
            }
            Kind::OldAgent => format!(
                "This release refuses {who}, whose protocol version is below {}. An upgraded leader marks such a node as \
                 failed. {REMEDY}.",
                Protocol::FLOOR
            ),
            Kind::Unenforced => {
                let setting =
                    if self.detail.is_empty() { "encrypt_verify_incoming or verify_incoming" } else { &self.detail };
                format!(
                    "Unauthenticated peers are still accepted by {who}. Finish enabling the gossip key or TLS on all \
                     agents, and set {setting} to true."
                )
            }
            Kind::OldDatacenter => {
                let name = if self.detail.is_empty() { "another datacenter" } else { &self.detail };
                format!(
                    "A server of {name} is too old for {who}. `lictor members -wan -versions` names that server. {REMEDY}."
                )
            }
        }
    }

    /// Describes the problem with the remedy that fits the source of the agents' certificates.
    #[must_use]
    pub fn describe_for(&self, who: &str, is_enrolled: bool, time_of_day: Duration) -> String {
        if is_enrolled { self.describe_enrolled(who, time_of_day) } else { self.describe(who, time_of_day) }
    }

    /// Describes the problem of enrolled agents, whose certificates do not come from files.
    fn describe_enrolled(&self, who: &str, time_of_day: Duration) -> String {
        match self.kind {
            Kind::CaExpiry => {
                let when = self.describe_time_left(time_of_day);
                format!("The CA certificate of {who} {when}. Run `lictor tls rotate-ca`.")
            }
            Kind::Lockout => self.describe_lockout(who, "enroll an agent again if it has missed a CA rotation"),
            _ => self.describe(who, time_of_day),
        }
    }

    fn describe_time_left(&self, time_of_day: Duration) -> String {
        self.time_left(time_of_day).map_or_else(|| "expires soon or has expired".to_owned(), describe_expiry)
    }

    fn describe_lockout(&self, who: &str, remedy: &str) -> String {
        let problem = if self.level == Level::Warning {
            format!("The TLS certificate of {who} is not from a CA in its own ca_file, so other servers may refuse it")
        } else if let Some(peer) = self.detail.strip_prefix(Self::REFUSED_BY) {
            format!("The TLS certificate of {who} is refused by {peer} on new connections")
        } else if let Some(peer) = self.detail.strip_prefix(Self::REFUSES) {
            format!("The TLS certificate of {peer} is refused by {who} on new connections")
        } else {
            format!("New TLS connections between {who} and a peer fail")
        };
        format!("{problem}. Run `lictor tls status`, and {remedy}.")
    }

    fn describe_large_packets(&self, who: &str) -> String {
        let server = if self.detail.is_empty() { "another server" } else { &self.detail };
        format!(
            "Large packets from {who} to {server} are lost, although small ones arrive, so their connections stall. \
             Check the MTU of the network between them, and that firewalls admit ICMP."
        )
    }

    fn describe_clock(&self, who: &str) -> String {
        let error = self.detail.parse().map_or_else(|_| "far from".to_owned(), describe_lead);
        format!(
            "The clock of {who} is {error} the rest of the datacenter, so tokens and certificates can expire at the \
             wrong time. Check the time synchronization (NTP) there."
        )
    }

    fn describe_quota(&self) -> String {
        let quota = self.detail.parse().map_or_else(|_| "quota".to_owned(), |it| format!("quota of {}", ByteSize(it)));
        let problem = match (self.kind, self.level) {
            (Kind::QuotaSuspended, _) => {
                format!(
                    "exceeds its {quota}, which is not enforced after the upgrade until limits.storage_quota_bytes is set"
                )
            }
            (_, Level::Failing) => format!("has reached its {quota}, so new keys are refused"),
            (_, Level::Warning) => format!("uses more than {WARNING_PERCENT} % of its {quota}"),
        };
        format!(
            "The stored data {problem}. Run `lictor operator storage` to see what to delete, or give the servers more \
             memory."
        )
    }
}

/// Describes a clock's lead in coarse units, so that agents with a similar error share one warning.
fn describe_lead(seconds: i64) -> String {
    let direction = if seconds < 0 { "behind" } else { "ahead of" };
    let size = seconds.unsigned_abs();
    match [(86_400, "days"), (3600, "hours"), (60, "minutes")].into_iter().find(|(unit, _)| size >= unit * 3 / 2) {
        Some((unit, name)) => format!("{} {name} {direction}", (size + unit / 2) / unit),
        None => format!("a minute {direction}"),
    }
}

/// Describes the remaining validity in coarse units, so that the text rarely changes.
fn describe_expiry(left: Duration) -> String {
    let units = [(86_400, "days"), (3600, "hours"), (60, "minutes")];
    match units.into_iter().find(|(seconds, _)| left.as_secs() >= 2 * seconds) {
        Some((seconds, unit)) => format!("expires in {} {unit}", left.as_secs() / seconds),
        None if left.is_zero() => "has expired".to_owned(),
        None => "expires within 2 minutes".to_owned(),
    }
}
