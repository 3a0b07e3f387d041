//! Simulates the production runtime's part in `auto_encrypt`: client agents request certificates, and servers check the
//! requests.
//!
//! No certificate is signed, because only the production runtime handles keys and TLS.

use lictor_core::api::{Response, agent};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::access::{AccessPlan, DownPolicy, service_token};
use super::{Kind, Workload};
use crate::check::CheckOutcome;
use crate::check::access::TENANT;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::stats::{Counts, counts};

const KEY: &str = "certificates";

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |_, _| serde_json::json!({}),
    build: |plan, _| {
        Ok(Box::new(Certificates { rng: Rng::seeded(0), access: AccessPlan::of(plan)?, counts: Requests::default() }))
    },
};

counts! {
    /// Counts of certificate requests.
    Requests {
        /// Requests that a server has authorized.
        authorized: "authorized",
    }
}

#[derive(Debug)]
struct Certificates {
    rng: Rng,
    access: Option<AccessPlan>,
    counts: Requests,
}

fn token_without_node_write() -> String {
    service_token(TENANT)
}

impl Workload for Certificates {
    fn name(&self) -> &'static str {
        KEY
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng(KEY, 0);
        world.set_timer(Duration::from_secs(1), 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        world.set_timer(self.rng.duration(Duration::from_millis(200), Duration::from_secs(1)), 0);
        let servers: Vec<usize> = world.servers().map(|(host, _)| host).collect();
        let mut ask = Ask::new(agent::Request::AuthorizeCertificate("newcomer".to_owned()));
        if self.access.is_some() && self.rng.one_in(2) {
            ask = ask.with_token(Some(token_without_node_write()));
        }
        world.ask(*self.rng.pick(&servers), ask.within(Duration::from_secs(4)));
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let Answer::Reply(reply) = answer else { return Ok(()) };
        self.counts.authorized += u64::from(reply.is_ok());
        // A server needs no leader for this call. With access control, it may not know the token yet.
        let must_deny = self.access.as_ref().is_some_and(|access| access.down_policy != DownPolicy::Allow)
            && call.call.token == Some(token_without_node_write());
        let is_allowed = match &reply {
            Ok(response) => *response == Response::Done(true) && !must_deny,
            Err(_) => self.access.is_some(),
        };
        require!(is_allowed, "certificates/authorized", [Host(call.host)], "a certificate request got {reply:?}");
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KEY, self.counts.named())]
    }
}
