//! Simulates an operator who restricts remote execution on a busy agent with a reload, and later reverts the change.

use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::config::Exec;
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};

use super::{Executors, Step};
use crate::world::kernel::{Answer, Ask, Phase, World};

/// The pause before a failed reload is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of a restriction. Each time is that of the agent's confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Restricting,
    Restricted(Instant),
    Reverting,
    Reverted(Instant),
}

/// The latest restriction of one agent.
#[derive(Debug)]
pub(super) struct Restriction {
    original: Exec,
    /// Whether the reload disables remote execution. Otherwise it only withdraws all commands.
    disables: bool,
    stage: Stage,
    call: Option<CallId>,
}

impl Executors {
    /// Edits an agent's configuration, and reloads the agent.
    pub(super) fn restrict(&mut self, world: &mut World, host: usize) {
        // A reload would undo those of the workloads that check their own reloads.
        let is_contested = world.plan.has("administrator") || world.plan.has("agent_tokens");
        if is_contested || world.phase() != Phase::Faults || self.was_restricted(host, world.now()) {
            return;
        }

        let exec = &mut world.hosts[host].config.exec;
        let original = exec.clone();
        let disables = !self.rng.one_in(3);
        if disables {
            exec.enabled = false;
        } else {
            exec.commands.defined.clear();
            exec.commands.only_named = true;
        }
        self.restrictions.insert(host, Restriction { original, disables, stage: Stage::Restricting, call: None });
        self.reload(world, host);
    }

    /// Repeats a failed reload, or reverts a restriction that has taken effect.
    pub(super) fn reload(&mut self, world: &mut World, host: usize) {
        let Some(restriction) = self.restrictions.get_mut(&host) else { return };
        if let Stage::Restricted(_) = restriction.stage {
            restriction.stage = Stage::Reverting;
            world.hosts[host].config.exec.clone_from(&restriction.original);
        }

        // A reload would also lift the rate limit of an overload.
        if world.overload.is_none() {
            let settings = Box::new(Reloadable::of(&world.hosts[host].config));
            restriction.call = world.ask(host, Ask::new(Request::Reconfigure(settings)).with_token(None));
        }
        if restriction.call.is_none() {
            self.timers.set(world, RETRY_INTERVAL, Step::Reload(host));
        }
    }

    /// Handles the answer to a call, if that call is a reload.
    pub(super) fn answer_reload(&mut self, world: &mut World, host: usize, id: CallId, answer: &Answer) {
        let Some(restriction) = self.restrictions.get_mut(&host).filter(|it| it.call == Some(id)) else { return };
        restriction.call = None;
        if !matches!(answer, Answer::Reply(Ok(_))) {
            return self.timers.set(world, RETRY_INTERVAL, Step::Reload(host));
        }
        if restriction.stage == Stage::Reverting {
            restriction.stage = Stage::Reverted(world.now());
            return;
        }

        restriction.stage = Stage::Restricted(world.now());
        self.control_counts.restrictions += 1;
        if !world.hosts[host].config.exec.enabled {
            self.expect_termination(world, host, None);
        }
        let length = self.rng.duration(Duration::from_millis(100), Duration::from_secs(2));
        self.timers.set(world, length, Step::Reload(host));
    }

    /// Returns whether a restriction may have applied to an agent at `since` or later.
    pub(super) fn was_restricted(&self, host: usize, since: Instant) -> bool {
        self.restrictions.get(&host).is_some_and(|it| !matches!(it.stage, Stage::Reverted(at) if at < since))
    }

    /// Returns whether an agent may be terminating its commands because of a reload or a shutdown.
    pub(super) fn may_be_stopping(&self, world: &World, host: usize) -> bool {
        world.hosts[host].is_stopping() || self.was_restricted(host, world.now()) && self.restrictions[&host].disables
    }

    /// Returns the most permissive settings that an agent may be using.
    pub(super) fn widest_settings<'a>(&'a self, world: &'a World, host: usize) -> &'a Exec {
        let is_unconfirmed =
            |it: &&Restriction| [Stage::Restricting, Stage::Restricted(world.now())].contains(&it.stage);
        self.restrictions.get(&host).filter(is_unconfirmed).map_or(&world.hosts[host].config.exec, |it| &it.original)
    }
}
