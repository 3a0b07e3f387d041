//! The decision to verify the name `server.<datacenter>.<domain>`, so that a client agent's certificate cannot make a
//! server. The driver enforces the decision wherever `verify_server_hostname` is not set.
//!
//! 1. Each server that uses TLS reports in a gossip tag whether its certificate has the name.
//! 2. The leader decides once all servers report the name. In a new cluster, that precedes the first added server.
//! 3. A server that knows the decision advertises it in both pools. Every agent that sees the tag adopts the decision for
//!    that datacenter, and stores it. Only an explicit `false`, another domain or another cluster makes an agent forget.
//!
//! The decision is not a log entry, because client agents, empty servers and other datacenters need it before they
//! trust any server. It also stays out of snapshots, which may be restored where the certificates differ.
//!
//! The tags grant nothing. A server that lies about its certificate still has to present it to the driver.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Membership;
use crate::agent::action::Action;
use crate::agent::context::Context;
use crate::agent::file_tasks::WhenDurable;
use crate::agent::raft_view::RaftView;
use crate::agent::stored::Stored;
use crate::config::Config;
use crate::disk::file::{FileName, JobOutcome};
use crate::gossip::{Member, Status};
use crate::id::{Index, PeerId, Term};
use crate::identity::has_other_log;
use crate::io::{NameSettings, Output};
use crate::peers::server_info::{NameReport, NameState, ServerInfo};
use crate::raft::Configuration;
use crate::time::Instant;

/// The state file that holds the decisions.
const FILE: &str = "server-names";

/// The maximum number of remote datacenters whose decisions are adopted.
const MAX_DATACENTERS: usize = 1024;

/// The content of `agent/server-names`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Decisions {
    /// The domain in the verified names. Empty while there are none.
    domain: String,
    /// The datacenters whose servers must prove their name.
    datacenters: BTreeSet<String>,
}

/// One agent's knowledge of the decisions.
#[derive(Debug, Default)]
pub(super) struct ServerNames {
    /// The driver's settings, or `None` if it has no TLS.
    settings: Option<NameSettings>,
    decisions: Decisions,
    pub(super) file: Stored<Decisions>,
    is_unsaved: bool,
    /// Whether a member or a setting has changed since the last evaluation.
    pub(super) is_due: bool,
    /// The term and the index of the configuration at the last evaluation, if this server could decide then.
    evaluated: Option<(Term, Index)>,
    /// Whether a server of this datacenter advertises the decision, even if this agent may not adopt it.
    is_advertised: bool,
}

impl ServerNames {
    /// Restores the decisions, unless the agent has moved to another cluster.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>, has_moved: bool) {
        self.file.durable = cx.read_state(files, FILE).unwrap_or_default();
        self.is_unsaved = has_moved;
        if !has_moved {
            self.decisions.clone_from(&self.file.durable);
        }
    }

    /// Returns the report that this agent advertises. A server with an explicit `false` holds back the decision.
    pub(super) fn own_report(&self, config: &Config) -> Option<NameReport> {
        let settings = self.settings.as_ref().filter(|_| config.server)?;
        let state = match settings.has_name? {
            false => NameState::Missing,
            true if settings.is_disabled => return None,
            true if self.verifies(&config.datacenter) => NameState::Verified,
            true => NameState::Present,
        };
        Some(NameReport { state, domain: checksum(settings) })
    }

    fn verifies(&self, datacenter: &str) -> bool {
        self.decisions.datacenters.contains(datacenter)
    }

    /// Returns what a server reports about the name that this agent expects.
    fn state_of(&self, server: &Member) -> Option<NameState> {
        let domain = checksum(self.settings.as_ref()?);
        NameReport::from_member(server).filter(|report| report.domain == domain).map(|report| report.state)
    }

    fn replace(&mut self, cx: &mut Context, decisions: Decisions) {
        if self.decisions != decisions {
            cx.output(Output::VerifyServers(decisions.datacenters.clone()));
            self.decisions = decisions;
            self.is_unsaved = true;
        }
    }
}

fn checksum(settings: &NameSettings) -> u32 {
    crc32c::crc32c(settings.domain.as_bytes())
}

impl Membership {
    pub(in crate::agent) const fn verified_datacenters(&self) -> &BTreeSet<String> {
        &self.server_names.decisions.datacenters
    }

    /// Applies the driver's settings, at the start or after a reload.
    pub(in crate::agent) fn set_name_settings(&mut self, cx: &mut Context, settings: NameSettings) {
        let names = &mut self.server_names;
        if settings.is_disabled || settings.domain != names.decisions.domain {
            names.replace(cx, Decisions::default());
        }
        let is_reload = names.settings.replace(settings).is_some();
        names.is_due = true;
        self.is_changed = true;
        self.update_tags(cx);

        // Gossip has no event for its own member, and this agent may be the leader that has refused a server.
        if is_reload && let Some(own) = self.gossip.member(&cx.config.name) {
            cx.act(Action::MemberChanged(own.clone()));
        }
    }

    /// Makes or adopts the decisions that are due, and stores them.
    #[inline]
    pub(in crate::agent) fn poll_server_names(&mut self, cx: &mut Context, raft: &RaftView<'_>) {
        if self.server_names.settings.is_some() {
            // Only a leader knows all servers, and only a committed removal is final.
            let may_decide = raft.is_caught_up && raft.members_index <= raft.commit;
            let basis = may_decide.then_some((raft.term, raft.members_index));
            let has_new_basis = std::mem::replace(&mut self.server_names.evaluated, basis) != basis;
            if std::mem::take(&mut self.server_names.is_due) || has_new_basis {
                self.evaluate_server_names(cx, may_decide.then_some(&**raft.members));
            }
        }

        let names = &mut self.server_names;
        if names.is_unsaved {
            // The decision of a `-dev` cluster ends with its server's process.
            let wanted = if cx.header.cluster.is_in_memory { &names.file.durable } else { &names.decisions }.clone();
            names.is_unsaved = !names.file.save(cx, FILE, &wanted, WhenDurable::ServerNames);
        }
    }

    pub(in crate::agent) fn handle_server_names_written(&mut self, now: Instant, outcome: JobOutcome) {
        self.server_names.file.handle_written(now, outcome);
    }

    /// Adds the datacenters that have decided. `members` is the raft configuration, if this server may decide itself.
    fn evaluate_server_names(&mut self, cx: &mut Context, members: Option<&Configuration>) {
        let own = cx.config.datacenter.clone();
        let servers = self.parsed_tags.servers(&self.gossip, &own);
        let advertises = |server: &Member| {
            server.status() != Status::Left && self.server_names.state_of(server) == Some(NameState::Verified)
        };
        let is_advertised = servers.iter().filter_map(|it| self.gossip.member(it.name.as_str())).any(advertises);

        let mut datacenters = self.server_names.decisions.datacenters.clone();
        if let Some(wan) = &self.wan {
            let remote = wan.gossip.members().filter(|member| advertises(member));
            for name in remote.filter_map(|member| wan.names.datacenter_of(member)) {
                if name != own && datacenters.len() < MAX_DATACENTERS {
                    datacenters.insert(name.to_owned());
                }
            }
        }
        // A server without the name gains nothing from a true report, and a false one would cut it off from its peers.
        let lacks_name = self.server_names.own_report(&cx.config).is_some_and(|it| it.state == NameState::Missing);
        if is_advertised && !lacks_name {
            datacenters.insert(own);
        } else if !datacenters.contains(&own) && members.is_some_and(|it| self.all_have_name(&cx.config, it, &servers))
        {
            lictor_base::reached!("a leader decides to verify the name of its servers");
            datacenters.insert(own);
        }

        let names = &mut self.server_names;
        names.is_advertised = is_advertised;
        let Some(settings) = names.settings.as_ref().filter(|settings| !settings.is_disabled) else { return };
        if datacenters != names.decisions.datacenters {
            let domain = settings.domain.clone();
            names.replace(cx, Decisions { domain, datacenters });
            self.is_changed = true;
            self.update_tags(cx);
        }
    }

    /// Returns whether the decision would refuse none of the datacenter's servers. `seen` lists those in the pool.
    fn all_have_name(&self, config: &Config, members: &Configuration, seen: &[ServerInfo]) -> bool {
        let has_name = |server: &Member| self.server_names.state_of(server).is_some_and(|it| it != NameState::Missing);
        let has_reported = |id: &PeerId| {
            seen.iter().any(|server| server.id == *id && self.gossip.member(server.name.as_str()).is_some_and(has_name))
        };
        if !members.servers.keys().all(has_reported) {
            return false;
        }

        // A server that is outside the configuration only for a restart must be able to return.
        let is_complete = members.servers.len() >= self.view().expected_servers as usize;
        let may_return = |server: &ServerInfo| server.status != Status::Left || !is_complete;
        self.gossip
            .listed_members()
            .filter(|member| !has_other_log(member, &self.gossip))
            .filter(|member| ServerInfo::of(member, &config.datacenter).is_some_and(|server| may_return(&server)))
            .all(has_name)
    }

    /// Returns whether a server of this datacenter reports that it lacks the name that this agent verifies.
    pub(super) fn refuses_certificate(&self, config: &Config, server: &ServerInfo) -> bool {
        let state = || self.server_names.state_of(self.gossip.member(server.name.as_str())?);
        self.server_names.verifies(&config.datacenter) && state() == Some(NameState::Missing)
    }

    /// Returns the name that other agents require of this server, if its certificate lacks that name.
    pub(in crate::agent) fn missing_server_name(&self, config: &Config) -> Option<String> {
        let names = &self.server_names;
        let settings = names.settings.as_ref().filter(|settings| settings.has_name == Some(false))?;
        let is_required = names.is_advertised || names.verifies(&config.datacenter);
        is_required.then(|| format!("server.{}.{}", config.datacenter, settings.domain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_names_format_matches_version_1() {
        crate::disk::state_file::assert_same::<Decisions>(include_str!("../../../samples/state-1/server-names.txt"));
    }
}
