//! Anti-entropy test cases in which requests, failures and local changes overlap. Also tests exact limits and jitter.

use lictor_core::api::agent::CheckDefinition;
use lictor_core::api::catalog::Check;
use lictor_core::api::health::{PASSING, SERF_CHECK_ID, SERVER_SERVICE};
use lictor_core::api::{Error, Response};
use lictor_core::time::{Duration, Instant};
use lictor_core::wire;

use super::agent::{Agent, READS, line};
use super::failures::{RETRY, STAGGER, TIMEOUT};
use super::{Episode, accepted, check, service};
use crate::harness::{CheckOutcome, RngExt as _};

pub(super) const EPISODES: [(&str, Episode); 12] = [
    ("exact write size", Agent::exact_write_size),
    ("two failed writes", Agent::two_failed_writes),
    ("interrupted comparison", Agent::interrupted_comparison),
    ("outdated refusal", Agent::outdated_refusal),
    ("conflicts beside other checks", Agent::conflicts_beside_other_checks),
    ("conflicts with built-in rows", Agent::conflicts_with_builtin_rows),
    ("denied removals", Agent::denied_removals),
    ("renamed check", Agent::renamed_check),
    ("concurrent fallbacks", Agent::concurrent_fallbacks),
    ("output in another write", Agent::output_in_another_write),
    ("removal beside a pending write", Agent::removal_beside_pending_write),
    ("jitter", Agent::jitter),
];

const DENIED: Error = Error::PermissionDenied;
const MAX_WRITE_BYTES: usize = 256 << 10;

impl Agent {
    /// Registers a service without checks. Returns the description of the write that must follow.
    pub(super) fn add_service(&mut self, id: &str) -> Result<String, String> {
        accepted(self.local.register_service(self.now, &service(id, &[])))?;
        self.flush()?;
        Ok(self.registration(&[&format!("service '{id}'")]))
    }

    /// Registers a check. Returns the description of the write that must follow.
    fn add_check(&mut self, check: &CheckDefinition) -> Result<String, String> {
        accepted(self.local.register_check(self.now, check))?;
        self.flush()?;
        Ok(self.registration(&[&format!("check '{}'", check.id)]))
    }

    pub(super) fn remove_services(&mut self, ids: &[&str]) -> CheckOutcome {
        ids.iter().try_for_each(|id| {
            accepted(self.local.deregister_service(id))?;
            self.accept(&format!("deregister service '{id}'"))
        })
    }

    fn remove_check(&mut self, id: &str) -> CheckOutcome {
        self.expect_in_sync()?;
        accepted(self.local.deregister_check(id))?;
        self.accept(&format!("deregister check '{id}'"))
    }

    /// Requires that the agent has logged one message, and that the message contains `word`.
    fn expect_message(&mut self, word: &str) -> CheckOutcome {
        let log: Vec<_> = self.events.drain(..).map(|event| event.to_string()).collect();
        require!(log.len() == 1 && log[0].contains(word), "sync/log", "the agent logs {log:?}, expected {word:?}");
        Ok(())
    }

    fn expect_pending(&mut self, expected: &[&str]) -> CheckOutcome {
        self.flush()?;
        let actual = self.lines();
        require!(actual == expected, "sync/requests", "the agent waits for {actual:?}, expected {expected:?}");
        Ok(())
    }

    /// Checks that a write holds checks of up to exactly 256 KiB.
    fn exact_write_size(&mut self) -> CheckOutcome {
        let mut definition = service("db", &["a", "b", "c"]);
        definition.checks.iter_mut().for_each(|check| check.notes = "n".repeat(80 << 10));
        accepted(self.local.register_service(self.now, &definition))?;
        let size: usize = self.local.checks().filter(|check| check.service_id == "db").map(wire::size).sum();
        let excess = self.rng.below(2) as usize;
        definition.checks[0].notes += &"n".repeat(MAX_WRITE_BYTES + excess - size);
        accepted(self.local.register_service(self.now, &definition))?;
        for items in ["service 'db'", "check 'db/a'", "check 'db/b'", "check 'db/c'"].chunks(4 - excess) {
            self.accept_registration(items)?;
        }
        self.remove_services(&["db"])
    }

    /// Checks that each write has its own timeout, and that a second failure does not postpone the retry.
    fn two_failed_writes(&mut self) -> CheckOutcome {
        let gap = RETRY - Duration::from_secs(1);
        let first = self.add_service("extra")?;
        self.idle(gap)?;
        let second = self.add_service("db")?;
        self.take(&first)?;
        self.idle(TIMEOUT - gap)?;
        self.expect_message("failed")?;
        self.next_comparison = (self.now + RETRY, self.now + RETRY + RETRY * self.scale);
        let is_answered = self.rng.one_in(2);
        if is_answered {
            self.accept(&second)?;
        } else {
            self.take(&second)?;
        }
        self.compare()?;
        self.expect_message("recovered")?;
        self.accept(&first)?;
        if !is_answered {
            self.accept(&second)?;
        }
        self.remove_services(&["extra", "db"])
    }

    /// Checks that a due comparison waits for pending writes and holds back new ones. A new token restarts the
    /// comparison, and the agent ignores replies to the earlier reads.
    fn interrupted_comparison(&mut self) -> CheckOutcome {
        let first = self.add_service("extra")?;
        self.local.handle_new_token(self.now);
        self.hasten(Duration::ZERO, Duration::ZERO);
        let second = self.add_service("db")?;
        self.expect_pending(&[&first])?;
        self.accept(&first)?;
        self.expect_pending(&READS)?;
        let abandoned = std::mem::take(&mut self.pending);
        self.local.handle_new_token(self.now);
        self.expect_pending(&READS)?;
        abandoned.iter().for_each(|read| self.local.handle_answer(self.now, read.number, Err(DENIED)));
        self.compare()?;
        self.accept(&second)?;
        self.remove_services(&["extra", "db"])
    }

    /// Checks that the refusal of an outdated version does not delay the current version.
    fn outdated_refusal(&mut self) -> CheckOutcome {
        let write = self.add_service("db")?;
        self.add_service("db")?;
        self.hasten(RETRY, RETRY + RETRY * self.scale);
        self.reject(&write, &DENIED)?;
        self.expect_message("refused")?;
        self.expect_out_of_sync(None)?;
        self.accept(&write)?;
        self.remove_services(&["db"])
    }

    /// Checks that the agent restores the checks that disappear with a conflicting service. Also checks that a
    /// conflicting check is not batched with other checks.
    fn conflicts_beside_other_checks(&mut self) -> CheckOutcome {
        self.catalog.services.entry("web".to_owned()).or_default().name.push('x');
        self.compare()?;
        self.refuse(&self.registration(&["service 'web'"]), "service 'web'", &DENIED, true)?;
        self.compare()?;
        self.accept("deregister service 'web'")?;
        self.accept_registration(&["service 'web'", "check 'web/a'"])?;

        let other = || "other".to_owned();
        let foreign = Check { id: "eXtra".to_owned(), service_id: other(), service_name: other(), ..Check::default() };
        self.catalog.checks.insert("extra".to_owned(), foreign);
        self.catalog.checks.entry("disk".to_owned()).or_default().notes.push('x');
        let write = self.add_check(&check("eXtra"))?;
        self.refuse(&write, "check 'eXtra'", &DENIED, true)?;
        self.compare()?;
        self.accept_registration(&["check 'disk'"])?;
        self.accept("deregister check 'eXtra'")?;
        self.accept(&write)?;
        self.remove_check("eXtra")
    }

    /// Checks that a denied registration never makes the agent remove a row that the servers maintain.
    fn conflicts_with_builtin_rows(&mut self) -> CheckOutcome {
        let write = self.add_service(SERVER_SERVICE)?;
        self.refuse(&write, &format!("service '{SERVER_SERVICE}'"), &DENIED, true)?;
        self.compare()?;
        self.accept(&write)?;
        self.remove_services(&[SERVER_SERVICE])?;

        let write = self.add_check(&check(SERF_CHECK_ID))?;
        self.refuse(&write, &format!("check '{SERF_CHECK_ID}'"), &DENIED, true)?;
        self.compare()?;
        self.accept(&write)?;
        self.catalog.checks.remove(&SERF_CHECK_ID.to_lowercase());
        accepted(self.local.deregister_check(SERF_CHECK_ID))
    }

    /// Denies the removal of a service whose registration was denied, and the removal of an unknown service.
    fn denied_removals(&mut self) -> CheckOutcome {
        let (write, item) = (self.add_service("db")?, "service 'db'");
        self.refuse(&write, item, &DENIED, true)?;
        self.compare()?;
        self.refuse(&write, item, &DENIED, false)?;
        accepted(self.local.deregister_service("db"))?;
        // A comparison must not forget the removal: the row may be visible only to the service's token.
        if self.rng.one_in(2) {
            self.compare_now()?;
        }
        self.refuse(&line("deregister", &[item], &self.token("db")), item, &DENIED, true)?;
        self.compare()?;
        self.expect_in_sync()?;

        accepted(self.local.deregister_service("db"))?;
        let token = self.config.acl.token.clone().unwrap_or_default();
        if !token.is_empty() {
            self.reject("deregister service 'db'", &DENIED)?;
        }
        self.refuse(&line("deregister", &[item], &token), item, &DENIED, true)?;
        self.compare()
    }

    /// Changes the case of a check's ID during a write. Both IDs name the same row, which must stay in the catalog.
    fn renamed_check(&mut self) -> CheckOutcome {
        let (old, new) = *self.rng.pick(&[("extra", "EXTRA"), ("EXTRA", "extra")]);
        let write = self.add_check(&check(old))?;
        accepted(self.local.deregister_check(old))?;
        self.add_check(&check(new))?;
        self.expect_pending(&[&write])?;
        for _ in 0..3 {
            self.accept_any()?;
            require!(self.catalog.checks.contains_key("extra"), "sync/order", "the renamed check is removed");
        }
        self.remove_check(new)
    }

    /// Checks that a late denial does not undo a fallback. The failure ends when an operator repairs the node.
    fn concurrent_fallbacks(&mut self) -> CheckOutcome {
        self.node.meta.insert("rack".to_owned(), self.rng.u64().to_string());
        self.local.set_node_meta(self.now, &self.node.meta);
        self.expect_out_of_sync(None)?;
        self.compare_now()?;
        self.refuse("register the node", "the node", &DENIED, true)?;
        let failure = self.local.sync_failure();
        self.compare()?;
        self.expect_out_of_sync(failure.as_deref())?;
        self.refuse("register the node", "the node", &DENIED, false)?;
        let [first, second] = [self.add_service("extra")?, self.add_service("db")?];
        self.reject(&first, &DENIED)?;
        self.reject(&second, &DENIED)?;
        for write in [first, second] {
            self.accept(&format!("keep the node and {write}"))?;
        }
        // A deregistration does not write the node.
        self.compare()?;
        self.refuse("register the node", "the node", &DENIED, false)?;
        self.remove_services(&["extra", "db"])?;
        self.expect_out_of_sync(failure.as_deref())?;
        self.catalog.node = Some(self.node.clone());
        self.compare()
    }

    /// Checks that a repair or a deregistration cancels the deferred write of a check's output.
    fn output_in_another_write(&mut self) -> CheckOutcome {
        let interval = self.config.local.output_interval;
        let write = self.add_check(&check("load"))?;
        self.accept(&write)?;
        accepted(self.local.update_check(self.now, "load", PASSING, "first".to_owned()))?;
        self.accept(&write)?;
        accepted(self.local.update_check(self.now, "load", PASSING, "second".to_owned()))?;
        self.catalog.checks.entry("load".to_owned()).or_default().notes.push('x');
        self.compare_now()?;
        self.accept(&write)?;
        self.idle(interval * 2)?;
        accepted(self.local.update_check(self.now, "load", PASSING, "third".to_owned()))?;
        self.accept_all()?;
        accepted(self.local.deregister_check("load"))?;
        self.accept("deregister check 'load'")?;
        self.idle(interval * 2)
    }

    /// Checks that a pending write delays the removal of its service's checks, but not an unrelated check with the
    /// service's ID. A successful registration of the service does not replace the removal.
    fn removal_beside_pending_write(&mut self) -> CheckOutcome {
        let write = self.add_service("web")?;
        accepted(self.local.deregister_check("web/a"))?;
        self.expect_pending(&[&write])?;
        let held = self.take(&write)?;
        let unrelated = self.add_check(&check("web"))?;
        self.accept(&unrelated)?;
        self.pending.push(held);
        self.accept(&write)?;
        self.accept("deregister check 'web/a'")?;
        let write = self.add_check(&check("web/a"))?;
        self.accept(&write)?;
        self.remove_check("web")
    }

    /// Checks that each random delay uses both halves of its range. The chance of a false alarm is below 2^-36.
    fn jitter(&mut self) -> CheckOutcome {
        let interval = self.config.local.sync_interval * self.scale;
        let middles = [RETRY + RETRY * self.scale / 2, STAGGER * self.scale / 2, interval * 3 / 2];
        let mut halves = [[false; 2]; 3];
        let mut record = |agent: &Self, kind: usize| {
            let is_late = agent.local.poll_timeout().unwrap_or(Instant::NEVER) > agent.now + middles[kind];
            halves[kind][usize::from(is_late)] = true;
        };
        for _ in 0..40 {
            self.await_request(self.next_comparison.1)?;
            // A reply of the wrong type counts as a failure.
            let read = self.take(READS[0])?;
            self.pending.clear();
            self.local.handle_answer(self.now, read.number, Ok(Response::Done(true)));
            self.flush()?;
            self.expect_message("failed")?;
            self.expect_out_of_sync(None)?;
            record(self, 0);
            self.local.handle_new_leader(self.now);
            record(self, 1);
            self.compare_now()?;
            self.expect_message("recovered")?;
            record(self, 2);
        }
        require!(
            halves == [[true; 2]; 3],
            "sync/interval",
            "the delays after a failure, a new leader and a comparison use these halves of their ranges: {halves:?}"
        );
        Ok(())
    }
}
