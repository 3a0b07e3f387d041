//! The binary encoding of log commands.
//!
//! Commands stay in the log for a long time, and the log does not record their protocol version. If a command needs
//! more than the base protocol, its encoding therefore starts with the tag [`LATER`] and the required version. No
//! `Command` variant uses that tag.

use bytes::Bytes;

use super::legacy::v1;
use super::results::Annotation;
use super::{Command, QuotaGrace, Store, acl, enrollment, expiry, kv, prepared, txn};
use crate::api::acl::KeyUrl;
use crate::peers::layout::{self, Invalid, Layout as _, Writer, Written, enums, structs};
use crate::peers::link::WriteId;
use crate::protocol::Protocol;

/// The tag for commands that need a newer protocol version than the base version. The next byte holds the required
/// version.
const LATER: u8 = 14;

/// The start of an entry that holds an [`Annotation`] and then an encoded command. No `Command` variant has the tag 200.
const ANNOTATED: [u8; 3] = [LATER, 11, 200];

/// The start of an entry that begins an [epoch](super::epochs). The epoch's ID and the rest of the entry follow.
const BEGINS_EPOCH: [u8; 3] = [LATER, 12, 201];

/// The start of an entry that ends the suspension of the default quota. An encoded command follows.
const ENDS_GRACE: [u8; 3] = [LATER, 12, 202];

/// The start of an entry that makes the suspension of the default quota last. An encoded command follows.
const KEEPS_GRACE: [u8; 3] = [LATER, 13, 203];

/// Returns a log entry that ends the suspension of the default quota or makes it last, and has no other effect.
pub(crate) fn grace_entry(is_kept: bool) -> Bytes {
    let mark = if is_kept { KEEPS_GRACE } else { ENDS_GRACE };
    [&mark[..], &encode(&Command::NOTHING).0].concat().into()
}

impl Store {
    /// Applies the marks that precede the command of a log entry: the start of an epoch, and a [`grace_entry`]'s decision.
    pub(crate) fn apply_marks(&mut self, entry: &[u8]) {
        let (epoch, rest) = split_epoch(entry);
        if let Some(id) = epoch {
            self.begin_epoch(id);
        }
        match rest.first_chunk() {
            Some(&ENDS_GRACE) => self.quota_grace = QuotaGrace::Ended,
            Some(&KEEPS_GRACE) => self.quota_grace = QuotaGrace::Kept,
            _ => {}
        }
    }
}

/// Returns a log entry that has the effect of `entry`, and also begins the epoch `id`.
pub(crate) fn with_epoch(id: u64, entry: &[u8]) -> Bytes {
    [&BEGINS_EPOCH[..], &id.to_le_bytes(), entry].concat().into()
}

/// Splits a log entry into the ID of the epoch that it begins, if any, and the rest.
pub(crate) fn split_epoch(entry: &[u8]) -> (Option<u64>, &[u8]) {
    match entry.strip_prefix(&BEGINS_EPOCH).and_then(<[u8]>::split_first_chunk) {
        Some((id, rest)) => (Some(u64::from_le_bytes(*id)), rest),
        None => (None, entry),
    }
}

impl Annotation {
    /// Returns the log entry that consists of this annotation and an encoded command.
    pub(crate) fn prepend_to(self, command: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(command.len() + 32);
        bytes.extend(ANNOTATED);
        let mut out = Writer::new(bytes, Protocol::V11);
        self.write(&mut out);
        let mut bytes = out.finish().bytes;
        bytes.extend_from_slice(command);
        bytes.into()
    }

    /// Splits a log entry into its annotation and its encoded command.
    pub(crate) fn split(entry: &[u8]) -> Option<(Self, &[u8])> {
        layout::read_prefix(entry.strip_prefix(&ANNOTATED)?, Protocol::V11).ok()
    }
}

/// Encodes a command in the oldest protocol version that can represent it. Returns the bytes and that version.
pub(crate) fn encode(command: &Command) -> (Vec<u8>, Protocol) {
    // A buffer that grows to fit a value would double again for the few bytes that follow the value.
    let capacity = match command.as_unstamped() {
        Command::Kv(kv::Command::Put { key, value, .. }) => key.len() + value.len() + 64,
        _ => 128,
    };
    let mut out = Writer::new(Vec::with_capacity(capacity), Protocol::default());
    command.write(&mut out);
    let mut written = out.finish();
    // Tag the command so that release 0.2.0 rejects the log. That release would otherwise activate a version that it
    // does not support.
    if let Command::Upgrade { to } = command
        && (Protocol::V10..=Protocol::NEWEST).contains(to)
    {
        written.lacks = Some(*to);
    }
    match written {
        Written { bytes, lacks: None, .. } => (bytes, Protocol::default()),
        Written { mut bytes, lacks: Some(needed), .. } => {
            bytes.clear();
            bytes.push(LATER);
            bytes.push(u8::try_from(needed.0).expect("the version number fits its field"));
            let mut out = Writer::new(bytes, needed);
            command.write(&mut out);
            (out.finish().bytes, needed)
        }
    }
}

/// Splits a log entry into the newest protocol version that its prefixes need, and its encoded command.
///
/// Every prefix belongs here, in the order in which the prefixes appear. Otherwise it would hide the version of the
/// command behind it.
fn split_prefixes(entry: &[u8]) -> (Protocol, &[u8]) {
    type Removal = fn(&[u8]) -> Option<&[u8]>;
    let removals: [Removal; 4] = [
        |bytes| bytes.strip_prefix(&BEGINS_EPOCH)?.get(size_of::<u64>()..),
        |bytes| bytes.strip_prefix(&ENDS_GRACE),
        |bytes| bytes.strip_prefix(&KEEPS_GRACE),
        |bytes| Some(Annotation::split(bytes)?.1),
    ];
    let mut needed = Protocol::default();
    let mut rest = entry;
    if rest.first() != Some(&LATER) {
        return (needed, rest);
    }
    for remove in removals {
        if let Some(remainder) = remove(rest) {
            needed = needed.max(tagged_version(rest));
            rest = remainder;
        }
    }
    (needed, rest)
}

/// Returns the protocol version in the tag of a prefix or of an encoded command.
fn tagged_version(bytes: &[u8]) -> Protocol {
    match *bytes {
        [LATER, version, ..] => Protocol(version.into()),
        _ => Protocol::default(),
    }
}

/// Decodes the command of a log entry. `knows` is the newest protocol version that is accepted.
///
/// # Errors
/// Fails if the bytes are not a valid command, or if the entry has a newer version.
pub(crate) fn decode(entry: &[u8], knows: Protocol) -> Result<Command, Invalid> {
    let (needed_by_prefixes, command) = split_prefixes(entry);
    if needed_by_prefixes > knows.max(Protocol::default()) {
        return Err(Invalid);
    }
    match *command {
        [LATER, version, ref rest @ ..] => {
            let version = Protocol(version.into());
            let is_known = version > Protocol::default() && version <= knows;
            if is_known { layout::read(rest, version) } else { Err(Invalid) }
        }
        _ => layout::read(command, Protocol::default()),
    }
}

/// Returns the oldest protocol version in which [`decode`] accepts a log entry.
pub(crate) fn version_of(entry: &[u8]) -> Protocol {
    let (needed_by_prefixes, command) = split_prefixes(entry);
    needed_by_prefixes.max(tagged_version(command))
}

structs! {
    WriteId { writer, number, oldest }
    acl::Stamp { id, secret, time, reset_index }
    acl::VerifiedLogin { token, rules, method_created }
    acl::FetchedKeys { source, issuer, document }
    KeyUrl { url, ca_pem, is_discovery }
    expiry::Stamp { clock, restored_at }
    enrollment::Applicant { token, name, public_key, role, is_name_live }
    enrollment::Stamp { agent_secret, dns_secret, time, datacenter, is_local }
    v1::Registration { node, service, checks }
    v1::Check {
        node, id, name, status, notes, output, service_id, service_name, create_index, modify_index
    }
}

enums! {
    Annotation { 0 Write(id), 1 Settle(id), 2 Expire(up_to) }
    Command {
        0 Kv(command),
        1 ReapTombstones { up_to },
        2 SetAutopilot { settings, cas },
        3 Restore { id, step },
        4 RegisterV1(registration),
        5 Deregister(what),
        6 UpdateCoordinates(nodes),
        7 CreateSession(session),
        8 DestroySession { id, expired },
        9 EndLockDelays(keys),
        10 Txn(ops),
        11 Prepared(command),
        12 Acl(command),
        13 Register(registration);
        V8: 15 Upgrade { to };
        V9: 16 RegisterKeepingNode(registration);
        V10: 17 Stamped(stamped), 18 History(command), 22 Expiry(command);
        V15: 24 BindSessions { agent, sessions }, 25 Enrollment(command)
    }
    enrollment::Command {
        0 CreateToken { id, hash, spec, time },
        1 DeleteToken(id),
        2 Enroll { applicant, stamp },
        3 Renew { name, public_key, role, report, stamp },
        4 DeleteMachine(name),
        5 Rotate { step, generation },
        6 Tick { clock, time },
    }
    kv::Command {
        0 Put { key, value, flags, mode },
        1 Delete { key, cas },
        2 DeleteTree { prefix },
    }
    expiry::Command { 0 Put { put, lifetime, stamp }, 1 Advance { stamp, limit } }
    kv::Mode { 0 Set, 1 Cas(index), 2 Lock { session, judged_at }, 3 Unlock(session) }
    txn::Op {
        0 Write(command),
        1 Get(key),
        2 GetTree(prefix),
        3 CheckIndex { key, index },
        4 CheckSession { key, session },
        5 CheckNotExists(key),
        6 Refused(why),
        7 Catalog(op);
        V10: 8 GetOrEmpty(key)
    }
    prepared::Command { 0 Create(query), 1 Update(query), 2 Delete(id) }
    acl::Command {
        0 Set(token), 1 Provide(token), 2 Clone { source, id }, 3 Destroy { id };
        V9: 4 Change { change, stamp }, 5 Expire { until };
        V10: 6 Replicate(page), 7 Detach, 8 Auth { command, stamp }
    }
    acl::AuthCommand {
        0 SetMethod(method), 1 DeleteMethod(name), 2 SetRule(rule), 3 DeleteRule(id), 4 Login(login),
        5 CreateLocalToken(token), 6 ExpireLocalTokens;
        V11: 7 ShareKeys(keys)
    }
}
