//! Decides which machines may enroll and renew. The leader applies these rules before it proposes a command, so that a
//! refused request costs no log entry.

use super::{Applicant, Table};
use crate::api::enrollment::{
    Enrollment, Grant, LIFETIME, MAX_MACHINES, Machine, PROVISIONAL_LIFETIME, Refusal, Renewal, Role, Secret,
};
use crate::state::store::Store;
use crate::time::Duration;

/// The way in which an enrollment is accepted.
#[derive(Debug)]
pub(crate) enum Admission<'a> {
    /// The same join token has already enrolled this machine.
    Repeat(&'a Machine),
    /// The enrollment costs a use, and replaces any machine with the same name.
    New,
}

impl Table {
    /// Checks the join token's secret and the signature of an enrollment.
    pub(crate) fn authenticate(&self, enrollment: &Enrollment) -> Result<(), Refusal> {
        // The time that a comparison of hashes takes reveals nothing about the secret.
        let hash = enrollment.secret.hash();
        if self.tokens.get(&enrollment.token).is_none_or(|stored| stored.hash != hash) {
            return Err(Refusal::UnknownToken);
        }
        if enrollment.is_signed() { Ok(()) } else { Err(Refusal::BadProof) }
    }

    /// Decides whether an authenticated machine may enroll at the wall-clock time `now`.
    pub(crate) fn admit(&self, applicant: &Applicant, now: Duration) -> Result<Admission<'_>, Refusal> {
        let Applicant { name, role, .. } = applicant;
        let token = &self.tokens.get(&applicant.token).ok_or(Refusal::UnknownToken)?.token;
        if token.expires <= now {
            return Err(Refusal::Expired);
        }
        if token.role != *role {
            return Err(wrong_role(name, *role));
        }

        let recorded = self.machine(name);
        let same_machine = recorded.filter(|machine| machine.public_key == applicant.public_key);
        if let Some(machine) = same_machine.filter(|machine| machine.join_token == token.id) {
            return Ok(Admission::Repeat(machine));
        }

        if token.uses_left == 0 {
            return Err(Refusal::UsedUp);
        }
        if token.role == Role::Client && recorded.is_some_and(|machine| machine.role == Role::Server) {
            return Err(Refusal::NameOfServer(name.clone()));
        }
        if applicant.is_name_live && same_machine.is_none() {
            return Err(Refusal::NameIsLive(name.clone()));
        }
        if recorded.is_none() && self.machines.len() >= MAX_MACHINES {
            return Err(Refusal::TooManyMachines(MAX_MACHINES));
        }
        Ok(Admission::New)
    }

    /// Returns the machine whose recorded key has signed a renewal.
    pub(crate) fn signer(&self, renewal: &Renewal) -> Result<&Machine, Refusal> {
        self.recorded(&renewal.name, renewal.role, |recorded| renewal.is_signed_by(recorded))
    }

    /// Returns the machine `name`, if `accepts_key` accepts its key and it has this role.
    pub(super) fn recorded(
        &self,
        name: &str,
        role: Role,
        accepts_key: impl FnOnce(&[u8]) -> bool,
    ) -> Result<&Machine, Refusal> {
        // One error covers both cases, so that a stranger cannot ask which names are recorded.
        let machine = self.machine(name).filter(|machine| accepts_key(&machine.public_key));
        let machine = machine.ok_or_else(|| Refusal::UnknownMachine(name.to_owned()))?;
        if machine.role == role { Ok(machine) } else { Err(wrong_role(name, role)) }
    }

    /// Returns a leader's grant for a machine. `store` supplies the ACL tokens.
    pub(super) fn grant(&self, store: &Store, machine: &Machine) -> Grant {
        let secret = |accessor| Secret(store.token_by_accessor(accessor).map_or_default(|it| it.id.clone()));
        Grant {
            name: machine.name.clone(),
            role: machine.role,
            public_key: machine.public_key.clone(),
            exec: machine.exec,
            agent_token: secret(machine.accessor),
            dns_token: secret(self.dns_accessor),
            authorities: self.authorities().clone(),
            lifetime: LIFETIME,
            is_provisional: false,
        }
    }
}

impl Store {
    /// Answers a renewal from this store, which may be outdated. Returns `None` instead of a refusal, because only a
    /// leader can tell that a machine is unknown.
    pub(crate) fn provisional_grant(&self, renewal: &Renewal) -> Option<Grant> {
        let table = self.enrollment()?;
        let grant = table.grant(self, table.signer(renewal).ok()?);
        Some(Grant { lifetime: PROVISIONAL_LIFETIME, is_provisional: true, ..grant })
    }
}

fn wrong_role(name: &str, wanted: Role) -> Refusal {
    Refusal::WrongRole { name: name.to_owned(), wants_server: wanted == Role::Server }
}
