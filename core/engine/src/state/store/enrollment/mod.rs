//! The table of enrollment: certificate authorities, join tokens and machines. Only a store that
//! [`Store::founded`] has built has this table.
//!
//! | file | subject |
//! |---|---|
//! | `command.rs` | commands |
//! | `admission.rs` | the rules for enrollments and renewals |
//! | `rotation.rs` | the steps of a CA rotation, and their obstacles |
//! | `credentials.rs` | the ACL tokens of machines |
//! | `founding.rs` | the first store, and restores |

mod admission;
mod command;
mod credentials;
mod founding;
mod rotation;

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

pub use command::{Applicant, Command, Stamp};
pub use founding::Founding;

use super::Store;
use super::catalog::Name;
use super::table::after;
use crate::api::enrollment::{Authorities, JoinToken, Machine};
use crate::time::Duration;

/// The estimated memory of a machine's record.
const MACHINE_BYTES: u64 = 1024;

/// The estimated memory of a join token.
const TOKEN_BYTES: u64 = 384;

/// A join token with the hash of its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredToken {
    /// The record that clients see.
    pub token: JoinToken,
    /// The SHA-256 hash of the secret.
    pub hash: [u8; 32],
}

/// The replicated state of enrollment. Invariants:
///
/// - At most one of the next and the previous authority exists.
/// - No machine was renewed after `clock`.
/// - No join token has more uses left than it was created with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    authorities: Arc<Authorities>,
    clock: Duration,
    dns_accessor: Uuid,
    tokens: OrdMap<Uuid, StoredToken>,
    machines: OrdMap<Name, Arc<Machine>>,
}

impl Table {
    /// Creates a table without join tokens and machines.
    pub(super) fn new(authorities: Authorities, clock: Duration, dns_accessor: Uuid) -> Self {
        Self { authorities: Arc::new(authorities), clock, dns_accessor, tokens: OrdMap::new(), machines: OrdMap::new() }
    }

    /// Returns the certificate authorities.
    #[must_use]
    pub fn authorities(&self) -> &Authorities {
        &self.authorities
    }

    /// Returns the cluster's clock, which counts the time during which the cluster has had a leader.
    #[must_use]
    pub const fn clock(&self) -> Duration {
        self.clock
    }

    /// Returns the accessor of the token for DNS queries.
    #[must_use]
    pub const fn dns_accessor(&self) -> Uuid {
        self.dns_accessor
    }

    /// Returns the join tokens, including expired ones, sorted by ID.
    pub fn join_tokens(&self) -> impl Iterator<Item = &StoredToken> {
        self.tokens.values()
    }

    /// Returns the machines, sorted by name.
    pub fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.values().map(Arc::as_ref)
    }

    /// Returns the machine with this name, ignoring case.
    #[must_use]
    pub fn machine(&self, name: &str) -> Option<&Machine> {
        self.machines.get(&Name::of(name)).map(Arc::as_ref)
    }

    /// Returns the join tokens that have not expired at the wall-clock time `now`.
    pub(crate) fn unexpired_tokens(&self, now: Duration) -> impl Iterator<Item = &JoinToken> {
        self.join_tokens().map(|stored| &stored.token).filter(move |token| now < token.expires)
    }

    /// Returns the estimated memory of the table.
    pub(super) fn size(&self) -> u64 {
        self.machines.len() as u64 * MACHINE_BYTES + self.tokens.len() as u64 * TOKEN_BYTES
    }

    pub(super) fn tokens_after(&self, id: Option<&Uuid>) -> impl Iterator<Item = (&Uuid, &StoredToken)> {
        after(&self.tokens, id)
    }

    pub(super) fn machines_after(&self, name: Option<&Name>) -> impl Iterator<Item = (&Name, &Arc<Machine>)> {
        after(&self.machines, name)
    }

    /// Loads a join token from a snapshot. Join tokens must be loaded in ID order.
    pub(super) fn load_token(&mut self, stored: StoredToken) -> Result<(), &'static str> {
        let JoinToken { id, uses, uses_left, .. } = stored.token;
        if self.tokens.get_max().is_some_and(|(last, _)| *last >= id) {
            return Err("join tokens are duplicated or not sorted by ID");
        }
        if uses_left > uses {
            return Err("a join token has an invalid number of uses");
        }
        self.tokens.insert(id, stored);
        Ok(())
    }

    /// Loads a machine from a snapshot. Machines must be loaded in name order.
    pub(super) fn load_machine(&mut self, machine: Machine) -> Result<(), &'static str> {
        let name = Name::of(&machine.name);
        if self.machines.get_max().is_some_and(|(last, _)| *last >= name) {
            return Err("machines are duplicated or not sorted by name");
        }
        if machine.renewed_at > self.clock {
            return Err("a machine has an invalid time of renewal");
        }
        self.machines.insert(name, Arc::new(machine));
        Ok(())
    }

    fn set_machine(&mut self, machine: Machine) {
        self.machines.insert(Name::of(&machine.name), Arc::new(machine));
    }

    /// Deletes the machines that `is_unwanted` selects, and returns the accessors of their agent tokens.
    fn delete_machines(&mut self, is_unwanted: impl Fn(&Machine) -> bool) -> Vec<Uuid> {
        let unwanted = self.machines.iter().filter(|(_, machine)| is_unwanted(machine));
        let names: Vec<Name> = unwanted.map(|(name, _)| name.clone()).collect();
        names.iter().filter_map(|name| self.machines.remove(name)).map(|machine| machine.accessor).collect()
    }

    fn delete_tokens(&mut self, is_unwanted: impl Fn(&JoinToken) -> bool) {
        let unwanted = self.join_tokens().filter(|stored| is_unwanted(&stored.token));
        for id in unwanted.map(|stored| stored.token.id).collect::<Vec<_>>() {
            self.tokens.remove(&id);
        }
    }

    /// Returns the accessors of the agent tokens and of the DNS token.
    fn accessors(&self) -> impl Iterator<Item = Uuid> {
        self.machines().map(|machine| machine.accessor).chain([self.dns_accessor])
    }
}

impl Store {
    /// Returns the table of enrollment, or `None` if the cluster does not use enrollment.
    #[must_use]
    pub fn enrollment(&self) -> Option<&Table> {
        self.enrollment.as_deref()
    }
}
