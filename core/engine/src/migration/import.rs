//! Converts the local state of a Consul agent into Lictor's state files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde::de::DeserializeOwned;

use super::records::{self, CheckFile, ServiceFile, StateFile, is_default_scope};
use super::{CHECKS, LAN_LOG, Listing, Refusal, SERVICES, STATES, TOKENS, Takeover, WAN_LOG, read};
use crate::agent::{imported_members, imported_tokens, imported_wan};
use crate::config::Config;
use crate::disk::file::FileOp;
use crate::disk::state_file::FOLDER;
use crate::peers::keyring;
use crate::recovery::Files;
use crate::services::registrations::{StateFileChange, imported, maintenance_id};
use crate::time::Duration;

const OTHER_SCOPE: &str = "Lictor has no namespaces or admin partitions";

/// The source and the destination of an import.
pub(super) struct Importer<'a, F> {
    pub(super) files: &'a mut F,
    pub(super) listing: &'a Listing,
    pub(super) config: &'a Config,
    pub(super) takeover: &'a mut Takeover,
}

impl<F: Files<Error: Display>> Importer<'_, F> {
    pub(super) fn run(mut self) -> Result<(), Refusal> {
        self.takeover.imported.push(format!("the data directory of the node {}", self.config.id));
        let proxies = self.services()?;
        self.checks(&proxies)?;
        self.states();
        self.tokens()?;
        self.keyrings()?;
        self.members()
    }

    /// Imports the services. Returns the IDs of the mesh services, which are skipped.
    fn services(&mut self) -> Result<BTreeSet<String>, Refusal> {
        let mut proxies = BTreeSet::new();
        for file in self.listing.records(SERVICES) {
            let ServiceFile { token, service } = self.parse(file)?;
            let what = format!("the service {:?}", service.id);
            if !is_default_scope(&service.namespace, &service.partition) {
                self.skip(&what, OTHER_SCOPE);
            } else if service.is_mesh() {
                self.skip(&what, "Lictor has no service mesh");
                proxies.insert(service.id);
            } else {
                for field in service.unsupported_fields() {
                    self.skip(&format!("the field {field} of {what}"), "Lictor does not support this field");
                }
                let change = imported::service(&service.into_definition(token), &self.config.local);
                self.add(what, change.map_err(|error| Refusal::file(file, error))?);
            }
        }
        Ok(proxies)
    }

    fn checks(&mut self, proxies: &BTreeSet<String>) -> Result<(), Refusal> {
        for file in self.listing.records(CHECKS) {
            let CheckFile { token, check, probe } = self.parse(file)?;
            let what = format!("the check {:?}", check.id);
            self.takeover.network_runs.insert(check.id.clone(), None);
            match probe {
                _ if !is_default_scope(&check.namespace, &check.partition) => self.skip(&what, OTHER_SCOPE),
                _ if proxies.contains(&check.service_id) => self.skip(&what, "its service is part of the service mesh"),
                None if check.id == maintenance_id(&check.service_id) => {
                    let what = match &*check.service_id {
                        "" => "the maintenance mode of the node".to_owned(),
                        service => format!("the maintenance mode of the service {service:?}"),
                    };
                    self.add(what, imported::maintenance(check.service_id, check.notes, token));
                }
                None => return Err(Refusal::file(file, "the file does not define a check")),
                Some(probe) if !probe.os_service.is_empty() => self.skip(&what, "Lictor has no OSService checks"),
                Some(probe) => {
                    let definition = probe.into_definition(check, token);
                    let run = imported::network_run(&definition, &self.config.local);
                    self.takeover.network_runs.insert(definition.id.clone(), run);

                    let converted = imported::check(definition, &self.config.local);
                    match converted.map_err(|error| Refusal::file(file, error))? {
                        (change, true) => self.add(what, change),
                        (change, false) => {
                            self.store(change);
                            self.skip(&what, "its script is inactive, and the check critical, until the agent starts with enable_script_checks");
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Imports the states of TTL checks. Damage is tolerated, because the next update of a check replaces its state.
    fn states(&mut self) {
        let now = self.config.local.time_of_day;
        for file in self.listing.records(STATES) {
            match self.parse::<StateFile>(file) {
                Ok(state) if !is_default_scope(&state.namespace, &state.partition) => {}
                // An update may have expired during the migration. Without a state file, the check inherits its status
                // from the catalog.
                Ok(state) if now.is_some_and(|now| Duration::from_secs(state.expires) <= now) => {}
                Ok(StateFile { id, status, output, expires, .. }) => {
                    let what = format!("the state of the check {id:?}");
                    match imported::state(id, status, output, Duration::from_secs(expires)) {
                        Some(change) => self.add(what, change),
                        None => self.skip(file, "the file has no valid check status"),
                    }
                }
                Err(Refusal::File { why, .. }) => self.skip(file, &why),
                Err(other) => self.skip(file, &other.to_string()),
            }
        }
    }

    fn tokens(&mut self) -> Result<(), Refusal> {
        if !self.listing.has(TOKENS) {
            return Ok(());
        }
        if !self.config.acl.persists_tokens {
            self.skip(TOKENS, "acl.enable_token_persistence is off");
            return Ok(());
        }
        let mut tokens = BTreeMap::new();
        // In key order, `agent_recovery` replaces its older name `agent_master`.
        for (key, secret) in self.parse::<BTreeMap<String, String>>(TOKENS)? {
            let what = format!("the {key:?} token");
            match records::token_kind(&key) {
                _ if secret.is_empty() => {}
                Some(kind) => {
                    tokens.insert(kind, secret);
                    self.takeover.imported.push(what);
                }
                None => self.skip(&what, "Lictor has no such agent token"),
            }
        }
        for change in imported_tokens(&tokens) {
            self.store(change);
        }
        Ok(())
    }

    fn keyrings(&mut self) -> Result<(), Refusal> {
        for (from, to) in keyring::files(false).iter().zip(keyring::files(true)) {
            if self.listing.has(from) {
                let keys = keyring::decode(&read(self.files, from)?).map_err(|why| Refusal::file(from, why))?;
                self.takeover.write(to, keyring::encode(&keys));
                self.takeover.imported.push(format!("the keyring {from}, which is now kept in {to}"));
            }
        }
        Ok(())
    }

    /// Imports the members to rejoin. The configuration has no addresses if the agent was joined with a command.
    fn members(&mut self) -> Result<(), Refusal> {
        let rejoins = self.config.gossip.rejoin_after_leave;
        if self.listing.has(LAN_LOG) {
            let mut members = records::members(&read(self.files, LAN_LOG)?, rejoins);
            members.remove(&self.config.name);
            self.add(format!("the LAN members to rejoin ({})", members.len()), imported_members(members));
        }
        if self.listing.has(WAN_LOG) {
            let members = records::remote_servers(&read(self.files, WAN_LOG)?, rejoins, &self.config.datacenter);
            self.add(format!("the WAN members to rejoin ({})", members.len()), imported_wan(members.into_values()));
        }
        Ok(())
    }

    fn parse<T: DeserializeOwned>(&mut self, file: &str) -> Result<T, Refusal> {
        records::parse(&read(self.files, file)?).map_err(|why| Refusal::file(file, why))
    }

    fn add(&mut self, what: String, change: StateFileChange) {
        self.takeover.imported.push(what);
        self.store(change);
    }

    fn skip(&mut self, what: &str, why: &str) {
        self.takeover.skipped.push(format!("{what}: {why}"));
    }

    fn store(&mut self, change: StateFileChange) {
        let file = format!("{FOLDER}{}", change.name);
        // An item may be stored under two hashes, and a write does not truncate the earlier copy.
        self.takeover.ops.push(FileOp::Remove { file: file.clone() });
        self.takeover.write(&file, change.content.unwrap_or_default());
    }
}
