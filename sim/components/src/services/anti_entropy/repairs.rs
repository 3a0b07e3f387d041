//! Anti-entropy test cases for particular rows: what the agent repairs, what it leaves alone, and how it splits writes.

use lictor_core::api::Error;
use lictor_core::api::catalog::{Check, HealthCheckDefinition};
use lictor_core::api::health::SERF_CHECK_ID;

use super::agent::{Agent, Catalog, FILE_SERVICE};
use super::{Episode, accepted, service};
use crate::harness::CheckOutcome;

pub(super) const EPISODES: [(&str, Episode); 7] = [
    ("foreign probe", Agent::foreign_probe),
    ("overridden tags", Agent::overridden_tags),
    ("gossip's check in uppercase", Agent::gossip_check_in_uppercase),
    ("exact number of checks", Agent::exact_number_of_checks),
    ("renamed service", Agent::renamed_service),
    ("write beside a refusal", Agent::write_beside_refusal),
    ("silence", Agent::silence),
];

const MAX_WRITE_CHECKS: usize = 64;

impl Agent {
    /// Checks that the agent removes a probe that somebody else has added to its check.
    fn foreign_probe(&mut self) -> CheckOutcome {
        let probe = HealthCheckDefinition { tcp: "192.0.2.1:80".to_owned(), ..HealthCheckDefinition::default() };
        self.catalog.checks.entry("disk".to_owned()).or_default().definition = Some(Box::new(probe));
        self.compare()?;
        self.accept_registration(&["check 'disk'"])
    }

    /// Checks that tag override adopts only the tags.
    fn overridden_tags(&mut self) -> CheckOutcome {
        let tags = Some(vec!["foreign".to_owned()]);
        let row = self.catalog.services.entry(FILE_SERVICE.to_owned()).or_default();
        row.tags.clone_from(&tags);
        row.port += 1;

        self.compare()?;
        self.accept_registration(&[&format!("service '{FILE_SERVICE}'")])?;
        let row = &self.catalog.services[FILE_SERVICE];
        same!("sync/converges", (&row.tags, row.port), (&tags, 0), "the tags and the port");
        Ok(())
    }

    /// Checks that the agent leaves gossip's check alone in any spelling. Its removal would end the node's sessions.
    fn gossip_check_in_uppercase(&mut self) -> CheckOutcome {
        let key = SERF_CHECK_ID.to_lowercase();
        self.catalog.checks.insert(key.clone(), Check { id: SERF_CHECK_ID.to_uppercase(), ..Check::default() });
        self.compare()?;
        self.expect_no_request()?;
        self.catalog.checks.remove(&key);
        Ok(())
    }

    /// Checks that a write holds up to exactly 64 checks.
    fn exact_number_of_checks(&mut self) -> CheckOutcome {
        let names: Vec<_> = (0..=MAX_WRITE_CHECKS).map(|number| format!("{number:02}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        accepted(self.local.register_service(self.now, &service("db", &names)))?;

        let checks: Vec<_> = names.iter().map(|name| format!("check 'db/{name}'")).collect();
        let items: Vec<_> = ["service 'db'"].into_iter().chain(checks.iter().map(String::as_str)).collect();
        for write in items.chunks(1 + MAX_WRITE_CHECKS) {
            self.accept_registration(write)?;
        }
        self.remove_services(&["db"])
    }

    /// Changes the case of a service's ID, first on the agent and then in the catalog. Both IDs name the same row,
    /// which must stay in the catalog with its check.
    fn renamed_service(&mut self) -> CheckOutcome {
        for (old, new) in [("extra", "EXTRA"), ("EXTRA", "extra")] {
            accepted(self.local.register_service(self.now, &service(old, &["a"])))?;
            self.accept_all()?;
            accepted(self.local.deregister_service(old))?;
            accepted(self.local.register_service(self.now, &service(new, &["a"])))?;
            self.accept_while_keeping("extra")?;

            old.clone_into(&mut self.catalog.services.entry("extra".to_owned()).or_default().id);
            self.compare()?;
            self.accept_while_keeping("extra")?;
            self.remove_services(&[new])?;
        }
        Ok(())
    }

    /// Accepts all writes. None of them may remove the service `id` or its check.
    fn accept_while_keeping(&mut self, id: &str) -> CheckOutcome {
        for _ in 0..4 {
            self.accept_any()?;
            let is_kept =
                self.catalog.services.contains_key(id) && self.catalog.checks.contains_key(&format!("{id}/a"));
            require!(is_kept, "sync/order", "the renamed service or its check is removed");
        }
        self.expect_in_sync()
    }

    /// Checks that a refused service does not delay other services.
    fn write_beside_refusal(&mut self) -> CheckOutcome {
        let refused = self.add_service("db")?;
        self.refuse(&refused, "service 'db'", &Error::RegistrationTooLarge { limit: 1 }, true)?;
        let other = self.add_service("extra")?;
        self.accept(&other)?;

        self.compare()?;
        self.accept(&refused)?;
        self.remove_services(&["extra", "db"])
    }

    /// Checks that an agent that is leaving writes neither a new service nor its removed node.
    fn silence(&mut self) -> CheckOutcome {
        self.local.set_silent(true);
        self.add_service("extra")?;
        self.catalog = Catalog::default();
        self.idle(self.next_comparison.1.since(self.now))?;
        self.expect_no_request()?;

        self.local.set_silent(false);
        self.compare()?;
        self.accept_all()?;
        self.remove_services(&["extra"])
    }
}
