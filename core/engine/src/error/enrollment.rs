//! The errors of enrollment, renewal and CA rotation.

use serde::{Deserialize, Serialize};

/// The maximum number of obstacles in an error. The state of enrollment lists all of them.
const MAX_LISTED_OBSTACLES: usize = 16;

/// The reason why an operation on enrollment was refused. The operation had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The cluster has no authority (409).
    #[error("this datacenter does not use enrollment, because `lictor init` did not create it")]
    NotEnabled,
    /// A field is malformed or out of bounds (400).
    #[error("{0}")]
    Invalid(String),
    /// The join token to delete does not exist (404).
    #[error("the join token does not exist: `lictor join-token list` shows the IDs")]
    NoSuchToken,
    /// The presented join token does not exist, or its secret is wrong (403).
    #[error(
        "the join token is unknown: it was deleted, ran out long ago, or was invalidated by a restore or a CA \
         rotation. Create another with `lictor join-token create`"
    )]
    UnknownToken,
    /// The join token has expired (403).
    #[error("the join token has expired: create another with `lictor join-token create`")]
    Expired,
    /// The join token has no use left (403).
    #[error("the join token is used up: create another with `lictor join-token create`")]
    UsedUp,
    /// The request names another role than the join token or the machine's record (403).
    #[error(
        "{name:?} is not permitted to be a {}: enroll it with a join token from `lictor join-token create{}`",
        if *wants_server { "server" } else { "client agent" },
        if *wants_server { " -server" } else { "" }
    )]
    WrongRole {
        /// The machine's name.
        name: String,
        /// Whether the request asked for the role of a server.
        wants_server: bool,
    },
    /// A live member has the name (409).
    #[error(
        "the name {0:?} belongs to a live member: choose another with -node, or stop that member and wait until \
         `lictor members` shows it as failed or left"
    )]
    NameIsLive(String),
    /// A client agent asked for a server's name (409).
    #[error(
        "the name {0:?} belongs to a server, and the join token is for client agents: choose another name with -node, \
         or release the name with `lictor force-leave -prune`"
    )]
    NameOfServer(String),
    /// The enrollment is not signed by the key that it presents (403).
    #[error("the request is not signed by the key that it presents: check the machine's key file")]
    BadProof,
    /// The name has no record, or the renewal is not signed by the recorded key (403).
    #[error(
        "the cluster does not know the machine {0:?} with this key: it was removed or replaced, was absent for 90 \
         days, or missed a CA rotation. It must enroll again, with a new join token"
    )]
    UnknownMachine(String),
    /// The limit on join tokens is reached (429).
    #[error("too many join tokens: the limit is {0}. Delete some with `lictor join-token delete`")]
    TooManyTokens(usize),
    /// The limit on machines is reached (429).
    #[error("too many enrolled machines: the limit is {0}. Remove absent ones with `lictor force-leave -prune`")]
    TooManyMachines(usize),
    /// The rotation step does not follow from the current state (409).
    #[error("the CA rotation is at another step, in generation {0}: repeat `lictor tls rotate-ca` to continue it")]
    OutOfStep(u64),
    /// The rotation step would lock agents out (409).
    #[error("the CA rotation cannot continue yet: {}", list(obstacles, *more))]
    Waiting {
        /// The first obstacles.
        obstacles: Vec<Obstacle>,
        /// The number of further obstacles.
        more: usize,
    },
}

impl Refusal {
    /// Returns the refusal of a rotation step that has these obstacles.
    pub(crate) fn waiting(mut obstacles: Vec<Obstacle>) -> Self {
        let more = obstacles.len().saturating_sub(MAX_LISTED_OBSTACLES);
        obstacles.truncate(MAX_LISTED_OBSTACLES);
        Self::Waiting { obstacles, more }
    }
}

impl From<Refusal> for super::Error {
    fn from(refusal: Refusal) -> Self {
        Self::Enrollment(refusal)
    }
}

fn list(obstacles: &[Obstacle], more: usize) -> String {
    let listed = obstacles.iter().map(Obstacle::to_string).collect::<Vec<_>>().join("; ");
    if more == 0 { listed } else { format!("{listed}; and {more} more") }
}

/// A reason why the next step of a CA rotation must wait. Each variant holds the name of a member or datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Obstacle {
    /// A live machine has not reported the previous step.
    #[error("{0} has not confirmed the previous step")]
    Behind(String),
    /// A live server does not hold the key of the next authority.
    #[error("the server {0} does not hold the new CA's key")]
    LacksKey(String),
    /// A failed machine has not reported the previous step.
    #[error("{0} has failed: start it, or remove it with `lictor force-leave`")]
    Failed(String),
    /// A member has no record, so the cluster cannot replace its certificate.
    #[error("{0} is not enrolled: enroll it, or give it the new CA and a certificate yourself and use -force")]
    NotEnrolled(String),
    /// A remote datacenter must trust the new authority.
    #[error("the datacenter {0} must trust the new CA: add the CA there, then use -force")]
    Datacenter(String),
}

impl Obstacle {
    /// Returns whether `force` overrides the obstacle. The other obstacles disappear when live machines renew.
    #[must_use]
    pub const fn can_be_forced(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::NotEnrolled(_) | Self::Datacenter(_))
    }
}
