//! Operations on join tokens, enrolled machines and the cluster's certificate authorities.
//!
//! `docs/internals/enrollment.md` describes the protocol and its threat model.

mod proof;
mod records;
mod validation;

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use proof::{Enrollment, Proof, Renewal};
pub(crate) use records::key_digest;
pub use records::{Authorities, Authority, Fingerprint, JoinToken, Machine, Phase, Report, Role, Secret};
pub(crate) use validation::{check_authority, check_machine};

use super::agent::MemberStatus;
use super::describe;
pub use crate::error::enrollment::{Obstacle, Refusal};
use crate::time::Duration;

/// The lifetime of a join token unless its creator chooses another.
pub const DEFAULT_TOKEN_TTL: Duration = Duration::from_hours(1);
/// The longest lifetime of a join token.
pub const MAX_TOKEN_TTL: Duration = Duration::from_hours(365 * 24);
/// The maximum number of uses of one join token.
pub const MAX_TOKEN_USES: u32 = 1_000_000;
/// The maximum number of stored join tokens.
pub const MAX_TOKENS: usize = 1024;
/// The maximum number of enrolled machines.
pub const MAX_MACHINES: usize = 65_536;
/// The maximum length of a machine's name, in bytes. It equals the limit of gossip.
pub const MAX_NAME_BYTES: usize = 128;
/// The maximum size of a CA certificate in DER format, in bytes.
pub const MAX_CERTIFICATE_BYTES: usize = 8 << 10;
/// The maximum length of each list in a [`Report`].
pub const MAX_REPORTED: usize = 16;
/// The lifetime of a certificate that the leader has granted.
pub const LIFETIME: Duration = Duration::from_hours(7 * 24);
/// The lifetime of a certificate that a server has granted without a leader.
pub const PROVISIONAL_LIFETIME: Duration = Duration::from_hours(1);
/// The time without a renewal, on the cluster's clock, after which a machine is deleted.
pub const MAX_ABSENCE: Duration = Duration::from_hours(90 * 24);

/// The gossip tag in which a server advertises its [generation](Authorities::generation), as a decimal number.
pub const GENERATION_TAG: &str = "lictor_ca";

/// The gossip tag in which an enrolled agent advertises the [`key_digest`] of its public key.
pub(crate) const KEY_TAG: &str = "lictor_key";

/// An operation on enrollment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Creates a join token. The answer is [`Answer::TokenCreated`].
    CreateToken(TokenSpec),
    /// Lists the join tokens that have not expired. The answer is [`Answer::Tokens`].
    ListTokens,
    /// Deletes a join token. The response is `Done(true)`, or [`Refusal::NoSuchToken`].
    DeleteToken {
        /// The join token's ID.
        id: Uuid,
    },
    /// Reads the authorities, the machines and the progress of a rotation. The answer is [`Answer::State`].
    ReadState,
    /// Takes one step of a CA rotation. The answer is [`Answer::Rotated`].
    Rotate(Rotation),
    /// Trades a join token for an identity. The answer is [`Answer::Granted`].
    Enroll(Enrollment),
    /// Renews an identity. The answer is [`Answer::Granted`].
    Renew(Renewal),
    /// Reads what the receiving agent knows, for its driver. The answer is [`Answer::Local`].
    ReadLocal,
    /// The form of [`CreateToken`](Self::CreateToken) once the first agent has chosen the secret. The log holds only a
    /// hash, so a new leader could not otherwise repeat a lost reply.
    SaveToken {
        /// The definition.
        spec: TokenSpec,
        /// The secret.
        secret: Secret<[u8; 32]>,
    },
    /// Deletes a machine and its agent token, as part of `force-leave -prune`. The response is `Done`, with whether the
    /// machine existed.
    DeleteMachine {
        /// The machine's name.
        name: String,
    },
}

describe! {
    Request;
    "enrollment.create_token": Self::CreateToken(_) | Self::SaveToken { .. } =>
        kind: Write, need: Manage, objects: [];
    "enrollment.list_tokens": Self::ListTokens =>
        kind: Inspect, need: ReadAcl, objects: [];
    "enrollment.delete_token": Self::DeleteToken { id } =>
        kind: Write, need: Manage, objects: Object::record("join-token", *id);
    "enrollment.read_state": Self::ReadState =>
        kind: Inspect, need: ReadAcl, objects: [];
    "enrollment.rotate": Self::Rotate(_) =>
        kind: Write, need: Manage, objects: [];
    "enrollment.delete_machine": Self::DeleteMachine { name } =>
        kind: Write, need: WriteOperator, objects: named([("node", name)]);
    // The next two requests carry their own proof, which the leader verifies.
    "enrollment.enroll": Self::Enroll(Enrollment { name, token, .. }) =>
        kind: Write, need: Nothing,
        objects: Object::record("join-token", *token).into_iter().chain(named([("node", name)]));
    "enrollment.renew": Self::Renew(renewal) =>
        kind: Write, need: Nothing, objects: named([("node", &renewal.name)]);
    // Every TLS handshake shows the same certificates.
    "enrollment.read_local": Self::ReadLocal =>
        kind: LocalRead, need: Nothing, objects: [];
}

/// The definition of a new join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSpec {
    /// The role of the machines that the token enrolls.
    pub role: Role,
    /// The number of machines that the token enrolls, from 1 to [`MAX_TOKEN_USES`].
    pub uses: u32,
    /// The token's lifetime, from one second to [`MAX_TOKEN_TTL`].
    pub ttl: Duration,
    /// Whether the machines may run named commands.
    pub exec: bool,
}

/// A request for one step of a CA rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The step.
    pub step: Step,
    /// The generation that the caller has read. The step is refused at any other generation.
    pub generation: u64,
    /// Whether to ignore the obstacles that [can be forced](Obstacle::can_be_forced).
    pub force: bool,
}

/// A step of a CA rotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Trusts a new authority. In [`Phase::Trusting`], replaces the next authority, whose key may have been lost.
    Begin(Authority),
    /// Lets the next authority sign certificates.
    Issue,
    /// Stops trusting the previous authority, and deletes the machines and join tokens that depend on it.
    Retire,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// A new join token.
    TokenCreated(CreatedToken),
    /// The join tokens, sorted by ID.
    Tokens(Vec<JoinToken>),
    /// The state of enrollment.
    State(State),
    /// The result of a rotation step.
    Rotated(Rotated),
    /// The result of an enrollment or a renewal.
    Granted(Grant),
    /// The receiving agent's own knowledge.
    Local(Local),
}

/// A new join token, with everything for its text form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreatedToken {
    /// The stored record.
    pub token: JoinToken,
    /// The secret, which cannot be read again.
    pub secret: Secret<[u8; 32]>,
    /// The datacenter's name.
    pub datacenter: String,
    /// The cluster's DNS domain, without a trailing dot.
    pub domain: String,
    /// The addresses of the servers' server ports, with the leader first.
    pub servers: Vec<SocketAddr>,
}

/// The leader's view of enrollment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The certificate authorities.
    pub authorities: Authorities,
    /// The machines, sorted by name.
    pub machines: Vec<MachineState>,
    /// The usable join tokens that the current rotation, or else the next one, invalidates when it ends.
    pub endangered_tokens: Vec<JoinToken>,
    /// The obstacles to the next step. In [`Phase::Stable`], these are the obstacles that a rotation would meet later,
    /// and the live machines that [still trust](Obstacle::Behind) a retired authority.
    pub obstacles: Vec<Obstacle>,
}

/// A machine and its liveness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineState {
    /// The stored record.
    pub machine: Machine,
    /// The machine's status in the LAN pool, or `None` if it is not a member.
    pub status: Option<MemberStatus>,
    /// The time since the last renewal, on the cluster's clock.
    pub since_renewal: Duration,
}

/// The result of a rotation step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotated {
    /// The authorities after the step.
    pub authorities: Authorities,
}

/// The cluster's permission to issue a certificate, and the credentials that accompany the certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The recorded name.
    pub name: String,
    /// The recorded role.
    pub role: Role,
    /// The recorded public key, which is the only key that the certificate may contain.
    pub public_key: Vec<u8>,
    /// Whether the machine may run named commands.
    pub exec: bool,
    /// The secret of the machine's agent token. In a provisional grant, it is empty if the token has been deleted.
    pub agent_token: Secret<String>,
    /// The secret of the token for DNS queries. In a provisional grant, it is empty if the token has been deleted.
    pub dns_token: Secret<String>,
    /// The authorities and their generation. [`Authorities::current`] signs the certificate.
    pub authorities: Authorities,
    /// The certificate's lifetime.
    pub lifetime: Duration,
    /// Whether a server has answered from its own store, without a leader. The report may then not have been recorded.
    pub is_provisional: bool,
}

impl Grant {
    /// Returns whether the machine receives the keys of the authorities. A provisional grant may rest on the record of
    /// a server that has since been shut out.
    #[must_use]
    pub fn includes_keys(&self) -> bool {
        self.role == Role::Server && !self.is_provisional
    }
}

/// One agent's own knowledge of enrollment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Local {
    /// The authorities in this server's store, which may lag behind the leader's. A client agent has none.
    pub authorities: Option<Authorities>,
    /// The highest generation that a live server of this datacenter advertises, including this one, or 0.
    pub advertised: u64,
    /// The number of live members in the LAN pool, for spreading out renewals.
    pub members: usize,
}

impl From<Answer> for super::Response {
    fn from(answer: Answer) -> Self {
        Self::Enrollment(Box::new(answer))
    }
}

impl From<Request> for super::Request {
    fn from(request: Request) -> Self {
        Self::Enrollment(Box::new(request))
    }
}
