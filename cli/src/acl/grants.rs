//! Options that give policies and identities to a token or a role.

use serde_json::{Value, json};

use super::api::{Api, Kind, set};
use super::print::items;
use crate::error::CommandError;

/// What tokens and roles have alike.
#[derive(Debug, clap::Args)]
pub(super) struct Grants {
    /// A text for people.
    #[arg(long, value_name = "text")]
    description: Option<String>,
    /// ID of a policy. May be repeated.
    #[arg(long, value_name = "id")]
    policy_id: Vec<String>,
    /// Name of a policy. May be repeated.
    #[arg(long, value_name = "name")]
    policy_name: Vec<String>,
    /// A service that may be registered: NAME, or NAME:DC1,DC2. May be repeated.
    #[arg(long, value_name = "service")]
    service_identity: Vec<String>,
    /// A node that may be registered: NAME:DATACENTER. May be repeated.
    #[arg(long, value_name = "node", value_parser = node_identity)]
    node_identity: Vec<Value>,
}

impl Grants {
    /// Returns whether it gives no rules.
    pub(super) fn is_empty(&self) -> bool {
        self.policy_id.is_empty()
            && self.policy_name.is_empty()
            && self.service_identity.is_empty()
            && self.node_identity.is_empty()
    }

    /// Adds all to what a record has.
    pub(super) fn add_to(self, api: &Api, record: &mut Value) -> Result<(), CommandError> {
        set(record, "Description", self.description);
        extend(record, "Policies", links(api, Kind::Policy, &self.policy_id, &self.policy_name)?);
        let services = self.service_identity.iter().map(|given| match given.split_once(':') {
            Some((name, datacenters)) => {
                json!({ "ServiceName": name, "Datacenters": datacenters.split(',').collect::<Vec<_>>() })
            }
            None => json!({ "ServiceName": given }),
        });
        extend(record, "ServiceIdentities", services);
        extend(record, "NodeIdentities", self.node_identity);
        Ok(())
    }
}

fn node_identity(given: &str) -> Result<Value, &'static str> {
    let (name, datacenter) = given.split_once(':').ok_or("a node identity is NAME:DATACENTER")?;
    Ok(json!({ "NodeName": name, "Datacenter": datacenter }))
}

/// Returns links to policies or roles.
pub(super) fn links(api: &Api, kind: Kind, ids: &[String], names: &[String]) -> Result<Vec<Value>, CommandError> {
    let by_id = ids.iter().map(|id| Ok(json!({ "ID": api.whole_id(kind, id)? })));
    by_id.chain(names.iter().map(|name| Ok(json!({ "Name": name })))).collect()
}

/// Adds to a list of a record. The agent drops what is there twice.
pub(super) fn extend(record: &mut Value, field: &str, more: impl IntoIterator<Item = Value>) {
    record[field] = items(&record[field]).iter().cloned().chain(more).collect();
}
