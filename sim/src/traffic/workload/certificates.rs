//! Simulates the production runtime's part in `auto_encrypt`: client agents request certificates, and servers check the
//! requests.
//!
//! No certificate is signed, because only the production runtime handles keys and TLS.

use lictor_core::api::{Response, agent};

use super::access::{AccessPlan, DownPolicy, service_token};
use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload};
use crate::check::access::TENANT;
use crate::require;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::Counts;
use crate::world::tally;

const KEY: &str = "certificates";

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |_, _| serde_json::json!({}),
    build: |plan, _| Ok(Clients::boxed(Certificates { access: AccessPlan::of(plan)?, authorized: 0 }, 1, (200, 1_000))),
};

#[derive(Debug)]
struct Certificates {
    access: Option<AccessPlan>,
    authorized: u64,
}

fn token_without_node_write() -> String {
    service_token(TENANT)
}

impl Workload for Certificates {
    fn name(&self) -> &'static str {
        KEY
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(KEY, vec![("authorized", self.authorized)])]
    }
}

impl Traffic for Certificates {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        let servers: Vec<usize> = world.servers().map(|(host, _)| host).collect();
        let mut ask = Ask::new(agent::Request::AuthorizeCertificate("newcomer".to_owned()));
        if self.access.is_some() && turn.rng.one_in(2) {
            ask = ask.with_token(Some(token_without_node_write()));
        }
        Some(Step::from(ask).at(*turn.rng.pick(&servers)).direct())
    }

    fn answered(
        &mut self,
        world: &mut World,
        _: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        const RULE: &str = "certificates/authorized";
        let Answer::Reply(reply) = answer else { return Ok(None) };
        self.authorized += u64::from(reply.is_ok());
        let may_fail_open = self.access.as_ref().is_some_and(|access| access.down_policy == DownPolicy::Allow)
            && (world.may_miss_primary_since(call.invoked) || !world.is_calm_since(call.invoked));
        let is_permitted =
            || call.call.token != Some(token_without_node_write()) || tally::exempts(RULE, may_fail_open);
        let is_right = match &reply {
            Ok(response) => *response == Response::Done(true) && is_permitted(),
            // A server needs no leader for this call. With access control, it may not know the token yet.
            Err(_) => world.hosts[call.host].config.acl.is_on(),
        };
        require!(is_right, RULE, [Host(call.host)], "a certificate request got {reply:?}");
        Ok(None)
    }
}
