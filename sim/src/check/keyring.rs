//! Tracks the keyrings of all gossip pools in all datacenters, and checks the commands that change them.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::keyring::{Request, Ring};
use lictor_core::api::{self, Error, Response};
use lictor_core::error::Busy;
use lictor_core::gossip::{Gossip, Key};
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{Input, Notice, PoolEvent};
use lictor_core::keyring::{format_key, parse_key};
use lictor_core::rpc::{Body, Envelope, Forward};
use lictor_core::time::{Duration, Instant};

use crate::check::{CheckOutcome, Checker, envelope_in};
use crate::require;
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The maximum delay before a command with an unknown outcome takes effect.
const LATE_EFFECT: Duration = Duration::from_secs(60);

/// Maximum number of concurrent keyring operations on a server.
pub(crate) const MAX_OPERATIONS: usize = 16;

/// A gossip pool. The WAN pool sorts first, followed by the LAN pools by name. Keyring replies from the first
/// datacenter use the same order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Pool {
    Wan,
    /// The LAN pool of the datacenter with this name.
    Lan(String),
}

impl Pool {
    fn of(ring: &Ring) -> Self {
        if ring.wan { Self::Wan } else { Self::Lan(ring.datacenter.clone()) }
    }
}

/// The keyring history of one member of a pool.
#[derive(Debug, Default)]
struct History {
    /// Each keyring, with the time at which it took effect. The primary key comes first in a keyring.
    rings: Vec<(Instant, Vec<Key>)>,
    is_running: bool,
    /// The time of the agent's last step.
    active: Instant,
}

impl History {
    fn at(&self, time: Instant) -> &[Key] {
        self.rings.iter().rev().find(|(since, _)| *since <= time).map_or(&[], |(_, ring)| ring)
    }

    fn current(&self) -> &[Key] {
        self.at(Instant::NEVER)
    }
}

/// A command of an operator.
#[derive(Debug)]
struct Command {
    request: Request,
    /// The time at which the operator's call ended.
    end: Instant,
    /// The results, or `None` if the outcome is unknown.
    rings: Option<Vec<Ring>>,
    /// Whether this is a list command that was resent. A duplicate of such a command may still be running after the
    /// reply.
    may_have_copy: bool,
}

impl Command {
    /// Returns whether the command may have changed a member's keyring at or after `since`.
    fn may_affect(&self, since: Instant, pool: &Pool, member: &str) -> bool {
        let is_unconfirmed = || self.rings.as_ref().is_none_or(|rings| reports(rings, pool, member));
        self.end >= since || self.end + LATE_EFFECT >= since && is_unconfirmed()
    }
}

/// Returns whether the results report an error for a member or for its whole pool.
fn reports(rings: &[Ring], pool: &Pool, member: &str) -> bool {
    rings.iter().any(|ring| Pool::of(ring) == *pool && (ring.refused.is_some() || ring.errors.contains_key(member)))
}

/// Returns whether a request names a malformed key.
pub(crate) fn is_invalid(request: &Request) -> bool {
    matches!(request, Request::Install(key) | Request::Use(key) | Request::Remove(key) if parse_key(key).is_err())
}

/// Returns whether a keyring reflects the change that `request` makes.
fn is_applied(request: &Request, ring: &[Key]) -> bool {
    let has = |text: &str, keys: &[Key]| parse_key(text).is_ok_and(|key| keys.contains(&key));
    match request {
        Request::List => true,
        Request::Install(key) => has(key, ring),
        Request::Use(key) => has(key, &ring[..ring.len().min(1)]),
        Request::Remove(key) => !has(key, ring),
    }
}

/// The state that the operators and checkers of all datacenters share.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pools: BTreeMap<Pool, BTreeMap<String, History>>,
    /// All commands, by datacenter and call.
    commands: BTreeMap<(usize, CallId), Command>,
    /// The keyring list requests that agents have forwarded. Each entry holds the sender's peer ID, the sender's run ID
    /// and the call ID.
    forwarded_lists: BTreeSet<(PeerId, u64, CallId)>,
    /// The same for the list requests that have reached a server.
    received_lists: BTreeSet<(PeerId, u64, CallId)>,
    /// The times at which a list request has arrived again. The server then runs it again, even after its reply.
    repeated_lists: Vec<Instant>,
    /// The last time at which any keyring changed.
    pub(crate) last_change: Instant,
    /// The number of times that each host has saved a keyring, by datacenter and host.
    writes: BTreeMap<(usize, usize), u64>,
    /// The last time at which any agent started or stopped.
    last_restart: Instant,
    /// The datacenters in which every agent has saved its complete member list since `last_departure`.
    pub(crate) ready: BTreeSet<usize>,
    /// The last time at which a member left, was removed or lost its disk. Commands do not reach such a member.
    pub(crate) last_departure: Option<Instant>,
}

impl Ledger {
    /// Records a member's keyring, and checks that the running members of its pool can decrypt each other's packets.
    fn observe(&mut self, now: Instant, pool: &Pool, gossip: &Gossip) -> CheckOutcome {
        let (member, ours) = (gossip.name().as_str(), gossip.encryption().map_or(&[][..], |it| it.keyring.keys()));
        let members = self.pools.entry(pool.clone()).or_default();
        if let Some(history) = members.get_mut(member).filter(|history| history.is_running && history.current() == ours)
        {
            history.active = now;
            return Ok(());
        }
        let history = members.entry(member.to_owned()).or_default();
        history.is_running = true;
        history.active = now;
        history.rings.push((now, ours.to_vec()));
        self.last_change = now;
        for (other, history) in members.iter().filter(|(_, history)| history.is_running) {
            let can_read = |sender: &[Key], receiver: &[Key]| sender.first().is_some_and(|key| receiver.contains(key));
            require!(
                can_read(ours, history.current()) && can_read(history.current(), ours),
                "keyring/primary-key-installed",
                [],
                "{member} and {other} cannot decrypt each other's packets in the pool {pool:?}: they have {:?} and {:?}",
                ours.iter().map(format_key).collect::<Vec<_>>(),
                history.current().iter().map(format_key).collect::<Vec<_>>()
            );
        }
        Ok(())
    }

    /// Records that the agent on a host has stopped.
    pub(crate) fn handle_stop(&mut self, world: &World, host: usize) {
        let config = &world.hosts[host].config;
        self.last_restart = world.now();
        let lan = Pool::Lan(config.datacenter.clone());
        for (pool, member) in [(lan, config.name.clone()), (Pool::Wan, config.wan_name(&config.name))] {
            if let Some(history) = self.pools.get_mut(&pool).and_then(|members| members.get_mut(&member)) {
                history.is_running = false;
            }
        }
    }

    /// Records that a member has left its pool or lost its disk.
    pub(crate) fn handle_departure(&mut self, now: Instant) {
        self.last_departure = Some(now);
        self.ready.clear();
    }

    /// Records that all agents of a datacenter are running and know each other. Forgets the names that they no longer use.
    pub(crate) fn handle_ready(&mut self, datacenter: usize) {
        self.ready.insert(datacenter);
        let name = datacenter_name(datacenter);
        for (pool, members) in &mut self.pools {
            let is_local = *pool == Pool::Lan(name.clone());
            members.retain(|member, history| history.is_running || !(is_local || member.ends_with(&name)));
        }
    }

    /// Returns the next step of a rotation to `key`, or `None` if every keyring has only that key.
    pub(crate) fn next_step(&self, key: &str) -> Option<Request> {
        let rings = || self.pools.values().flat_map(BTreeMap::values).map(History::current);
        let steps = [Request::Install(key.to_owned()), Request::Use(key.to_owned())];
        let step = steps.into_iter().find(|step| !rings().all(|ring| is_applied(step, ring)));
        step.or_else(|| rings().flatten().map(format_key).find(|other| other != key).map(Request::Remove))
    }

    /// Records the start of a command.
    pub(crate) fn begin(&mut self, id: (usize, CallId), request: Request) {
        self.commands.entry(id).or_insert(Command { request, end: Instant::NEVER, rings: None, may_have_copy: false });
    }

    /// Checks the results of a command that began at `begin`.
    fn check_results(&self, id: (usize, CallId), begin: Instant, request: &Request, rings: &[Ring]) -> CheckOutcome {
        if is_invalid(request) {
            require!(
                !rings.is_empty() && rings.iter().all(|ring| ring.refused.is_some()),
                "keyring/invalid-key-rejected",
                [],
                "{request:?} has an invalid key, but was not rejected in every pool: {rings:?}"
            );
            return Ok(());
        }
        let is_success = rings.iter().all(|ring| ring.error().is_none());
        let rule = if is_success { "keyring/done-everywhere" } else { "keyring/failure-rolled-back" };
        if exempts(rule, !self.ready.contains(&id.0) || self.last_departure >= Some(begin)) {
            return Ok(());
        }
        if is_success {
            self.check_success(id, begin, request, rings)
        } else {
            self.check_failure(id, begin, request, rings)
        }
    }

    /// Records that an agent has forwarded a command to list keys, and detects resends.
    ///
    /// A resend can start a duplicate operation, which the server finishes even if the sender cancels the call. The
    /// message does not show which of the operator's commands was resent. This method therefore sets `may_have_copy` on
    /// all pending list commands when it sees a resend.
    fn record_forwarded_list(&mut self, from: PeerId, forward: &Forward) {
        if self.forwarded_lists.insert((from, forward.origin, forward.id)) {
            return;
        }
        for command in self.commands.values_mut() {
            command.may_have_copy |= command.request == Request::List && command.end == Instant::NEVER;
        }
    }

    /// Returns whether any operator is waiting for a reply.
    pub(crate) fn has_open_command(&self) -> bool {
        self.commands.values().any(|command| command.end == Instant::NEVER)
    }

    /// Returns the number of commands that a server may have been running at or after `since`.
    fn count_running(&self, since: Instant) -> usize {
        let may_linger = |command: &Command| {
            command.may_have_copy
                || command.rings.as_ref().is_none_or(|rings| rings.iter().any(|ring| ring.refused.is_some()))
        };
        let is_running =
            |command: &&Command| command.end >= since || may_linger(command) && command.end + LATE_EFFECT >= since;
        let repeated = self.repeated_lists.iter().filter(|arrived| **arrived + LATE_EFFECT >= since).count();
        self.commands.values().filter(is_running).count() + repeated
    }

    /// Checks that a successful command has reached every member of every pool.
    fn check_success(&self, id: (usize, CallId), begin: Instant, request: &Request, rings: &[Ring]) -> CheckOutcome {
        // A server without a WAN pool reports one of which it is the only member.
        let rings: Vec<&Ring> = rings.iter().filter(|ring| !ring.wan || self.pools.contains_key(&Pool::Wan)).collect();
        let mut reached: Vec<(Pool, usize)> = rings.iter().map(|ring| (Pool::of(ring), ring.nodes)).collect();
        reached.sort();
        let all: Vec<(Pool, usize)> = self.pools.iter().map(|(pool, members)| (pool.clone(), members.len())).collect();
        require!(
            reached == all,
            "keyring/done-in-all-pools",
            [],
            "{request:?} reported success for the pools and member counts {reached:?}, expected {all:?}"
        );
        // A sole member may apply one command and undo it for another within a single step.
        let overlaps = || self.commands.iter().any(|(other, command)| *other != id && command.end >= begin);
        for ring in rings {
            let pool = Pool::of(ring);
            let mut keys = BTreeMap::<String, usize>::new();
            for (member, history) in &self.pools[&pool] {
                require!(
                    history.active >= begin,
                    "keyring/done-is-real",
                    [],
                    "{request:?} reported success, but {member} was not running at any time during the request"
                );
                let later = history.rings.iter().filter(|(since, _)| *since >= begin).map(|(_, ring)| &ring[..]);
                require!(
                    later.chain([history.at(begin)]).any(|ring| is_applied(request, ring))
                        || exempts("keyring/done-everywhere", ring.nodes == 1 && overlaps()),
                    "keyring/done-everywhere",
                    [],
                    "{request:?} reported success, but was not applied on {member} in the pool {pool:?}"
                );
                history.current().iter().for_each(|key| *keys.entry(format_key(key)).or_default() += 1);
            }
            require!(
                *request != Request::List || self.last_change >= begin || ring.keys == keys,
                "keyring/list-is-exact",
                [],
                "the pool {pool:?} listed the keys {:?}, but its members have {keys:?}",
                ring.keys
            );
        }
        Ok(())
    }

    /// Checks that a failed change was rolled back on every member. A member is exempt if the reply reports an error
    /// for it.
    fn check_failure(&self, id: (usize, CallId), begin: Instant, request: &Request, rings: &[Ring]) -> CheckOutcome {
        // An install is never rolled back, and a stopped agent cannot roll anything back.
        if matches!(request, Request::List | Request::Install(_))
            || exempts("keyring/failure-rolled-back", self.last_restart >= begin)
        {
            return Ok(());
        }
        // Other datacenters roll back to the primary key of the requesting datacenter. That key may be the same as the
        // requested key.
        let home = Pool::Lan(datacenter_name(id.0));
        let restores_requested_key = matches!(request, Request::Use(_))
            && self.pools[&home].values().any(|history| is_applied(request, history.at(begin)));
        let has_same_effect =
            |other: &Request| other == request || matches!((other, request), (Request::Use(_), Request::Use(_)));
        let others = || self.commands.iter().filter(|(other, it)| **other != id && has_same_effect(&it.request));
        for (pool, members) in &self.pools {
            for (member, history) in members {
                let is_exempt = reports(rings, pool, member)
                    || restores_requested_key && ![&home, &Pool::Wan].contains(&pool)
                    || others().any(|(_, other)| other.may_affect(begin, pool, member));
                require!(
                    is_applied(request, history.at(begin))
                        || !is_applied(request, history.current())
                        || exempts("keyring/failure-rolled-back", is_exempt),
                    "keyring/failure-rolled-back",
                    [],
                    "{request:?} failed, but was not rolled back on {member} in the pool {pool:?}: {rings:?}"
                );
            }
        }
        Ok(())
    }
}

/// A checker that reports the keyrings and keyring commands of one datacenter to the [`Ledger`].
#[derive(Debug)]
pub(crate) struct Keyrings;

impl Checker for Keyrings {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        world.record.shared.lock::<Ledger>().last_restart = world.now();
        self.handle_step(world, host)
    }

    fn handle_notice(&mut self, world: &mut World, _: usize, notice: &Notice) -> CheckOutcome {
        let has_departed = match notice {
            Notice::Pool(event) | Notice::Wan(event) => {
                matches!(event, PoolEvent::Left { .. } | PoolEvent::Reaped { .. })
            }
            other => matches!(other, Notice::Left),
        };
        if has_departed {
            world.record.shared.lock::<Ledger>().handle_departure(world.now());
        }
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        if let api::Request::Keyring(request) = &call.call.request {
            world.record.shared.lock::<Ledger>().begin((world.datacenter_number(), id), request.clone());
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let api::Request::Keyring(request) = &call.call.request else { return Ok(()) };
        let id = (world.datacenter_number(), id);
        let mut ledger = world.record.shared.lock::<Ledger>();
        ledger.begin(id, request.clone());
        let rings = if let Answer::Reply(Ok(Response::Keyrings(rings))) = answer { Some(rings) } else { None };
        if let Some(command) = ledger.commands.get_mut(&id) {
            command.end = world.now();
            command.rings = if is_invalid(request) { rings.map(|_| Vec::new()) } else { rings.cloned() };
        }
        let is_busy = matches!(answer, Answer::Reply(Err(Error::Busy { what: Busy::KeyOperations, .. })));
        require!(
            !is_busy || ledger.count_running(call.invoked) > MAX_OPERATIONS,
            "keyring/busy-at-limit",
            [],
            "{request:?} was rejected, although fewer than {MAX_OPERATIONS} other keyring commands were running"
        );
        // The hostile client does not wait until the pools have formed.
        rings
            .filter(|_| !call.is_hostile)
            .map_or(Ok(()), |rings| ledger.check_results(id, call.invoked, request, rings))
    }

    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            let Some(envelope) = envelope_in(input) else { continue };
            if let Body::Forward(forward) = &envelope.body
                && matches!(forward.call.request, api::Request::Keyring(Request::List))
            {
                let mut ledger = world.record.shared.lock::<Ledger>();
                if !ledger.received_lists.insert((envelope.from, forward.origin, forward.id)) {
                    ledger.repeated_lists.push(world.now());
                }
            }
        }
        Ok(())
    }

    fn handle_message(&mut self, world: &mut World, _: usize, envelope: &Envelope) -> CheckOutcome {
        if let Body::Forward(forward) = &envelope.body
            && matches!(forward.call.request, api::Request::Keyring(Request::List))
        {
            world.record.shared.lock::<Ledger>().record_forwarded_list(envelope.from, forward);
        }
        Ok(())
    }

    /// Notices a change that the same step has undone. A listing in between reports the changed keyring.
    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let writes = world.hosts[host].work.keyring_writes;
        let mut ledger = world.record.shared.lock::<Ledger>();
        if ledger.writes.insert((world.datacenter_number(), host), writes).unwrap_or(0) != writes {
            ledger.last_change = world.now();
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        let mut ledger = world.record.shared.lock::<Ledger>();
        // A second cluster with the same datacenter ID shares the pool, and its members' keyrings are unknown.
        if world.border.neighbor().is_some_and(|neighbor| neighbor.hosts[0].config.datacenter_id.is_some()) {
            ledger.handle_departure(world.now());
        }
        ledger.observe(world.now(), &Pool::Lan(world.hosts[host].config.datacenter.clone()), agent.gossip())?;
        agent.wan().map_or(Ok(()), |wan| ledger.observe(world.now(), &Pool::Wan, wan))
    }
}
