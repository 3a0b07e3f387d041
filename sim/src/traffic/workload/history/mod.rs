//! A workload for key history. Clients write keys, read earlier states, roll back and purge, while an operator changes
//! the history limits and restores archives. The clients also enable history for the keys of other workloads, and
//! roll those keys back.

mod draw;

use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::history::{self, Problem};
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::protocol::Protocol;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::archives::Archives;
use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::history::{HIDDEN_KEY, NARROW_TOKEN, PREFIX};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::world::stats::{Counts, counts};
use draw::Draw;

pub(super) const KIND: Kind = Kind {
    key: "history",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[30, 80]), restores: !rng.one_in(3) }),
    build: |_, settings| {
        let Settings { pause_ms, restores } = read(settings)?;
        let history = History { operator: restores.then(|| Archives::new(8 << 10)), counts: Outcomes::default() };
        Ok(Clients::boxed(history, CLIENTS, (0, pause_ms.max(1).saturating_mul(CLIENTS as u64))))
    },
};

/// The number of clients. The first client is also the operator.
const CLIENTS: usize = 5;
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
        /// Deletions and rollbacks that the history could not have undone.
        refused: "refused deletions",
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
    operator: Option<Archives>,
    counts: Outcomes,
}

fn create_narrow_token() -> Step {
    let keys = [("", "deny"), (PREFIX, "write"), (HIDDEN_KEY, "deny")];
    let rules = keys.map(|(prefix, policy)| format!("key {prefix:?} {{ policy = {policy:?} }}\n")).concat();
    Step::new(acl::Request::Set(NewToken {
        id: NARROW_TOKEN.to_owned(),
        name: "history".to_owned(),
        kind: "client".to_owned(),
        rules: rules + "operator = \"deny\"\n",
    }))
}

impl Traffic for History {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        if let Some(step) = self.operator.as_mut().filter(|_| client == 0).and_then(|it| it.transfer(world, rng, 6)) {
            return Some(step);
        }
        let state = world.record.model.latest();
        // A few requests are enough while the cluster has not formed.
        if state.protocol < Protocol::FLOOR && !rng.one_in(10) {
            return None;
        }
        let is_narrow = world.plan.has_access_control() && rng.one_in(3);
        let mut draw = Draw { rng, state, is_narrow };
        Some(if state.history.prefix_of(PREFIX.as_bytes()).is_none() && draw.rng.one_in(6) {
            Step::new(draw.enable(PREFIX.into()))
        } else if !is_narrow {
            let shared = draw.rng.one_in(4).then(|| draw.about_shared_keys(world.phase() == Phase::Faults));
            Step::new(shared.flatten().unwrap_or_else(|| draw.request()))
        } else if state.acl.token(NARROW_TOKEN).is_none() && draw.rng.one_in(if world.is_primary() { 2 } else { 50 }) {
            create_narrow_token()
        } else {
            Ask::new(draw.request()).with_token(Some(NARROW_TOKEN.to_owned())).into()
        })
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        if let (Request::History(request), Answer::Reply(reply)) = (&call.call.request, &answer) {
            self.counts.count(request, reply);
        }
        if let Answer::Reply(Err(Error::History { problem: Problem::TooLarge, .. })) = &answer {
            self.counts.refused += 1;
        }
        let Some(operator) = &mut self.operator else { return Ok(None) };
        let next = operator.answered(world, turn, call, answer);
        self.counts.restored = operator.restored();
        next
    }
}

impl Workload for History {
    fn name(&self) -> &'static str {
        "history"
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        LATE_EFFECT
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("history", self.counts.named())]
    }
}
