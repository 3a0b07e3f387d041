//! Checks the raw batches of a change stream. The client under test uses the management token, and resumes the stream
//! from arbitrary positions.

use std::collections::BTreeSet;

use lictor_core::api::changes::{Batch, Event, EventKind, Position};
use lictor_core::api::{Consistency, Read, Request, Response};
use lictor_core::id::Index;
use lictor_core::rare::Choice;
use lictor_core::store::{Command, history, kv};
use lictor_core::time::{Duration, Instant};
use lictor_model::{State, Step};

use super::{Rows, Selectors, everything};
use crate::check::CheckOutcome;
use crate::check::window::Window;
use crate::require;
use crate::world::kernel::{OpenCall, World};
use crate::world::tally::exempts;

/// The number of events per batch that are checked individually. The client's state is compared with the store after
/// each of the first `COMPARED_EVENTS` events, and always at the end of the batch.
const COMPARED_EVENTS: usize = 4;

/// How a client chose the position from which it resumes the change stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Resumed {
    /// The client resumes where its last batch ended, with the same selectors.
    #[default]
    Unchanged,
    /// The client resumes from the last batch's position, but now selects different keys or services.
    WithOtherSelectors,
    /// The client resumes from an arbitrary index. The checker assumes that the client already has the store's state at
    /// that index.
    Elsewhere,
}

/// The checker for the batches of one client.
#[derive(Debug, Default)]
pub(crate) struct Batches {
    held: Rows,
    /// The digests of the histories that the servers have named. Each election changes the digest.
    histories: BTreeSet<u64>,
    /// The index that the client had before the current multi-part update began. This is 0 if the update replaces the
    /// whole state, and `None` if no multi-part update is in progress.
    partial: Option<Index>,
    /// The host that served the last read, and the read's start time. The host's change journal is guaranteed to record
    /// all changes after that read.
    ///
    /// This field is `None` if there is no such guarantee: either the host may have forwarded the read, or the client
    /// was still behind after the read.
    journal: Option<(usize, Instant)>,
}

impl Rows {
    fn apply(&mut self, event: &Event) {
        let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
        if matches!(event.kind, EventKind::State | EventKind::Reset(_)) {
            *self = Self::default();
        }
        event.entries.iter().for_each(|entry| self.add_entry(entry));
        for key in &event.deleted {
            self.keys.remove(&text(key));
        }
        for change in &event.services {
            self.instances.retain(|(name, node, id), _| {
                *name != change.name || !change.is_complete && !change.removed.contains(&(node.clone(), id.clone()))
            });
            change.instances.iter().for_each(|instance| self.add_instance(&change.name, instance));
        }
    }
}

/// Extracts the three digests from a position's cursor. They identify the selectors, the permissions and the history,
/// in that order.
fn digests(position: &Position) -> Option<[u64; 3]> {
    let cursor = position.to_string();
    let digests: Vec<u64> = cursor.split('-').skip(1).filter_map(|hex| u64::from_str_radix(hex, 16).ok()).collect();
    digests.try_into().ok()
}

/// Returns the digest of a position's history, if the position has one.
fn history_of(position: &Position) -> Option<u64> {
    digests(position).map(|digests| digests[2]).filter(|digest| *digest != 0)
}

/// Returns why the server should have reset a change stream, or `None` if no reset is required. `sent` is the position
/// that the client sent, and `next` is the position that the server returned. `is_foreign` says whether `sent` counts
/// as a position of another history.
fn required_reset(state: &State, sent: &Position, next: &Position, is_foreign: bool) -> Option<&'static str> {
    let pair = digests(sent).zip(digests(next));
    let differs = |part: usize| pair.is_some_and(|(old, new)| old[part] != new[part]);
    let causes = [
        (differs(0), "selectors"),
        (is_foreign || sent.index() == Index(0) || sent.index() > next.index(), "unknown-index"),
        (sent.index() < state.restored_at, "restored"),
        (differs(1), "permissions"),
    ];
    causes.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// Returns whether a stream may merge an entry, because the entry is a purge or may change many keys.
fn may_be_merged(step: &Step) -> bool {
    match &step.command {
        Some(Command::Kv(kv::Command::Put { .. } | kv::Command::Delete { .. })) => false,
        Some(Command::History(_) | Command::Txn(_)) => true,
        _ => !step.effect.keys.is_empty(),
    }
}

/// Checks that an event has no overwritten value that was purged in one of the `later` entries.
fn check_purges(event: &Event, later: &[Step]) -> CheckOutcome {
    for step in later {
        if let Some(Command::History(command)) = &step.command
            && let history::Command::Purge { scope, .. } = &**command
            && step.effect.reply == Some(Ok(Response::Done(true)))
        {
            let purged =
                event.entries.iter().find(|it| scope.contains(&it.key) && step.state.keys.get(&it.key) != Some(*it));
            require!(
                purged.is_none(),
                "changes/purged-is-gone",
                [Entry(step.state.applied)],
                "a stream returned {purged:?}, which had been purged"
            );
        }
    }
    Ok(())
}

impl Batches {
    /// Checks the reply to a read that does not block.
    pub(crate) fn check(
        &mut self,
        world: &World,

        call: &OpenCall,
        (selectors, resumed): (&Selectors, Resumed),
        read: &Read<Box<Batch>>,
    ) -> CheckOutcome {
        let Request::Changes(request) = &call.call.request else { return Ok(()) };
        let (batch, sent, end) = (&*read.value, request.position.as_ref(), read.value.position.index());
        let model = &world.record.model;
        let state_at = |index: u64| Rows::of_model(model.at(model.log_index(Index(index))), selectors, &everything());
        let oldest = Window::of(world, call).states().last().map_or(Index(0), |state| state.applied);
        let reached = oldest.max(model.log_index(end));
        let mut since = sent.map_or(Index(0), Position::index);
        if resumed == Resumed::Elsewhere {
            (self.held, self.partial) = (state_at(since.0), None);
        }
        self.check_start(world, (sent, resumed), batch)?;
        self.histories.extend(history_of(&batch.position));

        // A server forwards a stale read if the position is ahead of its store.
        let is_local = request.read.consistency == Consistency::Stale
            && world.agent(call.host).is_some()
            && world.hosts[call.host].config.server
            && (sent.is_none() || world.leader() == Some(call.host));
        let journal =
            self.journal.filter(|(host, at)| *host == call.host && world.now() < *at + Duration::from_secs(3));
        let has_journal = journal.is_some() && is_local && resumed == Resumed::Unchanged;
        let may_have_lost_journal = || journal.is_some_and(|(_, at)| !world.is_calm_since(at));
        self.journal = (is_local && end >= model.latest().visible_index()).then_some((call.host, call.invoked));

        for (number, event) in batch.events.iter().enumerate() {
            let (index, is_compared) = (event.index, number < COMPARED_EVENTS);
            let is_incremental = matches!(event.kind, EventKind::Change | EventKind::Merged);
            let is_new = index > since && event.rows() > 0 && event.entries.iter().all(|it| it.modify_index > since);
            require!(
                index <= end && (!is_incremental || is_new) && (number == 0 || event.kind == EventKind::Change),
                "changes/only-new-data",
                [Entry(index)],
                "a batch that ends at index {end} has this event for a client at index {since}: {event:?}"
            );
            require!(
                event.kind != EventKind::Change || !is_compared || self.held == state_at(index.0 - 1),
                "changes/no-silent-gap",
                [Entry(index)],
                "a stream skipped a write between the indexes {since} and {index} without marking the event as merged"
            );
            check_purges(event, model.steps(model.log_index(index), reached))?;
            let skipped = model.steps(model.log_index(since), model.log_index(index));
            require!(
                event.kind != EventKind::Merged
                    || !has_journal
                    || skipped.iter().any(may_be_merged)
                    || exempts("changes/no-needless-merge", may_have_lost_journal()),
                "changes/no-needless-merge",
                [Host(call.host), Entry(index)],
                "a stream merged the changes between the indexes {since} and {index}, although its server has a \
                 journal of these changes"
            );
            // A rare choice makes a batch so small that three keys or one service can fill it.
            let bytes: usize = event.entries.iter().map(|it| it.key.len() + it.value.len()).sum();
            let may_be_full = bytes >= 512 << 10
                || world.may_have_chosen(Choice::SmallBatch)
                    && (event.rows() >= 3 || bytes >= 100 || !event.services.is_empty());
            require!(
                !event.has_more || may_be_full,
                "changes/no-needless-split",
                [Entry(index)],
                "an update continues in another part, although this event is not full: {event:?}"
            );
            let base = match event.kind {
                EventKind::Part => self.partial,
                _ => Some(if is_incremental { since } else { Index(0) }),
            };
            self.partial = base.filter(|_| event.has_more);
            self.held.apply(event);
            if is_compared && !event.has_more && index < end {
                self.check_state(index, &state_at(index.0))?;
            }
            since = index;
        }
        require!(
            read.meta.index == end,
            "changes/index-order",
            [Entry(end)],
            "a batch that ends at index {end} was returned with the index {}",
            read.meta.index
        );
        if self.partial.is_none() { self.check_state(end, &state_at(end.0)) } else { Ok(()) }
    }

    fn check_state(&self, index: Index, expected: &Rows) -> CheckOutcome {
        require!(
            self.held == *expected,
            "changes/state-existed",
            [Entry(index)],
            "a resumed stream produced a state that the store did not have at index {index}: {}",
            self.held.difference(expected)
        );
        Ok(())
    }

    /// Checks the first event of a batch. The server may send a full state only for a documented reason, and the event
    /// must report that reason.
    fn check_start(&self, world: &World, (sent, resumed): (Option<&Position>, Resumed), batch: &Batch) -> CheckOutcome {
        let found = match batch.events.first().map(|event| event.kind) {
            Some(EventKind::State) => "state",
            Some(EventKind::Reset(reason)) => reason.as_str(),
            Some(EventKind::Part) => "part",
            _ => "changes",
        };
        let state = Window::local(world, world.now()).state_at(batch.position.index());
        // An earlier digest of this cluster stays valid, unless the log has been replaced or the client has moved its
        // index beyond that digest's epoch. If the server wrongly continues, the client's state shows it.
        let earlier = sent.and_then(history_of).filter(|digest| Some(*digest) != history_of(&batch.position));
        let is_foreign = earlier.is_some_and(|digest| !self.histories.contains(&digest) || found == "unknown-index");
        let expected = sent.map_or(Some("state"), |sent| required_reset(&state, sent, &batch.position, is_foreign));
        let is_right = match (expected, found) {
            (Some("selectors"), _) if resumed == Resumed::Unchanged => false,
            (Some(expected), _) => found == expected,
            (None, "expired") => {
                let oldest = self.partial.filter(|base| *base > Index(0)).or(sent.map(Position::index));
                oldest < Some(state.floor)
            }
            // Without a digest, the server assumes that any change to the token has changed its rules.
            (None, "permissions") => world.hosts[0].config.acl.is_on() && sent.and_then(digests).is_none(),
            (None, _) => found == if self.partial.is_some() { "part" } else { "changes" },
        };
        require!(
            is_right,
            "changes/reset-reason",
            [Entry(batch.position.index())],
            "a read from the position {sent:?} returned `{found}` and the position {}, but {}",
            batch.position,
            expected.map_or_else(|| "it needed no reset".to_owned(), |reason| format!("`{reason}` was expected"))
        );
        Ok(())
    }
}
