//! Tests how anti-entropy handles changes to the local registrations or the catalog. In these tests, the servers accept
//! every request.

use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::health::{PASSING, SERF_CHECK_ID, SERVER_SERVICE, WARNING};
use lictor_core::time::Duration;

use super::agent::{Agent, Catalog, FILE_SERVICE, MAX_WRITES};
use super::{accepted, check, service};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVICE_EDITS: [fn(&mut Service); 7] = [
    |it| it.name.push('x'),
    |it| it.address.push('x'),
    |it| it.port += 1,
    |it| it.tags = Some(vec!["x".to_owned()]),
    |it| it.enable_tag_override = true,
    |it| drop(it.meta.insert("x".to_owned(), String::new())),
    |it| it.details.get_or_insert_default().weights.passing = 2,
];

const CHECK_EDITS: [fn(&mut Check); 7] = [
    |it| it.name.push('x'),
    |it| it.status.push('x'),
    |it| it.notes.push('x'),
    |it| it.output.push('x'),
    |it| it.kind.push('x'),
    |it| it.service_id.clear(),
    |it| it.service_name.push('x'),
];

impl Agent {
    /// Changes the catalog without telling the agent. The agent's next anti-entropy sync must repair that change and
    /// nothing else.
    pub(super) fn drift(&mut self) -> CheckOutcome {
        let (catalog, rng) = (&mut self.catalog, &mut self.rng);
        let (case, text) = (rng.below(12), || "other".to_owned());
        match case {
            0..3 => catalog.services.get_mut("web").into_iter().for_each(rng.pick(&SERVICE_EDITS)),
            3..6 => catalog.checks.get_mut("web/a").into_iter().for_each(rng.pick(&CHECK_EDITS)),
            6 | 7 => catalog.node.iter_mut().for_each(|node| match rng.below(4) {
                0 => node.id = text(),
                1 => node.address = text(),
                2 => node.tagged_addresses = None,
                _ => node.meta.clear(),
            }),
            8 => *catalog = Catalog::default(),
            9 => {
                catalog.services.insert(text(), Service { id: text(), ..Service::default() });
                let id = "other/a".to_owned();
                catalog.checks.insert(id.clone(), Check { id, service_id: text(), ..Check::default() });
            }
            10 => drop(catalog.checks.insert(text(), Check { id: text(), ..Check::default() })),
            // The agent must adopt the tags of a service with tag override.
            _ => catalog.services.entry(FILE_SERVICE.to_owned()).or_default().tags = Some(vec![rng.u64().to_string()]),
        }
        if self.rng.one_in(3) {
            self.local.set_silent(true);
            self.idle(self.next_comparison.1.since(self.now))?;
            self.local.set_silent(false);
        }
        self.compare()?;
        // Only an empty catalog needs more than one write.
        match case {
            8 => self.accept_all(),
            11 => Ok(()),
            _ => self.accept_any().map(drop),
        }
    }

    /// Checks which rows the agent removes from the catalog.
    pub(super) fn removals(&mut self) -> CheckOutcome {
        accepted(self.local.register_service(self.now, &service("db", &["a", "own"])))?;
        self.expect_out_of_sync(None)?;
        self.accept_all()?;
        self.expect_in_sync()?;
        // The catalog removes the checks with their service. The rows that the servers maintain are never removed.
        accepted(self.local.deregister_service("db"))?;
        accepted(self.local.deregister_service(SERVER_SERVICE))?;
        if self.rng.one_in(2) {
            accepted(self.local.register_check(self.now, &check(SERF_CHECK_ID)))?;
        }
        accepted(self.local.deregister_check(SERF_CHECK_ID))?;
        self.accept("deregister service 'db'")?;
        // The catalog may have an item that the agent does not know.
        accepted(self.local.deregister_service("unknown"))?;
        self.accept("deregister service 'unknown'")?;
        accepted(self.local.deregister_check("unknown"))?;
        self.accept("deregister check 'unknown'")
    }

    /// Changes registrations while earlier catalog writes are still pending. The catalog must converge through the
    /// agent's writes alone, without a full anti-entropy comparison.
    pub(super) fn burst(&mut self) -> CheckOutcome {
        let ids: Vec<_> = (0..*self.rng.pick(&[1, 2, MAX_WRITES + 1])).map(|number| format!("db{number}")).collect();
        for id in &ids {
            accepted(self.local.register_service(self.now, &service(id, &["a"])))?;
            accepted(self.local.register_check(self.now, &check(&format!("node-{id}"))))?;
        }
        self.flush()?;
        // The node checks share one write.
        let expected = MAX_WRITES.min(ids.len() + 1);
        require!(
            self.pending.len() == expected,
            "sync/requests",
            "the agent sends {:?}, expected {expected} concurrent writes",
            self.lines()
        );
        for _ in 0..20 {
            let id = self.rng.pick(&ids);
            self.change(id)?;
            if self.rng.one_in(2) {
                self.accept_any()?;
            }
        }
        self.accept_all()?;
        self.expect_in_sync()?;
        for id in &ids {
            accepted(self.local.deregister_service(&self.spelling(id)))?;
            accepted(self.local.deregister_check(&format!("node-{id}")))?;
        }
        self.accept_all()
    }

    /// Returns `id` if a service is registered under exactly that ID, and `id` in uppercase otherwise.
    fn spelling(&self, id: &str) -> String {
        if self.local.service(id).is_some() { id.to_owned() } else { id.to_uppercase() }
    }

    fn change(&mut self, lowercase: &str) -> CheckOutcome {
        let (mut id, node_check) = (self.spelling(lowercase), format!("node-{lowercase}"));
        match self.rng.below(8) {
            0 | 1 => accepted(self.local.deregister_service(&id)),
            2 if self.local.check(&format!("{id}/a")).is_some() => {
                accepted(self.local.deregister_check(&format!("{id}/a")))
            }
            3 => accepted(self.local.deregister_check(&node_check)),
            4 => {
                let mut check = check(&node_check);
                check.notes = self.rng.u64().to_string();
                accepted(self.local.register_check(self.now, &check))
            }
            _ => {
                if self.local.service(&id).is_none() && self.rng.one_in(2) {
                    lowercase.clone_into(&mut id);
                }
                let mut service = service(&id, &["a", "own"][..self.rng.below(3) as usize]);
                service.name = format!("name-{}", self.rng.below(2));
                accepted(self.local.register_service(self.now, &service))
            }
        }
    }

    /// Tests when a check update is written to the catalog. The agent defers the write if only the output has changed.
    /// The check's first result is never deferred.
    pub(super) fn deferred_output(&mut self) -> CheckOutcome {
        let (item, interval) = (["check 'load'"], self.config.local.output_interval);
        for _ in 0..2 {
            accepted(self.local.register_check(self.now, &check("load")))?;
            self.accept_registration(&item)?;
        }
        self.update(PASSING, "first")?;
        self.accept_registration(&item)?;
        self.update(PASSING, "first")?;
        self.expect_in_sync()?;
        if self.rng.one_in(2) {
            accepted(self.local.register_check(self.now, &check("load")))?;
            self.accept_registration(&item)?;
        }
        let latest = self.now + interval * 3 / 2;
        self.update(PASSING, "second")?;
        if !interval.is_zero() {
            self.expect_no_request()?;
            self.compare_now()?;
            self.expect_no_request()?;
            self.idle(interval / 2 - Duration::from_nanos(1))?;
            // A new output does not postpone the write, and a new status makes the write happen at once.
            let status = *self.rng.pick(&[PASSING, PASSING, WARNING]);
            self.update(status, "third")?;
            self.await_request(if status == PASSING { latest } else { self.now })?;
        }
        self.accept_registration(&item)?;
        self.expect_in_sync()?;
        self.compare()?;
        accepted(self.local.deregister_check("load"))?;
        self.accept("deregister check 'load'")
    }

    fn update(&mut self, status: &str, output: &str) -> CheckOutcome {
        accepted(self.local.update_check(self.now, "load", status, output.to_owned()))
    }
}
