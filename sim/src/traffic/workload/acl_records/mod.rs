//! Simulates administrators who bootstrap access control, reset the bootstrap, and change and read tokens, policies and
//! roles.
//!
//! `check/access` compares every reply with the model.

mod permissions;

use std::collections::BTreeMap;

use lictor_core::api::acl::{ANONYMOUS, Change, Request};
use lictor_core::api::{self, Error, ReadOptions};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::id::{CallId, Index};
use lictor_core::io::FileOp;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_model::acl::requests::{Requests, root};
use lictor_model::acl::validation;
use serde::{Deserialize, Serialize};

use super::client::{Client, Clients, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::access::{self, ResetFiles};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

pub(super) const KIND: Kind = Kind {
    key: "acl_records",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| {
        let settings: Settings = read(settings)?;
        if let Some(settings) = settings.permissions {
            return Ok(Box::new(permissions::Permissions::new(settings)));
        }
        let pause_ms = (1, settings.pause_ms.saturating_mul(2));
        let administrators = Administrators {
            settings,
            operator: Client::new("bootstrap"),
            expected: BTreeMap::new(),
            last_bootstrap: Instant::ZERO,
            reset: None,
            used_file: None,
            counts: Done::default(),
        };
        Ok(Clients::boxed(administrators, 4, pause_ms))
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
    /// Ignored, and kept so that saved plans load. The scenario `components` tests standalone stores.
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
            direct_commands: 0,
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

#[derive(Debug)]
struct Administrators {
    settings: Settings,
    /// The client that sends the bootstraps.
    operator: Client,
    /// The error that each client's invalid request to the legacy API must get.
    expected: BTreeMap<usize, Error>,
    last_bootstrap: Instant,
    /// The bootstrap that must succeed, because it is the only one and every server has a valid reset file.
    reset: Option<CallId>,
    /// The leader that has accepted a reset file, and must delete it.
    used_file: Option<usize>,
    counts: Done,
}

fn requests<'a>(rng: &'a mut Rng, world: &'a World) -> Requests<'a> {
    let time_of_day = world.hosts[0].time_of_day(world.now());
    Requests::new(rng, &world.record.model.latest().acl, time_of_day)
}

impl Traffic for Administrators {
    fn next(&mut self, world: &mut World, Turn { rng, client, host }: Turn<'_>) -> Option<Step> {
        let state = world.record.model.latest();
        if world.hosts[host].config.acl.master_token.as_deref() != Some(root(&state.acl)?) {
            return None;
        }
        let request = match rng.below(30) {
            0 => {
                let (request, error) = requests(rng, world).invalid_legacy();
                self.expected.insert(client, error);
                request
            }
            1..8 => Request::Query { query: requests(rng, world).query(), read: ReadOptions::default() },
            _ => Request::Change(Box::new(requests(rng, world).change())),
        };
        Some(Step::from(Ask::new(request).within(TIMEOUT)).direct())
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let expected = self.expected.remove(&call.client);
        let (api::Request::Acl(request), Answer::Reply(reply)) = (&call.call.request, answer) else { return Ok(None) };
        match (request, &reply) {
            (Request::Query { .. }, Ok(_)) => self.counts.reads += 1,
            (Request::Change(_), Ok(_)) => self.counts.changed += 1,
            (Request::Change(change), Err(Error::Invalid(_))) => {
                let is_valid = validation::flaws(change, &world.hosts[call.host].config.limits).is_empty();
                *(if is_valid { &mut self.counts.conflicts } else { &mut self.counts.invalid }) += 1;
            }
            (_, Ok(_) | Err(Error::Invalid(_) | Error::RootStays | Error::AnonymousStays | Error::BadTokenKind)) => {
                require!(
                    reply.as_ref().err() == expected.as_ref(),
                    "acl/reply-matches-model",
                    [],
                    "{request:?} returned {reply:?}, expected {expected:?}"
                );
            }
            _ => {}
        }
        Ok(None)
    }
}

impl Administrators {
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
        let written = *self.operator.rng(world).pick(&[None, Some(reset_index), Some(reset_index), Some(Index(1))]);
        let written = written.filter(|_| reset_index > Index(0));
        if let Some(index) = written {
            world.record.shared.lock::<ResetFiles>().0.insert(index);
            let bytes = format!("{:>10}\r\n", index.0).into();
            let file = FileOp::Write { file: RESET_FILE.to_owned(), offset: 0, bytes };
            world.hosts.iter_mut().filter(|host| !host.plan.client).for_each(|host| host.place_file(&file));
        }
        let count = self.operator.rng(world).between(1, 2);
        for _ in 0..count {
            let secret = requests(self.operator.rng(world), world).secret();
            let ask = Ask::new(Request::Change(Box::new(Change::Bootstrap { secret })))
                .with_token(Some(ANONYMOUS.to_owned()));
            let id = self.operator.send(world, Step::from(ask.within(TIMEOUT)).direct())?;
            self.reset = id.filter(|_| count == 1 && written == Some(reset_index));
        }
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
        access::checkers()
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        let tables = &world.record.model.latest().acl;
        let reset_index = tables.reset_index();
        let root = root(tables).map(str::to_owned);
        // The kernel's probes need a management token, so the first bootstrap is retried even after the clients have stopped.
        if root.is_some() {
            world.hosts.iter_mut().for_each(|host| host.config.acl.master_token.clone_from(&root));
            if !world.has_clients() {
                return Ok(());
            }
        }
        let pause_ms = self.operator.rng(world).between(1, self.settings.pause_ms);
        world.set_timer(Duration::from_millis(pause_ms), 0);
        if root.is_none() && !self.settings.has_initial_token || world.now() >= self.last_bootstrap + BOOTSTRAP_PAUSE {
            self.send_bootstraps(world, reset_index)?;
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        match answer {
            Answer::Reply(Ok(_)) if self.reset == Some(id) => {
                self.used_file = world.leader();
                self.counts.resets += 1;
            }
            Answer::Reply(Err(
                error @ (Error::Bootstrapped { .. } | Error::Lacks { .. } | Error::PermissionDenied),
            )) => {
                // A reset file with the wrong index causes a denial.
                let has_cause = matches!(error, Error::Bootstrapped { .. })
                    || !world.record.shared.lock::<ResetFiles>().0.is_empty();
                require!(
                    has_cause && (self.reset != Some(id) || !world.is_calm_since(call.invoked)),
                    "acl/bootstrap-allowed",
                    [],
                    "an ACL bootstrap request was wrongly rejected: {error}"
                );
                self.counts.late_bootstraps += 1;
            }
            _ => {}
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
