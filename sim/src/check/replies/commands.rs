//! Recognizes the log entry of a write request.

use lictor_core::api::catalog::{self, Check, Registration, Service};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::prepared::{self, Query};
use lictor_core::api::session::{self, NewSession, Session};
use lictor_core::api::txn::{CatalogOp, Record};
use lictor_core::api::{Request, history, snapshot};
use lictor_core::id::{Index, SessionId, parse_uuid};
use lictor_core::store::kv::{Command as Write, Mode};
use lictor_core::store::txn::Op;
use lictor_core::store::{self, Command, expiry};
use lictor_core::time::Duration;
use lictor_model::Step;

/// A write whose log entry can be recognized. The comparison ignores the IDs, times and indexes that the leader chooses.
pub(super) struct Expected<'a> {
    request: &'a Request,
    /// The node of the agent that received the request.
    node: &'a str,
    /// Whether a leader at its quota may have shortened the outputs of checks.
    pub(super) may_cut_outputs: bool,
}

impl<'a> Expected<'a> {
    /// Returns `None` for the kinds of write that other checkers judge.
    pub(super) fn of(request: &'a Request, node: &'a str) -> Option<Self> {
        use catalog::Request::{Deregister, Register, RegisterKeepingNode};
        use prepared::Request::{Create, Delete, Update};
        let is_known = matches!(
            request,
            Request::Kv(_)
                | Request::Txn(_)
                | Request::History(_)
                | Request::Catalog(Register(_) | RegisterKeepingNode(_) | Deregister(_))
                | Request::Session(session::Request::Create(_) | session::Request::Destroy { .. })
                | Request::Prepared(Create(_) | Update { .. } | Delete { .. })
                | Request::Snapshot(snapshot::Request::Restore { .. })
        );
        is_known.then_some(Self { request, node, may_cut_outputs: false })
    }

    pub(super) fn matches(&self, step: &Step) -> bool {
        let Some(command) = &step.command else { return false };
        match (self.request, command) {
            (Request::Kv(kv::Request::Put { key, value, flags, mode }), Command::Kv(write)) => {
                is_put(write, key, value, *flags, mode)
            }
            (Request::Kv(kv::Request::PutWithTtl(it)), Command::Expiry(command)) => match &**command {
                expiry::Command::Put { put, lifetime, .. } => {
                    lifetime.ttl == it.ttl && is_put(put, &it.key, &it.value, it.flags, &it.mode)
                }
                _ => false,
            },
            (Request::Kv(kv::Request::Delete { key, cas }), Command::Kv(write)) => {
                *write == Write::Delete { key: key.clone(), cas: *cas }
            }
            (Request::Kv(kv::Request::DeleteTree { prefix }), Command::Kv(write)) => {
                *write == Write::DeleteTree { prefix: prefix.clone() }
            }
            (Request::Txn(request), Command::Txn(logged)) if request.ops.len() == logged.len() => {
                lictor_model::txn::translate(&request.ops)
                    .is_ok_and(|ops| ops.iter().zip(logged).all(|ops| self.is_same_op(ops)))
            }
            (Request::Catalog(catalog::Request::Register(wanted)), Command::Register(logged))
            | (Request::Catalog(catalog::Request::RegisterKeepingNode(wanted)), Command::RegisterKeepingNode(logged)) => {
                self.is_registration(wanted, logged)
            }
            (Request::Catalog(catalog::Request::Deregister(wanted)), Command::Deregister(logged)) => wanted == logged,
            (Request::Session(session::Request::Create(wanted)), Command::CreateSession(logged)) => {
                self.is_session(wanted, logged)
            }
            (Request::Session(session::Request::Destroy { id }), _) => {
                SessionId::parse(id).is_some_and(|id| *command == Command::DestroySession { id, expired: false })
            }
            (Request::Prepared(request), Command::Prepared(logged)) => is_query_change(request, logged),
            (Request::History(request), Command::History(logged)) => is_history_change(request, logged),
            (
                Request::Snapshot(snapshot::Request::Restore { id, step: snapshot::Step::Finish { pieces } }),
                Command::Restore { id: logged_id, step: snapshot::Step::Rebuild { pieces: logged, .. } },
            ) => id == logged_id && pieces == logged,
            (Request::Snapshot(snapshot::Request::Restore { id, step }), _) => {
                *command == Command::Restore { id: *id, step: step.clone() }
            }
            _ => false,
        }
    }

    fn is_session(&self, wanted: &NewSession, logged: &Session) -> bool {
        logged.name == wanted.name
            && logged.node == wanted.node.as_deref().unwrap_or(self.node)
            && wanted.checks.as_ref().map_or(logged.checks == ["serfHealth"], |checks| logged.checks == *checks)
            && logged.lock_delay == wanted.lock_delay.min(Duration::from_secs(60))
            && logged.behavior.to_string() == or(&wanted.behavior, "release")
            && logged.ttl == wanted.ttl
            && logged.check_lists == wanted.check_lists
    }

    fn is_check(&self, wanted: &Check, logged: &Check) -> bool {
        let mut wanted = Check { id: or(&wanted.id, &wanted.name), service_tags: Vec::new(), ..wanted.clone() };
        if self.may_cut_outputs && wanted.output.starts_with(&logged.output) {
            wanted.output.clone_from(&logged.output);
        }
        wanted == *logged
    }

    fn is_same_op(&self, ops: (&Op, &Op)) -> bool {
        match ops {
            (Op::Write(wanted), Op::Write(logged)) => *wanted == unjudged(logged),
            (Op::Refused(part), Op::Refused(text)) => text.contains(part),
            // The leader refuses the ID of another live agent, which only gossip knows.
            (Op::Catalog(CatalogOp { record: Record::Node(node), .. }), Op::Refused(_)) => !node.id.is_empty(),
            (
                Op::Catalog(CatalogOp { verb, record: Record::Check(wanted) }),
                Op::Catalog(CatalogOp { verb: logged_verb, record: Record::Check(logged) }),
            ) => verb == logged_verb && self.is_check(wanted, logged),
            (wanted, logged) => wanted == logged,
        }
    }

    fn is_registration(&self, wanted: &Registration, logged: &Registration) -> bool {
        let service = |it: &Service| Service { id: or(&it.id, &it.name), node: String::new(), ..it.clone() };
        // The leader adds the gossip health check when it registers the node of an agent.
        let has_own = wanted.checks.iter().any(|check| or(&check.id, &check.name) == "serfHealth");
        let checks: Vec<_> = logged.checks.iter().filter(|check| check.id != "serfHealth" || has_own).collect();
        wanted.node == logged.node
            && wanted.service.as_ref().map(service) == logged.service.as_ref().map(service)
            && wanted.checks.len() == checks.len()
            && wanted.checks.iter().zip(checks).all(|(wanted, logged)| self.is_check(wanted, logged))
    }
}

fn or(text: &str, default: &str) -> String {
    if text.is_empty() { default } else { text }.to_owned()
}

/// Returns a write without the index at which the leader checked for a lock delay.
fn unjudged(write: &Write) -> Write {
    let mut write = write.clone();
    if let Write::Put { mode: Mode::Lock { judged_at, .. }, .. } = &mut write {
        *judged_at = Index(0);
    }
    write
}

fn is_put(write: &Write, key: &kv::Key, value: &bytes::Bytes, flags: u64, mode: &PutMode) -> bool {
    let mode = match mode {
        PutMode::Set => Some(Mode::Set),
        PutMode::Cas(index) => Some(Mode::Cas(*index)),
        PutMode::Acquire(id) => SessionId::parse(id).map(|session| Mode::Lock { session, judged_at: Index(0) }),
        PutMode::Release(id) => SessionId::parse(id).map(Mode::Unlock),
    };
    mode.is_some_and(|mode| unjudged(write) == Write::Put { key: key.clone(), value: value.clone(), flags, mode })
}

fn is_query_change(request: &prepared::Request, logged: &store::prepared::Command) -> bool {
    use store::prepared::Command::{Create, Delete, Update};
    let is_query = |wanted: &Query, logged: &Query| *logged == Query { id: logged.id, ..wanted.clone() };
    match (request, logged) {
        (prepared::Request::Create(wanted), Create(logged)) => is_query(wanted, logged),
        (prepared::Request::Update { id, query }, Update(logged)) => {
            parse_uuid(id) == Ok(logged.id) && is_query(query, logged)
        }
        (prepared::Request::Delete { id }, Delete(logged)) => parse_uuid(id) == Ok(*logged),
        _ => false,
    }
}

fn is_history_change(request: &history::Request, logged: &store::history::Command) -> bool {
    use store::history::Command::{Disable, Enable, Purge, Rollback};
    *request
        == match logged.clone() {
            Enable { prefix, settings } => history::Request::Enable { prefix, settings },
            Disable { prefix } => history::Request::Disable { prefix },
            Rollback { scope, to, cas, .. } => history::Request::Rollback { scope, to, cas },
            Purge { scope, delete, cas } => history::Request::Purge { scope, delete, cas },
            _ => return false,
        }
}
