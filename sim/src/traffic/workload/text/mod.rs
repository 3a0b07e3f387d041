//! A workload that sends text for the engine to parse: regular expressions, filter expressions, ACL rules, durations,
//! and service and check definitions.
//!
//! Each *case* generates an abstract value, prints it in a randomly chosen notation, and sends the text through the
//! HTTP translation. The case then compares the effect with a direct evaluation of the abstract value. Other cases send
//! invalid text, which must be rejected with the correct reason and position. A case reads only objects that it has
//! created, so concurrent cases do not affect each other.

mod definitions;
mod durations;
mod events;
mod expressions;
mod hcl;
mod pattern;
mod pattern_cases;
mod permissions;
mod rules;
mod secrets;
mod step;

use std::collections::VecDeque;

use lictor_api::Question;
use lictor_core::acl::Enforced;
use lictor_core::api::Error;
use lictor_core::config::{self, Config};
use lictor_core::id::CallId;
use lictor_core::io::Notice;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::access::is_denied_while_down;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use step::{Seen, Step, Translated};

pub(super) const KIND: Kind = Kind {
    key: "text",
    draw: |rng, _| {
        let (users, pause_ms) = (rng.between(2, 4) as usize, *rng.pick(&[50, 150, 400]));
        json(&Settings { users, pause_ms, agent_rules: rng.one_in(3) })
    },
    build: |_, settings| {
        let settings: Settings = read(settings)?;
        Ok(Box::new(Text { settings, users: Vec::new(), cases: 0, sent: Sent::default() }))
    },
};

/// The timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The number of users.
    users: usize,
    /// The longest pause between two requests of a user.
    pause_ms: u64,
    /// Whether the agents enforce ACL rules for their own services and checks (`acl_enforce_version_8`). If true, the
    /// workload tests this enforcement. If false, the workload generates random rules and tests what they allow.
    #[serde(default)]
    agent_rules: bool,
}

counts! {
    /// Counts of the responses that were checked.
    Sent {
        /// Responses with a successful status.
        accepted: "accepted",
        /// Requests that the HTTP translation rejected.
        malformed: "refused by HTTP",
        /// Requests that an agent rejected.
        refused: "refused by agents",
        /// Log messages that quoted a check's output with its secrets redacted.
        redacted: "redacted messages",
    }
}

#[derive(Debug)]
struct User {
    rng: Rng,
    /// The agent that receives all requests of the current case.
    host: usize,
    /// The remaining steps of the current case.
    steps: VecDeque<Step>,
    /// The step that is waiting for a reply. Also holds the step's translated request and the warnings from the
    /// translation.
    open: Option<(Step, Box<Question>, Vec<String>)>,
}

impl User {
    /// Checks a response, and puts the follow-up steps at the front of the queue.
    fn judge(&mut self, step: Step, seen: &Seen) -> CheckOutcome {
        for next in step.judge(seen, &mut self.rng)?.into_iter().rev() {
            self.steps.push_front(next);
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Text {
    settings: Settings,
    users: Vec<User>,
    /// The number of cases so far, which is used to give each case unique names.
    cases: u64,
    sent: Sent,
}

/// Picks a random case and returns its first steps.
fn draw_case(rng: &mut Rng, number: u64, config: &Config) -> Result<Vec<Step>, String> {
    let agent_rules = config.acl.enforced.version_8;
    Ok(match rng.below(21) {
        2..16 if agent_rules && !rng.one_in(3) => permissions::on_agent(rng, number, config),
        7..11 if agent_rules => permissions::on_agent(rng, number, config),
        20 => events::on_agent(rng, number, config.server),
        0 => expressions::in_catalog(rng, number),
        1 if rng.one_in(2) => expressions::on_agent(rng, number),
        1 => (0..8).map(|_| expressions::invalid(rng)).collect(),
        2 | 3 => pattern_cases::in_filters(rng, number),
        4 | 5 => pattern_cases::in_template(rng, number),
        6 => (0..4).map(|_| pattern_cases::invalid(rng)).collect(),
        7 | 8 => rules::of_token(rng, number),
        9 | 10 => rules::of_policy(rng, number),
        11 | 12 => (0..4).map(|_| rules::invalid(rng, number)).collect(),
        13 => {
            hcl::check_configuration(rng)?;
            rules::check_key_rules(rng)?;
            (0..6).map(|_| rules::translation(rng)).collect()
        }
        14 => durations::valid(rng, number),
        15 => (0..4).map(|_| durations::refused(rng)).collect(),
        16 => secrets::in_output(rng, number),
        17 => (0..6).map(|_| definitions::invalid(rng)).collect(),
        _ => definitions::valid(rng, number),
    })
}

/// Returns whether an error is caused by the request itself. All other errors depend on the state of the cluster.
fn is_request_error(error: &Error) -> bool {
    match error {
        Error::Lacks { .. } => !is_denied_while_down(error),
        _ => matches!(
            error,
            Error::BadQuery(_)
                | Error::NoSuchQuery
                | Error::BadRules(_)
                | Error::TokenTooLarge { .. }
                | Error::BadSessionTtl { .. }
                | Error::InvalidEventFilter { .. }
                | Error::BadDefinition(_)
                | Error::Invalid(_)
                | Error::NoTtl(_)
                | Error::ProtectedService
                | Error::NoSuchService(_)
                | Error::ServiceNotRegistered(_)
                | Error::EventTooLarge { .. }
                | Error::PermissionDenied
        ),
    }
}

impl Text {
    fn pause(&mut self, world: &mut World, number: usize) {
        let pause = self.users[number].rng.between(1, self.settings.pause_ms.max(1));
        world.set_timer(Duration::from_millis(pause), number as u64);
    }

    /// Runs a user's steps until a step needs a call to an agent or the case ends.
    fn send(&mut self, world: &mut World, number: usize) -> CheckOutcome {
        let user = &mut self.users[number];
        while let Some(step) = user.steps.pop_front() {
            world.log_line(&format!("text client {number} sends {:.300}", step.line()));
            match step.translate(&world.hosts[user.host].config) {
                Translated::Answered(seen) => {
                    self.sent.malformed += u64::from(!seen.is_ok());
                    user.judge(step, &seen)?;
                }
                Translated::Ask(question, warnings) => {
                    let call = question.call.clone();
                    let ask = Ask::of(call.clone()).with_token(call.token).by(number).within(TIMEOUT);
                    if world.ask(user.host, ask).is_some() {
                        user.open = Some((step, question, warnings));
                        return Ok(());
                    }
                    user.steps.clear();
                }
            }
        }
        self.pause(world, number);
        Ok(())
    }
}

impl Workload for Text {
    fn name(&self) -> &'static str {
        "text"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        config.acl = config::Acl {
            datacenter: Some(config.datacenter.clone()),
            by_default: config::DefaultPolicy::Deny,
            master_token: Some(secrets::MASTER.to_owned()),
            agent_token: Some(secrets::MASTER.to_owned()),
            refuses_openly: true,
            enforced: Enforced { version_8: self.settings.agent_rules, ..Enforced::default() },
            ..config::Acl::default()
        };
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        (0..16).try_for_each(|number| rules::check_syntax_versions(&mut world.rng("rule syntax", number)))?;
        let user = |number| User { rng: world.rng("text", number), host: 0, steps: VecDeque::new(), open: None };
        self.users = (0..self.settings.users).map(user).collect();
        (0..self.users.len()).for_each(|number| self.pause(world, number));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        // The cases need a cluster that has formed.
        if !world.agents().any(|(_, agent)| agent.store().protocol() >= Protocol::FLOOR) {
            self.pause(world, timer as usize);
            return Ok(());
        }
        let user = &mut self.users[timer as usize];
        if user.steps.is_empty() {
            self.cases += 1;
            user.host = user.rng.below(world.host_count() as u64) as usize;
            user.steps = draw_case(&mut user.rng, self.cases, &world.hosts[user.host].config)?.into();
        }
        self.send(world, timer as usize)
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let user = &mut self.users[call.client];
        if let (Some((step, question, warnings)), Answer::Reply(reply)) = (user.open.take(), answer)
            && reply.as_ref().err().is_none_or(is_request_error)
        {
            self.sent.accepted += u64::from(reply.is_ok());
            self.sent.refused += u64::from(reply.is_err());
            user.judge(step, &Seen::of(&question.respond(reply), warnings))?;
        }
        self.pause(world, call.client);
        Ok(())
    }

    /// Aborts an agent's test cases when the agent stops. A stopped agent may lose its disk, which holds the
    /// registrations that the cases rely on.
    fn handle_host(&mut self, _: &mut World, host: usize, _: HostChange) -> CheckOutcome {
        for user in self.users.iter_mut().filter(|user| user.host == host) {
            user.steps.clear();
            user.open = None;
        }
        Ok(())
    }

    fn handle_notice(&mut self, _: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        self.sent.redacted += u64::from(secrets::check_notice(host, notice)?);
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("text", self.sent.named())]
    }
}
