//! Attributes a server's calls to their sources, and reports the heaviest sources.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use uuid::Uuid;

use crate::agent::Agent;
use crate::agent::calls::Caller;
use crate::agent::calls::load::Source;
use crate::api::activity::Activity;
use crate::api::load::{self, Cost, Load, Sample};
use crate::api::{Call, Reply, Response, acl};
use crate::gossip::{Gossip, ID_TAG};
use crate::id::PeerId;
use crate::rules::acl::{Access, Authority};
use crate::state::authorize;
use crate::time::Instant;

/// The maximum number of callers in a report.
const REPORTED: usize = 1000;

impl Agent {
    /// Counts a new call on a server, and returns its source.
    pub(super) fn count_call(&mut self, caller: Caller, call: &Call) -> Option<Source> {
        let agent = match caller {
            _ if !self.cx.config.server => return None,
            Caller::Internal(_) => return None,
            Caller::Client(_) => self.cx.config.id,
            Caller::Peer { peer, .. } => peer,
        };
        let accessor = self.accessor_of(call.token.as_deref());
        let source = Source { agent, accessor, endpoint: load::endpoint_of(&call.request) };
        self.calls.load.requests += u64::from(caller.is_agent());
        self.calls.load.queries += u64::from(call.request.read_options().is_some());
        self.calls.load.add(self.cx.now, source, Cost { requests: 1, ..Cost::default() });
        Some(source)
    }

    /// Adds reads that the driver has answered from a view to this server's load. This produces no outputs.
    pub fn count_reads(&mut self, now: Instant, sample: &Sample) {
        let config = &self.cx.config;
        if config.server {
            let token = sample.token.as_deref().filter(|token| !token.is_empty()).or(config.acl.token.as_deref());
            let source = Source { agent: config.id, accessor: self.accessor_of(token), endpoint: sample.endpoint };
            self.calls.load.queries += sample.cost.requests * u64::from(sample.is_query);
            self.calls.load.add(now, source, sample.cost);
        }
    }

    /// Returns how many calls this server has received from other agents, and how many reads it has received in total.
    #[must_use]
    pub const fn received_calls(&self) -> (u64, u64) {
        (self.calls.load.requests, self.calls.load.queries)
    }

    fn accessor_of(&self, token: Option<&str>) -> Option<Uuid> {
        if !self.cx.config.acl.is_on() {
            return None;
        }
        let secret = token.filter(|token| !token.is_empty()).unwrap_or(acl::ANONYMOUS);
        let cached = || Some(self.calls.tokens.latest(secret)?.ok()?.holder()?.accessor);
        cached().or_else(|| Some(self.store.token(secret)?.accessor()))
    }

    /// Answers a request for this server's load.
    pub(super) fn report_load(&mut self, authority: &Authority) -> Reply {
        let permit = acl::Request::Permit(acl::Permission::ReadOperator).into();
        authorize::check(&self.cx.config, &self.store, &permit, authority.clone())?;
        let (mut costs, period) = self.calls.load.recent(self.cx.now, authority.acl_access() >= Access::Read);
        costs.truncate(REPORTED);

        let names = self.member_names();
        let visible = |name: String| if authority.may_read_node(&name) { name } else { String::new() };
        // The agents whose names are hidden share their rows.
        let mut rows: BTreeMap<_, Cost> = BTreeMap::new();
        for (Source { agent, accessor, endpoint }, cost) in costs.sources {
            let name = names.get(&agent).map_or_else(|| agent.0.to_string(), |name| (*name).to_owned());
            *rows.entry((visible(name), accessor, endpoint)).or_default() += cost;
        }
        let callers = rows.into_iter().map(|((agent, accessor, endpoint), cost)| load::Caller {
            agent,
            accessor,
            endpoint: endpoint.to_owned(),
            cost,
        });
        let mut callers: Vec<_> = callers.collect();
        callers.sort_by_key(|caller| Reverse(caller.cost.weight()));

        let load = Load { server: visible(self.cx.config.name.clone()), period, callers, others: costs.others };
        Ok(Response::Activity(Box::new(Activity { load: Some(load), ..Activity::default() })))
    }

    /// Returns the names of the members of both pools. A live member takes precedence over an earlier name of the same
    /// agent, and the LAN pool over the WAN pool.
    fn member_names(&self) -> BTreeMap<PeerId, &str> {
        let pools = self.membership.wan().into_iter().chain([&self.membership.gossip]);
        let mut members: Vec<_> = pools.flat_map(Gossip::members).collect();
        members.sort_by_key(|member| member.status().is_live());
        members
            .into_iter()
            .filter_map(|it| Some((PeerId(it.tags.get(ID_TAG)?.parse().ok()?), it.name.as_str())))
            .collect()
    }
}
