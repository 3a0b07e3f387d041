//! Validation of plans that were written or edited by hand.

use crate::traffic::workload;
use crate::world::fault::Needs;
use crate::world::kernel::plan::{KEYS, MAX_HOSTS, Mix, Plan};

impl Plan {
    /// Validates the plan, which may have been written by hand.
    ///
    /// # Errors
    /// Returns a description of the first problem if the plan is invalid.
    pub fn check(&self) -> Result<(), String> {
        let servers = self.servers();
        if servers == 0 || servers > 7 {
            return Err(format!("a plan must have 1 to 7 servers, but this plan has {servers}"));
        }
        if self.hosts.len() > MAX_HOSTS {
            return Err(format!("a plan can have at most {MAX_HOSTS} hosts, but this plan has {}", self.hosts.len()));
        }
        if self.hosts[..servers].iter().any(|host| host.client) {
            return Err("a client agent is listed before a server in `hosts`: list all servers first".to_owned());
        }
        if self.pool.is_none() && servers < self.hosts.len() {
            return Err(
                "the plan has client agents but no `pool`: client agents need a gossip pool to find the servers"
                    .to_owned(),
            );
        }
        if self.keys == 0 || self.keys > KEYS.len() {
            return Err(format!("`keys` must be between 1 and {}, but is {}", KEYS.len(), self.keys));
        }
        if let Some(client) = self.clients.iter().find(|client| client.host >= self.hosts.len()) {
            return Err(format!(
                "a client in `clients` starts on host {}, but the plan has only {} hosts (numbered from 0)",
                client.host,
                self.hosts.len()
            ));
        }
        if let Some(client) = self.clients.iter().find(|client| client.mix.total() == 0) {
            return Err(format!(
                "the `mix` of the client on host {} must have at least one weight above 0",
                client.host
            ));
        }
        if self.hosts.iter().all(|host| host.joins) {
            return Err("every host has `joins` set, so no host bootstraps the cluster: remove `joins` from at least \
                        one server"
                .to_owned());
        }
        if self.hosts.iter().all(|host| host.retires) {
            return Err("every host has `retires` set: at least one host must stay in the cluster".to_owned());
        }
        let available = self.available();
        let adds_servers = available.contains(&Needs::Pool);
        if !self.has("operator") && self.hosts.iter().any(|host| host.joins && !adds_servers || host.retires) {
            return Err("a host has `joins` or `retires` set, which requires the `operator` workload".to_owned());
        }
        workload::of(self)?;
        let access = workload::access::AccessPlan::of(self)?;
        if access.is_some() && (self.has("tokens") || self.has("operator")) {
            return Err("the `access` workload cannot be combined with the `tokens` or `operator` workload".to_owned());
        }
        if let Some(key) =
            ["imports", "acl_records", "agent_tokens"].iter().find(|key| access.is_some() && self.has(key))
        {
            return Err(format!("the `access` workload cannot be combined with the `{key}` workload"));
        }
        for other in self.wan.iter().flat_map(|wan| &wan.others) {
            if workload::access::AccessPlan::of(other)? != access {
                return Err("the datacenters have different `access` settings: use the same settings for all of them"
                    .to_owned());
            }
        }
        let fast = |ppm: i32| !(-900_000..=900_000).contains(&ppm);
        if let Some(host) = self.hosts.iter().find(|host| fast(host.drift_ppm)) {
            return Err(format!(
                "a clock drift of {} ppm is out of range: `drift_ppm` must be between -900000 and 900000",
                host.drift_ppm
            ));
        }
        if !self.zones.fits(self.hosts.len()) {
            return Err("the zones do not match the hosts: put every host into one zone".to_owned());
        }
        if !self.zones.is_empty() && self.datacenter.is_some() {
            return Err("a plan with several datacenters cannot have `zones`: use `wan` for their latency".to_owned());
        }
        for fault in &self.faults {
            fault.check_zone(&self.zones).map_err(|why| format!("the fault at {} ms: {why}", fault.at_ms))?;
        }
        self.faults.iter().try_for_each(|fault| fault.check(self.hosts.len(), &available))
    }

    /// Returns the features of this plan that faults may require, such as an operator or a gossip pool.
    pub(crate) fn available(&self) -> Vec<Needs> {
        let mut available = Vec::new();
        available.extend(self.has("operator").then_some(Needs::Operator));
        let syncs = self.pool.as_ref().is_some_and(|pool| pool.sync_ms > 0);
        available.extend((syncs || self.has("registrar") || self.has("checks")).then_some(Needs::Pool));
        available.extend(self.pool.as_ref().is_some_and(|pool| pool.encrypted).then_some(Needs::Encryption));
        available.extend(self.datacenter.as_ref().map(|_| Needs::Datacenters));
        available
    }
}

impl Mix {
    fn total(&self) -> u32 {
        [self.put, self.cas, self.delete, self.delete_tree, self.get, self.list, self.watch].iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::plans::scenario;
    use crate::world::fault::{DrawnBy, Kind, ScheduledFault, Target, kinds, members, routine};

    #[test]
    fn plan_is_deterministic_and_round_trips() {
        for seed in 0..50 {
            let scenario = scenario::all().nth(seed as usize).map_or("mixed", |scenario| scenario.name);
            let plan = Plan::draw(seed, scenario);
            assert_eq!(plan, Plan::draw(seed, scenario));
            assert_eq!(plan.check(), Ok(()));
            let text = serde_json::to_string_pretty(&plan).unwrap();
            assert_eq!(plan, serde_json::from_str(&text).unwrap());
        }
    }

    #[test]
    fn generated_plans_cover_every_fault_and_cluster_size() {
        let drawn = |scenario| (0..300).map(move |seed| Plan::draw(seed, scenario));
        let faults = |plan: Plan| plan.faults.into_iter().map(|fault| fault.fault.name()).collect::<Vec<_>>();
        let sizes: BTreeSet<usize> = drawn("kv").map(|plan| plan.hosts.len()).collect();
        assert!(sizes.into_iter().eq(1..=7));
        let of_machines: BTreeSet<&str> = drawn("kv").chain(drawn("operations")).flat_map(faults).collect();
        let needs_no_others = |kind: &&Kind| matches!(kind.needs, Needs::Nothing | Needs::Encryption);
        let general = kinds().filter(needs_no_others).filter(|kind| kind.drawn_by != DrawnBy::Scenario);
        let deletions = [
            &crate::world::fault::deletions::DeletedFiles::KIND,
            &crate::world::fault::deletions::MovedDirectory::KIND,
        ];
        let expected = general
            .chain([&routine::FullDisks::KIND, &routine::Bandwidth::KIND])
            .chain(deletions)
            .map(|kind| kind.name);
        assert_eq!(of_machines, expected.collect());
        let all: BTreeSet<&str> = ["kv", "members", "cluster", "outages", "wan", "operations", "mistakes", "mixed"]
            .into_iter()
            .flat_map(drawn)
            .flat_map(faults)
            .collect();
        assert_eq!(all, kinds().map(|kind| kind.name).collect());
    }

    #[test]
    fn invalid_plan_is_rejected_with_a_reason() {
        let mut plan = Plan::draw(1, "bench");
        plan.clients[0].host = 9;
        assert!(plan.check().unwrap_err().contains("host 9"));
        plan.hosts.clear();
        assert!(plan.check().unwrap_err().contains("1 to 7 servers"));
        let mut plan = Plan::draw(1, "members");
        plan.hosts.iter_mut().for_each(|host| host.joins = true);
        assert!(plan.check().unwrap_err().contains("no host bootstraps the cluster"));
        let mut plan = Plan::draw(1, "bench");
        plan.faults = vec![ScheduledFault::new(5, members::Move { target: Target::Leader, down_ms: 1 })];
        assert!(plan.check().unwrap_err().contains("requires the `operator`"));
        plan.faults.clear();
        plan.workloads.insert("juggling".to_owned(), serde_json::json!({}));
        assert!(plan.check().unwrap_err().contains("unknown workload `juggling`"));
    }
}
