//! A workload that exercises the whole API. Each user has its own node, services, checks, sessions, prepared queries
//! and keys. A user sends one request at a time to a random agent, and remembers the replies. Each reply must therefore
//! match a simple model, whatever faults the cluster suffers. At the end, every server must have all of each user's
//! data.

mod belongings;
mod indexes;
mod requests;
mod user;

use std::collections::BTreeMap;

use lictor_core::api::{Call, Consistency, ReadOptions, Request, Response, catalog};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::session::DRIFT_PERCENT;
use crate::event_log::name;
use crate::kernel::history::Outcome;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::rest;
use crate::stats::{Counts, counts};
use crate::{require, violation};
use user::User;

/// Maximum number of pending blocking queries per user.
const MAX_WATCHES: usize = 4;

/// The registry entry of the `users` workload.
pub(super) const KIND: Kind = Kind {
    key: "users",
    draw: |rng, _| json(&UsersPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Users::new(read(settings)?))),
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
        /// Blocking queries that returned before their wait time ended.
        woken: "woken",
    }
}

/// The workload: all users and their pending requests.
#[derive(Debug)]
pub struct Users {
    plan: UsersPlan,
    rng: Rng,
    users: Vec<User>,
    /// Pending requests, each with its user's number.
    open: BTreeMap<CallId, usize>,
    /// The pending blocking queries, as `(user number, generation, request)`. The generation is the one that the user
    /// had when it sent the query.
    watches: BTreeMap<CallId, (usize, u32, Request)>,
    http: rest::Client,
    requests: Requests,
}

impl Users {
    fn new(plan: UsersPlan) -> Self {
        let users = (0..plan.users).map(|number| User::new(number, 0)).collect();
        Self {
            plan,
            rng: Rng::seeded(0),
            users,
            open: BTreeMap::new(),
            watches: BTreeMap::new(),
            http: rest::Client::default(),
            requests: Requests::default(),
        }
    }

    /// Sends a blocking query that repeats the user's last read.
    fn watch(&mut self, world: &mut World, user: usize, request: &Request, response: &mut Response) -> CheckOutcome {
        let watches = self.watches.values().filter(|(watcher, ..)| *watcher == user).count();
        let Some(meta) = response.meta_mut().filter(|_| watches < MAX_WATCHES) else { return Ok(()) };
        let mut request = request.clone();
        let never_blocks = matches!(request, Request::Catalog(catalog::Request::At { .. }));
        let Some(read) = request.read_options_mut().filter(|_| !never_blocks) else { return Ok(()) };
        let wait = Duration::from_millis(self.rng.between(500, 20_000));
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Stale, Consistency::Stale]);
        *read = ReadOptions { consistency, index: meta.index, wait: Some(wait) };
        let host = self.rng.below(world.host_count() as u64) as usize;
        if let Some(id) = self.http.ask(world, host, user, Ask::new(request.clone()).within(wait * 2))? {
            self.watches.insert(id, (user, self.users[user].generation(), request));
        }
        Ok(())
    }

    /// Checks the reply to a blocking query. The reply may show the user's data at any point since the query was sent.
    fn wake(&mut self, world: &World, call: &OpenCall, answer: &Answer, watch: (usize, u32, Request)) -> CheckOutcome {
        let (user, generation, mut request) = watch;
        let Answer::Reply(Ok(response)) = answer else { return Ok(()) };
        let Some(read) = request.read_options_mut().filter(|_| self.users[user].generation() == generation) else {
            return Ok(());
        };
        let took = world.now().since(call.invoked);
        let is_early = read.wait.is_some_and(|wait| took < wait * (100 - DRIFT_PERCENT) / 100);
        if let Some(meta) = response.clone().meta_mut().filter(|_| is_early) {
            require!(
                meta.index > read.index,
                "api/no-spurious-wake-up",
                [Host(call.host)],
                "spurious wake-up: {request:?} returned after {took:?} with index {}, which is not greater than the \
                 requested index",
                meta.index
            );
            self.requests.woken += 1;
        }
        *read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        self.users[user].check_stale_read(&request, &Ok(response.clone()))
    }

    fn pause(&mut self, world: &mut World, user: usize) {
        let (low, high) = self.plan.pause_ms;
        let pause = self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1));
        world.set_timer(pause, user as u64);
    }
}

impl Workload for Users {
    fn name(&self) -> &'static str {
        "user"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("users", 0);
        self.http = rest::Client::new(world, self.users.len());
        (0..self.users.len()).for_each(|user| self.pause(world, user));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, user: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        let user = user as usize;
        let host = self.rng.below(world.host_count() as u64) as usize;
        let request = self.users[user].next_request(&mut self.rng);
        let (low, high) = self.plan.timeout_ms;
        let timeout = self.rng.duration(Duration::from_millis(low), Duration::from_millis(high + 1));
        let sent = request.map(|request| self.http.ask(world, host, user, Ask::new(request).within(timeout)));
        match sent.transpose()?.flatten() {
            Some(id) => {
                self.requests.asked += 1;
                self.open.insert(id, user);
            }
            None => {
                self.users[user].handle_not_sent();
                self.pause(world, user);
            }
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.http.check(id, &call, &answer)?;
        if let Some(watch) = self.watches.remove(&id) {
            return self.wake(world, &call, &answer, watch);
        }
        let Some(number) = self.open.remove(&id) else { return Ok(()) };
        let user = &mut self.users[number];
        match answer.outcome() {
            Outcome::Answer(response) => {
                self.requests.told += 1;
                let mut reply = Ok(response);
                let request = user.handle_reply(&reply)?;
                reply.iter_mut().try_for_each(|response| self.watch(world, number, &request, response))?;
            }
            Outcome::Refused(error) => {
                self.requests.refused += 1;
                user.handle_reply(&Err(error))?;
            }
            Outcome::Unknown(_) => {
                self.requests.unknown += 1;
                user.handle_unknown_outcome();
            }
        }
        self.pause(world, number);
        Ok(())
    }

    /// Checks that every server has all of the users' data.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for user in &mut self.users {
            for request in user.all_reads() {
                for (host, target) in world.servers() {
                    let token = target.config.acl.master_token.clone();
                    let call = Call { token, ..Call::new(request.clone()) };
                    let reply =
                        target.view.as_ref().and_then(|view| view.answer(target.clock.local(world.now()), &call));
                    // A view cannot execute prepared queries, because that needs random numbers.
                    let Some(reply) = reply else { continue };
                    user.has(&request, &reply)
                        .map_err(|why| violation!("api/converges", [Host(host)], "{}: {why}", name(host)))?;
                }
            }
        }
        require!(self.open.is_empty(), "api/calls-end", [], "{} user requests were never answered", self.open.len());
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + Duration::from_millis(self.plan.timeout_ms.1)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("users", [self.requests.named(), vec![("over HTTP", self.http.responses)]].concat())]
    }
}
