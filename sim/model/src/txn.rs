//! Translates the operations of a transaction request into the operations that the log must contain.
//!
//! The model's error texts are parts of Consul's texts, which clients parse.

use std::sync::Arc;

use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, OpError, Record, Verb};
use lictor_core::id::{Index, SessionId};
use lictor_core::store::kv::{Command, Mode};
use lictor_core::store::txn::Op;

use crate::catalog::kind_of;

/// Returns the log operations for a request. A lock's `judged_at` is 0, because the leader chooses that index.
///
/// # Errors
/// Fails with the operations that are invalid in every state. Such a transaction never enters the log.
pub fn translate(ops: &[txn::Op]) -> Result<Vec<Op>, Vec<OpError>> {
    let mut valid = Vec::new();
    let mut faults = Vec::new();
    for (position, op) in ops.iter().enumerate() {
        let translated = match op {
            txn::Op::Kv(op) => key_op(op),
            txn::Op::Catalog(CatalogOp { verb: CatalogVerb::Unknown(verb), record }) => {
                Ok(Op::Refused(format!("unknown {} verb {verb:?}", kind_of(record))))
            }
            txn::Op::Catalog(CatalogOp { verb, record }) => {
                let record = completed(record.clone(), matches!(verb, CatalogVerb::Set | CatalogVerb::Cas));
                record.map(|record| Op::Catalog(CatalogOp { verb: verb.clone(), record }))
            }
        };
        match translated {
            Ok(op) => valid.push(op),
            Err(what) => faults.push(OpError { op: position, what }),
        }
    }
    if faults.is_empty() { Ok(valid) } else { Err(faults) }
}

fn key_op(op: &KvOp) -> Result<Op, String> {
    let KvOp { verb, key, value, flags, index, session } = op.clone();
    if key.is_empty() && verb != Verb::DeleteTree {
        return Err("Must provide key".to_owned());
    }
    let put = |mode| Op::Write(Command::Put { key: op.key.clone(), value, flags, mode });
    Ok(match (verb, SessionId::parse(&session)) {
        (Verb::Set, _) => put(Mode::Set),
        (Verb::Cas, _) => put(Mode::Cas(index)),
        (Verb::Lock | Verb::Unlock, _) if session.is_empty() => Op::Refused("missing session".to_owned()),
        (Verb::Lock, Some(session)) => put(Mode::Lock { session, judged_at: Index(0) }),
        (Verb::Lock, None) => Op::Refused("failed session lookup".to_owned()),
        (Verb::Unlock, Some(session)) => put(Mode::Unlock(session)),
        (Verb::Unlock, None) => Op::Refused(format!("failed to unlock key {}, lock isn't held", quoted(&key))),
        (Verb::Get, _) => Op::Get(key),
        (Verb::GetOrEmpty, _) => Op::GetOrEmpty(key),
        (Verb::GetTree, _) => Op::GetTree(key),
        (Verb::CheckIndex, _) => Op::CheckIndex { key, index },
        (Verb::CheckSession, id) => Op::CheckSession { key, session: id.map_or(session, |id| id.to_string()) },
        (Verb::CheckNotExists, _) => Op::CheckNotExists(key),
        (Verb::Delete, _) => Op::Write(Command::Delete { key, cas: None }),
        (Verb::DeleteCas, _) => Op::Write(Command::Delete { key, cas: Some(index) }),
        (Verb::DeleteTree, _) => Op::Write(Command::DeleteTree { prefix: key }),
        (Verb::Unknown(verb), _) => Op::Refused(format!("unknown KV verb {}", quoted(verb.as_bytes()))),
    })
}

/// Fills in a record's ID, which defaults to its name. Fails if a required field is missing.
fn completed(mut record: Record, writes: bool) -> Result<Record, String> {
    match &mut record {
        Record::Service(service) if service.id.is_empty() => Arc::make_mut(service).id = service.name.clone(),
        Record::Check(check) => {
            let check = Arc::make_mut(check);
            check.service_tags.clear();
            if check.id.is_empty() {
                check.id.clone_from(&check.name);
            }
        }
        _ => {}
    }
    let problem = match &record {
        Record::Node(node) if !writes && !node.id.is_empty() => return Ok(record),
        _ if record.node().is_empty() => "Must provide node",
        Record::Service(service) if writes && service.name.is_empty() => "Must provide service name",
        Record::Check(check) if writes && check.id.is_empty() => "Must provide CheckID",
        Record::Check(check) if writes && check.kind == "session" => "not supported",
        Record::Check(check)
            if writes && !["", "unknown", "passing", "warning", "critical"].contains(&&*check.status) =>
        {
            &check.status
        }
        _ => return Ok(record),
    };
    Err(problem.to_owned())
}

/// Quotes a key as Go's `%q` does.
pub(crate) fn quoted(key: &[u8]) -> String {
    let escape = |letter: char| match ("\"\\\x07\x08\x0b\x0c\n\r\t".find(letter), u32::from(letter)) {
        (Some(at), _) => format!("\\{}", &"\"\\abvfnrt"[at..=at]),
        (None, code @ (..0x20 | 0x7f)) => format!("\\x{code:02x}"),
        (None, code @ 0x80..0xa0) => format!("\\u{code:04x}"),
        _ => letter.to_string(),
    };
    let chunks = key.utf8_chunks();
    let parts = chunks.flat_map(|it| it.valid().chars().map(escape).chain([it.invalid().escape_ascii().to_string()]));
    format!("\"{}\"", parts.collect::<String>())
}
