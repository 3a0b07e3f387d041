//! Joins a gossip pool through other agents, at a client's request or through `retry_join`. Each pool has its own
//! `Joins` state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::lookup_backoff::LookupBackoff;
use crate::agent::action::{Action, Served};
use crate::agent::context::Context;
use crate::api::{Error, Response};
use crate::config::{Config, Retry};
use crate::discovery::{self, MAX_ADDRESSES};
use crate::error::{Busy, abridge_errors};
use crate::gossip::{Gossip, JoinError, Status};
use crate::id::Ticket;
use crate::io::{Notice, Output, PoolEvent};
use crate::peers::server_info::is_server;
use crate::time::{Deadlines, Duration, Instant};

/// The maximum number of client-requested joins that can run concurrently.
const MAX_JOINS: usize = 64;
/// The timeout for resolving a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The fallback timeout for a discovery command. The driver enforces a shorter timeout, so this one matters only if the
/// driver never answers.
const DISCOVER_TIMEOUT: Duration = discovery::TIMEOUT.saturating_add(Duration::from_secs(5));
/// The backoff after the first failure of `retry_join`. The backoff doubles until it reaches the configured interval.
const FIRST_RETRY: Duration = Duration::from_secs(1);
/// The error message for a discovery command that does not come from the configuration.
const COMMAND_REFUSED: &str = "exec= is allowed only in the settings retry_join and retry_join_wan";
/// The error message for a cloud entry that does not come from the configuration.
const PROVIDER_REFUSED: &str = "provider= is allowed only in the settings retry_join and retry_join_wan";
/// The interval at which a client's join verifies that gossip still works on it. Gossip drops its joins when the agent
/// leaves the pool.
const ABANDON_INTERVAL: Duration = Duration::from_secs(120);

/// One of the two gossip pools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pool {
    /// The pool of all agents in the datacenter.
    Lan,
    /// The pool of the servers of all datacenters.
    Wan,
}

impl Pool {
    /// Returns this agent's address in the pool.
    fn own_address(self, config: &Config) -> SocketAddr {
        match (self, &config.wan) {
            (Self::Wan, Some(wan)) => wan.address,
            _ => config.gossip.address,
        }
    }

    /// Returns the port on which this agent listens, which differs from the advertised port behind NAT.
    fn listening_port(self, config: &Config) -> u16 {
        let name = match self {
            Self::Lan => "SerfLan",
            Self::Wan => "SerfWan",
        };
        let listening = config.settings.ports.get(name).and_then(|port| u16::try_from(*port).ok());
        listening.filter(|port| *port > 0).unwrap_or_else(|| self.own_address(config).port())
    }

    /// Returns whether the pool has the members that this agent needs. In the LAN pool, a client agent needs a live
    /// server, and a server needs any other live member. In the WAN pool, every remote datacenter must have a live
    /// server. A datacenter is ignored if all of its servers have left.
    fn is_complete(self, config: &Config, gossip: &Gossip) -> bool {
        match self {
            Self::Lan if config.server => gossip.live() > 1,
            Self::Lan => knows_live_server(gossip),
            Self::Wan => {
                let mut datacenters: BTreeMap<&str, bool> = BTreeMap::new();
                let others = gossip.members().filter(|member| member.name != *gossip.name());
                for member in others.filter(|member| member.status() != Status::Left) {
                    let datacenter = member.tags.get("dc").map_or("", String::as_str);
                    *datacenters.entry(datacenter).or_default() |= member.status().is_live();
                }
                datacenters.remove(config.datacenter.as_str());
                !datacenters.is_empty() && datacenters.into_values().all(|has_live_server| has_live_server)
            }
        }
    }

    /// Returns the `retry_join` settings of this pool.
    fn retry(self, config: &Config) -> Retry {
        match (self, &config.wan) {
            (Self::Wan, Some(wan)) => wan.retry.clone(),
            _ => config.gossip.retry(),
        }
    }

    /// Reports an event in this pool.
    pub(super) fn notify(self, cx: &mut Context, event: PoolEvent) {
        cx.notify(match self {
            Self::Lan => Notice::Pool(event),
            Self::Wan => Notice::Wan(event),
        });
    }
}

/// Returns whether a pool has a live server other than this agent.
fn knows_live_server(gossip: &Gossip) -> bool {
    gossip.members().any(|member| member.name != *gossip.name() && member.status().is_live() && is_server(member))
}

/// A join timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// Join the configured agents.
    Retry,
    /// Time out the pending host name lookups of a join.
    Resolve(JoinId),
    /// Time out the pending discovery commands of a join.
    Discover(JoinId),
    /// End a client's join if gossip has dropped it.
    Abandon(JoinId),
}

/// The initiator of a join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// A client's request.
    Call(Ticket),
    /// The `retry_join` setting.
    Retry,
}

/// A host whose name has not been resolved yet.
#[derive(Clone, Debug)]
struct Host {
    name: String,
    port: Option<u16>,
    /// The address as the user wrote it.
    text: String,
}

/// The ID of a join in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct JoinId(u64);

#[derive(Debug)]
struct Join {
    purpose: Purpose,
    /// The discovery commands that are still running.
    commands: BTreeSet<String>,
    /// The discovered addresses that are tried only if no earlier one responds. Otherwise, every agent of a large fleet
    /// would contact every other.
    spare: Vec<String>,
    hosts: Vec<Host>,
    awaited: BTreeSet<SocketAddr>,
    /// The awaited addresses that were given without a port. If one fails, the advertised port is tried next.
    portless: BTreeSet<SocketAddr>,
    /// The number of other agents that have responded.
    joined: usize,
    /// The number of addresses that turned out to be this agent's own.
    own: usize,
    errors: Vec<String>,
    /// The failures of discovery commands, which are reported even if the join succeeds.
    command_errors: Vec<String>,
}

impl Join {
    const fn new(purpose: Purpose, commands: BTreeSet<String>) -> Self {
        Self {
            purpose,
            commands,
            spare: Vec::new(),
            hosts: Vec::new(),
            awaited: BTreeSet::new(),
            portless: BTreeSet::new(),
            joined: 0,
            own: 0,
            errors: Vec::new(),
            command_errors: Vec::new(),
        }
    }

    /// Returns whether a command, a lookup or an address has no result yet.
    fn is_waiting(&self) -> bool {
        !self.awaited.is_empty() || !self.hosts.is_empty() || !self.commands.is_empty()
    }

    /// Adds the address of an agent, and returns it if it must be contacted. `own` is this agent's advertised address.
    fn add(&mut self, address: SocketAddr, own: SocketAddr) -> Option<SocketAddr> {
        if address == own {
            self.own += 1;
            return None;
        }
        self.awaited.insert(address).then_some(address)
    }

    /// Adds an IP address like [`add`](Self::add). The other agent is expected at the port on which this agent listens,
    /// or else behind the same port mapping.
    fn add_ip(&mut self, ip: IpAddr, listening_port: u16, own: SocketAddr) -> Option<SocketAddr> {
        let address = SocketAddr::new(ip, listening_port);
        if listening_port != own.port() {
            self.portless.insert(address);
        }
        self.add(address, own)
    }
}

/// The agent's context and the pool to join.
pub(super) struct JoinContext<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) gossip: &'a mut Gossip,
}

/// The joins in progress for one pool.
#[derive(Debug)]
pub(super) struct Joins {
    pool: Pool,
    last: JoinId,
    open: BTreeMap<JoinId, Join>,
    /// The host names that the driver is resolving.
    resolving: BTreeSet<String>,
    /// The number of consecutive failures of `retry_join`.
    attempts: u32,
    /// Whether `retry_join` has ever succeeded.
    was_joined: bool,
    lookup_backoff: LookupBackoff,
    timers: Deadlines<Due>,
}

/// The address of an agent, as given by a user.
enum Address {
    At(SocketAddr),
    Ip(IpAddr),
    Host { name: String, port: Option<u16> },
}

impl Address {
    /// Parses an IP address or a host name, with an optional port.
    fn parse(text: &str) -> Self {
        if let Ok(address) = text.parse() {
            return Self::At(address);
        }
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return Self::Ip(ip);
        }
        let (name, port) = match text.rsplit_once(':').map(|(name, port)| (name, port.parse())) {
            Some((name, Ok(port))) => (name, Some(port)),
            _ => (text, None),
        };
        Self::Host { name: name.to_owned(), port }
    }
}

/// Returns whether a string is a plausible host name.
fn may_be_host(name: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    (1..=253).contains(&name.len()) && name.chars().all(is_part)
}

fn no_such_host(host: &Host, why: &str) -> String {
    format!("Failed to resolve {}: lookup {}: {why}", host.text, host.name)
}

impl Joins {
    /// Creates the join state at startup, and schedules the first `retry_join` attempt if one is configured.
    pub(super) fn new(pool: Pool, config: &Config, now: Instant) -> Self {
        let mut timers = Deadlines::default();
        if !pool.retry(config).join.is_empty() {
            timers.set(Due::Retry, now);
        }
        Self {
            pool,
            last: JoinId::default(),
            open: BTreeMap::new(),
            resolving: BTreeSet::new(),
            attempts: 0,
            was_joined: false,
            lookup_backoff: LookupBackoff::default(),
            timers,
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Runs the timers that are due. `is_served` indicates whether a leader is known.
    pub(super) fn handle_timeout(&mut self, context: &mut JoinContext<'_>, is_leaving: bool, is_served: bool) {
        if is_served {
            self.lookup_backoff = LookupBackoff::default();
        }
        while let Some(due) = self.timers.pop_due(context.cx.now) {
            match due {
                Due::Retry if is_leaving => {}
                Due::Retry => self.retry(context, is_served),
                Due::Resolve(id) => self.give_up_resolving(context, id),
                Due::Discover(id) => self.give_up_discovering(context, id),
                Due::Abandon(id) => self.maybe_abandon(context, id),
            }
        }
    }

    /// Retries joining the configured addresses, if necessary. After a successful join, there are two reasons to join
    /// again:
    ///
    /// - The pool is incomplete. Its lost servers may have been replaced by servers at new addresses.
    /// - The pool has no leader. It may be one side of a partition.
    fn retry(&mut self, context: &mut JoinContext<'_>, is_served: bool) {
        let Retry { join, interval, .. } = self.pool.retry(&context.cx.config);
        if self.was_joined && is_served && self.pool.is_complete(&context.cx.config, context.gossip) {
            self.timers.set(Due::Retry, context.cx.now + interval);
        } else {
            self.begin_or_back_off(context, &join, interval, is_served);
        }
    }

    /// Starts a `retry_join` attempt, unless the agent backs off because only a leader is missing. Addresses and host
    /// names alone cause no backoff, because they use no provider's API.
    fn begin_or_back_off(
        &mut self,
        context: &mut JoinContext<'_>,
        join: &[String],
        interval: Duration,
        is_served: bool,
    ) {
        let has_lookup = join.iter().any(|entry| discovery::lookup_command(entry).is_some());
        let lacks_only_leader = self.was_joined && !is_served && knows_live_server(context.gossip);
        if !has_lookup || !lacks_only_leader {
            self.lookup_backoff = LookupBackoff::default();
        } else if let Some(due) = self.lookup_backoff.postpone(context.cx.now, interval) {
            self.timers.set(Due::Retry, due);
            return;
        }
        self.begin(context, Purpose::Retry, join);
    }

    /// Starts a join that a client has requested.
    pub(super) fn serve(&mut self, context: &mut JoinContext<'_>, ticket: Ticket, addresses: &[String]) -> Served {
        if self.open.len() >= MAX_JOINS {
            return Served::Now(Err(Error::Busy { what: Busy::Joins, limit: MAX_JOINS as u64 }));
        }
        self.begin(context, Purpose::Call(ticket), addresses);
        // The duration grows with the number of addresses, and each of them has its own timeout.
        Served::Later(None)
    }

    /// Fails the remaining addresses of a join if gossip has dropped them.
    fn maybe_abandon(&mut self, context: &mut JoinContext<'_>, id: JoinId) {
        let Some(join) = self.open.get_mut(&id) else { return };
        if context.gossip.is_joining() {
            self.timers.set(Due::Abandon(id), context.cx.now + ABANDON_INTERVAL);
            return;
        }

        let dropped = std::mem::take(&mut join.awaited);
        let error = |address: &SocketAddr| format!("Failed to join {}: this agent has left the pool", address.ip());
        join.errors.extend(dropped.iter().map(error));
        self.maybe_end(context, id);
    }

    fn begin(&mut self, context: &mut JoinContext<'_>, purpose: Purpose, entries: &[String]) {
        self.last = JoinId(self.last.0 + 1);
        let id = self.last;
        let (mut commands, mut addresses) = (BTreeSet::new(), Vec::new());
        for entry in entries {
            // Only the configuration may run a command.
            match discovery::lookup_command(entry).filter(|_| purpose == Purpose::Retry) {
                Some(command) => drop(commands.insert(command)),
                None => addresses.push(entry.clone()),
            }
        }
        for command in &commands {
            self.timers.set(Due::Discover(id), context.cx.now + DISCOVER_TIMEOUT);
            context.cx.output(Output::Discover { command: command.clone() });
        }
        if purpose != Purpose::Retry {
            self.timers.set(Due::Abandon(id), context.cx.now + ABANDON_INTERVAL);
        }
        self.open.insert(id, Join::new(purpose, commands));
        self.add_addresses(context, id, &addresses);
        self.maybe_end(context, id);
    }

    /// Adds addresses to a join. IP addresses are contacted directly, and host names are sent to the driver for
    /// resolution.
    fn add_addresses(&mut self, context: &mut JoinContext<'_>, id: JoinId, addresses: &[String]) {
        let Some(join) = self.open.get_mut(&id) else { return };
        let (own, now) = (self.pool.own_address(&context.cx.config), context.cx.now);
        let mut wanted = Vec::new();
        let mut names = Vec::new();
        for text in addresses {
            if discovery::command_of(text).is_some() {
                join.errors.push(COMMAND_REFUSED.to_owned());
                continue;
            }
            if discovery::is_cloud_entry(text) {
                join.errors.push(PROVIDER_REFUSED.to_owned());
                continue;
            }
            match Address::parse(text) {
                Address::At(address) => wanted.extend(join.add(address, own)),
                Address::Ip(ip) => wanted.extend(join.add_ip(ip, self.pool.listening_port(&context.cx.config), own)),
                Address::Host { name, port } => {
                    let host = Host { name: name.clone(), port, text: text.clone() };
                    if may_be_host(&name) {
                        join.hosts.push(host);
                        names.push(name);
                    } else {
                        join.errors.push(no_such_host(&host, "no such host"));
                    }
                }
            }
        }
        context.gossip.join(now, wanted);
        if !names.is_empty() {
            self.timers.set(Due::Resolve(id), now + RESOLVE_TIMEOUT);
        }
        for name in names {
            if self.resolving.insert(name.clone()) {
                context.cx.output(Output::Resolve { name });
            }
        }
    }

    /// Handles the output of a discovery command, or the cause of its failure.
    pub(super) fn handle_discovered(
        &mut self,
        context: &mut JoinContext<'_>,
        command: &str,
        output: &Result<Bytes, String>,
    ) {
        let Some((&id, join)) = self.open.iter_mut().find(|(_, join)| join.commands.contains(command)) else { return };
        join.commands.remove(command);
        match output.clone().and_then(|output| discovery::addresses(&output)) {
            Ok(mut found) => {
                join.spare.extend(found.drain(found.len().min(MAX_ADDRESSES)..));
                self.add_addresses(context, id, &found);
            }
            Err(cause) => join.command_errors.push(discovery::failure(command, &cause)),
        }
        self.maybe_end(context, id);
    }

    /// Marks the pending discovery commands of a join as failed, because the driver has not reported their results in
    /// time.
    fn give_up_discovering(&mut self, context: &mut JoinContext<'_>, id: JoinId) {
        let Some(join) = self.open.get_mut(&id) else { return };
        let commands = std::mem::take(&mut join.commands);
        join.command_errors.extend(commands.iter().map(|command| discovery::failure(command, "timed out")));
        self.maybe_end(context, id);
    }

    /// Handles the result of a host name lookup. `addresses` may be empty.
    pub(super) fn handle_resolved(&mut self, context: &mut JoinContext<'_>, name: &str, addresses: &[IpAddr]) {
        self.resolving.remove(name);
        let own = self.pool.own_address(&context.cx.config);
        let mut wanted = Vec::new();
        let ids: Vec<JoinId> = self.open.keys().copied().collect();
        for join in self.open.values_mut() {
            let (found, others): (Vec<Host>, Vec<Host>) = join.hosts.drain(..).partition(|host| host.name == name);
            join.hosts = others;
            for host in found {
                if addresses.is_empty() {
                    join.errors.push(no_such_host(&host, "no such host"));
                }
                for ip in addresses {
                    wanted.extend(match host.port {
                        Some(port) => join.add(SocketAddr::new(*ip, port), own),
                        None => join.add_ip(*ip, self.pool.listening_port(&context.cx.config), own),
                    });
                }
            }
        }
        context.gossip.join(context.cx.now, wanted);
        ids.into_iter().for_each(|id| self.maybe_end(context, id));
    }

    /// Marks the pending host name lookups of a join as failed, because the driver has not reported their results in
    /// time.
    fn give_up_resolving(&mut self, context: &mut JoinContext<'_>, id: JoinId) {
        let Some(join) = self.open.get_mut(&id) else { return };
        for host in std::mem::take(&mut join.hosts) {
            join.errors.push(no_such_host(&host, "i/o timeout"));
            self.resolving.remove(&host.name);
        }
        self.maybe_end(context, id);
    }

    /// Handles the result of an attempt to join an address.
    pub(super) fn handle_result(
        &mut self,
        context: &mut JoinContext<'_>,
        address: SocketAddr,
        failed: Option<&JoinError>,
    ) {
        let error = failed.map(|reason| format!("Failed to join {}: dial tcp {address}: {reason}", address.ip()));
        self.settle(context, address, error.as_deref());
    }

    /// Records the outcome for `address` in all joins that wait for it.
    pub(super) fn settle(&mut self, context: &mut JoinContext<'_>, address: SocketAddr, error: Option<&str>) {
        // Behind a mapped port, this agent answers at an address that differs from the advertised one.
        let config = &context.cx.config;
        let own = self.pool.own_address(config);
        let is_own = address == SocketAddr::new(own.ip(), self.pool.listening_port(config));

        let waits = self.open.iter_mut().filter(|(_, join)| join.awaited.contains(&address));
        let (mut ids, mut wanted) = (Vec::new(), BTreeSet::new());
        for (id, join) in waits {
            join.awaited.remove(&address);
            match error {
                None if is_own => join.own += 1,
                None => join.joined += 1,
                Some(error) => join.errors.push(error.to_owned()),
            }
            if join.portless.remove(&address) && error.is_some() {
                wanted.extend(join.add(SocketAddr::new(address.ip(), own.port()), own));
            }
            ids.push(*id);
        }
        if !wanted.is_empty() {
            context.gossip.join(context.cx.now, wanted);
        }
        ids.into_iter().for_each(|id| self.maybe_end(context, id));
    }

    /// Completes a join if it has nothing left to wait for.
    fn maybe_end(&mut self, context: &mut JoinContext<'_>, id: JoinId) {
        loop {
            let Some(join) = self.open.get_mut(&id).filter(|join| !join.is_waiting()) else { return };
            if join.joined > 0 || join.spare.is_empty() {
                break;
            }
            let next: Vec<_> = join.spare.drain(..join.spare.len().min(MAX_ADDRESSES)).collect();
            self.add_addresses(context, id, &next);
        }

        let Some(Join { purpose, joined, own, errors, command_errors, .. }) = self.open.remove(&id) else { return };
        self.timers.clear(&Due::Abandon(id));
        self.timers.clear(&Due::Resolve(id));
        self.timers.clear(&Due::Discover(id));
        match purpose {
            Purpose::Call(ticket) => {
                let any = joined + own > 0 || errors.is_empty();
                let reply = if any { Ok(Response::Joined(joined + own)) } else { Err(Error::JoinFailed(errors)) };
                context.cx.act(Action::Reply(ticket, reply));
            }
            Purpose::Retry => self.end_retry(context, joined, own, errors, command_errors),
        }
    }

    /// Completes a `retry_join` attempt and schedules the next one.
    fn end_retry(
        &mut self,
        JoinContext { cx, gossip }: &mut JoinContext<'_>,
        joined: usize,
        own: usize,
        errors: Vec<String>,
        command_errors: Vec<String>,
    ) {
        // The attempt also counts as a success if another agent has joined this one. Reaching only this agent's own
        // address does not count. In the WAN pool, having other members does not count either, because that pool always
        // contains this datacenter's servers.
        let has_other_members = self.pool == Pool::Lan && gossip.live() > 1;
        let is_success = joined > 0 || has_other_members || (errors.is_empty() && command_errors.is_empty());
        let Retry { interval, max: max_attempts, .. } = self.pool.retry(&cx.config);
        // Retry quickly at first, so that agents that start together find each other sooner. Do not do this if
        // `retry_max` is set, because quick retries would use up the allowed attempts sooner than the operator
        // intended.
        let is_early = !is_success && !self.was_joined && max_attempts == 0;
        let again_in = if is_early { interval.min(FIRST_RETRY * (1 << self.attempts.min(16))) } else { interval };
        self.timers.set(Due::Retry, cx.now + again_in);
        if is_success {
            for reason in command_errors {
                self.pool.notify(cx, PoolEvent::DiscoveryFailed { reason });
            }
            let is_new = !std::mem::replace(&mut self.was_joined, true) || self.attempts > 0;
            self.attempts = 0;
            if is_new {
                self.pool.notify(cx, PoolEvent::RetrySucceeded { contacted: joined + own });
            }
            return;
        }
        self.attempts = self.attempts.saturating_add(1);
        let attempt = self.attempts;
        let reason = abridge_errors(&[command_errors, errors].concat(), "; ", "; ");
        if self.was_joined {
            // After the first success, retry forever and report only the first of a series of failures.
            if attempt == 1 {
                self.pool.notify(cx, PoolEvent::RetryFailed { attempt, reason, again_in });
            }
        } else if own == 0 && max_attempts > 0 && attempt >= max_attempts {
            self.timers.clear(&Due::Retry);
            self.pool.notify(cx, PoolEvent::GaveUp { attempts: attempt, reason });
        } else {
            self.pool.notify(cx, PoolEvent::RetryFailed { attempt, reason, again_in });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_in_all_supported_forms() {
        let show = |text: &str| match Address::parse(text) {
            Address::At(address) => address.to_string(),
            Address::Ip(ip) => SocketAddr::new(ip, 8301).to_string(),
            Address::Host { name, port } => format!("host {name} {}", port.unwrap_or(8301)),
        };
        let cases = [
            ("10.0.0.1", "10.0.0.1:8301"),
            ("10.0.0.1:99", "10.0.0.1:99"),
            ("::1", "[::1]:8301"),
            ("[::1]", "[::1]:8301"),
            ("[::1]:99", "[::1]:99"),
            ("a.example", "host a.example 8301"),
            ("a.example:99", "host a.example 99"),
            ("a:b", "host a:b 8301"),
            ("", "host  8301"),
        ];
        for (text, expected) in cases {
            assert_eq!(show(text), expected);
        }
        assert!(may_be_host("a-b.c_d"));
        assert!(["", "not an address", "a:b", &"a".repeat(254)].iter().all(|name| !may_be_host(name)));
    }
}
