//! A workload for key history. Clients write keys, read earlier states, roll back and purge, while an operator changes
//! the history limits and restores archives. The model in `check::history` checks every reply and its effect on the
//! store.

mod backups;
mod draw;

use std::collections::BTreeMap;

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::history::{self, Problem};
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::history::{HIDDEN_KEY, KeyHistory, NARROW_TOKEN, PREFIX};
use crate::check::store_history::StoreHistory;
use crate::check::{CheckOutcome, Checker};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::stats::{Counts, counts};
use backups::Backups;
use draw::Draw;

pub(super) const KIND: Kind = Kind {
    key: "history",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[30, 80]), restores: !rng.one_in(3) }),
    build: |_, settings| {
        Ok(Box::new(History {
            settings: read(settings)?,
            rng: Rng::seeded(0),
            open: BTreeMap::new(),
            backups: Backups::default(),
            backup_call: None,
            checker: KeyHistory::default(),
            counts: Outcomes::default(),
        }))
    },
};

/// The maximum number of pending calls, which keeps calls from piling up during an outage.
const MAX_OPEN_CALLS: usize = 8;

const TIMEOUT: Duration = Duration::from_secs(3);

/// The time to wait for the store to settle. After this time, neither an abandoned write nor the history's age limit
/// can change the store.
const LATE_EFFECT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
    /// Whether the operator saves and restores archives.
    restores: bool,
}

counts! {
    /// Counts of the replies that the model has checked, and of the operator's restores.
    Outcomes {
        /// Requests that listed versions.
        listed: "listings",
        /// Reads at a past index, and diffs.
        read: "past reads",
        /// Requests for an index that the key history does not cover.
        uncovered: "not covered",
        /// Rollbacks that were applied.
        rolled_back: "rollbacks",
        /// Rollbacks whose condition failed.
        conflicts: "conflicts",
        /// Purges that were applied.
        purged: "purges",
        /// Archives that were restored.
        restored: "restores",
    }
}

impl Outcomes {
    fn count(&mut self, request: &history::Request, reply: &Reply) {
        match reply {
            Ok(Response::History(read)) => match read.value {
                history::Answer::Versions { .. } => self.listed += 1,
                history::Answer::Entries { .. } | history::Answer::Diff { .. } => self.read += 1,
                history::Answer::Rollback { is_applied: true, .. } => self.rolled_back += 1,
                history::Answer::Rollback { .. } => self.conflicts += 1,
                _ => {}
            },
            Ok(Response::Done(true)) if matches!(request, history::Request::Purge { .. }) => self.purged += 1,
            Err(Error::History { problem: Problem::NotCovered, .. }) => self.uncovered += 1,
            _ => {}
        }
    }
}

#[derive(Debug)]
struct History {
    settings: Settings,
    rng: Rng,
    /// The clients' pending calls. Each value is the commit index when the call was sent.
    open: BTreeMap<CallId, Index>,
    backups: Backups,
    backup_call: Option<CallId>,
    checker: KeyHistory,
    counts: Outcomes,
}

impl History {
    /// Generates the next client call. This may be a setup call that enables key history or creates the restricted
    /// token, if that has not been done yet.
    fn draw(&mut self, world: &World) -> Ask {
        let store = world.leader().and_then(|host| world.agent(host)).map(|agent| agent.store());
        let current = store.map_or(world.record.model.applied(), |store| store.visible_index());
        let is_narrow = world.plan.has_access_control() && self.rng.one_in(3);
        let lacks_history = store.is_some() && !self.checker.is_enabled() && self.rng.one_in(6);
        let mut draw = Draw { rng: &mut self.rng, current, is_narrow };
        if lacks_history {
            Ask::new(draw.enable())
        } else if !is_narrow {
            Ask::new(draw.request())
        } else if store.is_some_and(|store| store.tokens().all(|token| token.id != NARROW_TOKEN)) {
            let rules = format!(r#"key "{PREFIX}" {{ policy = "write" }} key "{HIDDEN_KEY}" {{ policy = "deny" }}"#);
            let (id, name, kind) = (NARROW_TOKEN.to_owned(), "history".to_owned(), "client".to_owned());
            Ask::new(acl::Request::Set(NewToken { id, name, kind, rules }))
        } else {
            Ask::new(draw.request()).with_token(Some(NARROW_TOKEN.to_owned()))
        }
    }

    fn any_host(&mut self, world: &World) -> usize {
        self.rng.below(world.host_count() as u64) as usize
    }

    fn operate(&mut self, world: &mut World) {
        if self.settings.restores && !self.backups.is_busy() && self.rng.one_in(30) {
            self.backups.start(&mut self.rng, &mut self.checker);
        }
        if let Some(request) = self.backups.request().filter(|_| self.backup_call.is_none()) {
            let host = self.any_host(world);
            self.backup_call = world.ask(host, Ask::new(request).within(TIMEOUT));
        }
    }
}

impl Workload for History {
    fn name(&self) -> &'static str {
        "history"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(StoreHistory)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.record.keep_commands();
        self.rng = world.rng("history", 0);
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        // Zero-length pauses produce bursts of calls.
        let pause = if self.rng.one_in(4) { 0 } else { self.rng.between(1, self.settings.pause_ms.max(1)) };
        world.set_timer(Duration::from_millis(pause), 0);
        self.operate(world);
        if self.open.len() < MAX_OPEN_CALLS {
            let (host, ask, committed) = (self.any_host(world), self.draw(world), world.record.model.applied());
            self.open.extend(world.ask(host, ask.within(TIMEOUT)).map(|id| (id, committed)));
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let reply = match &answer {
            Answer::Reply(reply) => Some(reply),
            _ => None,
        };
        if self.backup_call.take_if(|open| *open == id).is_some() {
            self.counts.restored += u64::from(self.backups.advance(reply.and_then(|reply| reply.as_ref().ok())));
        }
        let (Some(committed), Some(reply)) = (self.open.remove(&id), reply) else { return Ok(()) };
        match &call.call.request {
            Request::History(request) => {
                self.counts.count(request, reply);
                self.checker.judge(world, &call, request, reply)?;
            }
            Request::Kv(_) if matches!(reply, Ok(Response::Done(true))) => StoreHistory::acknowledge(world, committed),
            _ => {}
        }
        Ok(())
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        LATE_EFFECT
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.checker.check_pruned(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("history", self.counts.named())]
    }
}
