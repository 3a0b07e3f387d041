//! Tests of the permission that each request needs, and of the rules that grant each permission.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::*;
use crate::api::catalog::{Deregistration, Filter, Meta, Node, Registration, Service};
use crate::api::event::Event;
use crate::api::operator::Autopilot;
use crate::api::prepared::{Query, Template};
use crate::api::{
    ReadOptions, agent, catalog, coordinate, event, exec, health, keyring, kv, operator, prepared, session, snapshot,
};
use crate::api::{enrollment, status, txn};
use crate::id::{Index, PeerId, SessionId};
use crate::rules::acl::{Enforced, Policy};
use crate::state::store::Command;
use crate::state::store::prepared::Command as Change;

fn read() -> ReadOptions {
    ReadOptions::default()
}

fn text(text: &str) -> String {
    text.to_owned()
}

fn put(mode: kv::PutMode) -> kv::Request {
    kv::Request::Put { key: "k".into(), value: "v".into(), flags: 0, mode }
}

fn registration(service: &str) -> catalog::Request {
    catalog::Request::Register(Box::new(registered(service)))
}

fn registered(service: &str) -> Registration {
    let node = Node { name: text("n"), address: text("10.0.0.1"), ..Node::default() };
    let service = Some(Service { name: text(service), id: text(service), ..Service::default() });
    Registration { node, service, checks: Vec::new() }
}

fn keys() -> Vec<(Request, Need<'static>)> {
    let session = || text("5c1e5ca3-6e55-4d0c-8d55-9a8d3a0c4e11");
    vec![
        (kv::Request::Get { key: "k".into(), read: read() }.into(), Need::ReadKey(b"k")),
        (kv::Request::List { prefix: "k".into(), read: read() }.into(), Need::ListKeys(b"k")),
        (kv::Request::Keys { prefix: "k".into(), separator: "/".into(), read: read() }.into(), Need::ListKeys(b"k")),
        (put(kv::PutMode::Set).into(), Need::WriteKey(b"k")),
        (put(kv::PutMode::Cas(Index(0))).into(), Need::WriteKey(b"k")),
        (put(kv::PutMode::Acquire(session())).into(), Need::WriteKey(b"k")),
        (put(kv::PutMode::Release(session())).into(), Need::WriteKey(b"k")),
        (kv::Request::Delete { key: "k".into(), cas: None }.into(), Need::WriteKey(b"k")),
        (kv::Request::DeleteTree { prefix: "k".into() }.into(), Need::WriteKeysBelow(b"k")),
        (txn::Request { ops: Vec::new(), read: read() }.into(), Need::Token),
    ]
}

fn the_agent() -> Vec<(Request, Need<'static>)> {
    vec![
        (agent::Request::TlsStatus(String::new()), Need::ReadAgent),
        (agent::Request::AgentInfo, Need::ReadAgent),
        (agent::Request::Members { wan: false }, Need::AgentToken),
        (agent::Request::Join { addresses: Vec::new(), wan: false }, Need::WriteAgent),
        (agent::Request::ForceLeave { node: text("n"), prune: false }, Need::ForceLeave),
        (agent::Request::Leave, Need::WriteAgent),
        (agent::Request::Services, Need::AgentToken),
        (agent::Request::Checks, Need::AgentToken),
        (agent::Request::RegisterService(Box::default()), Need::AgentToken),
        (agent::Request::UpdateService(Box::default()), Need::AgentToken),
        (agent::Request::DeregisterService { id: text("s") }, Need::AgentToken),
        (agent::Request::RegisterCheck(Box::default()), Need::AgentToken),
        (agent::Request::DeregisterCheck { id: text("c") }, Need::AgentToken),
        (
            agent::Request::UpdateCheck { id: text("c"), status: text("passing"), output: String::new() },
            Need::AgentToken,
        ),
        (agent::Request::ServiceMaintenance { id: text("s"), enable: true, reason: String::new() }, Need::AgentToken),
        (agent::Request::NodeMaintenance { enable: true, reason: String::new() }, Need::AgentToken),
        (agent::Request::SetToken { which: acl::AgentToken::Agent, secret: text("s") }, Need::SetAgentToken),
        (agent::Request::StepDown, Need::Ownership),
        (agent::Request::Redefine(Box::default()), Need::Ownership),
        (agent::Request::Reconfigure(Box::default()), Need::Ownership),
        (agent::Request::AuthorizeCertificate(text("n")), Need::Certify("n")),
        (agent::Request::SetLogLevel(text("debug")), Need::Ownership),
    ]
    .into_iter()
    .map(|(request, need)| (request.into(), need))
    .collect()
}

fn the_cluster() -> Vec<(Request, Need<'static>)> {
    let address = "10.0.0.1:8300".parse().unwrap();
    let settings = Autopilot::default();
    let restore = snapshot::Request::Restore { id: Uuid::nil(), step: snapshot::Step::Abort };
    vec![
        (status::Request::Leader.into(), Need::Nothing),
        (status::Request::Peers.into(), Need::Nothing),
        (operator::Request::RaftConfiguration { read: read() }.into(), Need::ReadOperator),
        (operator::Request::AutopilotConfiguration { read: read() }.into(), Need::ReadOperator),
        (operator::Request::AutopilotHealth.into(), Need::ReadOperator),
        (operator::Request::RemovePeer(operator::Peer::Address(text("x"))).into(), Need::WriteOperator),
        (operator::Request::AddPeer { id: PeerId::numbered(1), address }.into(), Need::WriteOperator),
        (operator::Request::TransferLeader { to: None }.into(), Need::WriteOperator),
        (operator::Request::SetAutopilotConfiguration { settings, cas: None }.into(), Need::WriteOperator),
        (keyring::Request::List.into(), Need::ReadKeyring),
        (keyring::Request::Install(text("k")).into(), Need::WriteKeyring),
        (keyring::Request::Use(text("k")).into(), Need::WriteKeyring),
        (keyring::Request::Remove(text("k")).into(), Need::WriteKeyring),
        (snapshot::Request::Save { read: read() }.into(), Need::Manage),
        (restore.into(), Need::Manage),
        (event::Request::Fire(Event { name: text("deploy"), ..Event::default() }).into(), Need::FireEvent("deploy")),
        (events_listed().into(), Need::AgentToken),
    ]
}

fn events_listed() -> event::Request {
    event::Request::List {
        name: String::new(),
        node_filter: String::new(),
        service_filter: String::new(),
        tag_filter: String::new(),
        index: 0,
        wait: None,
    }
}

fn the_catalog() -> Vec<(Request, Need<'static>)> {
    let (name, filter) = (text("web"), Filter::default());
    let coordinate =
        coordinate::NodeCoordinate { node: text("n"), coordinate: crate::coordinate::Coordinate::default() };
    vec![
        (registration("web").into(), Need::Register(Box::leak(Box::new(registered("web"))))),
        (catalog::Request::Deregister(Deregistration::default()).into(), Need::Deregister(Box::leak(Box::default()))),
        (catalog::Request::Datacenters.into(), Need::Nothing),
        (catalog::Request::Nodes { filter: filter.clone(), read: read() }.into(), Need::Token),
        (catalog::Request::Services { node_meta: Meta::new(), read: read() }.into(), Need::Token),
        (catalog::Request::At { address: [10, 0, 0, 1].into(), read: read() }.into(), Need::Token),
        (
            catalog::Request::Service { name: name.clone(), tag: None, filter: filter.clone(), read: read() }.into(),
            Need::Token,
        ),
        (catalog::Request::Node { name: text("n"), read: read() }.into(), Need::Token),
        (health::Request::Node { name: text("n"), read: read() }.into(), Need::Token),
        (health::Request::Checks { service: name.clone(), filter: filter.clone(), read: read() }.into(), Need::Token),
        (
            health::Request::Service { name, tag: None, passing: true, filter: filter.clone(), read: read() }.into(),
            Need::Token,
        ),
        (health::Request::State { state: text("any"), filter, read: read() }.into(), Need::Token),
        (coordinate::Request::Datacenters.into(), Need::Nothing),
        (coordinate::Request::Nodes { read: read() }.into(), Need::Token),
        (coordinate::Request::Update(coordinate).into(), Need::WriteNode("n")),
        (session::Request::Create(session::NewSession::default()).into(), Need::WriteSessions("")),
        (session::Request::Destroy { id: text("s") }.into(), Need::WriteSession("s")),
        (session::Request::Renew { id: text("s") }.into(), Need::WriteSession("s")),
        (session::Request::Info { id: text("s"), read: read() }.into(), Need::Token),
        (session::Request::Node { node: text("n"), read: read() }.into(), Need::Token),
        (session::Request::List { read: read() }.into(), Need::Token),
    ]
}

fn queries() -> Vec<(Request, Need<'static>)> {
    let named = |name: &str| Box::new(Query { name: text(name), ..Query::default() });
    let template = Template { kind: text("name_prefix_match"), regexp: String::new(), remove_empty_tags: false };
    let for_all = Box::new(Query { template, ..Query::default() });
    let update = |query| prepared::Request::Update { id: text("i"), query };
    let execute = prepared::Request::Execute {
        name: text("q"),
        limit: 0,
        near: None,
        agent: text("n"),
        client: None,
        read: read(),
    };
    vec![
        (prepared::Request::Create(named("q")).into(), Need::WriteQuery { name: Some("q"), id: None }),
        (prepared::Request::Create(named("")).into(), Need::WriteQuery { name: None, id: None }),
        (prepared::Request::Create(for_all).into(), Need::WriteQuery { name: Some(""), id: None }),
        (update(named("q")).into(), Need::WriteQuery { name: Some("q"), id: Some("i") }),
        (prepared::Request::Delete { id: text("i") }.into(), Need::DeleteQuery("i")),
        (prepared::Request::Get { id: text("i"), read: read() }.into(), Need::Token),
        (prepared::Request::List { read: read() }.into(), Need::Token),
        (execute.into(), Need::Nothing),
        (prepared::Request::Explain { name: text("q"), agent: text("n"), read: read() }.into(), Need::Nothing),
    ]
}

fn jobs() -> Vec<(Request, Need<'static>)> {
    let (prefix, session) = (text("_rexec"), SessionId(Uuid::nil()));
    let collect = exec::Request::Collect { prefix: prefix.clone(), session, progress: BTreeMap::default(), wait: None };
    let requests =
        [exec::Request::Open { prefix: prefix.clone(), session }, collect, exec::Request::Close { prefix, session }];
    requests.map(|request| (request.into(), Need::WriteJob("_rexec", session))).into()
}

fn tokens() -> Vec<(Request, Need<'static>)> {
    let id = || text("t");
    vec![
        (acl::Request::Set(acl::NewToken::default()).into(), Need::Manage),
        (acl::Request::Clone { id: id() }.into(), Need::CopyToken("t")),
        (acl::Request::Destroy { id: id() }.into(), Need::Manage),
        (acl::Request::Info { id: id(), read: read() }.into(), Need::Nothing),
        (acl::Request::Resolve { id: id(), known: None, read: read() }.into(), Need::Nothing),
        (acl::Request::List { read: read() }.into(), Need::Manage),
        (acl::Request::Change(Box::new(acl::Change::Bootstrap { secret: id() })).into(), Need::Nothing),
        (acl::Request::Change(Box::new(acl::Change::DeleteRole(Uuid::nil()))).into(), Need::Manage),
        (acl::Request::Query { query: acl::Query::Own(id()), read: read() }.into(), Need::OwnToken("t")),
        (acl::Request::Query { query: acl::Query::Policies, read: read() }.into(), Need::ReadAcl),
        (acl::AuthChange::Login(acl::Login::new("m", "jwt")).into(), Need::Nothing),
        (acl::AuthChange::Logout(id()).into(), Need::OwnToken("t")),
        (acl::AuthChange::DeleteMethod("m".to_owned()).into(), Need::Manage),
        (acl::Request::Query { query: acl::Query::AuthMethods, read: read() }.into(), Need::ReadAcl),
        (acl::Request::Replication.into(), Need::Nothing),
        (acl::Request::Permit(Permission::WriteExec).into(), Need::Token),
    ]
}

fn machines() -> Vec<(Request, Need<'static>)> {
    let spec = enrollment::TokenSpec { role: enrollment::Role::Client, uses: 1, ttl: Duration::ZERO, exec: false };
    let rotation = enrollment::Rotation { step: enrollment::Step::Issue, generation: 1, force: false };
    vec![
        (enrollment::Request::CreateToken(spec).into(), Need::Manage),
        (enrollment::Request::SaveToken { spec, secret: enrollment::Secret([0; 32]) }.into(), Need::Manage),
        (enrollment::Request::ListTokens.into(), Need::ReadAcl),
        (enrollment::Request::DeleteToken { id: Uuid::nil() }.into(), Need::Manage),
        (enrollment::Request::ReadState.into(), Need::ReadAcl),
        (enrollment::Request::Rotate(rotation).into(), Need::Manage),
        (enrollment::Request::DeleteMachine { name: text("n") }.into(), Need::WriteOperator),
        (enrollment::Request::Enroll(enrollment::Enrollment::default()).into(), Need::Nothing),
        (enrollment::Request::Renew(enrollment::Renewal::default()).into(), Need::Nothing),
        (enrollment::Request::ReadLocal.into(), Need::Nothing),
    ]
}

/// Returns a request's category and variant, which are the first two words of its `Debug` output.
fn variant(request: &Request) -> String {
    let shown = format!("{request:?}");
    let words = shown.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.take(2).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_request_needs_the_listed_permission() {
    let table = [keys(), the_agent(), the_cluster(), the_catalog(), queries(), tokens(), jobs(), machines()].concat();
    for (request, need) in &table {
        assert_eq!(request.need(), *need, "{request:?}");
    }
    let variants: BTreeSet<String> = table.iter().map(|(request, _)| variant(request)).collect();
    // The table must cover every request variant. Add a row and update this count when you add a variant.
    assert_eq!(variants.len(), 98, "{variants:#?}");
}

fn limited(policy: Policy) -> Authority {
    Authority::limited(Arc::new(policy), false)
}

#[test]
fn needs_are_met_by_matching_rules() {
    let mut policy = Policy { operator: Some(Access::Read), ..Policy::default() };
    policy.keys.insert("app/", Access::Write);
    policy.keys.insert("app/fixed", Access::Read);
    policy.services.insert("web", Access::Write);
    policy.services.insert("db", Access::Read);
    policy.events.insert("deploy", Access::Write);
    policy.events.insert("alarm", Access::Read);
    let (authority, store) = (limited(policy), Store::default());
    let [web, consul, db] = ["web", "consul", "db"].map(registered);
    let met = [
        Need::Nothing,
        Need::Token,
        Need::WriteKey(b"app/a"),
        Need::WriteKeysBelow(b"app/x"),
        Need::Register(&web),
        Need::Register(&consul),
        Need::WriteNode("n"),
        Need::WriteSessions("n"),
        Need::FireEvent("deploy"),
        Need::ReadOperator,
        Need::WriteQuery { name: None, id: None },
    ];
    let unmet = [
        Need::WriteKey(b"app/fixed"),
        Need::WriteKey(b"other"),
        Need::WriteKeysBelow(b"app/"),
        Need::Register(&db),
        Need::FireEvent("alarm"),
        Need::WriteOperator,
        Need::WriteQuery { name: Some("q"), id: None },
        Need::Manage,
        Need::CopyToken("t"),
    ];
    for need in met {
        assert!(need.check(&authority, &store, "n").is_ok(), "{need:?}");
    }
    for need in unmet {
        assert!(need.check(&authority, &store, "n").is_err(), "{need:?}");
        assert!(need.check(&Authority::everything(), &store, "n").is_ok(), "{need:?}");
    }
}

#[test]
fn query_update_needs_old_and_new_name() {
    let id = Uuid::from_u128(7);
    let mut store = Store::default();
    let query = Query { id, name: text("prod-a"), ..Query::default() };
    store.apply(Index(1), Command::Prepared(Change::Create(Box::new(query))));
    let mut policy = Policy::default();
    policy.queries.insert("test-", Access::Write);
    let authority = limited(policy);
    let (known, unknown) = (id.to_string(), Uuid::from_u128(8).to_string());
    let is_met = |name, id| Need::WriteQuery { name, id }.check(&authority, &store, "n").is_ok();
    assert!(is_met(Some("test-a"), None));
    assert!(!is_met(Some("prod-b"), None));
    assert!(!is_met(Some("test-a"), Some(&known)), "renaming also needs permission on the old name");
    assert!(!is_met(None, Some(&known)));
    assert!(is_met(None, Some(&unknown)), "deleting an unknown query is not a permission error");
}

#[test]
fn remote_tokens_follow_down_policy() {
    let mut config = Config::new(PeerId::numbered(1), "n", "10.0.0.1:8300".parse().unwrap());
    let store = Store::default();
    let allowed = |config: &Config, request: &Request| {
        authorize(config, &store, Instant::ZERO, Some("whatever"), request).map(drop).map_err(Error::without_cause)
    };
    let (write, list) = (put(kv::PutMode::Set).into(), acl::Request::List { read: read() }.into());
    assert_eq!(allowed(&config, &write), Ok(()), "without access control");
    config.acl.datacenter = Some(text("elsewhere"));
    for (policy, expected) in [
        (DownPolicy::Allow, Ok(())),
        (DownPolicy::Deny, Err(Error::PermissionDenied)),
        (DownPolicy::ExtendCache, Err(Error::PermissionDenied)),
    ] {
        config.acl.when_down = policy;
        assert_eq!(allowed(&config, &write), expected, "{policy:?}");
        assert_eq!(allowed(&config, &list), Err(Error::PermissionDenied), "{policy:?}");
        assert_eq!(allowed(&config, &agent::Request::Leave.into()), Ok(()), "{policy:?}");
    }
    config.acl.enforced.version_8 = true;
    assert_eq!(
        allowed(&config, &agent::Request::Leave.into()),
        Err(Error::PermissionDenied),
        "agents are guarded, too"
    );
    config.acl.enforced.version_8 = false;
    let list = acl::Request::List { read: read() };
    assert_eq!(without_tokens(&config, &list), Some(Err(Error::NoPathToDatacenter)));
    for request in [acl::Request::Permit(Permission::ReadExec), acl::Request::Replication] {
        assert_eq!(without_tokens(&config, &request), None);
    }
    config.acl.datacenter = Some(config.datacenter.clone());
    assert_eq!(without_tokens(&config, &list), None);
    config.acl.datacenter = None;
    assert_eq!(without_tokens(&config, &list), Some(Err(Error::AclDisabled)));
    assert_eq!(without_tokens(&config, &acl::Request::Permit(Permission::ReadExec)), Some(Ok(Response::Done(true))));
}

#[test]
fn exec_permissions_need_exec_rules() {
    let policy = Policy { exec: Some(Access::Read), ..Policy::default() };
    let authority = limited(policy);
    let permits = |authority: &Authority, permission| permit(authority, permission).is_ok();
    assert!(permits(&authority, Permission::ReadExec) && !permits(&authority, Permission::WriteExec));
    let nothing = limited(Policy::default());
    for permission in [Permission::ReadExec, Permission::WriteExec] {
        assert!(!permits(&nothing, permission) && permits(&Authority::everything(), permission), "{permission:?}");
    }
}

#[test]
fn registrations_need_node_rules_when_enforced() {
    let enforced = Enforced { version_8: true, key_list: false };
    let mut policy = Policy::default();
    policy.services.insert("web", Access::Write);
    let service_only = limited(policy.clone()).enforcing(enforced);
    policy.nodes.insert("n", Access::Write);
    let both = limited(policy).enforcing(enforced);
    let mut store = Store::default();
    let (web, mut with_check) = (registered("web"), registered("web"));
    let check =
        |service_id: &str| catalog::Check { id: text("c"), service_id: text(service_id), ..catalog::Check::default() };
    let is_met = |authority: &Authority, store: &Store, what: &Registration| {
        Need::Register(what).check(authority, store, "x").is_ok()
    };
    assert!(!is_met(&service_only, &store, &web) && is_met(&both, &store, &web), "the node is new");
    store.apply(Index(1), Command::Register(Box::new(web.clone())));
    assert!(is_met(&service_only, &store, &web), "an unchanged node needs no node permission");
    let moved = Registration { node: Node { address: text("10.0.0.2"), ..web.node.clone() }, ..web };
    assert!(!is_met(&service_only, &store, &moved));
    with_check.checks = vec![check("web")];
    assert!(is_met(&service_only, &store, &with_check));
    with_check.checks = vec![check("")];
    assert!(!is_met(&service_only, &store, &with_check) && is_met(&both, &store, &with_check));
    let removal =
        |service_id: &str| Deregistration { node: text("n"), service_id: text(service_id), check_id: String::new() };
    let may_remove =
        |authority: &Authority, what: &Deregistration| Need::Deregister(what).check(authority, &store, "x").is_ok();
    assert!(may_remove(&service_only, &removal("web")) && !may_remove(&service_only, &removal("")));
    assert!(may_remove(&both, &removal("")));
}

#[test]
fn agent_master_token_applies_to_agent_with_uppercase_name() {
    let mut config =
        crate::config::Config::new(crate::id::PeerId::numbered(1), "Web1", "127.0.0.1:8300".parse().unwrap());
    config.acl.agent_master_token = Some("master".to_owned());
    config.acl.enforced = crate::rules::acl::Enforced { version_8: true, key_list: false };
    let authority = super::agent_master(&config, "master").unwrap();
    assert_eq!((authority.agent_access("Web1"), authority.agent_access("web2")), (Access::Write, Access::Deny));
    assert!(authority.may_read_node("db") && !authority.may_write_node("Web1"));
    assert!(super::agent_master(&config, "other").is_none());
}
