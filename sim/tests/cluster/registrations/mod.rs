//! Tests of registering services and checks with an agent, and of syncing them to the catalog.

mod agent;
mod backoff;
mod guarded;
mod hidden;
mod ownership;
mod permissions;
mod repairs;
mod reports;
mod restarts;
mod tokens;
mod updates;
mod visibility;

use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::time::Duration;

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn service(id: &str, name: &str) -> ServiceDefinition {
    ServiceDefinition { id: id.to_owned(), name: name.to_owned(), ..ServiceDefinition::default() }
}

fn ttl(name: &str, ttl: u64) -> CheckDefinition {
    CheckDefinition { name: name.to_owned(), ttl: seconds(ttl), ..CheckDefinition::default() }
}
