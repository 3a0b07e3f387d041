//! Checks gossip key rotation. Every agent must be able to decrypt every other agent's messages at all times, and
//! keyring commands must report their results accurately.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::keyring::{Request, Ring};
use lictor_core::api::{self, Response};
use lictor_core::gossip::Key;
use lictor_core::id::CallId;
use lictor_core::keyring::{format_key, parse_key};
use lictor_core::time::{Duration, Instant};

use super::{CheckOutcome, Checker};
use crate::event_log;
use crate::event_log::name;
use crate::kernel::{Answer, OpenCall, World};
use crate::require;

/// The maximum delay before a command with an unknown outcome takes effect.
const LATE_EFFECT: Duration = Duration::from_secs(60);

/// Returns an agent's keys, with the primary key first.
pub(crate) fn keys_of(agent: &Agent) -> Vec<Key> {
    agent.gossip().encryption().map_or_else(Vec::new, |encryption| encryption.keyring.keys().to_vec())
}

/// The history of a host's keyring.
#[derive(Debug, Default)]
struct History {
    /// Every version of the keyring, with the time at which it took effect.
    rings: Vec<(Instant, Vec<Key>)>,
    /// The time at which the agent last started.
    started: Instant,
    /// The time of the agent's last step.
    active: Instant,
}

impl History {
    /// Returns the keyring as it was at `time`.
    fn at(&self, time: Instant) -> &[Key] {
        self.rings.iter().rev().find(|(since, _)| *since <= time).map_or(&[], |(_, ring)| ring)
    }

    /// Returns whether the keyring satisfied the predicate at least once between `begin` and now.
    fn was(&self, begin: Instant, predicate: impl Fn(&[Key]) -> bool) -> bool {
        predicate(self.at(begin)) || self.rings.iter().any(|(since, ring)| *since >= begin && predicate(ring))
    }
}

/// A keyring command.
#[derive(Debug)]
struct Command {
    request: Request,
    /// The time at which the command ended. If its outcome is unknown, this is the latest time at which it can take
    /// effect.
    end: Instant,
    /// The names of the agents that have not confirmed the command. These agents may still apply it later.
    unconfirmed: BTreeSet<String>,
}

/// A checker for all keyrings and for the responses to keyring commands.
#[derive(Debug, Default)]
pub(crate) struct Keyrings {
    hosts: BTreeMap<usize, History>,
    commands: BTreeMap<CallId, Command>,
}

impl Keyrings {
    /// Checks that all running agents can still decrypt each other's packets. `changed` is the host whose keyring was
    /// just modified.
    fn check_all(&self, world: &World, changed: usize) -> CheckOutcome {
        let ours = self.hosts[&changed].at(world.now());
        for (other, _) in world.agents().filter(|(other, _)| *other != changed) {
            let Some(theirs) = self.hosts.get(&other).map(|history| history.at(world.now())) else { continue };
            for (one, [sender, receiver]) in [(changed, [ours, theirs]), (other, [theirs, ours])] {
                require!(
                    sender.first().is_none_or(|primary| receiver.contains(primary)),
                    "keyring/primary-key-installed",
                    [Host(one)],
                    "{} encrypts with the key {}, which is not installed on {}; keyrings: {}",
                    name(one),
                    format_key(&sender[0]),
                    name(if one == changed { other } else { changed }),
                    self.show()
                );
            }
        }
        Ok(())
    }

    fn show(&self) -> String {
        let ring = |ring: &[Key]| ring.iter().map(format_key).collect::<Vec<_>>().join(" ");
        let shown =
            self.hosts.iter().map(|(host, history)| format!("{}: {}", name(*host), ring(history.at(Instant::NEVER))));
        shown.collect::<Vec<_>>().join(", ")
    }

    /// Checks that every agent has applied a keyring command, after the command has reported success.
    fn check_done(&self, world: &World, begin: Instant, request: &Request, ring: &Ring) -> CheckOutcome {
        require!(
            ring.nodes == world.host_count(),
            "keyring/done-on-all",
            [],
            "{request:?} reported success after reaching only {} of {} hosts",
            ring.nodes,
            world.host_count()
        );
        for (host, history) in &self.hosts {
            require!(
                history.active >= begin,
                "keyring/done-is-real",
                [Host(*host)],
                "{request:?} reported success, but {} was not running at any time during the request",
                name(*host)
            );
            require!(
                history.was(begin, |keys| is_done(request, keys)),
                "keyring/done-everywhere",
                [Host(*host)],
                "{request:?} reported success, but was not applied on {}",
                name(*host)
            );
        }
        Ok(())
    }

    /// Checks a failed command. Every agent must have rolled it back, unless the command's error names that agent.
    fn check_failed(&self, world: &World, begin: Instant, request: &Request, ring: &Ring) -> CheckOutcome {
        for (host, history) in &self.hosts {
            let name = &world.hosts[*host].config.name;
            let may_be_late =
                |command: &Command| command.end + LATE_EFFECT >= begin && command.unconfirmed.contains(name);
            let is_named = ring.errors.contains_key(name) || self.commands.values().any(may_be_late);
            let [before, after] = [begin, world.now()].map(|time| is_done(request, history.at(time)));
            require!(
                is_named || before || !after,
                "keyring/failure-rolled-back",
                [Host(*host)],
                "{request:?} failed, but was not rolled back on {}, and the error does not mention that host",
                event_log::name(*host)
            );
        }
        Ok(())
    }
}

/// Returns whether a keyring is in the state that `request` asks for.
fn is_done(request: &Request, ring: &[Key]) -> bool {
    let is = |text: &String, key: &Key| parse_key(text).is_ok_and(|wanted| wanted == *key);
    match request {
        Request::List => true,
        Request::Install(key) => ring.iter().any(|known| is(key, known)),
        Request::Use(key) => ring.first().is_some_and(|primary| is(key, primary)),
        Request::Remove(key) => !ring.iter().any(|known| is(key, known)),
    }
}

impl Checker for Keyrings {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.hosts.entry(host).or_default().started = world.now();
        self.handle_step(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(ring) = world.agent(host).map(keys_of) else { return Ok(()) };
        let history = self.hosts.entry(host).or_default();
        history.active = world.now();
        let has_started = history.rings.is_empty();
        if history.rings.last().is_none_or(|(_, known)| *known != ring) {
            history.rings.push((world.now(), ring));
            return if has_started { Ok(()) } else { self.check_all(world, host) };
        }
        Ok(())
    }

    fn handle_call(&mut self, _: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        if let api::Request::Keyring(request) = &call.call.request {
            let command = Command { request: request.clone(), end: Instant::NEVER, unconfirmed: BTreeSet::new() };
            self.commands.insert(id, command);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let api::Request::Keyring(request) = &call.call.request else { return Ok(()) };
        let Answer::Reply(Ok(Response::Keyrings(rings))) = answer else {
            self.commands.entry(id).and_modify(|command| command.end = world.now() + LATE_EFFECT);
            return Ok(());
        };
        let Some(ring) = rings.iter().find(|ring| !ring.wan) else { return Ok(()) };
        self.commands.entry(id).and_modify(|command| command.end = world.now());
        let overlaps = |(other, command): &(&CallId, &Command)| **other != id && command.end >= call.invoked;
        if rings.iter().all(|ring| ring.error().is_none()) {
            // Within a single step, an agent may apply one command and then undo it for another.
            let is_undone = call.invoked == world.now() && self.commands.iter().any(|command| overlaps(&command));
            return if is_undone { Ok(()) } else { self.check_done(world, call.invoked, request, ring) };
        }
        // Skip the rollback check in two cases. A concurrent command or its rollback may have had the same effect. Or
        // an agent may have stopped before it could roll back.
        let may_lead_there =
            |other: &Request| other == request || matches!((other, request), (Request::Use(_), Request::Use(_)));
        let mut others = self.commands.iter().filter(overlaps);
        let is_alone = !others.any(|(_, other)| may_lead_there(&other.request));
        let have_ended = self.hosts.iter().any(|(host, it)| it.started >= call.invoked || world.agent(*host).is_none());
        if is_alone && !have_ended && matches!(request, Request::Use(_) | Request::Remove(_)) {
            self.check_failed(world, call.invoked, request, ring)?;
        }
        let unconfirmed = ring.errors.keys().cloned().collect();
        self.commands.entry(id).and_modify(|command| command.unconfirmed = unconfirmed);
        Ok(())
    }
}
