//! The state that all tasks of a run share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use lictor_machine::net::{self, Conditions};
use lictor_machine::{Hardware, Host};
use tokio_rustls::TlsConnector;

use super::agent::Agent;
use super::calm::{Calm, Spells};
use super::certificates::Authority;
use super::recorder::Recorder;
use super::settings;
use super::workloads::{Applications, Keys};
use crate::layout::{APPLICATION, HTTP_PORT, HTTPS_PORT};
use crate::plan::Plan;
use crate::random::Random;
use crate::user_config::UserConfigs;

/// The hosts that run no agent. No fault hits them, except for the loss of packets.
pub(super) struct Hosts {
    pub(super) application: Host,
    pub(super) operator: Host,
    /// The host of the well-behaved clients, and of a neighbour that leaks connections.
    pub(super) clients: Host,
    pub(super) abusers: Host,
}

pub(super) struct Run {
    /// The plan, with the features that the user's configuration adds.
    pub(super) plan: Plan,
    pub(super) configs: UserConfigs,
    pub(super) recorder: Rc<Recorder>,
    pub(super) hosts: Hosts,
    /// The servers, followed by the client agents.
    pub(super) agents: Vec<Agent>,
    /// The clients' TLS settings, if they use HTTPS.
    pub(super) connector: Option<TlsConnector>,
    pub(super) calm: Calm,
    pub(super) keys: RefCell<Keys>,
    pub(super) applications: Applications,
    /// The source of the decisions of clients to give up.
    pub(super) give_ups: RefCell<Random>,
    /// The restores of snapshots. One whose outcome is unknown never ends.
    pub(super) restores: Spells,
    /// The services whose application fails its checks.
    pub(super) failing_services: RefCell<BTreeSet<String>>,
    /// The packet loss of each fault in progress.
    losses_ppm: RefCell<Vec<u32>>,
    is_over: Cell<bool>,
}

impl Run {
    /// Creates the hosts, and writes the agents' files.
    pub(super) fn new(mut plan: Plan, configs: UserConfigs, recorder: Rc<Recorder>) -> Self {
        settings::adopt_features(&mut plan, &configs);
        let [application, operator, clients, abusers] =
            ["application", "operator", "clients", "abusers"].map(|name| Host::add(name, Hardware::default()));
        assert_eq!(application.ip(), *APPLICATION.ip(), "the application should have its address");

        let authority = Authority::new();
        let run = Self {
            agents: (0..plan.agents()).map(|number| Agent::create(number, &plan)).collect(),
            give_ups: RefCell::new(Random::new(plan.seed, "give up")),
            connector: plan.driver.https.then(|| authority.connector()),
            plan,
            configs,
            recorder,
            hosts: Hosts { application, operator, clients, abusers },
            calm: Calm::default(),
            keys: RefCell::default(),
            applications: Applications::default(),
            restores: Spells::default(),
            failing_services: RefCell::default(),
            losses_ppm: RefCell::default(),
            is_over: Cell::new(false),
        };
        for agent in &run.agents {
            settings::install(&run, agent, &authority).expect("the run's directory should be writable");
            for other in &run.agents[..agent.number] {
                let delay = run.plan.zones.delay(agent.number, other.number);
                if !delay.is_zero() {
                    net::set_delay(agent.host, other.host, delay);
                }
            }
        }
        run.change_losses(|_| {});
        run
    }

    /// Returns the port of the agents' API.
    pub(super) const fn port(&self) -> u16 {
        if self.plan.driver.https { HTTPS_PORT } else { HTTP_PORT }
    }

    /// Changes the list of packet losses, of which the highest applies.
    pub(super) fn change_losses(&self, change: impl FnOnce(&mut Vec<u32>)) {
        let mut losses = self.losses_ppm.borrow_mut();
        change(&mut losses);
        net::set_conditions(Conditions {
            latency: Duration::from_micros(self.plan.driver.latency_us),
            loss_ppm: losses.iter().copied().max().unwrap_or(0),
            window: self.plan.driver.window_kib << 10,
        });
    }

    /// Returns whether any agent has been restarting from `start` until now.
    pub(super) fn has_restart_since(&self, start: Duration) -> bool {
        self.agents.iter().any(|agent| agent.restarts.has_held_since(start))
    }

    /// Returns the time until the next *rush*, or zero during one. Clients hurry around the start of each fault, so that
    /// the fault meets requests in every state.
    pub(super) fn until_rush(&self) -> Duration {
        const MARGIN: Duration = Duration::from_millis(60);
        let now = self.recorder.plan_time();
        let next = self.plan.faults.iter().find(|fault| fault.at + MARGIN > now);
        next.map_or(Duration::MAX, |fault| fault.at.saturating_sub(now + MARGIN))
    }

    /// Returns whether the clients should finish.
    pub(super) fn is_over(&self) -> bool {
        self.is_over.get()
    }

    pub(super) fn end_workloads(&self) {
        self.is_over.set(true);
    }

    /// Checks a rule, and ends the run with the text of `describe` if the rule is broken.
    pub(super) fn require(&self, rule: &str, holds: bool, describe: impl FnOnce() -> String) {
        self.recorder.count(format_args!("checked {rule}"));
        if !holds {
            self.recorder.fail(rule, describe());
        }
    }
}
