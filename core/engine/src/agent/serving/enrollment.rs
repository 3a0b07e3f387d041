//! Serves the requests about join tokens, enrolled machines and certificate authorities.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::authorization::caller_token;
use crate::agent::Agent;
use crate::agent::action::{Action, InternalCall, Served};
use crate::api::enrollment::{
    Answer, CreatedToken, Enrollment, Local, Machine, MachineState, Obstacle, Refusal, Renewal, Request, Rotation,
    Secret, State, Step,
};
use crate::api::{self, Call, Error, Reply, Response, agent};
use crate::case::without_case;
use crate::id::Ticket;
use crate::state::authorize;
use crate::state::store::enrollment::{Applicant, Command, Stamp, Table};
use crate::time::Duration;

impl Agent {
    /// Chooses the secret if `request` creates a join token.
    pub(super) fn add_join_secret(&mut self, request: &mut Request) {
        if let Request::CreateToken(spec) = *request {
            *request = Request::SaveToken { spec, secret: Secret(self.rng.bytes()) };
        }
    }

    /// Converts an authorized request into its command on the leader, or returns the response if no command is needed.
    pub(super) fn enrollment_command(&mut self, request: Request) -> Result<ControlFlow<Response, Command>, Error> {
        let table = match self.store.enrollment() {
            Some(table) => table.clone(),
            None if matches!(request, Request::DeleteMachine { .. }) => {
                return Ok(ControlFlow::Break(Response::Done(false)));
            }
            None => return Err(Refusal::NotEnabled.into()),
        };

        let command = match request {
            Request::ListTokens => {
                let tokens = table.unexpired_tokens(self.join_token_time()?).cloned().collect();
                return Ok(ControlFlow::Break(Answer::Tokens(tokens).into()));
            }
            Request::ReadState => return Ok(ControlFlow::Break(Answer::State(self.enrollment_state(&table)).into())),
            Request::SaveToken { spec, secret } => {
                Command::CreateToken { id: self.rng.uuid(), hash: secret.hash(), spec, time: self.join_token_time()? }
            }
            Request::DeleteToken { id } => Command::DeleteToken(id),
            Request::DeleteMachine { name } if table.machine(&name).is_none() => {
                return Ok(ControlFlow::Break(Response::Done(false)));
            }
            Request::DeleteMachine { name } => Command::DeleteMachine(name),
            Request::Rotate(rotation) => self.rotation_command(&table, rotation)?,
            Request::Enroll(enrollment) => self.enroll_command(&table, enrollment)?,
            Request::Renew(renewal) => {
                let public_key = table.signer(&renewal)?.public_key.clone();
                let Renewal { name, role, report, .. } = renewal;
                Command::Renew { name, public_key, role, report, stamp: self.credentials_stamp() }
            }
            Request::CreateToken(_) => unreachable!("an admitted call has its secret"),
            Request::ReadLocal => unreachable!("the receiving agent serves this request"),
        };
        Ok(ControlFlow::Continue(command))
    }

    fn enroll_command(&mut self, table: &Table, enrollment: Enrollment) -> Result<Command, Error> {
        table.authenticate(&enrollment)?;

        let Enrollment { token, name, public_key, role, .. } = enrollment;
        let is_name_live = self.membership.is_name_live(self.cx.now, &name, &public_key);
        let applicant = Applicant { token, name, public_key, role, is_name_live };
        table.admit(&applicant, self.join_token_time()?)?;
        Ok(Command::Enroll { applicant, stamp: self.credentials_stamp() })
    }

    fn rotation_command(&self, table: &Table, rotation: Rotation) -> Result<Command, Refusal> {
        let Rotation { step, generation, force } = rotation;
        table.check_step(&step, generation)?;

        // Trusting one more authority locks nobody out.
        if !matches!(step, Step::Begin(_)) {
            let mut obstacles = self.rotation_obstacles(table);
            obstacles.retain(|obstacle| !(force && obstacle.can_be_forced()));
            if !obstacles.is_empty() {
                return Err(Refusal::waiting(obstacles));
            }
        }
        Ok(Command::Rotate { step, generation })
    }

    fn rotation_obstacles(&self, table: &Table) -> Vec<Obstacle> {
        let config = &self.cx.config;
        let remote = self.membership.known_datacenters(config).into_iter().filter(|name| *name != config.datacenter);
        let mut obstacles = table.obstacles(self.membership.statuses(self.cx.now));
        obstacles.extend(remote.map(Obstacle::Datacenter));
        obstacles
    }

    fn enrollment_state(&self, table: &Table) -> State {
        let statuses: BTreeMap<_, _> =
            self.membership.statuses(self.cx.now).map(|(name, status)| (without_case(name), status)).collect();
        let state = |machine: &Machine| MachineState {
            machine: machine.clone(),
            status: statuses.get(&*without_case(&machine.name)).copied(),
            since_renewal: table.clock().saturating_sub(machine.renewed_at),
        };
        State {
            authorities: table.authorities().clone(),
            machines: table.machines().map(state).collect(),
            endangered_tokens: table.endangered_tokens(self.cx.config.time_of_day(self.cx.now).unwrap_or_default()),
            obstacles: self.rotation_obstacles(table),
        }
    }

    /// Returns the wall-clock time by which join tokens expire. Fails without one, because no token would ever expire.
    fn join_token_time(&self) -> Result<Duration, Error> {
        let unknown = || Error::Invalid("join tokens need the time of day: set the leader's system clock".to_owned());
        self.cx.config.time_of_day(self.cx.now).ok_or_else(unknown)
    }

    fn credentials_stamp(&mut self) -> Stamp {
        let config = &self.cx.config;
        let time = config.time_of_day(self.cx.now).unwrap_or_default();
        let is_local = config.acl.is_on() && !authorize::keeps_tokens(config);
        Stamp { is_local, ..Stamp::new(&mut self.rng, time, config.datacenter.clone()) }
    }

    /// Adds the secret and the servers' addresses to the store's answer if a call has created a join token.
    pub(super) fn complete_join_token(&self, ticket: Ticket, answer: Answer) -> Answer {
        let request = self.calls.get(ticket).map(|open| &open.call.request);
        let (Some(api::Request::Enrollment(request)), Answer::Tokens(tokens)) = (request, &answer) else {
            return answer;
        };
        let (Request::SaveToken { secret, .. }, [token]) = (&**request, &tokens[..]) else { return answer };

        let config = &self.cx.config;
        let others = self.raft.members().servers.iter().filter(|(id, _)| **id != config.id);
        Answer::TokenCreated(CreatedToken {
            token: token.clone(),
            secret: secret.clone(),
            datacenter: config.datacenter.clone(),
            domain: config.settings.domain.trim_end_matches('.').to_owned(),
            servers: std::iter::once(config.address).chain(others.map(|(_, server)| server.address)).collect(),
        })
    }

    /// Replaces the reply to a renewal that no leader could record with a provisional grant, if this server knows the
    /// machine. Servers whose certificates have all expired could not elect a leader otherwise.
    pub(in crate::agent) fn renew_without_leader(&self, call: &Call, reply: Reply) -> Reply {
        let is_unrecorded = reply.as_ref().is_err_and(|error| {
            error.is_outcome_unknown()
                || matches!(error, Error::NoLeader | Error::DiskFull | Error::CannotCommit { .. })
        });
        if is_unrecorded
            && self.remote_datacenter(call).is_none()
            && let api::Request::Enrollment(request) = &call.request
            && let Request::Renew(renewal) = &**request
            && let Some(grant) = self.store.provisional_grant(renewal)
        {
            return Ok(Answer::Granted(grant).into());
        }
        reply
    }

    /// Returns what this agent itself knows about enrollment.
    pub(super) fn local_enrollment(&self) -> Response {
        let authorities = self.store.enrollment().map(|table| table.authorities().clone());
        let stored = authorities.as_ref().map_or(0, |authorities| authorities.generation);
        let advertised = self.membership.advertised_generation().max(stored);
        Answer::Local(Local { authorities, advertised, members: self.membership.gossip.live() }).into()
    }

    /// Continues a `force-leave -prune` that gossip has `served`, by deleting the member's machine with the caller's
    /// token. Returns `served` for any other call, and if the cluster does not use enrollment.
    pub(super) fn prune_machine(&mut self, ticket: Ticket, served: Served) -> Served {
        if let Some(open) = self.calls.get(ticket)
            && let api::Request::Agent(agent::Request::ForceLeave { node, prune: true }) = &open.call.request
            // A client agent may not have seen a server's tag, which is optional.
            && (self.cx.config.enrolled_key.is_some() || self.membership.has_seen_enrollment())
            && let Served::Now(reply) = served
        {
            let token = Some(caller_token(&self.cx.config, &open.call).to_owned());
            let call = Call { token, ..Call::new(Request::DeleteMachine { name: node.clone() }) };
            self.cx.act(Action::Call(InternalCall::DeleteMachine { ticket, gossip_error: reply.err() }, call));
            return Served::Later(None);
        }
        served
    }

    /// Answers a `force-leave -prune`. The call succeeds if the name belonged to a member or to a machine.
    pub(in crate::agent) fn handle_deleted_machine(
        &mut self,
        ticket: Ticket,
        gossip_error: Option<Error>,
        reply: Reply,
    ) {
        let reply = match (reply, gossip_error) {
            (Ok(Response::Done(false)), Some(error)) | (Err(error), _) => Err(error),
            (Ok(_), _) => Ok(Response::Done(true)),
        };
        self.calls.reply(ticket, reply);
    }
}
