//! The commands in the raft log. The effect of a command depends only on the command and the store, because random
//! values and timestamps are chosen before the command is proposed.
//!
//! Commands are persisted in logs on disk, in the format of [`Command::encode`].

use std::fmt;

use bytes::Bytes;
use lictor_base::codec::Invalid;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::legacy::v1;
use super::{acl, enrollment, expiry, history, kv, layout, prepared, txn};
use crate::api::acl::Change;
use crate::api::catalog::{Deregistration, Registration};
use crate::api::coordinate::NodeCoordinate;
use crate::api::kv::Key;
use crate::api::operator::Autopilot;
use crate::api::session::Session;
use crate::api::snapshot::Step;
use crate::id::{Index, PeerId, SessionId};
use crate::protocol::Protocol;

/// A replicated change to the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Changes the key-value store.
    Kv(kv::Command),
    /// Reaps the tombstones up to and including `up_to`. A blocking query that waits at an older index gets one
    /// spurious wakeup.
    ReapTombstones {
        /// The newest tombstone to reap.
        up_to: Index,
    },
    /// Replaces the autopilot settings.
    SetAutopilot {
        /// The new settings. The store assigns their indexes.
        settings: Autopilot,
        /// The check-and-set index, which must match the modify index of the current settings.
        cas: Option<Index>,
    },
    /// Performs one step of a restore. See [`crate::api::snapshot::Request::Restore`].
    Restore {
        /// The ID of the restore.
        id: Uuid,
        /// The step.
        step: Step,
    },
    /// The legacy form of [`Register`](Self::Register), from logs with format version 1. It is only decoded, never
    /// written.
    RegisterV1(Box<v1::Registration>),
    /// Deregisters a node, service or check from the catalog.
    Deregister(Deregistration),
    /// Updates the coordinates of nodes. Ignores nodes that are not in the catalog.
    UpdateCoordinates(Vec<NodeCoordinate>),
    /// Creates a session. The store sets its create index.
    CreateSession(Box<Session>),
    /// Destroys a session.
    DestroySession {
        /// The ID of the session.
        id: SessionId,
        /// `true` if the session expired, or `false` if a client destroyed it.
        expired: bool,
    },
    /// Ends the lock delays of the listed keys. Each key is paired with the start index of the delay to end. If the
    /// key's current delay has a different start index, that delay is kept.
    EndLockDelays(Vec<(Key, Index)>),
    /// Performs several operations on keys and the catalog atomically.
    Txn(Vec<txn::Op>),
    /// Changes the prepared queries.
    Prepared(prepared::Command),
    /// Changes the tokens.
    Acl(acl::Command),
    /// Registers a node, services or checks in the catalog.
    Register(Box<Registration>),
    /// Activates a protocol version, unless a newer one is already active. Later commands may require this version.
    Upgrade {
        /// The version to activate.
        to: Protocol,
    },
    /// Registers services or checks. Registers their node too, but only if the node does not exist yet.
    RegisterKeepingNode(Box<Registration>),
    /// Writes a key with a TTL, or deletes expired keys.
    Expiry(Box<expiry::Command>),
    /// Applies a command, and records the command's time and author in key history.
    Stamped(Box<history::Stamped>),
    /// Changes key history, or rolls keys back.
    History(Box<history::Command>),
    /// Sets the [agent](Session::agent) of each listed session that has none. Clients see no change.
    BindSessions {
        /// The gossip ID of the agent.
        agent: PeerId,
        /// The IDs of the sessions.
        sessions: Vec<SessionId>,
    },
    /// Changes join tokens, enrolled machines or certificate authorities.
    Enrollment(Box<enrollment::Command>),
}

impl Command {
    /// A command without any effect, for entries that only change the record of results.
    pub(crate) const NOTHING: Self = Self::UpdateCoordinates(Vec::new());

    /// Encodes the command for the log. Also returns the oldest protocol version that can represent the command.
    #[must_use]
    pub fn encode(&self) -> (Bytes, Protocol) {
        const MAX_SPARE_BYTES: usize = 1 << 10;
        let (buffer, needed) = layout::encode(self);

        // The log's memory limits count only an entry's length. Allocators rarely shrink a block in place, so copy it.
        let is_oversized = buffer.capacity() - buffer.len() > MAX_SPARE_BYTES;
        (if is_oversized { Bytes::copy_from_slice(&buffer) } else { buffer.into() }, needed)
    }

    /// Decodes a command from the log.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid command, or if the command requires a protocol version newer than `knows`.
    pub fn decode(bytes: &[u8], knows: Protocol) -> Result<Self, Invalid> {
        layout::decode(bytes, knows)
    }

    /// Returns the protocol version that an encoded command requires, including any prefixes of its log entry.
    #[must_use]
    pub fn version_of(bytes: &[u8]) -> Protocol {
        layout::version_of(bytes)
    }

    /// Converts a command in a legacy format to its current form.
    #[must_use]
    pub fn upgraded(self) -> Self {
        match self {
            Self::RegisterV1(registration) => Self::Register(Box::new((*registration).into())),
            current => current,
        }
    }
}

impl From<kv::Command> for Command {
    fn from(command: kv::Command) -> Self {
        Self::Kv(command)
    }
}

/// Formats one line for logs and traces, without values.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kv(command) => write!(f, "kv {command}"),
            Self::Expiry(command) => write!(f, "{command}"),
            Self::ReapTombstones { up_to } => write!(f, "reap-tombstones up_to={up_to}"),
            Self::RegisterV1(_) => f.write_str("register"),
            Self::Register(what) | Self::RegisterKeepingNode(what) => {
                write!(f, "register node={}", what.node.name)?;
                if let Some(service) = &what.service {
                    write!(f, " service={}", service.id)?;
                }
                what.checks.iter().try_for_each(|check| write!(f, " check={}:{}", check.id, check.status))
            }
            Self::Deregister(Deregistration { node, service_id, check_id }) => {
                write!(f, "deregister node={node} service={service_id} check={check_id}")
            }
            Self::UpdateCoordinates(nodes) => write!(f, "update-coordinates nodes={}", nodes.len()),
            Self::CreateSession(session) => {
                write!(f, "create-session {} node={} behavior={}", session.id, session.node, session.behavior)?;
                write!(f, " ttl={:?} lock_delay={:?}", session.ttl.text, session.lock_delay)
            }
            Self::DestroySession { id, expired } => {
                write!(f, "destroy-session {id}{}", if *expired { " expired" } else { "" })
            }
            Self::BindSessions { agent, sessions } => {
                write!(f, "bind-sessions agent={} sessions={}", agent.0, sessions.len())
            }
            Self::EndLockDelays(keys) => write!(f, "end-lock-delays keys={}", keys.len()),
            Self::Txn(ops) => {
                f.write_str("txn")?;
                let mut between = ' ';
                ops.iter().try_for_each(|op| write!(f, "{}{op}", std::mem::replace(&mut between, ';')))
            }
            Self::Prepared(prepared::Command::Create(query)) => {
                write!(f, "create-query {} name={} service={}", query.id, query.name, query.service.service)
            }
            Self::Prepared(prepared::Command::Update(query)) => {
                write!(f, "update-query {} name={} service={}", query.id, query.name, query.service.service)
            }
            Self::Prepared(prepared::Command::Delete(id)) => write!(f, "delete-query {id}"),
            // Token IDs are secrets, so only the names are shown.
            Self::Acl(acl::Command::Set(token)) => write!(f, "set-token name={:?} {}", token.name, token.kind),
            Self::Acl(acl::Command::Provide(token)) => write!(f, "provide-token name={:?} {}", token.name, token.kind),
            Self::Acl(acl::Command::Clone { .. }) => f.write_str("clone-token"),
            Self::Acl(acl::Command::Destroy { .. }) => f.write_str("destroy-token"),
            Self::Acl(acl::Command::Change { change, .. }) => match &**change {
                Change::Bootstrap { .. } => f.write_str("bootstrap-acl"),
                Change::CreateToken(token) => write!(f, "create-token name={:?}", token.description),
                Change::UpdateToken(token) => write!(f, "update-token {}", token.accessor),
                Change::CloneToken { accessor, .. } => write!(f, "clone-token {accessor}"),
                Change::DeleteToken(accessor) => write!(f, "delete-token {accessor}"),
                Change::SetPolicy(policy) => write!(f, "set-policy name={:?}", policy.name),
                Change::DeletePolicy(id) => write!(f, "delete-policy {id}"),
                Change::SetRole(role) => write!(f, "set-role name={:?}", role.name),
                Change::DeleteRole(id) => write!(f, "delete-role {id}"),
            },
            Self::Acl(acl::Command::Expire { until }) => write!(f, "expire-tokens until={until:?}"),
            Self::Acl(acl::Command::Replicate(page)) => {
                write!(f, "replicate-acl written={} deleted={}", page.written().count(), page.deleted.len())
            }
            Self::Acl(acl::Command::Detach) => f.write_str("detach-acl"),
            Self::Acl(acl::Command::Auth { command, .. }) => write!(f, "{command}"),
            Self::SetAutopilot { cas: None, .. } => f.write_str("set-autopilot"),
            Self::SetAutopilot { cas: Some(cas), .. } => write!(f, "set-autopilot cas={cas}"),
            Self::Restore { id, step: Step::Piece { number, bytes } } => {
                write!(f, "restore {id} piece={number} bytes={}", bytes.len())
            }
            Self::Restore { id, step: Step::Finish { pieces } } => write!(f, "restore {id} finish pieces={pieces}"),
            Self::Restore { id, step: Step::Rebuild { pieces, min_index } } => {
                write!(f, "restore {id} finish pieces={pieces} above={min_index}")
            }
            Self::Restore { id, step: Step::Abort } => write!(f, "restore {id} abort"),
            Self::Stamped(stamped) => write!(f, "{}", stamped.command),
            Self::History(command) => write!(f, "{command}"),
            Self::Enrollment(command) => write!(f, "{command}"),
            Self::Upgrade { to } => write!(f, "upgrade to={to}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_entries_have_little_spare_capacity() {
        let put = kv::Command::Put { key: "a".into(), value: vec![0; 100_000].into(), flags: 0, mode: kv::Mode::Set };
        for command in [Command::Txn(vec![txn::Op::Write(put.clone())]), put.into()] {
            let buffer = command.encode().0.try_into_mut().unwrap();
            assert!(buffer.capacity() < 102_000, "{command}: {} bytes", buffer.capacity());
        }
    }

    #[test]
    fn commands_round_trip_and_display() {
        let (key, value) = (Bytes::from_static(b"a/\xff"), Bytes::from_static(b"value"));
        let session = SessionId(uuid::Uuid::from_u128(7));
        let put = |mode| kv::Command::Put { key: key.clone(), value: value.clone(), flags: u64::MAX, mode };
        let id = Uuid::from_u128(9);
        let set = |cas| Command::SetAutopilot { settings: Autopilot::default(), cas };
        let restore = |step| Command::Restore { id, step };
        let delete = || txn::Op::Write(kv::Command::Delete { key: key.clone(), cas: None });
        let token = crate::api::acl::Token { id: "secret".to_owned(), name: "app".to_owned(), ..Default::default() };
        let (secret, copy) = (token.id.clone(), "copy".to_owned());
        let commands: [(Command, &str); 21] = [
            (put(kv::Mode::Set).into(), r"kv put a/\xff bytes=5 flags=18446744073709551615"),
            (put(kv::Mode::Cas(Index(9))).into(), r"kv put a/\xff bytes=5 flags=18446744073709551615 cas=9"),
            (
                put(kv::Mode::Lock { session, judged_at: Index(8) }).into(),
                r"kv put a/\xff bytes=5 flags=18446744073709551615 lock=00000000-0000-0000-0000-000000000007 judged_at=8",
            ),
            (
                put(kv::Mode::Unlock(session)).into(),
                r"kv put a/\xff bytes=5 flags=18446744073709551615 unlock=00000000-0000-0000-0000-000000000007",
            ),
            (kv::Command::Delete { key: key.clone(), cas: None }.into(), r"kv delete a/\xff"),
            (kv::Command::Delete { key: key.clone(), cas: Some(Index(3)) }.into(), r"kv delete a/\xff cas=3"),
            (kv::Command::DeleteTree { prefix: key.clone() }.into(), r"kv delete-tree a/\xff"),
            (Command::ReapTombstones { up_to: Index(5) }, "reap-tombstones up_to=5"),
            (Command::Upgrade { to: Protocol::V8 }, "upgrade to=8"),
            (set(None), "set-autopilot"),
            (set(Some(Index(3))), "set-autopilot cas=3"),
            (
                restore(Step::Piece { number: 4, bytes: value.clone() }),
                "restore 00000000-0000-0000-0000-000000000009 piece=4 bytes=5",
            ),
            (restore(Step::Finish { pieces: 5 }), "restore 00000000-0000-0000-0000-000000000009 finish pieces=5"),
            (restore(Step::Abort), "restore 00000000-0000-0000-0000-000000000009 abort"),
            (Command::Txn(vec![delete(), txn::Op::Get(key.clone())]), r"txn delete a/\xff;get a/\xff"),
            (Command::Txn(vec![txn::Op::Refused("no".to_owned())]), "txn refused \"no\""),
            (Command::Prepared(prepared::Command::Delete(id)), "delete-query 00000000-0000-0000-0000-000000000009"),
            (Command::Acl(acl::Command::Set(token.clone())), "set-token name=\"app\" client"),
            (Command::Acl(acl::Command::Provide(token)), "provide-token name=\"app\" client"),
            (Command::Acl(acl::Command::Clone { source: secret.clone(), id: copy }), "clone-token"),
            (Command::Acl(acl::Command::Destroy { id: secret }), "destroy-token"),
        ];
        for (command, text) in commands {
            assert_eq!(command.to_string(), text);
            let (bytes, needed) = command.encode();
            assert_eq!(Command::decode(&bytes, needed).as_ref(), Ok(&command));
            assert_eq!(Command::decode(&bytes[..bytes.len() - 1], needed), Err(Invalid), "{command} cut short");
        }
    }
}
