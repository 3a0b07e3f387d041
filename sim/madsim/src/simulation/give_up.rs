//! Decides where clients give up in the middle of an exchange, as programs do that time out or are killed.
//!
//! This module has no rule of its own. A request that was cut short counts as refused, so `kv/linearizable` checks that it
//! had no effect. The other rules check that the agent returns what the request held, and keeps serving.

use std::io;
use std::time::Duration;

use lictor_machine::time::{sleep, timeout};

use super::agent::Agent;
use super::http::{Connection, Request};
use super::run::Run;
use crate::random::Random;

/// How long a client tries to send the start of a request.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The point at which a client closes its connection.
pub(super) enum GiveUp {
    /// This long after the start of the exchange. The response may arrive earlier.
    After(Duration),
    /// Before the last byte of the request.
    Midway(Box<Cut>),
}

pub(super) struct Cut {
    random: Random,
    /// How long the connection stays open after the last byte that is sent.
    linger: Duration,
}

/// Decides whether a client gives up now.
pub(super) fn is_due(run: &Run) -> bool {
    // The last requests of a run collect the evidence for its rules.
    !run.is_over() && run.give_ups.borrow_mut().below(1_000_000) < run.plan.driver.give_up_ppm as usize
}

impl GiveUp {
    /// Decides whether a client gives up this request, and where.
    pub(super) fn draw(run: &Run, request: &Request) -> Option<Self> {
        let mut random = is_due(run).then(|| run.give_ups.borrow_mut().fork())?;
        let patience = draw_patience(run, request, &mut random);
        if request.may_outlive_client() && random.one_in(2) {
            return Some(Self::After(patience));
        }
        let linger = random.pick(&[Duration::ZERO, patience]);
        Some(Self::Midway(Box::new(Cut { random, linger })))
    }
}

/// Returns how long a client waits. The scales are those of a handshake, a commit, and a wait for a leader or a change.
fn draw_patience(run: &Run, request: &Request, random: &mut Random) -> Duration {
    let latency_us = run.plan.driver.latency_us as usize;
    let commit_us = 6 * latency_us + 2 * run.plan.driver.sync_us as usize;
    let wait_us = request.wait.max(Duration::from_millis(200)).as_micros() as usize;
    let longest_us = random.pick(&[4 * latency_us, commit_us, commit_us, wait_us]);
    Duration::from_micros(random.within(0..=longest_us) as u64)
}

impl Cut {
    /// Sends the start of a request on the `idle` connection or a new one, and closes the connection. The cut is as likely
    /// to be in the head as in the body.
    pub(super) async fn send(mut self, run: &Run, agent: &Agent, idle: Option<Connection>, request: &Request) {
        let send = async {
            let mut connection = match idle {
                Some(idle) => idle,
                None => Connection::open(run, agent).await?,
            };
            let (head, body) = connection.encode(request);
            let is_in_head = body.is_empty() || self.random.one_in(2);
            let length =
                if is_in_head { self.random.below(head.len()) } else { head.len() + self.random.below(body.len()) };
            connection.send_bytes(&[head.as_bytes(), body].concat()[..length]).await?;
            io::Result::Ok(connection)
        };
        let _connection = timeout(SEND_TIMEOUT, send).await;
        sleep(self.linger).await;
    }
}
