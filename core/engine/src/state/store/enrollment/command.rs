//! Commands that change the table of enrollment. The leader has verified secrets and signatures, which never enter the
//! log. Every check that depends on the table runs again here, because an earlier log entry may have changed the table.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::admission::Admission;
use super::credentials::{agent_token, dns_token};
use super::{StoredToken, Table};
use crate::api::acl::Token;
use crate::api::enrollment::{
    Answer, Authority, JoinToken, MAX_ABSENCE, MAX_TOKENS, Machine, Refusal, Report, Role, Rotated, Secret, Step,
    TokenSpec,
};
use crate::api::{Error, Response};
use crate::id::Index;
use crate::rng::Rng;
use crate::state::store::catalog::Name;
use crate::state::store::{Applied, Store};
use crate::time::Duration;

/// The time for which an expired join token is kept, so that its holder learns why it is refused.
const EXPIRED_TOKEN_GRACE: Duration = Duration::from_hours(24);

/// A change to the table of enrollment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates a join token that pins the current authority. The response is [`Answer::Tokens`] with that token.
    CreateToken {
        /// The new token's ID.
        id: Uuid,
        /// The SHA-256 hash of the secret.
        hash: [u8; 32],
        /// The definition.
        spec: TokenSpec,
        /// The leader's wall-clock time.
        time: Duration,
    },
    /// Deletes a join token.
    DeleteToken(Uuid),
    /// Records a machine, or repeats its enrollment.
    Enroll {
        /// The machine.
        applicant: Applicant,
        /// The values for new ACL tokens.
        stamp: Stamp,
    },
    /// Records a machine's report, and creates its ACL tokens again if they are missing.
    Renew {
        /// The machine's name.
        name: String,
        /// The key that has signed the request.
        public_key: Vec<u8>,
        /// The role that the machine expects.
        role: Role,
        /// The report.
        report: Report,
        /// The values for new ACL tokens.
        stamp: Stamp,
    },
    /// Deletes the machine with this name, and its agent token.
    DeleteMachine(String),
    /// Takes a step of a CA rotation.
    Rotate {
        /// The step.
        step: Step,
        /// The generation for which the leader has found no obstacles.
        generation: u64,
    },
    /// Advances the cluster's clock, and deletes absent machines and long expired join tokens.
    Tick {
        /// The new time of the cluster's clock. An earlier time is ignored.
        clock: Duration,
        /// The leader's wall-clock time, which affects only join tokens.
        time: Duration,
    },
}

/// A machine that has proved its key, and the secret of a join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// The join token's ID.
    pub token: Uuid,
    /// The machine's name.
    pub name: String,
    /// The machine's public key.
    pub public_key: Vec<u8>,
    /// The role that the machine expects.
    pub role: Role,
    /// Whether the leader's gossip has a live member with this name that does not advertise this key.
    pub is_name_live: bool,
}

/// The values that the leader chooses for the ACL tokens that a command may create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The secret of a new agent token.
    pub agent_secret: Secret<Uuid>,
    /// The secret of a new DNS token.
    pub dns_secret: Secret<Uuid>,
    /// The leader's wall-clock time.
    pub time: Duration,
    /// The datacenter's name.
    pub datacenter: String,
    /// Whether to create local tokens, because replication from a primary datacenter would delete global ones.
    pub is_local: bool,
}

impl Stamp {
    /// Creates a stamp for global tokens with random secrets.
    pub(crate) fn new(rng: &mut Rng, time: Duration, datacenter: String) -> Self {
        Self { agent_secret: Secret(rng.uuid()), dns_secret: Secret(rng.uuid()), time, datacenter, is_local: false }
    }
}

/// The changes that a command makes to the ACL tokens.
#[derive(Debug, Default)]
pub(super) struct TokenChanges {
    /// The accessors of the tokens to delete.
    pub(super) deleted: Vec<Uuid>,
    pub(super) created: Vec<Token>,
}

/// The reply of a command that has succeeded.
enum Outcome {
    Respond(Response),
    /// The grant of the machine with this name. It is built after the ACL tokens have been written.
    Grant(String),
}

impl Store {
    /// Applies a change to the table of enrollment. A refused command changes nothing.
    pub(in crate::state::store) fn change_enrollment(&mut self, index: Index, command: Command) -> Applied {
        let refused = |refusal| Applied { response: Err(Error::Enrollment(refusal)), touched: Vec::new() };
        let Some(mut table) = self.enrollment().cloned() else { return refused(Refusal::NotEnabled) };
        let mut changes = TokenChanges::default();
        let outcome = match table.apply(self, command, &mut changes) {
            Ok(outcome) => outcome,
            Err(refusal) => return refused(refusal),
        };

        let touched = self.replace_tokens(index, &changes.deleted, changes.created);
        let response = match outcome {
            Outcome::Respond(response) => response,
            Outcome::Grant(name) => {
                let machine = table.machine(&name).expect("the command has recorded the machine");
                Answer::Granted(table.grant(self, machine)).into()
            }
        };
        self.enrollment = Some(Arc::new(table));
        Applied { response: Ok(response), touched }
    }
}

impl Table {
    /// Applies a command to a copy of the table. `store` is only read for its ACL tokens.
    fn apply(&mut self, store: &Store, command: Command, changes: &mut TokenChanges) -> Result<Outcome, Refusal> {
        let response = match command {
            Command::CreateToken { id, hash, spec, time } => {
                Answer::Tokens(vec![self.create_token(id, hash, spec, time)?]).into()
            }
            Command::DeleteToken(id) => {
                self.tokens.remove(&id).ok_or(Refusal::NoSuchToken)?;
                Response::Done(true)
            }
            Command::Enroll { applicant, stamp } => {
                let machine = self.enroll(&applicant, stamp.time, changes)?;
                self.record_renewal(store, machine, &stamp, changes);
                return Ok(Outcome::Grant(applicant.name));
            }
            Command::Renew { name, public_key, role, report, stamp } => {
                let machine = self.recorded(&name, role, |recorded| recorded == public_key)?;
                let report = if self.is_setback(&machine.report, &report) { machine.report.clone() } else { report };
                let machine = Machine { report, ..machine.clone() };
                self.record_renewal(store, machine, &stamp, changes);
                return Ok(Outcome::Grant(name));
            }
            Command::DeleteMachine(name) => {
                let deleted = self.machines.remove(&Name::of(&name));
                changes.deleted.extend(deleted.as_ref().map(|machine| machine.accessor));
                Response::Done(deleted.is_some())
            }
            Command::Rotate { step, generation } => {
                changes.deleted = self.rotate(step, generation)?;
                Answer::Rotated(Rotated { authorities: self.authorities().clone() }).into()
            }
            Command::Tick { clock, time } => {
                let clock = self.clock.max(clock);
                self.clock = clock;
                self.delete_tokens(|token| token.expires.saturating_add(EXPIRED_TOKEN_GRACE) <= time);
                changes.deleted =
                    self.delete_machines(|machine| clock.saturating_sub(machine.renewed_at) > MAX_ABSENCE);
                Response::Done(true)
            }
        };
        Ok(Outcome::Respond(response))
    }

    fn create_token(&mut self, id: Uuid, hash: [u8; 32], spec: TokenSpec, now: Duration) -> Result<JoinToken, Refusal> {
        if self.tokens.len() >= MAX_TOKENS {
            self.delete_tokens(|token| token.expires <= now);
        }
        if self.tokens.len() >= MAX_TOKENS {
            return Err(Refusal::TooManyTokens(MAX_TOKENS));
        }

        let TokenSpec { role, uses, ttl, exec } = spec;
        let pin = self.authorities.current.fingerprint();
        let token = JoinToken { id, role, uses, uses_left: uses, expires: now.saturating_add(ttl), exec, pin };
        self.tokens.insert(id, StoredToken { token: token.clone(), hash });
        Ok(token)
    }

    /// Charges the join token unless the enrollment is a repeat, and returns the machine to record.
    fn enroll(&mut self, applicant: &Applicant, now: Duration, changes: &mut TokenChanges) -> Result<Machine, Refusal> {
        let report = self.first_report();
        if let Admission::Repeat(machine) = self.admit(applicant, now)? {
            let report = Report { keys: machine.report.keys.clone(), ..report };
            return Ok(Machine { report, ..machine.clone() });
        }

        changes.deleted.extend(self.machine(&applicant.name).map(|replaced| replaced.accessor));
        let token = &mut self.tokens.get_mut(&applicant.token).expect("an admitted machine has a join token").token;
        token.uses_left -= 1;
        Ok(Machine {
            name: applicant.name.clone(),
            role: token.role,
            public_key: applicant.public_key.clone(),
            join_token: token.id,
            exec: token.exec,
            report,
            ..Machine::default()
        })
    }

    /// Returns the report that describes the credentials of a new machine.
    pub(super) fn first_report(&self) -> Report {
        let trusted = self.authorities.trusted().map(Authority::fingerprint).collect();
        Report { trusted, issuer: self.authorities.current.fingerprint(), keys: Vec::new() }
    }

    /// Records a machine as renewed, and adds the ACL tokens that it lacks to `changes`.
    pub(super) fn record_renewal(
        &mut self,
        store: &Store,
        mut machine: Machine,
        stamp: &Stamp,
        changes: &mut TokenChanges,
    ) {
        let is_missing = |accessor: Uuid| accessor.is_nil() || store.token_by_accessor(accessor).is_none();
        if is_missing(machine.accessor) {
            let token = agent_token(&machine, stamp);
            machine.accessor = token.accessor();
            changes.created.push(token);
        }
        if is_missing(self.dns_accessor) {
            let token = dns_token(stamp);
            self.dns_accessor = token.accessor();
            changes.created.push(token);
        }

        machine.renewed_at = self.clock;
        self.set_machine(machine);
    }
}

/// Formats one line for logs and traces, without secrets.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateToken { id, spec, .. } => write!(f, "create-join-token {id} {} uses={}", spec.role, spec.uses),
            Self::DeleteToken(id) => write!(f, "delete-join-token {id}"),
            Self::Enroll { applicant: Applicant { name, role, token, .. }, .. } => {
                write!(f, "enroll name={name:?} {role} join-token={token}")
            }
            Self::Renew { name, .. } => write!(f, "renew-machine name={name:?}"),
            Self::DeleteMachine(name) => write!(f, "delete-machine name={name:?}"),
            Self::Rotate { step, generation } => {
                let step = match step {
                    Step::Begin(_) => "begin",
                    Step::Issue => "issue",
                    Step::Retire => "retire",
                };
                write!(f, "rotate-ca {step} generation={generation}")
            }
            Self::Tick { clock, .. } => write!(f, "enrollment-clock to={clock:?}"),
        }
    }
}

impl From<Command> for crate::state::store::Command {
    fn from(command: Command) -> Self {
        Self::Enrollment(Box::new(command))
    }
}
