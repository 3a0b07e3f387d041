//! Users of the whole API. Each has a node, services, checks, sessions, prepared queries and keys of its own, asks one thing
//! after the other, of any agent, and remembers what it was told. So each reply must be the one that a
//! simple model gives, whatever happens to the cluster; and in the end every server has all that they have.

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

/// Most blocked queries of one user.
const MOST_WATCHES: usize = 4;

/// Kind of this workload.
pub(super) const KIND: Kind = Kind {
    key: "users",
    draw: |rng, _| json(&UsersPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Users::new(read(settings)?))),
};

/// Users of the whole API.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UsersPlan {
    /// Number of users.
    pub users: usize,
    /// Range of the pause between two requests of a user.
    pub pause_ms: (u64, u64),
    /// Range of the timeout.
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
    /// Requests of the users.
    Requests {
        /// Requests.
        asked: "requests",
        /// Requests that were answered.
        told: "answered",
        /// Requests with which nothing was done.
        refused: "refused",
        /// Requests with an unknown outcome.
        unknown: "unknown",
        /// Blocked queries that were answered early.
        woken: "woken",
    }
}

/// All users.
#[derive(Debug)]
pub struct Users {
    plan: UsersPlan,
    rng: Rng,
    users: Vec<User>,
    /// Open requests with their users.
    open: BTreeMap<CallId, usize>,
    /// Blocked queries, each with its user, and the life in which it was asked.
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

    /// Has a user ask again for what it has just read, once that has changed.
    fn watch(&mut self, world: &mut World, user: usize, request: &Request, response: &mut Response) -> CheckOutcome {
        let watches = self.watches.values().filter(|(watcher, ..)| *watcher == user).count();
        let Some(meta) = response.meta_mut().filter(|_| watches < MOST_WATCHES) else { return Ok(()) };
        let mut request = request.clone();
        let never_blocks = matches!(request, Request::Catalog(catalog::Request::At { .. }));
        let Some(read) = request.read_options_mut().filter(|_| !never_blocks) else { return Ok(()) };
        let wait = Duration::from_millis(self.rng.between(500, 20_000));
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Stale, Consistency::Stale]);
        *read = ReadOptions { consistency, index: meta.index, wait: Some(wait) };
        let host = self.rng.below(world.host_count() as u64) as usize;
        if let Some(id) = self.http.ask(world, host, user, Ask::new(request.clone()).within(wait * 2))? {
            self.watches.insert(id, (user, self.users[user].life(), request));
        }
        Ok(())
    }

    /// Judges the answer to a blocked query. It shows the user's belongings at any time since it was asked.
    fn wake(&mut self, world: &World, call: &OpenCall, answer: &Answer, watch: (usize, u32, Request)) -> CheckOutcome {
        let (user, life, mut request) = watch;
        let Answer::Reply(Ok(response)) = answer else { return Ok(()) };
        let Some(read) = request.read_options_mut().filter(|_| self.users[user].life() == life) else { return Ok(()) };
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
        self.users[user].recall(&request, &Ok(response.clone()))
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
                self.users[user].was_not_heard();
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
                let request = user.hear(&reply)?;
                reply.iter_mut().try_for_each(|response| self.watch(world, number, &request, response))?;
            }
            Outcome::Refused(error) => {
                self.requests.refused += 1;
                user.hear(&Err(error))?;
            }
            Outcome::Unknown(_) => {
                self.requests.unknown += 1;
                user.doubt();
            }
        }
        self.pause(world, number);
        Ok(())
    }

    /// Checks that each server has what the users have.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for user in &mut self.users {
            for request in user.questions() {
                for (host, target) in world.servers() {
                    let token = target.config.acl.master_token.clone();
                    let call = Call { token, ..Call::new(request.clone()) };
                    let reply =
                        target.view.as_ref().and_then(|view| view.answer(target.clock.local(world.now()), &call));
                    // Whoever executes a prepared query needs random numbers, which no view has.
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
