//! Tests an alias check that mirrors the health of another node.

use std::sync::Arc;

use lictor_core::api::acl::ANONYMOUS;
use lictor_core::api::catalog::{Check, NodeServices, Service};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::api::{Consistency, Error, Read, ReadMeta, ReadOptions, Response};
use lictor_core::id::Index;
use lictor_core::time::{Duration, Instant};

use super::agent::{Agent, Pending, line};
use super::{accepted, check};
use crate::harness::{CheckOutcome, RngExt as _};

/// How long an alias check waits before its next query: `PAUSE` after a successful reply, `PAUSE_AFTER_ERROR` after an
/// error, and `TIMEOUT` if no reply arrives.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(120);

/// A status and an output.
type Health = (&'static str, String);

impl Agent {
    pub(super) fn remote_alias(&mut self) -> CheckOutcome {
        let (id, target) = (*self.rng.pick(&["extra", "db"]), *self.rng.pick(&["", "api"]));
        let mut alias = check(id);
        (alias.ttl, alias.later.alias_node) = (Duration::ZERO, "N2".to_owned());
        target.clone_into(&mut alias.later.alias_service);
        accepted(self.local.register_check(self.now, &alias))?;
        // A client's alias must never read with the agent's token.
        let token = Some(self.token(id)).filter(|token| !token.is_empty()).unwrap_or_else(|| ANONYMOUS.to_owned());
        let [checks, services] = ["watch checks of", "watch services of"].map(|verb| line(verb, &["n2"], &token));
        let (mut known, mut due) = (Index(0), self.now);
        let mut health = (CRITICAL, "the health of node N2 is not known yet".to_owned());
        for _ in 0..6 {
            self.await_query(due)?;
            self.expect_health(id, &health)?;
            let read = ReadOptions { consistency: Consistency::Stale, index: known, wait: Some(TIMEOUT / 2) };
            let query = self.take_query(&checks, &read)?;
            if self.rng.one_in(8) {
                due = self.now + TIMEOUT;
                continue;
            }
            let meta = ReadMeta { index: Index(self.rng.between(1, 3)), ..ReadMeta::default() };
            let (rows, node, expected) = self.draw_node(target);
            self.local.handle_answer(self.now, query.number, Ok(Response::Checks(Read { meta, value: rows })));
            let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
            let query = self.take_query(&services, &read)?;
            let reply = if self.rng.one_in(5) {
                // The output must not reveal which rule the token lacks.
                let output = format!("Failure checking aliased node or service: {}", Error::PermissionDenied);
                (known, due, health) = (Index(0), self.now + PAUSE_AFTER_ERROR, (CRITICAL, output));
                Err(Error::Lacks { token: "token".to_owned(), rule: "rule".to_owned() })
            } else {
                // An index that goes backwards starts the watch again.
                known = if meta.index >= known { meta.index } else { Index(0) };
                (due, health) = (self.now + PAUSE, expected);
                Ok(Response::NodeServices(Read { meta, value: node }))
            };
            self.local.handle_answer(self.now, query.number, reply);
            self.flush()?;
            self.expect_health(id, &health)?;
        }
        accepted(self.local.deregister_check(id))?;
        self.accept_all()
    }

    /// Waits until the agent queries the aliased node, and checks that this happens exactly at `due`. Accepts all
    /// anti-entropy requests in the meantime.
    fn await_query(&mut self, due: Instant) -> CheckOutcome {
        self.accept_all()?;
        while self.pending.is_empty() && self.now < due {
            self.tick(due)?;
            self.accept_all()?;
        }
        require!(self.now == due, "alias/queries", "a query that is due at {due} is sent at {}", self.now);
        Ok(())
    }

    fn take_query(&mut self, line: &str, expected: &ReadOptions) -> Result<Pending, String> {
        let query = self.take(line)?;
        let actual = query.request.read_options();
        require!(actual == Some(expected), "alias/queries", "`{line}` has {actual:?}, expected {expected:?}");
        Ok(query)
    }

    fn expect_health(&self, id: &str, (status, output): &Health) -> CheckOutcome {
        let actual = self.local.check(id).map(|check| (check.status.as_str(), &check.output));
        require!(
            actual == Some((status, output)),
            "alias/health",
            "the alias is {actual:?}, expected {status} with the output {output:?}"
        );
        Ok(())
    }

    /// Generates the checks and services of the aliased node. Also returns the health that an alias check of `target`
    /// must report.
    fn draw_node(&mut self, target: &str) -> (Vec<Arc<Check>>, Option<NodeServices>, Health) {
        let mut checks = Vec::new();
        let mut health = (PASSING, "No checks found.".to_owned());
        for owner in ["", "api", "other"] {
            let Some(status) = *self.rng.pick(&[None, Some(PASSING), Some(PASSING), Some(WARNING), Some("unknown")])
            else {
                continue;
            };
            let (name, service_id) = (format!("of {owner}"), owner.to_owned());
            let failing = format!("Aliased check {name:?} failing: text");
            health = match (health.0, status) {
                _ if !["", target].contains(&owner) => health,
                (CRITICAL, _) | (WARNING, PASSING) => health,
                (_, PASSING) => (PASSING, "All checks passing.".to_owned()),
                (_, WARNING) => (WARNING, failing),
                _ => (CRITICAL, failing),
            };
            let (status, output) = (status.to_owned(), "text".to_owned());
            checks.push(Arc::new(Check { name, status, output, service_id, ..Check::default() }));
        }
        if self.rng.one_in(8) {
            return (checks, None, (CRITICAL, "there is no node N2".to_owned()));
        }
        let ids = &["other", "api"][..*self.rng.pick(&[1, 2, 2, 2])];
        if !target.is_empty() && !ids.contains(&target) {
            health = (CRITICAL, format!("Service {target} could not be found on node N2"));
        }
        let services = ids.iter().map(|id| Arc::new(Service { id: (*id).to_owned(), ..Service::default() })).collect();
        (checks, Some(NodeServices { node: Arc::default(), services }), health)
    }
}
