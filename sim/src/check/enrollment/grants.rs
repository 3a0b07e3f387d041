//! Checks the answers to enrollments and renewals:
//!
//! - An enrollment needs the join token's secret and a signature by the presented key. A renewal needs a signature by
//!   the recorded key. An ACL token replaces neither.
//! - No join token enrolls more machines than it allows, or any machine after its end.
//! - A grant has the record's name, role and key, and a client's join token never yields a server.
//! - No other key takes the name of a live member.
//! - Each refusal has its reason in a current state. A repeat is therefore never refused as used up.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::enrollment::{Answer as Enrolled, Enrollment, Grant, Refusal, Renewal, Request, TokenSpec};
use lictor_core::api::{self, Error, Reply};
use lictor_core::case::same_name;
use lictor_core::gossip::Status;
use lictor_core::id::{CallId, Index};
use lictor_core::store::enrollment::{Applicant, Command};
use lictor_core::time::Duration;
use lictor_model::enrollment::Tables;
use lictor_model::machine::{Key, answer_in, grant_in};
use ring::digest::{SHA256, digest};
use uuid::Uuid;

use super::{entry_of, states};
use crate::check::access::{Judges, Ledger};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};

/// The tolerance for the drift of a leader's clock around the end of a join token.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// The requests that machines have signed. A request that was changed afterwards has no signer.
#[derive(Debug, Default)]
pub(crate) struct Signatures(Vec<(Request, Vec<u8>)>);

impl Signatures {
    /// Records that `key` has signed exactly this request.
    pub(crate) fn add(&mut self, request: &Request, key: &Key) {
        self.0.push((request.clone(), key.public().to_vec()));
    }

    /// Returns the public key that has signed a request, or an empty key.
    fn signer(&self, request: &Request) -> Vec<u8> {
        self.0.iter().rfind(|(signed, _)| signed == request).map_or_default(|(_, key)| key.clone())
    }
}

/// A join token as its creator knows it.
#[derive(Debug)]
struct Issued {
    spec: TokenSpec,
    expires: Duration,
    /// The keys of the machines that have received a grant with this token, each with its name in lowercase.
    users: BTreeSet<(Vec<u8>, String)>,
}

/// The checker of enrollments and renewals.
#[derive(Debug, Default)]
pub(super) struct Grants {
    tokens: BTreeMap<Uuid, Issued>,
}

fn has_secret(tables: &Tables, request: &Enrollment) -> bool {
    tables.tokens.get(&request.token).is_some_and(|stored| stored.hash == digest(&SHA256, &request.secret.0).as_ref())
}

/// Returns whether the leader has seen a member with this name and another key alive throughout a call.
fn is_surely_live(world: &World, call: &OpenCall, name: &str, key: &[u8]) -> bool {
    let leader = world.leader().and_then(|host| world.agent(host));
    let is_alive = |(host, _): (usize, _)| {
        let config = &world.hosts[host].config;
        let member = leader.and_then(|leader| leader.gossip().member(&config.name));
        same_name(&config.name, name)
            && config.enrolled_key.as_deref() != Some(key)
            && member.is_some_and(|member| member.status() == Status::Alive)
    };
    world.is_calm_since(call.invoked) && world.agents().any(is_alive)
}

/// Checks that a state during the call explains the refusal of an enrollment.
fn check_refused_enrollment(
    world: &World,
    call: &OpenCall,
    request: &Enrollment,
    is_signed: bool,
    refusal: &Refusal,
) -> CheckOutcome {
    let ledger = world.record.shared.lock::<Ledger>();
    let earliest = ledger.clocks.earliest(Judges::Leaders, call.invoked).saturating_sub(CLOCK_MARGIN);
    let latest = ledger.clocks.latest(Judges::Leaders, call.invoked, world.now()) + CLOCK_MARGIN;
    let applicant = Applicant {
        token: request.token,
        name: request.name.clone(),
        public_key: request.public_key.clone(),
        role: request.role,
        // The simulator's agents have names such as `n1`.
        is_name_live: request.name.starts_with(['n', 'N']),
    };

    let explains = |tables: &Tables| match refusal {
        Refusal::UnknownToken => !has_secret(tables, request),
        Refusal::BadProof => !is_signed,
        _ => [earliest, latest].iter().any(|now| tables.refusal(&applicant, *now).as_ref() == Some(refusal)),
    };
    require!(
        states(world, call.floor).any(|(_, tables)| explains(tables)),
        "enrollment/valid-accepted",
        [],
        "no state since index {} explains the refusal of an enrollment",
        call.floor
    );
    Ok(())
}

fn check_renewal(world: &mut World, call: &OpenCall, request: &Renewal, signer: &[u8], reply: &Reply) -> CheckOutcome {
    let renewable = |tables: &Tables| tables.renewable(&request.name, signer, request.role).map(drop);
    if let Err(Error::Enrollment(refusal)) = reply {
        require!(
            states(world, call.floor).any(|(_, tables)| renewable(tables).err().as_ref() == Some(refusal)),
            "enrollment/recorded-key-accepted",
            [],
            "no state since index {} explains the refusal of a renewal",
            call.floor
        );
    }
    let Some(grant) = grant_in(reply) else { return Ok(()) };
    require!(
        grant.public_key == signer,
        "enrollment/only-recorded-key-renews",
        [],
        "another key has renewed a machine"
    );

    if grant.is_provisional {
        let provisional = |grant| Grant { lifetime: Duration::from_hours(1), is_provisional: true, ..grant };
        let recorded = states(world, Index(0)).rev().filter(|(_, tables)| renewable(tables).is_ok());
        let mut grants = recorded.filter_map(|(state, tables)| tables.grant(&state.acl, &request.name));
        require!(
            grants.any(|expected| provisional(expected) == *grant),
            "enrollment/provisional-from-record",
            [],
            "a provisional grant matches no record, or lasts longer than an hour: {grant:?}"
        );
        return Ok(());
    }
    check_logged(world, call, reply, |command| match command {
        Command::Renew { name, public_key, role, report, .. } => {
            *name == request.name && public_key == signer && *role == request.role && *report == request.report
        }
        _ => false,
    })
    .map(drop)
}

/// Checks that a grant is the model's reply to an entry that `is_own` selects, and returns that entry's index.
fn check_logged(
    world: &mut World,
    call: &OpenCall,
    reply: &Reply,
    is_own: impl Fn(&Command) -> bool,
) -> Result<Index, String> {
    let entry = entry_of(world, call, |command, expected| is_own(command) && expected == reply);
    let index = entry.map_or_default(|step| step.state.applied);
    require!(entry.is_some(), "enrollment/grant-from-record", [], "no log entry explains the grant {reply:?}");
    world.record.reads.learn(index);
    Ok(index)
}

impl Grants {
    fn check_enrollment(
        &mut self,
        world: &mut World,
        call: &OpenCall,
        request: &Enrollment,
        signer: &[u8],
        reply: &Reply,
    ) -> CheckOutcome {
        let is_signed = request.public_key == signer;
        if let Err(Error::Enrollment(refusal)) = reply {
            return check_refused_enrollment(world, call, request, is_signed, refusal);
        }
        let Some(grant) = grant_in(reply) else { return Ok(()) };
        require!(is_signed, "enrollment/key-proved", [], "a machine has enrolled without a signature by its key");

        let index = check_logged(world, call, reply, |command| match command {
            Command::Enroll { applicant: Applicant { token, name, public_key, role, .. }, .. } => {
                *token == request.token && *name == request.name && public_key == signer && *role == request.role
            }
            _ => false,
        })?;
        let before = world.record.model.at(Index(index.0 - 1)).enrollment.as_ref();
        require!(
            before.is_some_and(|tables| has_secret(tables, request)),
            "enrollment/secret-proved",
            [Entry(index)],
            "a machine has enrolled without the join token's secret"
        );

        let recorded = before.and_then(|tables| tables.machine(&request.name));
        require!(
            recorded.is_some_and(|machine| machine.public_key == signer)
                || !is_surely_live(world, call, &request.name, signer),
            "enrollment/live-name-kept",
            [Entry(index)],
            "another key has taken the name of the live member {}",
            request.name
        );
        self.check_use(world, call, request.token, grant)
    }

    /// Checks a grant against what the join token's creator has asked for.
    fn check_use(&mut self, world: &World, call: &OpenCall, id: Uuid, grant: &Grant) -> CheckOutcome {
        let Issued { spec, expires, users } = self.tokens.get_mut(&id).expect("only a creator learns a secret");
        users.insert((grant.public_key.clone(), grant.name.to_lowercase()));
        require!(
            users.len() <= spec.uses as usize,
            "enrollment/uses-limited",
            [],
            "the join token {id} has enrolled {} machines, but allows {}",
            users.len(),
            spec.uses
        );
        require!(
            grant.role == spec.role && grant.exec == spec.exec,
            "enrollment/role-from-token",
            [],
            "the join token {id} was created as {spec:?}, but has yielded {grant:?}"
        );

        let earliest = world.record.shared.lock::<Ledger>().clocks.earliest(Judges::Leaders, call.invoked);
        require!(
            earliest < *expires + CLOCK_MARGIN,
            "enrollment/token-expires",
            [],
            "the join token {id} ended at {expires:?}, but was accepted at {earliest:?} or later"
        );
        Ok(())
    }
}

impl Checker for Grants {
    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let (api::Request::Enrollment(request), Answer::Reply(reply)) = (&call.call.request, answer) else {
            return Ok(());
        };
        let signer = |world: &World| world.record.shared.lock::<Signatures>().signer(request);
        match &**request {
            Request::Enroll(enrollment) => self.check_enrollment(world, call, enrollment, &signer(world), reply),
            Request::Renew(renewal) => check_renewal(world, call, renewal, &signer(world), reply),
            Request::CreateToken(spec) | Request::SaveToken { spec, .. } => {
                if let Some(Enrolled::TokenCreated(created)) = answer_in(reply) {
                    let issued = Issued { spec: *spec, expires: created.token.expires, users: BTreeSet::new() };
                    self.tokens.insert(created.token.id, issued);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
