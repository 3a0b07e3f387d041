//! A workload that exercises the whole API: nodes, services, checks, sessions, prepared queries, keys and transactions.
//! The users share their objects with each other and with the other workloads.

mod requests;

use lictor_core::api::{Consistency, ReadOptions, Request, catalog};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload, json, read, records};
use crate::check::replies::validity::flaws;
use crate::world::kernel::history::Outcome;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use requests::Draw;

/// The number of clients per user that only send blocking queries.
const WATCHERS: usize = 3;

/// The registry entry of the `users` workload.
pub(super) const KIND: Kind = Kind {
    key: "users",
    draw: |rng, _| json(&UsersPlan::draw(rng)),
    build: |_, settings| {
        let plan: UsersPlan = read(settings)?;
        let users = Users { plan: plan.clone(), requests: Requests::default() };
        Ok(Clients::boxed(users, plan.users * (1 + WATCHERS), plan.pause_ms))
    },
};

/// Settings of the `users` workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UsersPlan {
    /// Number of users.
    pub users: usize,
    /// Minimum and maximum pause between a user's requests.
    pub pause_ms: (u64, u64),
    /// Minimum and maximum timeout of a request.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: (u64, u64),
}

impl UsersPlan {
    fn draw(rng: &mut Rng) -> Self {
        let (pause, timeout) = (*rng.pick(&[20, 100, 500]), *rng.pick(&[1_000, 5_000, 20_000]));
        Self { users: rng.between(1, 4) as usize, pause_ms: (pause / 4, pause), timeout_ms: (timeout / 2, timeout) }
    }
}

counts! {
    /// Counts of the users' requests.
    Requests {
        /// Requests that were sent.
        asked: "requests",
        /// Requests that were answered.
        told: "answered",
        /// Requests that were rejected without any effect.
        refused: "refused",
        /// Requests with an unknown outcome.
        unknown: "unknown",
        /// Blocking queries that returned a newer index.
        woken: "woken",
    }
}

/// The users, and the clients that watch their objects.
#[derive(Debug)]
pub struct Users {
    plan: UsersPlan,
    requests: Requests,
}

impl Traffic for Users {
    fn next(&mut self, world: &mut World, Turn { rng, client, host }: Turn<'_>) -> Option<Step> {
        self.requests.asked += 1;
        let timeout = Duration::from_millis(rng.between(self.plan.timeout_ms.0, self.plan.timeout_ms.1));
        let mut draw = Draw::new(rng, world);
        let request = if client < self.plan.users { draw.request() } else { draw.read(false) };
        let is_invalid = flaws(&request, &world.hosts[host].config.limits).is_some_and(|flaws| !flaws.is_empty());
        let step = Step::from(Ask::new(request).within(timeout));
        Some(if is_invalid { step.direct() } else { step })
    }

    /// Repeats a watcher's read as a blocking query.
    fn answered(
        &mut self,
        _: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let outcome = answer.outcome();
        self.requests.refused += u64::from(matches!(outcome, Outcome::Refused(_)));
        self.requests.unknown += u64::from(matches!(outcome, Outcome::Unknown(_)));
        let Outcome::Answer(mut response) = outcome else { return Ok(None) };
        self.requests.told += 1;
        let mut request = call.call.request;
        if turn.client < self.plan.users || matches!(request, Request::Catalog(catalog::Request::At { .. })) {
            return Ok(None);
        }
        let Some((read, meta)) = request.read_options_mut().zip(response.meta_mut()) else { return Ok(None) };
        if read.index > Index(0) {
            self.requests.woken += u64::from(meta.index > read.index);
            return Ok(None);
        }
        let wait = Some(Duration::from_millis(turn.rng.between(500, 10_000)));
        let consistency = *turn.rng.pick(&[Consistency::Default, Consistency::Stale, Consistency::Stale]);
        *read = ReadOptions { consistency, index: meta.index, wait };
        Ok(Some(Step::new(request)))
    }
}

impl Workload for Users {
    fn name(&self) -> &'static str {
        "user"
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        records::SESSIONS_END_WITHIN
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("users", self.requests.named())]
    }
}
