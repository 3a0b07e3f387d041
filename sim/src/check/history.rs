//! Checks key history against the reference model: reads, the permissions of a restricted token, timestamps and the age
//! limit. [`super::replies`] checks the replies to rollbacks, purges and other writes.

use lictor_core::api::history::{self, Scope};
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::config::DownPolicy;
use lictor_core::id::{CallId, Index};
use lictor_core::store::Command;
use lictor_core::store::history::Command::{Age, Enable};
use lictor_core::time::{Duration, Instant};
use lictor_model::history::Content;
use lictor_model::{State, Step};

use super::replies::{is_modeled, learn};
use super::window::sees_everything;
use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The prefix that [`NARROW_TOKEN`] may write.
pub(crate) const PREFIX: &str = "hist/";
/// The secret of a token that may write the keys under [`PREFIX`] except [`HIDDEN_KEY`], and read nothing else.
pub(crate) const NARROW_TOKEN: &str = "history-writer";
/// The key that [`NARROW_TOKEN`] is not allowed to read.
pub(crate) const HIDDEN_KEY: &str = "hist/b/hidden";
/// The time within which a fault-free cluster discards a version that exceeds the age limit.
const TIME_TO_PRUNE: Duration = Duration::from_secs(4);

/// The checker for key history.
#[derive(Debug)]
pub(crate) struct KeyHistory;

/// Checks that a request with [`NARROW_TOKEN`] is denied exactly if it needs a permission that the token lacks.
fn check_permission(world: &World, call: &OpenCall, request: &history::Request, reply: &Reply) -> CheckOutcome {
    use history::Request::{Disable, Enable, Purge, Rollback};
    let is_forbidden = match request {
        Enable { .. } | Disable { .. } => true,
        Rollback { scope, .. } | Purge { scope, .. } => scope.contains(HIDDEN_KEY.as_bytes()),
        _ => request.scope() == Some(&Scope::Key(HIDDEN_KEY.into())),
    };
    let is_denied = match reply {
        Ok(_) | Err(Error::History { .. }) => false,
        Err(Error::Lacks { .. }) => true,
        Err(_) => return Ok(()),
    };
    // The down policy decides about a token that no server could resolve.
    let may_be_unresolved = world.may_miss_primary_since(call.invoked) || !world.is_calm_since(call.invoked);
    let allows = world.hosts[call.host].config.acl.when_down == DownPolicy::Allow;
    require!(
        is_denied == is_forbidden || exempts("history/authorized", (is_denied || allows) && may_be_unresolved),
        "history/authorized",
        [],
        "a restricted token wrongly got the reply {reply:?}"
    );
    Ok(())
}

fn check_read(world: &mut World, call: &OpenCall, request: &history::Request, reply: &Reply) -> CheckOutcome {
    let Some(content) = Content::of(reply) else { return Ok(()) };
    let sees_all = sees_everything(world, call);
    let may_read = |key: &[u8]| sees_all || key.starts_with(PREFIX.as_bytes()) && key != HIDDEN_KEY.as_bytes();
    let expected = |state: &State| state.history_reader(&may_read).reply(request, sees_all);
    let model = &world.record.model;
    // A successful read names the index of its state.
    let index = if let Ok(Response::History(read)) = reply { Some(read.meta.index) } else { None };
    let high = index.map_or(model.applied(), |index| model.log_index(index));
    let states = model.states(call.low(), high).rev();
    let mut states = states.take_while(|state| index.is_none_or(|index| index == state.index().max(Index(1))));
    let found = states.find(|state| expected(state).as_ref() == Some(&content)).map(|state| state.applied);
    drop(states);
    // The down policy `allow` replaces a token's permissions with access to all keys, but not to accessors.
    let is_unrestricted =
        |state: &State| state.history_reader(&|_| true).reply(request, false).as_ref() == Some(&content);
    let allows = world.hosts[call.host].config.acl.when_down == DownPolicy::Allow;
    let follows_down_policy = || allows && model.states(call.low(), high).any(|state| is_unrestricted(state));
    require!(
        found.is_some()
            || exempts("history/matches-model", world.may_miss_primary_since(call.invoked) && follows_down_policy()),
        "history/matches-model",
        [],
        "a history read matches no state that existed during the call\n    found: {content:?}\n    expected at index \
         {high}: {:?}",
        expected(model.at(high))
    );
    learn(world, call, index.and(found).unwrap_or_default());
    Ok(())
}

fn records_versions(step: &Step) -> bool {
    !step.effect.is_restore && step.effect.keys.iter().any(|key| step.state.history.prefix_of(key).is_some())
}

/// Checks that every change to a key with history has a timestamp.
fn check_stamps(world: &World) -> CheckOutcome {
    let model = &world.record.model;
    for step in model.steps(Index(0), model.applied()).iter().filter(|step| records_versions(step)) {
        let index = step.state.applied;
        // A restore can enable history for writes that are already in the log.
        let is_recent = |restore: &Index| {
            *restore < index && world.record.committed_at(index) < world.record.committed_at(*restore) + TIME_TO_PRUNE
        };
        require!(
            step.stamp.time.is_some() || exempts("history/stamped", model.restores().iter().any(is_recent)),
            "history/stamped",
            [Entry(index)],
            "log entry {index} changed a key with history, but has no timestamp"
        );
    }
    Ok(())
}

/// Checks that the age limit discards no change before that much real time has passed, whatever the wall clocks show.
fn check_not_early(world: &World) -> CheckOutcome {
    let model = &world.record.model;
    for pair in model.steps(Index(0), model.applied()).windows(2) {
        let [before, after] = [&pair[0].state, &pair[1].state];
        let is_pruning = matches!(&pair[1].command, Some(Command::History(it)) if matches!(**it, Age { .. }));
        if !is_pruning || exempts("history/never-early", after.is_incomplete) {
            continue;
        }
        let pruned = after.history.prefixes().filter(|it| before.history.retention(it) != after.history.retention(it));
        // The changes in a restored image may come from another log.
        let is_own = |newest| !exempts("history/never-early", newest <= after.restored_at);
        for (max_age, newest) in pruned.filter_map(|it| after.history.retention(it)).filter(|it| is_own(it.1)) {
            let written = Index(after.applied.0 - (after.index().0 - newest.0));
            let age = world.record.committed_at(after.applied).since(world.record.committed_at(written));
            require!(
                age >= max_age,
                "history/never-early",
                [Entry(written), Entry(after.applied)],
                "the change at index {newest} was discarded after only {age:?} of its {max_age:?}"
            );
        }
    }
    Ok(())
}

/// Checks that no change has been retained for much longer than its age limit while the cluster was free of faults.
fn check_pruned(world: &World) -> CheckOutcome {
    let (model, now) = (&world.record.model, world.now());
    let oldest_changes = model.latest().history.oldest_changes();
    for (max_age, oldest) in oldest_changes.filter(|_| !exempts("history/pruned", model.latest().is_incomplete)) {
        let start = model.steps(Index(0), model.applied()).iter().rfind(|step| match &step.command {
            Some(Command::History(command)) if matches!(**command, Enable { .. }) => true,
            Some(Command::Upgrade { .. }) => true,
            _ => step.effect.is_restore || step.state.index() <= oldest,
        });
        let age = now.since(start.map_or(Instant::ZERO, |step| world.record.committed_at(step.state.applied)));
        // The limit allows for the drift margin, a slow clock and the interval between two readings.
        let limit = max_age * 115 / 100 + TIME_TO_PRUNE;
        require!(
            age <= limit || exempts("history/pruned", !world.is_calm_since(now - limit)),
            "history/pruned",
            [],
            "the change at index {oldest} has an age limit of {max_age:?}, but is still retained after {age:?}"
        );
    }
    Ok(())
}

impl Checker for KeyHistory {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (Request::History(request), Answer::Reply(reply)) = (&call.call.request, answer) else { return Ok(()) };
        let is_narrow =
            !call.is_hostile && world.directed.is_none() && call.call.token.as_deref() == Some(NARROW_TOKEN);
        if is_narrow {
            check_permission(world, call, request, reply)?;
        }
        let is_read = call.call.request.read_options().is_some();
        if is_read && (is_narrow || sees_everything(world, call)) && is_modeled(world, call, "history/matches-model") {
            check_read(world, call, request, reply)?;
        }
        Ok(())
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        check_stamps(world)?;
        check_not_early(world)?;
        check_pruned(world)
    }
}
