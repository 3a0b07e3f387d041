//! Options that attach policies and identities to a token or a role.

use lictor_client::endpoints::acl::{Link, NodeIdentity, Record, ServiceIdentity};

use super::api::{Api, Kind};
use crate::error::CommandError;

/// Options shared by tokens and roles.
#[derive(Debug, clap::Args)]
pub(super) struct Grants {
    /// Human-readable description.
    #[arg(long, value_name = "text")]
    description: Option<String>,
    /// ID of a policy to attach. Can be specified multiple times.
    #[arg(long, value_name = "id")]
    policy_id: Vec<String>,
    /// Name of a policy to attach. Can be specified multiple times.
    #[arg(long, value_name = "name")]
    policy_name: Vec<String>,
    /// Service identity, which allows registering that service: NAME or NAME:DC1,DC2. Can be specified multiple times.
    #[arg(long, value_name = "service")]
    service_identity: Vec<String>,
    /// Node identity, which allows registering that node: NAME:DATACENTER. Can be specified multiple times.
    #[arg(long, value_name = "node", value_parser = node_identity)]
    node_identity: Vec<NodeIdentity>,
}

impl Grants {
    /// Returns `true` if the options name no policies, service identities or node identities.
    pub(super) fn is_empty(&self) -> bool {
        self.policy_id.is_empty()
            && self.policy_name.is_empty()
            && self.service_identity.is_empty()
            && self.node_identity.is_empty()
    }

    /// Adds the policies and identities to `record`, and sets its description if one was given. The agent drops
    /// duplicates.
    pub(super) fn add_to(self, api: &Api, record: &mut Record) -> Result<(), CommandError> {
        record.description = self.description.or(record.description.take());
        record.policies.extend(links(api, Kind::Policy, &self.policy_id, &self.policy_name)?);
        record.service_identities.extend(self.service_identity.iter().map(|given| service_identity(given)));
        record.node_identities.extend(self.node_identity);
        Ok(())
    }
}

/// Describes each grant that a token or role had `before` an update, and lacks `after` it.
pub(super) fn removed(before: &Record, after: &Record) -> Vec<String> {
    let mut removed = Vec::new();
    for (kind, had, has) in [("policy", &before.policies, &after.policies), ("role", &before.roles, &after.roles)] {
        let lost = had.iter().filter(|link| has.iter().all(|kept| kept.id != link.id));
        removed.extend(lost.map(|link| format!("{kind} {}", link.name)));
    }
    for service in &before.service_identities {
        // An empty list stands for all datacenters.
        let covers = |kept: &ServiceIdentity| {
            let has_each = service.datacenters.iter().all(|datacenter| kept.datacenters.contains(datacenter));
            let is_as_wide = kept.datacenters.is_empty() || !service.datacenters.is_empty() && has_each;
            kept.service_name == service.service_name && is_as_wide
        };
        if !after.service_identities.iter().any(covers) {
            let datacenters = service.datacenters.join(",");
            let scope = if datacenters.is_empty() { "all datacenters" } else { &datacenters };
            removed.push(format!("service identity {} in {scope}", service.service_name));
        }
    }
    let nodes = before.node_identities.iter().filter(|node| !after.node_identities.contains(node));
    removed.extend(nodes.map(|node| format!("node identity {} in {}", node.node_name, node.datacenter)));
    if before.accessor_id.is_some() && before.rules.is_some() && after.rules.is_none() {
        removed.push("inline rules".to_owned());
    }
    removed
}

/// Parses `NAME` or `NAME:DC1,DC2`.
pub(super) fn service_identity(given: &str) -> ServiceIdentity {
    match given.split_once(':') {
        Some((name, datacenters)) => ServiceIdentity::new(name, datacenters.split(',').map(str::to_owned).collect()),
        None => ServiceIdentity::new(given, Vec::new()),
    }
}

pub(super) fn node_identity(given: &str) -> Result<NodeIdentity, &'static str> {
    let (name, datacenter) = given.split_once(':').ok_or("a node identity must have the form NAME:DATACENTER")?;
    Ok(NodeIdentity::new(name, datacenter))
}

/// Builds links to the policies or roles with the given IDs and names. ID prefixes are expanded.
pub(super) fn links(api: &Api, kind: Kind, ids: &[String], names: &[String]) -> Result<Vec<Link>, CommandError> {
    let by_id = ids.iter().map(|id| api.resolve_id(kind, id).map(Link::id));
    by_id.chain(names.iter().map(|name| Ok(Link::named(name)))).collect()
}
