//! Simulates an operator who replaces the agents' own ACL tokens through the API and through configuration reloads.
//!
//! A model predicts each agent's tokens from its configuration and its disk. The tokens are checked whenever the agent
//! replies or starts. This workload does nothing unless another workload enables access control.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::AgentToken;
use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::{Consistency, Error, ReadOptions, Reply, Response, kv};
use lictor_core::config::{Acl, Config};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

pub(super) const KIND: Kind = Kind {
    key: "agent_tokens",
    draw: |rng, _| json(&Settings { pause_ms: *rng.pick(&[100, 400, 1_500]), persists: !rng.one_in(3) }),
    build: |plan, settings| {
        Ok(Box::new(AgentTokens {
            settings: read(settings)?,
            rng: Rng::seeded(0),
            hosts: plan.hosts.iter().map(|_| Host::default()).collect(),
            secrets: 0,
            counts: Done::default(),
        }))
    },
};

const PURPOSES: [AgentToken; 6] = [
    AgentToken::Default,
    AgentToken::Agent,
    AgentToken::Recovery,
    AgentToken::Replication,
    AgentToken::Dns,
    AgentToken::ConfigFileRegistration,
];

const fn field(acl: &mut Acl, which: AgentToken) -> &mut Option<String> {
    match which {
        AgentToken::Default => &mut acl.token,
        AgentToken::Agent => &mut acl.agent_token,
        AgentToken::Recovery => &mut acl.agent_master_token,
        AgentToken::Replication => &mut acl.replication_token,
        AgentToken::Dns => &mut acl.dns_token,
        AgentToken::ConfigFileRegistration => &mut acl.config_file_token,
    }
}

fn secret_in(acl: &Acl, which: AgentToken) -> Option<String> {
    field(&mut acl.clone(), which).take()
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
    /// Whether the agents persist the tokens that are set through the API.
    persists: bool,
}

counts! {
    /// Counts of the operator's calls.
    Done {
        /// Tokens that were set through the API.
        set: "set",
        /// Updates of an agent's tokens that were authorized by the recovery token.
        recovered: "with the recovery token",
        /// Calls with a wrong recovery token.
        refused: "refused",
        /// Reloads of the configuration.
        reloads: "reloads",
        /// Reloads in which a persisted token overrode a configured one.
        overridden: "overridden",
        /// Persisted tokens that an agent restored after a restart.
        restored: "kept across restarts",
    }
}

/// The expected state of a single agent token. In each field, a secret of `None` means that the token is not set.
#[derive(Debug)]
struct Slot {
    /// The secret that the agent uses.
    active: Option<String>,
    /// The secret in the configuration that the agent last read.
    configured: Option<String>,
    /// The secret that the running agent has persisted.
    stored: Option<String>,
    /// The secrets that may be on the disk. These are the last acknowledged secret and all secrets that were sent after
    /// it.
    on_disk: BTreeSet<Option<String>>,
}

impl Default for Slot {
    fn default() -> Self {
        Self { active: None, configured: None, stored: None, on_disk: BTreeSet::from([None]) }
    }
}

/// The token that authenticates a request to set one of the agent's tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    Management,
    Recovery,
    /// A secret that differs slightly from the recovery token.
    Guess,
}

#[derive(Debug)]
enum Action {
    Set(AgentToken, Option<String>, Caller),
    Reload(Vec<(AgentToken, Option<String>)>),
    /// A read without a token. The agent uses its default token for such a read.
    Read,
}

#[derive(Debug, Default)]
struct Host {
    slots: BTreeMap<AgentToken, Slot>,
    /// The open call. Only one call is open at a time, so that the order of calls is known.
    open: Option<(CallId, Action)>,
}

impl Host {
    fn slot(&mut self, which: AgentToken) -> &mut Slot {
        self.slots.entry(which).or_default()
    }
}

#[derive(Debug)]
struct AgentTokens {
    settings: Settings,
    rng: Rng,
    hosts: Vec<Host>,
    /// The number of secrets generated so far.
    secrets: u64,
    counts: Done,
}

impl AgentTokens {
    /// Generates a new secret that no server knows, or occasionally returns `None`.
    fn secret(&mut self) -> Option<String> {
        self.secrets += 1;
        (!self.rng.one_in(4)).then(|| format!("secret-{}", self.secrets))
    }

    fn draw_set(&mut self, host: usize) -> Option<(Ask, Action)> {
        let (which, secret) = (*self.rng.pick(&PURPOSES), self.secret());
        let ask = Ask::new(Request::SetToken { which, secret: secret.clone().unwrap_or_default() });
        let (ask, caller) = match (self.hosts[host].slot(AgentToken::Recovery).active.clone(), self.rng.below(6)) {
            (Some(recovery), 0..3) => (ask.with_token(Some(recovery)), Caller::Recovery),
            (Some(recovery), 3) => {
                let guesses = [recovery.replace('-', "_"), recovery[..6].to_owned(), recovery + "x"];
                (ask.with_token(Some(self.rng.pick(&guesses).clone())), Caller::Guess)
            }
            _ => (ask, Caller::Management),
        };
        let slot = self.hosts[host].slot(which);
        // Skip this case: after a crash, it would be unclear whether the agent's secret came from its disk or from its
        // configuration.
        if secret.is_none() && slot.configured.is_some() && slot.on_disk.contains(&slot.configured) {
            return None;
        }
        if self.settings.persists && caller != Caller::Guess {
            slot.on_disk.insert(secret.clone());
        }
        Some((ask, Action::Set(which, secret, caller)))
    }

    /// Randomly edits the tokens in the configuration files, and returns the call that reloads them.
    fn draw_reload(&mut self, host: usize, files: &mut Acl) -> (Ask, Action) {
        for which in PURPOSES {
            let (secret, slot) = (self.secret(), self.hosts[host].slot(which));
            match self.rng.below(10) {
                0 | 1 => *field(files, which) = secret,
                2 if slot.on_disk.len() == 1 => field(files, which).clone_from(&slot.stored),
                _ => {}
            }
        }
        let tokens = PURPOSES.map(|which| (which, secret_in(files, which)));
        let mut settings = Reloadable::default();
        settings.tokens.extend(tokens.iter().map(|(which, secret)| (*which, secret.clone().unwrap_or_default())));
        (Ask::new(Request::Reconfigure(Box::new(settings))).with_token(None), Action::Reload(tokens.into()))
    }

    fn check_set(
        &mut self,
        host: usize,
        which: AgentToken,
        secret: Option<String>,
        caller: Caller,
        reply: &Reply,
    ) -> CheckOutcome {
        // An agent uses the new token even if it cannot persist it.
        let has_effect = matches!(reply, Ok(_) | Err(Error::DiskFull));
        require!(
            caller == Caller::Management || has_effect == (caller == Caller::Recovery),
            "agent-token/recovery",
            [Host(host)],
            "{} wrongly returned {reply:?} for a request to set an agent token (the caller's token: {caller:?})",
            name(host)
        );
        self.counts.set += u64::from(has_effect);
        self.counts.recovered += u64::from(caller == Caller::Recovery);
        self.counts.refused += u64::from(caller == Caller::Guess);
        let slot = self.hosts[host].slot(which);
        if has_effect && self.settings.persists {
            slot.stored.clone_from(&secret);
            slot.on_disk.retain(|possible| reply.is_err() || *possible == secret);
        }
        if has_effect {
            slot.active = secret;
        }
        Ok(())
    }

    fn check_reload(&mut self, host: usize, tokens: Vec<(AgentToken, Option<String>)>, reply: &Reply) -> CheckOutcome {
        let mut is_complete = true;
        for (which, secret) in tokens {
            let slot = self.hosts[host].slot(which);
            if slot.configured != secret {
                slot.active = slot.stored.clone().or_else(|| secret.clone());
                is_complete &= slot.active == secret;
                slot.configured = secret;
            }
        }
        require!(
            *reply == Ok(Response::Done(is_complete)),
            "agent-token/reload-reported",
            [Host(host)],
            "{} answered a configuration reload with {reply:?}, expected Ok(Done({is_complete}))",
            name(host)
        );
        self.counts.reloads += 1;
        self.counts.overridden += u64::from(!is_complete);
        Ok(())
    }

    /// Checks an agent's tokens after startup. Each token must have its persisted value if there is one, and its
    /// configured value otherwise.
    fn check_start(&mut self, world: &World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host) else { return Ok(()) };
        for which in PURPOSES {
            let slot = self.hosts[host].slot(which);
            slot.configured = secret_in(&world.hosts[host].config.acl, which);
            slot.active = secret_in(&agent.view().config().acl, which);
            let stored =
                slot.on_disk.iter().find(|stored| stored.as_ref().or(slot.configured.as_ref()) == slot.active.as_ref());
            require!(
                stored.is_some(),
                "agent-token/kept",
                [Host(host)],
                "{} has started with the wrong {which:?} token: {slot:?}",
                name(host)
            );
            slot.stored = stored.cloned().flatten();
            self.counts.restored += u64::from(slot.stored.is_some());
        }
        Ok(())
    }
}

impl Workload for AgentTokens {
    fn name(&self) -> &'static str {
        "agent_tokens"
    }

    fn configure(&self, host: usize, config: &mut Config) {
        config.acl.persists_tokens = self.settings.persists;
        config.acl.agent_master_token = host.is_multiple_of(2).then(|| format!("recovery-{host}"));
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("agent_tokens", 0);
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        world.set_timer(Duration::from_millis(self.rng.between(1, self.settings.pause_ms)), 0);
        let host = self.rng.below(world.host_count() as u64) as usize;
        // Until there is a management token, the other clients rely on the absence of a default token.
        let is_ready = world.agent(host).is_some() && world.hosts[host].config.acl.master_token.is_some();
        if !is_ready || self.hosts[host].open.is_some() {
            return Ok(());
        }
        let drawn = match self.rng.below(6) {
            0 => {
                let consistency = *self.rng.pick(&[Consistency::Stale, Consistency::default()]);
                let read = ReadOptions { consistency, ..ReadOptions::default() };
                Some((Ask::new(kv::Request::Get { key: "absent".into(), read }).with_token(None), Action::Read))
            }
            1 | 2 => Some(self.draw_reload(host, &mut world.hosts[host].config.acl)),
            _ => self.draw_set(host),
        };
        self.hosts[host].open = drawn.and_then(|(ask, action)| Some((world.ask(host, ask)?, action)));
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let host = call.host;
        let (Some((_, action)), Answer::Reply(reply)) =
            (self.hosts[host].open.take_if(|(open, _)| *open == id), answer)
        else {
            return Ok(());
        };
        match action {
            Action::Set(which, secret, caller) => self.check_set(host, which, secret, caller, &reply)?,
            Action::Reload(tokens) => self.check_reload(host, tokens, &reply)?,
            Action::Read => {
                let default = &self.hosts[host].slot(AgentToken::Default).active;
                require!(
                    if default.is_some() { reply.is_err() } else { reply != Err(Error::UnknownToken) },
                    "agent-token/default-applies",
                    [Host(host)],
                    "{} has the default token {default:?}, which no server knows, but a read returned {reply:?}",
                    name(host)
                );
            }
        }
        // Other threads authorize reads with the configuration in the published view.
        let Some(view) = world.hosts[host].view.as_ref().filter(|_| world.agent(host).is_some()) else { return Ok(()) };
        for (which, slot) in &self.hosts[host].slots {
            let actual = secret_in(&view.config().acl, *which);
            require!(
                actual == slot.active,
                "agent-token/active",
                [Host(host)],
                "{} uses the {which:?} token {actual:?}, expected {:?}",
                name(host),
                slot.active
            );
        }
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        match change {
            HostChange::Started => return self.check_start(world, host),
            HostChange::Stopped => {}
            HostChange::Wiped => self.hosts[host] = Host::default(),
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("agent tokens", self.counts.named())]
    }
}
