//! The layout of the calls that agents forward to each other.

use super::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::api::acl::{self, NewToken, Permission};
use crate::api::agent::{self, CheckDefinition, Definitions, LaterKinds};
use crate::api::catalog::{self, Deregistration, Filter, Registration};
use crate::api::exec::{self, Progress};
use crate::api::filter::Criteria;
use crate::api::kv::{self, PutMode};
use crate::api::operator::{self, Peer};
use crate::api::rate_limit::{Rate, RateLimits};
use crate::api::session::{self, NewSession};
use crate::api::snapshot::{self, Step};
use crate::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Verb};
use crate::api::{
    Call, Consistency, ReadOptions, Request, coordinate, event, health, keyring, prepared, refined, status,
};
use crate::protocol::Protocol;
use crate::rules::acl::{Access, Resource, Rule};

structs! {
    Call { datacenter, token, request }
    ReadOptions { consistency, index, wait }
    kv::ExpiringPut { key, value, flags, mode, ttl }
    kv::PageRequest { prefix, separator, after, limit; V12: lists_sizes }
    Filter { near, node_meta }
    Criteria { expression, tags, node, selects_nothing; V13: service_identity }
    Registration { node, service, checks }
    Deregistration { node, service_id, check_id }
    NewToken { id, name, kind, rules }
    acl::TokenSpec { accessor, secret, description, grants, local_to, expires, ttl; V10: spelling, auth_method }
    acl::Login { auth_method, bearer_token, meta }
    NewSession { name, node, checks, lock_delay, behavior, ttl; V9: check_lists }
    Progress { taken, have }
    Rule { resource, name, is_prefix, access }
    txn::Request { ops, read }
    KvOp { verb, key, value, flags, index, session }
    CatalogOp { verb, record }
    Definitions { services, checks }
    RateLimits { client, reads, writes, is_permissive }
    Rate { interval, burst }
    CheckDefinition {
        id, name, notes, service_id, status, script, args, http, method, header, body, tls_skip_verify, tcp,
        docker_container_id, shell, interval, timeout, ttl, deregister_critical_service_after, token;
        V8: later
    }
    LaterKinds { alias_service, alias_node, grpc, grpc_use_tls }
}

enums! {
    Request {
        0 Kv(request),
        1 Status(request),
        2 Agent(request),
        3 Operator(request),
        4 Snapshot(request),
        5 Catalog(request),
        6 Health(request),
        7 Event(request),
        8 Coordinate(request),
        9 Session(request),
        10 Txn(request),
        11 Prepared(request),
        12 Acl(request),
        13 Exec(request),
        14 Keyring(request);
        V10: 15 Refined(request), 16 History(request), 17 Changes(request);
        V15: 18 Enrollment(request)
    } => local(Cached)
    Consistency { 0 Default, 1 Consistent, 2 Stale }
    kv::Request {
        0 Get { key, read },
        1 List { prefix, read },
        2 Keys { prefix, separator, read },
        3 Put { key, value, flags, mode },
        4 Delete { key, cas },
        5 DeleteTree { prefix };
        V10: 11 PutWithTtl(put), 12 GetWithTtl { key, read }, 13 Page { page, read }
    }
    PutMode { 0 Set, 1 Cas(index), 2 Acquire(session), 3 Release(session) }
    status::Request { 0 Leader, 1 Peers }
    agent::Request {
        0 AgentInfo,
        1 Members { wan },
        2 Join { addresses, wan },
        3 ForceLeave { node, prune },
        4 Leave,
        5 Services,
        6 Checks,
        7 RegisterService(definition),
        8 DeregisterService { id },
        9 RegisterCheck(definition),
        10 DeregisterCheck { id },
        11 UpdateCheck { id, status, output },
        12 ServiceMaintenance { id, enable, reason },
        13 NodeMaintenance { enable, reason },
        14 StepDown,
        15 Redefine(definitions),
        16 SetLogLevel(level);
        V9: 17 SetToken { which, secret }, 18 ReplaceService(definition), 19 Service { id, known, wait }, 20 ServicesNamed(name);
        V10: 21 Reconfigure(settings), 22 AuthorizeCertificate(node)
    } => local(UpdateService, TlsStatus)
    operator::Request {
        0 RaftConfiguration { read },
        1 RemovePeer(peer),
        2 AddPeer { id, address },
        3 TransferLeader { to },
        4 AutopilotConfiguration { read },
        5 SetAutopilotConfiguration { settings, cas },
        6 AutopilotHealth;
        V9: 7 Usage { read };
        V10: 8 Activity { events, with_failing, read };
        V15: 9 Locks { prefix, read }
    }
    Peer { 0 Address(address), 1 Id(id) }
    snapshot::Request {
        0 Save { read },
        1 Read { id, number, read },
        2 Restore { id, step };
        V15: 3 Cancel { id, read }
    }
    Step { 0 Piece { number, bytes }, 1 Finish { pieces }, 2 Abort; V15: 3 Rebuild { pieces, min_index } }
    catalog::Request {
        0 Register(registration),
        1 Deregister(deregistration),
        2 Datacenters,
        3 Nodes { filter, read },
        4 Services { node_meta, read },
        5 Service { name, tag, filter, read },
        6 Node { name, read },
        7 At { address, read };
        V9: 8 RegisterKeepingNode(registration)
    }
    health::Request {
        0 Node { name, read },
        1 Checks { service, filter, read },
        2 Service { name, tag, passing, filter, read },
        3 State { state, filter, read },
    }
    event::Request {
        0 Fire(event),
        1 List { name, node_filter, service_filter, tag_filter, index, wait },
    }
    coordinate::Request { 0 Datacenters, 1 Nodes { read }, 2 Update(place) }
    session::Request {
        0 Create(session),
        1 Destroy { id },
        2 Renew { id },
        3 Info { id, read },
        4 Node { node, read },
        5 List { read },
    }
    txn::Op { 0 Kv(op), 1 Catalog(op) }
    Verb {
        0 Set,
        1 Cas,
        2 Lock,
        3 Unlock,
        4 Get,
        5 GetTree,
        6 CheckIndex,
        7 CheckSession,
        8 CheckNotExists,
        9 Delete,
        10 DeleteTree,
        11 DeleteCas,
        12 Unknown(verb);
        V10: 13 GetOrEmpty
    }
    CatalogVerb { 0 Get, 1 Set, 2 Cas, 3 Delete, 4 DeleteCas, 5 Unknown(verb) }
    prepared::Request {
        0 Create(query),
        1 Update { id, query },
        2 Delete { id },
        3 Get { id, read },
        4 List { read },
        5 Execute { name, limit, near, agent, client, read },
        6 Remote { query, limit, read },
        7 Explain { name, agent, read },
    }
    acl::Request {
        0 Set(token),
        1 Clone { id },
        2 Destroy { id },
        3 Info { id, read },
        4 Resolve { id, known, read },
        5 List { read },
        6 Permit(permission),
        7 Replication;
        V9: 8 Change(change), 9 Query { query, read };
        V10: 10 Changes { cursor, read }, 11 Auth(change);
        V15: 12 Check { token, wanted, read }
    } => local(Hold)
    Resource {
        0 Acl, 1 Agent, 2 Command, 3 Event, 4 Exec, 5 Key, 6 Keyring, 7 Node, 8 Operator, 9 Query, 10 Service, 11 Session
    }
    Access { 0 Deny, 1 Read, 2 List, 3 Write }
    acl::Change {
        0 Bootstrap { secret },
        1 CreateToken(token),
        2 UpdateToken(token),
        3 CloneToken { accessor, description },
        4 DeleteToken(accessor),
        5 SetPolicy(policy),
        6 DeletePolicy(id),
        7 SetRole(role),
        8 DeleteRole(id),
    }
    acl::Query {
        0 Own(secret),
        1 Token(accessor),
        2 Tokens { policy, role },
        3 Policy(link),
        4 Policies,
        5 Role(link),
        6 Roles { policy };
        V10: 7 AuthMethod(name), 8 AuthMethods, 9 BindingRule(id), 10 BindingRules { method },
        11 MethodTokens { method, policy, role }
    }
    acl::AuthChange {
        0 SetMethod(method), 1 DeleteMethod(name), 2 SetRule(rule), 3 DeleteRule(id), 4 Login(login), 5 Logout(secret)
    }
    acl::AgentToken { 0 Default, 1 Agent, 2 Recovery, 3 Replication; V10: 4 Dns, 5 ConfigFileRegistration }
    Permission { 0 ReadExec, 1 WriteExec, 2 Snapshot, 3 ReadAgent, 4 WriteAgent; V9: 5 ReadAcl, 6 WriteAcl, 7 ReadOperator }
    exec::Request {
        0 Open { prefix, session },
        1 Collect { prefix, session, progress, wait },
        2 Close { prefix, session },
    }
    keyring::Request { 0 List, 1 Install(key), 2 Use(key), 3 Remove(key) }
}

/// The settings that let an agent run commands or trust peers come only from its own configuration, so they have no encoding.
impl Layout for agent::Reloadable {
    fn write(&self, out: &mut Writer) {
        let Self {
            tokens,
            node_meta,
            exec_commands,
            dns_recursors,
            rate_limits,
            execution,
            peer_tls,
            replaces_own_tokens,
            next_definitions,
        } = self;
        if *exec_commands != exec::Commands::default()
            || execution.is_some()
            || peer_tls.is_some()
            || replaces_own_tokens.is_some()
            || next_definitions.is_some()
        {
            out.local_variant();
        }
        tokens.write(out);
        node_meta.write(out);
        dns_recursors.write(out);
        rate_limits.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(Self {
            tokens: Layout::read(input)?,
            node_meta: Layout::read(input)?,
            dns_recursors: Layout::read(input)?,
            rate_limits: Layout::read(input)?,
            ..Self::default()
        })
    }
}

/// The number that replaces the inner request in a request for a server's load.
const LOAD: u32 = 100;

/// The number that precedes the execution of a prepared query whose ties are requested.
const TIES: u32 = 101;

/// The number that precedes the start of a page, and the read that the page belongs to.
const PAGE: u32 = 102;

/// Encodes the filter, followed by the request that it applies to. That inner request is never a wrapper, which
/// prevents a peer from nesting requests arbitrarily deep.
impl Layout for refined::Request {
    fn write(&self, out: &mut Writer) {
        if !self.is_forwardable() {
            out.local_variant();
        }
        self.criteria().cloned().unwrap_or_default().write(out);
        if let Some(after) = &self.page_after {
            out.variant(Protocol::V13, PAGE);
            after.write(out);
        }
        match (self.load, &self.request) {
            (Some(query), _) => {
                out.variant(Protocol::V11, LOAD);
                (query.server, self.request.read_options().cloned().unwrap_or_default().consistency).write(out);
            }
            (None, Request::Prepared(request)) if self.wants_ties => {
                out.variant(Protocol::V12, TIES);
                request.write(out);
            }
            (None, request) => request.write(out),
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let criteria = Criteria::read(input)?;
        let request = match u32::read(input)? {
            5 => Request::Catalog(Layout::read(input)?),
            6 => Request::Health(Layout::read(input)?),
            8 => Request::Coordinate(Layout::read(input)?),
            LOAD if input.version >= Protocol::V11 => {
                return Ok(Self::load(Layout::read(input)?, Layout::read(input)?));
            }
            PAGE if input.version >= Protocol::V13 => {
                let after = String::read(input)?;
                let request = match u32::read(input)? {
                    5 => Request::Catalog(Layout::read(input)?),
                    6 => Request::Health(Layout::read(input)?),
                    _ => return Err(Invalid),
                };
                return crate::api::node_page::has_pages(&request).then(|| Self::page(request, after)).ok_or(Invalid);
            }
            TIES if input.version >= Protocol::V12 => {
                let request = prepared::Request::read(input)?;
                let is_execution = matches!(request, prepared::Request::Execute { .. });
                return is_execution.then(|| Self::with_ties(request.into())).ok_or(Invalid);
            }
            _ => return Err(Invalid),
        };
        Some(Self::new(request).with_filter(criteria)).filter(Self::is_forwardable).ok_or(Invalid)
    }
}
