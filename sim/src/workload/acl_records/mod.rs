//! Simulates administrators who bootstrap access control, reset the bootstrap, and change and read tokens, policies and
//! roles.
//!
//! Every reply and every store is compared with a model that is built from the committed log.

mod direct;
mod history;
mod permissions;
mod requests;
mod tables;
mod validation;

use std::collections::BTreeMap;

use lictor_core::api::acl::{ANONYMOUS, Change, Query, Records, Request, TokenSpec};
use lictor_core::api::{Error, Read, ReadMeta, ReadOptions, Reply, Response};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::id::{CallId, Index};
use lictor_core::io::FileOp;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::stats::{Counts, counts};
use history::{History, StoredRecords, Version};
use requests::Requests;
use tables::is_outcome;

pub(super) const KIND: Kind = Kind {
    key: "acl_records",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| {
        let settings: Settings = read(settings)?;
        if let Some(settings) = settings.permissions {
            return Ok(Box::new(permissions::Permissions::new(settings)));
        }
        Ok(Box::new(Administrators {
            settings,
            rng: Rng::seeded(0),
            open: BTreeMap::new(),
            confirmed: 0,
            last_bootstrap: Instant::ZERO,
            used_file: None,
            counts: Done::default(),
        }))
    },
};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between two rounds of bootstraps. The interval exceeds the call timeout, so that a call from an earlier
/// round cannot consume a new reset file.
const BOOTSTRAP_PAUSE: Duration = Duration::from_secs(3);

/// The file that an operator creates to allow another bootstrap.
const RESET_FILE: &str = "acl-bootstrap-reset";

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two bursts of calls.
    pause_ms: u64,
    /// Whether the default policy is to deny.
    denies: bool,
    /// Whether the configuration includes a management token. Otherwise, a bootstrap creates the first management
    /// token.
    has_initial_token: bool,
    /// Whether the agents follow Consul 1.10 in their ACL settings and ACL error messages.
    refuses_openly: bool,
    /// The settings of the [`permissions`] workload. If this is `Some`, that workload runs instead of the simulated ACL
    /// administrators.
    #[serde(default)]
    permissions: Option<permissions::Settings>,
    /// The number of ACL commands to apply directly to standalone stores, outside the simulated cluster. See
    /// [`direct`].
    #[serde(default)]
    direct_commands: u32,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        let pause_ms = *rng.pick(&[100, 300, 800]);
        Self {
            pause_ms,
            denies: rng.one_in(2),
            has_initial_token: rng.one_in(3),
            refuses_openly: rng.one_in(2),
            permissions: rng.one_in(2).then(|| permissions::Settings::draw(rng)),
            direct_commands: 250,
        }
    }
}

counts! {
    /// Counts of the replies that were checked.
    Done {
        /// Changes that took effect.
        changed: "changes",
        /// Changes that were rejected before they entered the log.
        invalid: "invalid",
        /// Changes that conflicted with the existing records.
        conflicts: "conflicts",
        /// Read queries.
        reads: "reads",
        /// Bootstraps that a reset file allowed.
        resets: "bootstrap resets",
        /// Bootstraps that were rejected.
        late_bootstraps: "late bootstraps",
    }
}

/// The expected reply to an open call.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "only a few calls are open at a time")]
enum Expected {
    /// A call that changes ACL records. The reply must match an outcome that the history of the ACL tables records for
    /// this change, at version `first` or later.
    ///
    /// `has_reset_file` is true if both of these conditions hold:
    ///
    /// - The call is the only ACL bootstrap request of its round.
    /// - Every server has a valid bootstrap reset file.
    Change {
        change: Change,
        first: usize,
        has_reset_file: bool,
    },
    /// A call that reads ACL records. The reply must match some version of the ACL tables, and that version must be no
    /// older than `first`.
    Query {
        query: Query,
        first: usize,
    },
    Error(Error),
}

#[derive(Debug)]
struct Administrators {
    settings: Settings,
    rng: Rng,
    open: BTreeMap<CallId, Expected>,
    /// The newest version of the ACL records that any client has seen, as a position in the `History`.
    confirmed: usize,
    last_bootstrap: Instant,
    /// The host of the leader, if the last ACL bootstrap succeeded with an `acl-bootstrap-reset` file. That host must
    /// delete the file.
    used_file: Option<usize>,
    counts: Done,
}

/// Returns whether an error is caused by the request or its token, rather than by the availability of the cluster.
const fn is_about_request(error: &Error) -> bool {
    matches!(
        error,
        Error::Invalid(_)
            | Error::NoSuchAclRecord
            | Error::Bootstrapped { .. }
            | Error::Lacks { .. }
            | Error::PermissionDenied
            | Error::UnknownToken
            | Error::AclDisabled
            | Error::RootStays
            | Error::AnonymousStays
            | Error::BadTokenKind
    )
}

/// Returns whether `actual` is a valid query result for the `stored` records. The result may omit an expired token even
/// if the leader has not removed that token yet.
fn is_result(actual: &Records, stored: Records) -> bool {
    match (actual, stored) {
        (Records::Tokens(actual), Records::Tokens(mut stored)) => {
            stored.retain(|token| token.expires().is_none() || actual.contains(token));
            *actual == stored
        }
        (actual, stored) => *actual == stored,
    }
}

impl Administrators {
    fn send(&mut self, world: &mut World, ask: Ask, expected: Expected) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        if let Some(id) = world.ask(host, ask.within(TIMEOUT)) {
            self.open.insert(id, expected);
        }
    }

    fn send_change(&mut self, world: &mut World, change: Change, has_reset_file: bool) {
        let mut history = world.record.shared.lock::<History>();
        if validation::flaws(&change).is_empty() {
            history.sent.push(validation::normalized(change.clone()));
        }
        let first = history.versions.len();
        drop(history);
        let mut ask = Ask::new(Request::Change(Box::new(change.clone())));
        if matches!(change, Change::Bootstrap { .. }) {
            ask = ask.with_token(Some(ANONYMOUS.to_owned()));
        }
        self.send(world, ask, Expected::Change { change, first, has_reset_file });
    }

    /// Runs `draw` with a request generator that is based on the latest tables.
    fn draw<T>(&mut self, world: &World, draw: impl FnOnce(&mut Requests<'_>) -> T) -> T {
        let history = world.record.shared.lock::<History>();
        let time_of_day = Duration::from_secs(world.hosts[0].wall_s) + world.now().since(Instant::ZERO);
        draw(&mut Requests { rng: &mut self.rng, tables: history.latest(), time_of_day })
    }

    fn send_request(&mut self, world: &mut World) {
        match self.rng.below(30) {
            0 => {
                let (request, error) = self.draw(world, |requests| requests.invalid_legacy());
                self.send(world, Ask::new(request), Expected::Error(error));
            }
            1..8 => {
                let query = self.draw(world, |requests| requests.query());
                let request = Request::Query { query: query.clone(), read: ReadOptions::default() };
                self.send(world, Ask::new(request), Expected::Query { query, first: self.confirmed });
            }
            _ => {
                let change = self.draw(world, |requests| requests.change());
                self.send_change(world, change, false);
            }
        }
    }

    /// Sends one or two ACL bootstrap requests. Sometimes first writes a bootstrap reset file on each server,
    /// containing either `reset_index` or a wrong index.
    fn send_bootstraps(&mut self, world: &mut World, reset_index: Index) -> CheckOutcome {
        if let Some(host) = self.used_file.take().filter(|_| world.is_calm_since(self.last_bootstrap)) {
            let is_removed = world.hosts[host].disk.contents(RESET_FILE).is_none();
            require!(
                is_removed,
                "acl/reset-file-removed",
                [Host(host)],
                "{} did not delete the ACL bootstrap reset file after using it",
                name(host)
            );
        }
        self.last_bootstrap = world.now();
        let written = *self.rng.pick(&[None, Some(reset_index), Some(reset_index), Some(Index(1))]);
        let written = written.filter(|_| reset_index > Index(0));
        if let Some(index) = written {
            world.record.shared.lock::<History>().reset_indexes.insert(index);
            let bytes = format!("{:>10}\r\n", index.0).into();
            let file = FileOp::Write { file: RESET_FILE.to_owned(), offset: 0, bytes };
            world.hosts.iter_mut().filter(|host| !host.plan.client).for_each(|host| host.place_file(&file));
        }
        let count = self.rng.between(1, 2);
        for _ in 0..count {
            let secret = self.draw(world, |requests| requests.secret());
            self.send_change(world, Change::Bootstrap { secret }, count == 1 && written == Some(reset_index));
        }
        Ok(())
    }

    /// Checks the reply to an ACL change against the model's history. `first` is the length of `history.versions` when
    /// the request was sent, so only later versions can explain the reply.
    fn check_change(&mut self, history: &History, change: &Change, first: usize, reply: &Reply) -> CheckOutcome {
        let flaws = validation::flaws(change);
        if let Err(Error::Invalid(why)) = reply {
            // The validity of an expiration time depends on the leader's clock, so accepted times are checked in the
            // log. Only `Duration::ZERO` is always invalid.
            let depends_on_clock = matches!(change, Change::CreateToken(TokenSpec { expires: Some(_), .. }));
            if flaws.iter().any(|part| why.contains(part)) || depends_on_clock && why.starts_with("ExpirationTime") {
                self.counts.invalid += 1;
                return Ok(());
            }
        }
        let logged = validation::normalized(change.clone());
        let explains = |version: &Version| {
            version.cause.as_ref().is_some_and(|(cause, outcome)| *cause == logged && is_outcome(reply, outcome))
        };
        let position = history.versions[first..].iter().position(explains);
        require!(
            position.is_some(),
            "acl/reply-matches-model",
            [],
            "{change:?} returned {reply:?}, but the outcomes of that change in the log are {:?} (deliberate errors in \
             the request: {flaws:?})",
            (history.versions[first..].iter().filter_map(|version| version.cause.as_ref()))
                .filter_map(|(cause, outcome)| (*cause == logged).then_some(outcome))
                .collect::<Vec<_>>()
        );
        self.confirmed = self.confirmed.max(first + position.unwrap_or_default());
        *(if reply.is_ok() { &mut self.counts.changed } else { &mut self.counts.conflicts }) += 1;
        Ok(())
    }

    /// Checks that the rejection of a bootstrap was justified. A rejected bootstrap usually does not enter the log.
    fn check_late_bootstrap(&mut self, history: &History, first: usize, error: &Error) -> CheckOutcome {
        let is_justified = match error {
            Error::Bootstrapped { reset_index } => {
                // The leader may not yet have applied the newest entry when the call began.
                let previous = history.versions[..first]
                    .iter()
                    .rposition(|version| version.tables.reset_index != history.versions[first - 1].tables.reset_index);
                let mut recent = history.versions[previous.unwrap_or_default()..].iter();
                *reset_index > Index(0) && recent.any(|version| version.tables.reset_index == *reset_index)
            }
            // The reset file has the wrong index.
            _ => !history.reset_indexes.is_empty(),
        };
        require!(is_justified, "acl/bootstrap-allowed", [], "an ACL bootstrap request was wrongly rejected: {error}");
        self.counts.late_bootstraps += 1;
        Ok(())
    }
}

impl Workload for Administrators {
    fn name(&self) -> &'static str {
        "acl_records"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        (config.limits.token_ttl_min, config.limits.token_ttl_max) = validation::LIFETIME;
        let acl = &mut config.acl;
        acl.datacenter = Some(validation::DATACENTER.to_owned());
        acl.by_default = if self.settings.denies { DefaultPolicy::Deny } else { DefaultPolicy::Allow };
        acl.master_token = self.settings.has_initial_token.then(|| "root".to_owned());
        acl.refuses_openly = self.settings.refuses_openly;
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(StoredRecords::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("acl_records", 0);
        world.record.keep_commands();
        // The kernel's token model supports neither invalid changes nor bootstraps.
        world.record.model.ignores_tokens = true;
        world.set_timer(Duration::ZERO, 0);
        direct::run(world.rng("acl tables", 0), self.settings.direct_commands)
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        let (root, reset_index) =
            self.draw(world, |requests| (requests.tables.root.clone(), requests.tables.reset_index));
        // The kernel's probes need a management token, so the first bootstrap is retried even after the clients have stopped.
        if root.is_some() {
            world.hosts.iter_mut().for_each(|host| host.config.acl.master_token.clone_from(&root));
            if !world.has_clients() {
                return Ok(());
            }
        }
        world.set_timer(Duration::from_millis(self.rng.between(1, self.settings.pause_ms)), 0);
        if root.is_none() && !self.settings.has_initial_token || world.now() >= self.last_bootstrap + BOOTSTRAP_PAUSE {
            return self.send_bootstraps(world, reset_index);
        }
        // With an older active protocol version, the leader would drop the fields that the version lacks.
        if root.is_some() && world.agents().any(|(_, agent)| agent.store().protocol() >= Protocol::V10) {
            (0..*self.rng.pick(&[1, 1, 3])).for_each(|_| self.send_request(world));
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let (Some(expected), Answer::Reply(reply)) = (self.open.remove(&id), answer) else { return Ok(()) };
        if reply.as_ref().is_err_and(|error| !is_about_request(error)) {
            return Ok(());
        }
        let history = world.record.shared.lock::<History>();
        match (expected, &reply) {
            (
                Expected::Change { change: Change::Bootstrap { .. }, first, has_reset_file },
                Err(error @ (Error::Bootstrapped { .. } | Error::Lacks { .. } | Error::PermissionDenied)),
            ) => {
                require!(
                    !has_reset_file || !world.is_calm_since(call.invoked),
                    "acl/bootstrap-allowed",
                    [],
                    "an ACL bootstrap request failed, although every server had a valid bootstrap reset file: {error}"
                );
                self.check_late_bootstrap(&history, first, error)?;
            }
            (Expected::Change { change, first, has_reset_file }, _) => {
                self.check_change(&history, &change, first, &reply)?;
                if has_reset_file && reply.is_ok() {
                    self.used_file = world.leader();
                    self.counts.resets += 1;
                }
            }
            (Expected::Query { query, first }, _) => {
                // An unknown secret is reported as an error.
                let reply = match (&query, reply.clone()) {
                    (Query::Own(secret), Err(Error::UnknownToken)) if !secret.is_empty() => {
                        Ok(Response::AclRecords(Read { meta: ReadMeta::default(), value: Records::Tokens(Vec::new()) }))
                    }
                    (_, reply) => reply,
                };
                let shows = |version: &Version| matches!(&reply, Ok(Response::AclRecords(read)) if is_result(&read.value, version.tables.query(&query)));
                require!(
                    history.versions[first..].iter().any(shows),
                    "acl/query-matches-model",
                    [],
                    "{query:?} returned {reply:?}, expected {:?}",
                    history.latest().query(&query)
                );
                self.counts.reads += 1;
            }
            (Expected::Error(error), _) => require!(
                reply.as_ref().err() == Some(&error),
                "acl/reply-matches-model",
                [],
                "{:?} returned {reply:?}, expected {error:?}",
                call.call.request
            ),
        }
        Ok(())
    }

    /// Allows time for short-lived tokens to expire after the clients have stopped.
    fn time_to_finish(&self, _: &World) -> Duration {
        Duration::from_secs(10)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("acl records", self.counts.named())]
    }
}
