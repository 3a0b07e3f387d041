//! The model of enrollment: certificate authorities, join tokens and machines.

use imbl::OrdMap;
use lictor_core::api::Response;
use lictor_core::api::enrollment::{
    Answer, Authorities, Authority, Grant, JoinToken, Machine, Refusal, Report, Role, Rotated, Secret, Step, TokenSpec,
};
use lictor_core::id::Index;
use lictor_core::store::catalog::Name;
use lictor_core::store::enrollment::{Applicant, Command, Stamp, StoredToken, Table};
use lictor_core::time::Duration;
use uuid::Uuid;

use crate::acl;

const DAY: Duration = Duration::from_hours(24);

/// The state of enrollment. The limits on the numbers of join tokens and machines are not modeled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tables {
    /// The certificate authorities.
    pub authorities: Authorities,
    /// The cluster's clock, which measures the absence of machines.
    pub clock: Duration,
    /// The accessor of the DNS token.
    pub dns_accessor: Uuid,
    /// The join tokens, by ID.
    pub tokens: OrdMap<Uuid, StoredToken>,
    /// The machines, by name.
    pub machines: OrdMap<Name, Machine>,
}

impl Tables {
    /// Loads the rows of a store.
    pub fn from_table(table: &Table) -> Self {
        Self {
            authorities: table.authorities().clone(),
            clock: table.clock(),
            dns_accessor: table.dns_accessor(),
            tokens: table.join_tokens().map(|stored| (stored.token.id, stored.clone())).collect(),
            machines: table.machines().map(|machine| (Name::of(&machine.name), machine.clone())).collect(),
        }
    }

    /// Returns the machine with this name, ignoring case.
    pub fn machine(&self, name: &str) -> Option<&Machine> {
        self.machines.get(&Name::of(name))
    }

    /// Returns the leader's grant for the machine `name`.
    pub fn grant(&self, acl: &acl::Tables, name: &str) -> Option<Grant> {
        let machine = self.machine(name)?;
        let secret = |accessor| Secret(acl.by_accessor(accessor).map_or_default(|token| token.id.clone()));
        Some(Grant {
            name: machine.name.clone(),
            role: machine.role,
            public_key: machine.public_key.clone(),
            exec: machine.exec,
            agent_token: secret(machine.accessor),
            dns_token: secret(self.dns_accessor),
            authorities: self.authorities.clone(),
            lifetime: DAY * 7,
            is_provisional: false,
        })
    }

    /// Returns whether the applicant's join token has already enrolled the applicant's name and key.
    pub fn is_repeat(&self, applicant: &Applicant) -> bool {
        self.machine(&applicant.name)
            .is_some_and(|machine| machine.public_key == applicant.public_key && machine.join_token == applicant.token)
    }

    /// Returns why an applicant may not enroll at the wall-clock time `now`, or `None` if it may.
    pub fn refusal(&self, applicant: &Applicant, now: Duration) -> Option<Refusal> {
        let Some(StoredToken { token, .. }) = self.tokens.get(&applicant.token) else {
            return Some(Refusal::UnknownToken);
        };
        let recorded = self.machine(&applicant.name);
        let takes_server_name = token.role == Role::Client && recorded.is_some_and(|it| it.role == Role::Server);
        let has_recorded_key = recorded.is_some_and(|machine| machine.public_key == applicant.public_key);

        if token.expires <= now {
            Some(Refusal::Expired)
        } else if token.role != applicant.role {
            Some(wrong_role(&applicant.name, applicant.role))
        } else if self.is_repeat(applicant) {
            None
        } else if token.uses_left == 0 {
            Some(Refusal::UsedUp)
        } else if takes_server_name {
            Some(Refusal::NameOfServer(applicant.name.clone()))
        } else if applicant.is_name_live && !has_recorded_key {
            Some(Refusal::NameIsLive(applicant.name.clone()))
        } else {
            None
        }
    }

    /// Returns the record that the holder of `public_key` may renew.
    ///
    /// # Errors
    /// Fails if the name has no record with this key, or if the record has another role.
    pub fn renewable(&self, name: &str, public_key: &[u8], role: Role) -> Result<&Machine, Refusal> {
        match self.machine(name).filter(|machine| machine.public_key == public_key) {
            Some(machine) if machine.role == role => Ok(machine),
            Some(_) => Err(wrong_role(name, role)),
            None => Err(Refusal::UnknownMachine(name.to_owned())),
        }
    }

    /// Returns the accessors of the agent tokens and of the DNS token.
    pub(crate) fn accessors(&self) -> impl Iterator<Item = Uuid> {
        self.machines.values().map(|machine| machine.accessor).chain([self.dns_accessor])
    }

    /// Returns the tables as a restore or a bootstrap leaves them.
    pub(crate) fn without_join_tokens(&self) -> Self {
        Self { tokens: OrdMap::new(), ..self.clone() }
    }

    /// Applies a command. A machine's agent token in `acl` exists only as long as the machine.
    pub(crate) fn apply(
        &mut self,
        acl: &mut acl::Tables,
        index: Index,
        command: &Command,
    ) -> Result<Response, Refusal> {
        let before = self.clone();
        let response = self.execute(acl, index, command);
        for removed in before.accessors().filter(|accessor| self.accessors().all(|kept| kept != *accessor)) {
            acl.revoke(index, removed);
        }
        response
    }

    fn execute(&mut self, acl: &mut acl::Tables, index: Index, command: &Command) -> Result<Response, Refusal> {
        let answer = match command {
            Command::CreateToken { id, hash, spec: TokenSpec { role, uses, ttl, exec }, time } => {
                let token = JoinToken {
                    id: *id,
                    role: *role,
                    uses: *uses,
                    uses_left: *uses,
                    expires: *time + *ttl,
                    exec: *exec,
                    pin: self.authorities.current.fingerprint(),
                };
                self.tokens.insert(*id, StoredToken { token: token.clone(), hash: *hash });
                Answer::Tokens(vec![token])
            }
            Command::Enroll { applicant, stamp } => {
                let machine = self.enroll(applicant, stamp.time)?;
                self.record(acl, index, machine, stamp)
            }
            Command::Renew { name, public_key, role, report, stamp } => {
                let mut machine = self.renewable(name, public_key, *role)?.clone();
                // A delayed report cannot take back what the machine has confirmed.
                let mut progress = self.progress(&machine.report).into_iter().zip(self.progress(report));
                if progress.all(|(recorded, reported)| reported || !recorded) {
                    machine.report = report.clone();
                }
                self.record(acl, index, machine, stamp)
            }
            Command::Rotate { step, generation } => {
                self.rotate(step, *generation)?;
                Answer::Rotated(Rotated { authorities: self.authorities.clone() })
            }
            Command::DeleteToken(id) => {
                return self.tokens.remove(id).map(|_| Response::Done(true)).ok_or(Refusal::NoSuchToken);
            }
            Command::DeleteMachine(name) => return Ok(Response::Done(self.machines.remove(&Name::of(name)).is_some())),
            Command::Tick { clock, time } => {
                self.clock = self.clock.max(*clock);
                retain(&mut self.tokens, |stored| *time < stored.token.expires + DAY);
                retain(&mut self.machines, |machine| self.clock <= machine.renewed_at + DAY * 90);
                return Ok(Response::Done(true));
            }
        };
        Ok(answer.into())
    }

    /// Returns whether a report confirms the trusted authorities, and whether it confirms a current certificate.
    fn progress(&self, report: &Report) -> [bool; 2] {
        let mut expected: Vec<_> = self.authorities.trusted().map(Authority::fingerprint).collect();
        let mut reported = report.trusted.clone();
        expected.sort();
        reported.sort();
        [reported == expected, report.issuer == self.authorities.current.fingerprint()]
    }

    /// Charges the join token unless the enrollment is a repeat, and returns the machine to record.
    fn enroll(&mut self, applicant: &Applicant, now: Duration) -> Result<Machine, Refusal> {
        if let Some(refusal) = self.refusal(applicant, now) {
            return Err(refusal);
        }

        let trusted = self.authorities.trusted().map(Authority::fingerprint).collect();
        let report = Report { trusted, issuer: self.authorities.current.fingerprint(), keys: Vec::new() };
        if let Some(machine) = self.machine(&applicant.name).filter(|_| self.is_repeat(applicant)) {
            let report = Report { keys: machine.report.keys.clone(), ..report };
            let report = Report { keys: machine.report.keys.clone(), ..report };
            return Ok(Machine { report, ..machine.clone() });
        }

        let token = &mut self.tokens[&applicant.token].token;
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

    /// Stores a machine as just renewed, creates its missing ACL tokens, and returns its grant.
    fn record(&mut self, acl: &mut acl::Tables, index: Index, mut machine: Machine, stamp: &Stamp) -> Answer {
        machine.accessor = acl.provide_agent_token(index, &machine, stamp);
        self.dns_accessor = acl.provide_dns_token(index, self.dns_accessor, stamp);
        machine.renewed_at = self.clock;

        let name = machine.name.clone();
        self.machines.insert(Name::of(&name), machine);
        Answer::Granted(self.grant(acl, &name).expect("the machine should be recorded"))
    }

    fn rotate(&mut self, step: &Step, generation: u64) -> Result<(), Refusal> {
        let Authorities { generation: expected, current, next, previous } = self.authorities.clone();
        if generation != expected {
            return Err(Refusal::OutOfStep(expected));
        }

        let generation = generation + 1;
        self.authorities = match (step, next, previous) {
            (Step::Begin(new), _, None) => Authorities { generation, current, next: Some(new.clone()), previous: None },
            (Step::Issue, Some(new), _) => {
                Authorities { generation, current: new, next: None, previous: Some(current) }
            }
            (Step::Retire, _, Some(_)) => {
                retain(&mut self.tokens, |stored| stored.token.pin == current.fingerprint());
                retain(&mut self.machines, |machine| machine.report.issuer == current.fingerprint());
                Authorities { generation, current, next: None, previous: None }
            }
            _ => return Err(Refusal::OutOfStep(expected)),
        };
        Ok(())
    }
}

fn wrong_role(name: &str, wanted: Role) -> Refusal {
    Refusal::WrongRole { name: name.to_owned(), wants_server: wanted == Role::Server }
}

fn retain<K: Ord + Clone, V: Clone>(table: &mut OrdMap<K, V>, is_kept: impl Fn(&V) -> bool) {
    *table = table.clone().into_iter().filter(|(_, row)| is_kept(row)).collect();
}
