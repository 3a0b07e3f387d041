//! Derives the permissions that a successful reply requires. The caller needs read access to every row in the reply.
//! Some requests perform an action without changing any row. The caller then also needs permission for that action.
//!
//! The matches on requests and responses are exhaustive, so a new variant does not compile until it is handled here.

use lictor_core::acl::{Access, Basis};
use lictor_core::api::acl::{self, Permission, Records};
use lictor_core::api::activity::Subject;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::history::{self, Answer};
use lictor_core::api::kv::Entry;
use lictor_core::api::prepared::Query;
use lictor_core::api::session::Session;
use lictor_core::api::txn::{OpResult, Record};
use lictor_core::api::{Request, Response, agent, coordinate, event, health, keyring, kv, operator};
use lictor_core::id::Index;

use super::needs::Need;

/// The placeholder that replaces a secret in a reply.
pub(super) const REDACTED: &str = "<hidden>";

/// The permissions required to see a reply.
#[derive(Debug, Default)]
pub(super) struct Shown {
    pub(super) needs: Vec<Need>,
    /// The highest modify index among the rows in the reply. The read must have been authorized after this index was
    /// committed.
    pub(super) newest: Index,
}

/// The details of a call that the checker needs in order to judge the reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context<'a> {
    pub(super) request: &'a Request,
    /// The secret of the caller's token.
    pub(super) token: &'a str,
    /// The name of the agent that received the call.
    pub(super) agent: &'a str,
    /// All keys that ever existed.
    pub(super) keys: &'a [String],
}

impl Shown {
    /// Collects the permissions required to see a response.
    pub(super) fn of(response: &Response, context: Context<'_>) -> Self {
        let mut shown = Self::default();
        shown.needs.extend(action(context.request, response, context.agent));
        shown.add(response, context);
        shown
    }

    fn add(&mut self, response: &Response, context: Context<'_>) {
        match response {
            Response::KvEntries(read) => read.value.iter().for_each(|entry| self.entry(entry)),
            Response::KvKeys(read) => read.value.iter().for_each(|key| self.listed_key(key, context)),
            Response::KvPage(read) => {
                read.value.entries().iter().for_each(|(entry, _)| self.entry(entry));
                read.value.keys().iter().chain(&read.value.next).for_each(|key| self.listed_key(key, context));
            }
            Response::Nodes(read) => read.value.iter().for_each(|node| self.node(node)),
            Response::ServiceNames(read) => read.value.keys().for_each(|name| self.read("service", name)),
            Response::Instances(read) => read.value.iter().for_each(|instance| {
                self.node(&instance.node);
                self.service(&instance.service);
            }),
            Response::NodeServices(read) => read.value.iter().for_each(|found| {
                self.node(&found.node);
                found.services.iter().for_each(|service| self.service(service));
            }),
            Response::Checks(read) => read.value.iter().for_each(|check| self.check(check)),
            Response::HealthOf(read) => read.value.iter().for_each(|instance| self.instance(instance)),
            Response::Executed(read) => read.value.instances.iter().for_each(|instance| self.instance(instance)),
            Response::NodeCoordinates(read) => read.value.iter().for_each(|row| self.read("node", &row.node)),
            Response::Sessions(read) => read.value.iter().for_each(|session| self.session(session)),
            Response::Renewed(session) => {
                self.needs.push(Need::write("a session was renewed", "session", &session.node));
            }
            Response::Queries(read) => read.value.iter().for_each(|query| self.query(query)),
            Response::Explained(read) => self.query(&read.value),
            Response::Txn(outcome) => outcome.results.iter().for_each(|result| match result {
                OpResult::Kv { entry, .. } => self.entry(entry),
                OpResult::Catalog(Record::Node(node)) => self.node(node),
                OpResult::Catalog(Record::Service(service)) => self.service(service),
                OpResult::Catalog(Record::Check(check)) => self.check(check),
            }),
            Response::Members(members) => members.iter().for_each(|member| self.read("node", &member.name)),
            Response::Events(list) => list.events.iter().for_each(|event| self.read("event", &event.name)),
            Response::AgentInfo(_) => self.read("agent", context.agent),
            Response::TlsStatus(report) => {
                self.read("agent", context.agent);
                report.members.iter().for_each(|member| self.read("node", &member.name));
            }
            Response::LocalServices(services) => services.iter().for_each(|row| self.read("service", &row.name)),
            Response::LocalChecks(checks) => checks.iter().for_each(|check| self.local_check(check)),
            Response::LocalHealth(services) => services.iter().for_each(|(service, checks)| {
                self.read("service", &service.name);
                // Node checks affect the service's health. Only their output and notes require access to the node.
                let is_blank =
                    |check: &Check| check.service_id.is_empty() && check.output.len() + check.notes.len() == 0;
                let foreign = checks.iter().filter(|check| check.service_id != service.id && !is_blank(check));
                foreign.for_each(|check| self.local_check(check));
            }),
            Response::Tokens(read) => read.value.iter().for_each(|token| self.token(token, context)),
            Response::AclRecords(read) => match &read.value {
                Records::Tokens(tokens) => tokens.iter().for_each(|token| self.token(token, context)),
                Records::Policies(_) | Records::Roles(_) | Records::AuthMethods(_) | Records::BindingRules(_) => {
                    self.read("acl", "");
                }
            },
            Response::RaftConfiguration(_) | Response::Autopilot(_) | Response::Health(_) | Response::Usage(_) => {
                self.read("operator", "");
            }
            Response::Activity(activity) => {
                if let Some(load) = &activity.load {
                    self.read("operator", "");
                    if load.callers.iter().any(|caller| caller.accessor.is_some()) {
                        self.read("acl", "");
                    }
                    let names = load.callers.iter().map(|caller| &caller.agent).chain([&load.server]);
                    names.filter(|name| !name.is_empty()).for_each(|name| self.read("node", name));
                }
                activity.failing.iter().for_each(|check| self.read("node", &check.node));
                for event in &activity.events {
                    let is_of_session = matches!(event.kind.subject(), Subject::Locks | Subject::Jobs);
                    self.read(if is_of_session { "session" } else { "node" }, &event.node);
                    if !event.service.is_empty() {
                        self.read("service", &event.service);
                    }
                    if !event.key.is_empty() {
                        self.read("key", &String::from_utf8_lossy(&event.key));
                    }
                }
            }
            Response::Locks(read) => {
                let report = &read.value;
                report.locks.iter().map(|lock| &lock.entry).chain(&report.semaphores).for_each(|it| self.entry(it));
                report.sessions.iter().for_each(|session| self.session(session));
                report.delays.iter().for_each(|delay| self.read("key", &String::from_utf8_lossy(&delay.key)));
            }
            Response::Decision(decision) => self.decision(decision, context.request),
            Response::Changes(read) => read.value.events.iter().for_each(|event| {
                event.entries.iter().for_each(|entry| self.entry(entry));
                event.deleted.iter().for_each(|key| self.read("key", &String::from_utf8_lossy(key)));
                for service in &event.services {
                    self.read("service", &service.name);
                    service.instances.iter().for_each(|instance| self.instance(instance));
                }
            }),
            Response::History(read) => self.history(&read.value),
            Response::Keyrings(_) => self.read("keyring", ""),
            Response::Cached(answer) => self.add(&answer.response, context),
            Response::Refetched(response) => self.add(response, context),
            Response::Snapshot(_)
            | Response::SnapshotPiece(_)
            | Response::TokenSet { .. }
            | Response::Enrollment(_)
            | Response::AclChanges(_) => self.secret(),
            // These responses reveal no rows. The request's action or its log entry is checked instead.
            Response::Done(_)
            | Response::Joined(_)
            | Response::Fired(_)
            | Response::SessionCreated(_)
            | Response::QueryCreated(_)
            | Response::Inbox(_)
            | Response::Collected(_)
            | Response::CaughtUpAt(_) => {}
            // These responses require no permissions.
            Response::Leader(_)
            | Response::Peers(_)
            | Response::Datacenters(_)
            | Response::DatacenterCoordinates(_)
            | Response::TokenUnchanged
            | Response::TokenReplication(_) => {}
        }
    }

    fn read(&mut self, resource: &'static str, name: &str) {
        self.needs.push(Need::read(format!("the reply revealed {resource} {name:?}"), resource, name));
    }

    fn row(&mut self, resource: &'static str, name: &str, modified: Index) {
        self.read(resource, name);
        self.newest = self.newest.max(modified);
    }

    /// Records the permission to see a decision. A caller that is told it has a permission must also have it.
    fn decision(&mut self, decision: &acl::Decision, request: &Request) {
        let Request::Acl(acl::Request::Check { token, wanted, .. }) = request else { return };
        if token.is_some() || !decision.origins.is_empty() || matches!(decision.basis, Basis::Rule(_)) {
            self.read("acl", "");
        }
        if token.is_none() && decision.is_allowed && !wanted.is_prefix {
            let (what, resource, name) = ("a check reported a permission", wanted.resource.name(), wanted.name_text());
            self.needs.push(match wanted.access {
                Access::Write => Need::write(what, resource, &name),
                _ => Need::read(what, resource, &name),
            });
        }
    }

    fn secret(&mut self) {
        self.needs.push(Need::write("the reply revealed a secret", "acl", ""));
    }

    fn entry(&mut self, entry: &Entry) {
        self.row("key", &String::from_utf8_lossy(&entry.key), entry.modify_index);
    }

    /// Records the permissions that a caller needs to receive this key history result. The caller needs access to each
    /// key in the result, and ACL read access if the result shows a token's accessor ID.
    fn history(&mut self, answer: &Answer) {
        let mut key = |key: &[u8]| self.read("key", &String::from_utf8_lossy(key));
        match answer {
            Answer::Entries { entries, .. } => entries.iter().for_each(|entry| key(&entry.key)),
            Answer::Diff { differences, .. } => differences.iter().for_each(|difference| key(&difference.key)),
            Answer::Versions { versions, .. } => {
                versions.iter().for_each(|version| key(&version.key));
                if versions.iter().any(|version| version.accessor.is_some()) {
                    self.read("acl", "");
                }
            }
            Answer::Rollback { written, deleted, .. } => {
                let names = written.iter().chain(deleted).map(|key| String::from_utf8_lossy(key));
                self.needs.extend(names.map(|name| Need::write("a key was rolled back", "key", &name)));
            }
            _ => {}
        }
    }

    /// Records the permission that the caller needs to see `key` in a key listing. If `key` is a folder, read access to
    /// any key inside the folder is enough.
    fn listed_key(&mut self, key: &[u8], context: Context<'_>) {
        let name = String::from_utf8_lossy(key);
        let separator = match context.request {
            Request::Kv(kv::Request::Keys { separator, .. }) => Some(separator),
            Request::Kv(kv::Request::Page { page, .. }) => page.separator.as_ref(),
            _ => None,
        };
        if !separator.is_some_and(|separator| !separator.is_empty() && key.ends_with(separator)) {
            return self.read("key", &name);
        }
        let need = Need::read(format!("the reply revealed the key prefix {name:?}"), "key", &name);
        let inside = context.keys.iter().filter(|key| key.starts_with(&*name));
        self.needs.push(inside.fold(need, |need, key| need.or("key", key)));
    }

    fn node(&mut self, node: &Node) {
        self.row("node", &node.name, node.modify_index);
    }

    fn service(&mut self, service: &Service) {
        self.read("node", &service.node);
        self.row("service", &service.name, service.modify_index);
    }

    fn check(&mut self, check: &Check) {
        self.row("node", &check.node, check.modify_index);
        if !check.service_id.is_empty() {
            self.read("service", &check.service_name);
        }
    }

    fn instance(&mut self, instance: &health::Instance) {
        self.node(&instance.node);
        self.service(&instance.service);
        let foreign =
            instance.checks.iter().filter(|check| !check.service_id.eq_ignore_ascii_case(&instance.service.id));
        foreign.for_each(|check| self.check(check));
    }

    fn local_check(&mut self, check: &Check) {
        match check.service_id.is_empty() {
            true => self.read("node", &check.node),
            false => self.read("service", &check.service_name),
        }
    }

    fn session(&mut self, session: &Session) {
        self.row("session", &session.node, session.create_index);
    }

    /// Records the permissions that a caller needs to see this prepared query. An unnamed query needs no `query`
    /// permission, because knowing its ID is enough.
    fn query(&mut self, query: &Query) {
        if !query.name.is_empty() {
            self.row("query", &query.name, query.modify_index);
        }
        if !query.token.is_empty() && query.token != REDACTED {
            self.secret();
        }
    }

    /// Records the permission that the caller needs in order to see `token` in a reply. A caller needs no permission to
    /// see its own token.
    fn token(&mut self, token: &acl::Token, context: Context<'_>) {
        let own = if context.token.is_empty() { acl::ANONYMOUS } else { context.token };
        match token.id.as_str() {
            secret if secret == own => {}
            REDACTED => self.read("acl", ""),
            _ => self.secret(),
        }
    }
}

/// Returns the permission that a successful request must have had for its side effect, such as joining a gossip pool.
/// This excludes changes to the store and to the agent's registrations, which are checked separately.
fn action(request: &Request, response: &Response, agent: &str) -> Option<Need> {
    let what = "the request succeeded";
    let write = |resource, name: &str| Some(Need::write(what, resource, name));
    let read = |resource, name: &str| Some(Need::read(what, resource, name));
    // A write without a rule of its own is held to the highest permission.
    let unlisted = |is_read: bool| if is_read { None } else { write("acl", "") };
    match request {
        Request::Agent(request) => match request {
            agent::Request::Join { .. } | agent::Request::Leave | agent::Request::SetToken { .. } => {
                write("agent", agent)
            }
            agent::Request::AuthorizeCertificate(node) => write("node", node),
            agent::Request::ForceLeave { .. } => write("operator", ""),
            agent::Request::StepDown
            | agent::Request::Redefine(_)
            | agent::Request::SetLogLevel(_)
            | agent::Request::Reconfigure(_) => write("acl", ""),
            agent::Request::RegisterService(_)
            | agent::Request::ReplaceService(_)
            | agent::Request::UpdateService(_)
            | agent::Request::DeregisterService { .. }
            | agent::Request::RegisterCheck(_)
            | agent::Request::DeregisterCheck { .. }
            | agent::Request::UpdateCheck { .. }
            | agent::Request::ServiceMaintenance { .. }
            | agent::Request::NodeMaintenance { .. } => None,
            other => unlisted(other.is_read()),
        },
        // `check/enrollment` judges the requests that carry their own proof.
        Request::Enrollment(request) => unlisted(request.is_read()),
        Request::Acl(request) => match request {
            acl::Request::Permit(_) if *response != Response::Done(true) => None,
            acl::Request::Permit(permission) | acl::Request::Hold(permission) => match permission {
                Permission::ReadExec => read("exec", ""),
                Permission::WriteExec => write("exec", ""),
                Permission::ReadAgent => read("agent", agent),
                Permission::WriteAgent => write("agent", agent),
                Permission::ReadAcl => read("acl", ""),
                Permission::Snapshot | Permission::WriteAcl => write("acl", ""),
                Permission::ReadOperator => read("operator", ""),
            },
            acl::Request::Auth(change)
                if matches!(**change, acl::AuthChange::Login(_) | acl::AuthChange::Logout(_)) =>
            {
                None
            }
            acl::Request::Auth(_)
            | acl::Request::Set(_)
            | acl::Request::Clone { .. }
            | acl::Request::Destroy { .. }
            | acl::Request::Change(_) => write("acl", ""),
            other => unlisted(other.is_read()),
        },
        Request::Operator(
            operator::Request::RemovePeer(_)
            | operator::Request::AddPeer { .. }
            | operator::Request::TransferLeader { .. }
            | operator::Request::SetAutopilotConfiguration { .. },
        ) => write("operator", ""),
        Request::Keyring(keyring::Request::Install(_) | keyring::Request::Use(_) | keyring::Request::Remove(_)) => {
            write("keyring", "")
        }
        Request::Snapshot(_) => write("acl", ""),
        Request::Event(event::Request::Fire(event)) => write("event", &event.name),
        Request::Coordinate(coordinate::Request::Update(update)) => write("node", &update.node),
        Request::Exec(request) => write("key", &format!("{}/{}/", request.prefix(), request.session())),
        Request::History(request) => match &**request {
            history::Request::Enable { .. } | history::Request::Disable { .. } => write("operator", ""),
            history::Request::Purge { scope, .. } => write("key", &String::from_utf8_lossy(scope.name())),
            _ => None,
        },
        Request::Operator(_)
        | Request::Keyring(_)
        | Request::Event(_)
        | Request::Coordinate(_)
        | Request::Kv(_)
        | Request::Status(_)
        | Request::Catalog(_)
        | Request::Health(_)
        | Request::Session(_)
        | Request::Txn(_)
        | Request::Cached(_)
        | Request::Refined(_)
        | Request::Changes(_)
        | Request::Prepared(_) => None,
    }
}
