//! Records what the audit log says about each request. Users search their logs for these names, so none may change.

use std::time::SystemTime;

use lictor_core::api::acl::{self, AgentToken, AuthChange, Change, Permission, Query};
use lictor_core::api::history::{self, Scope};
use lictor_core::api::{
    Call, Consistency, ReadOptions, Request, ServiceUpdate, agent, cached, catalog, changes, coordinate, event, exec,
    health, keyring, kv, operator, prepared, refined, session, snapshot, status, txn,
};
use lictor_core::config::Acl;
use lictor_core::id::{Index, PeerId, SessionId};
use lictor_core::time::Duration;
use serde_json::Value;
use uuid::Uuid;

use super::Entry;

const ID: Uuid = Uuid::from_u128(0x1234_5678 << 96);

/// Asserts the access, the operation and the objects in a request's record. An object is `type=name` or `type=name:verb`.
#[track_caller]
fn check(request: impl Into<Request>, expected: &str) {
    let call = Call::new(request);
    let line = Entry::of_ui_call(SystemTime::UNIX_EPOCH, String::new(), &Acl::default(), &call).line("n");
    let record: Value = serde_json::from_str(&line).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut words = vec![text(&record["access"]), text(&record["operation"])];
    for object in record["objects"].as_array().unwrap() {
        let verb = object.get("verb").map_or_default(|verb| format!(":{}", text(verb)));
        words.push(format!("{}={}{verb}", text(&object["type"]), text(&object["name"])));
    }
    assert_eq!(words.join(" "), expected);
}

fn read() -> ReadOptions {
    ReadOptions::default()
}

#[test]
#[rustfmt::skip]
fn keys() {
    use kv::{PutMode, Request::*};

    let put = |mode| Put { key: "k".into(), value: "v".into(), flags: 0, mode };
    let expiring = kv::ExpiringPut::new("k".into(), "v".into(), 0, PutMode::Set, Duration::ZERO);
    let get = Get { key: b"k\xff"[..].into(), read: read() };
    check(get.clone(), r"read kv.get key=k\xff");
    check(cached::Request::new(refined::Request::new(get)), r"read kv.get key=k\xff");
    check(GetWithTtl { key: "k".into(), read: read() }, "read kv.get_with_ttl key=k");
    check(List { prefix: "".into(), read: read() }, "read kv.list prefix=");
    check(Keys { prefix: "p".into(), separator: "/".into(), read: read() }, "read kv.keys prefix=p");
    check(Page { page: kv::PageRequest::entries("p".into(), 1).into(), read: read() }, "read kv.page prefix=p");
    check(put(PutMode::Set), "write kv.put key=k:set");
    check(put(PutMode::Cas(Index(1))), "write kv.put key=k:cas");
    check(put(PutMode::Acquire("s".into())), "write kv.put key=k:acquire");
    check(put(PutMode::Release("s".into())), "write kv.put key=k:release");
    check(PutWithTtl(expiring.into()), "write kv.put_with_ttl key=k:set");
    check(Delete { key: "k".into(), cas: None }, "write kv.delete key=k");
    check(DeleteTree { prefix: "p".into() }, "write kv.delete_tree prefix=p");

    let selection = changes::Selection::new(vec!["k".into()], vec!["p".into()], &["web".into()]).unwrap();
    let stream = changes::Request::new(selection, None, Consistency::Default);
    check(stream, "read changes key-or-prefix=k key-or-prefix=p service=web");
}

#[test]
#[rustfmt::skip]
fn key_history() {
    use history::Request::*;

    let key = || Scope::Key("k".into());
    let prefix = || Scope::Prefix("p".into());
    let page = history::Page::default;
    check(Prefixes { read: read() }, "read history.prefixes");
    check(Enable { prefix: "p".into(), settings: history::Settings::default() }, "write history.enable prefix=p");
    check(Disable { prefix: "p".into() }, "write history.disable prefix=p");
    check(Versions { scope: key(), page: page(), read: read() }, "read history.versions key=k");
    check(At { scope: prefix(), index: Index(1), page: page(), read: read() }, "read history.at prefix=p");
    check(Diff { scope: key(), from: Index(1), to: None, page: page(), read: read() }, "read history.diff key=k");
    check(Rollback { scope: prefix(), to: Index(7), cas: None }, "write history.rollback prefix=p index=7");
    check(Purge { scope: key(), delete: false, cas: None }, "write history.purge key=k");
    check(Purge { scope: prefix(), delete: true, cas: None }, "write history.purge prefix=p:delete");
}

#[test]
#[rustfmt::skip]
fn transactions() {
    let on_key = |verb| {
        let verb = txn::Verb::named(verb);
        txn::KvOp { verb, key: "k".into(), value: "v".into(), flags: 0, index: Index(0), session: "s".into() }.into()
    };
    let on_record = |verb, record| txn::CatalogOp { verb: txn::CatalogVerb::named(verb), record }.into();
    let node = || txn::Record::Node(catalog::Node { id: "i".into(), ..Default::default() }.into());
    let service = catalog::Service { node: "n".into(), name: "web".into(), ..Default::default() };
    let alive = catalog::Check { node: "n".into(), id: "c".into(), name: "alive".into(), ..Default::default() };
    let txn = |ops: &[txn::Op]| txn::Request { ops: ops.to_vec(), read: read() };
    check(txn(&["get", "get-or-empty", "get-tree"].map(on_key)), "read txn key=k:get key=k:get_or_empty prefix=k:get_tree");
    check(txn(&["check-index", "check-session"].map(on_key)), "read txn key=k:check_index key=k:check_session");
    check(txn(&["check-not-exists", "?"].map(on_key)), "write txn key=k:check_not_exists key=k:unknown");
    check(txn(&["set", "cas", "lock", "unlock"].map(on_key)), "write txn key=k:set key=k:cas key=k:lock key=k:unlock");
    check(txn(&["delete", "delete-cas"].map(on_key)), "write txn key=k:delete key=k:delete_cas");
    check(txn(&[on_key("delete-tree"), on_record("?", node())]), "write txn prefix=k:delete_tree node=i:unknown");
    check(txn(&["get", "set", "cas"].map(|verb| on_record(verb, node()))), "write txn node=i:get node=i:set node=i:cas");
    check(txn(&[on_record("delete", txn::Record::Service(service.into()))]), "write txn service=n/web:delete");
    check(txn(&[on_record("delete-cas", txn::Record::Check(alive.into()))]), "write txn check=n/c:delete_cas");
}

#[test]
#[rustfmt::skip]
fn agent() {
    use agent::Request::*;

    let id = || "i".to_owned();
    let service = |id: &str| agent::ServiceDefinition { id: id.into(), name: "web".into(), ..Default::default() }.into();
    let alive = agent::CheckDefinition { name: "alive".into(), ..Default::default() };
    let addresses = vec!["a".into(), "https://user:password@b".into()];
    check(AgentInfo, "read agent.agent_info");
    check(Members { wan: false }, "read agent.members");
    check(Join { addresses, wan: false }, "write agent.join address=a address=https://user:***@b");
    check(ForceLeave { node: "n".into(), prune: false }, "write agent.force_leave node=n");
    check(Leave, "write agent.leave");
    check(Services, "read agent.services");
    check(Checks, "read agent.checks");
    check(Service { id: id(), known: String::new(), wait: None }, "read agent.service");
    check(ServicesNamed("web".into()), "read agent.services_named");
    check(RegisterService(service("")), "write agent.register_service service=web");
    check(ReplaceService(service("i")), "write agent.replace_service service=i");
    check(UpdateService(ServiceUpdate { id: id(), ..Default::default() }.into()), "write agent.register_service service=i");
    check(DeregisterService { id: id() }, "write agent.deregister_service service=i");
    check(RegisterCheck(alive.into()), "write agent.register_check check=alive");
    check(DeregisterCheck { id: id() }, "write agent.deregister_check check=i");
    check(UpdateCheck { id: id(), status: "passing".into(), output: "o".into() }, "write agent.update_check check=i");
    let maintenance = ServiceMaintenance { id: id(), enable: true, reason: "r".into() };
    check(maintenance, "write agent.service_maintenance service=i maintenance=on");
    check(NodeMaintenance { enable: false, reason: "r".into() }, "write agent.node_maintenance maintenance=off");
    check(StepDown, "write agent.step_down");
    check(Redefine(Box::default()), "write agent.redefine");
    check(SetLogLevel("debug".into()), "write agent.set_log_level");
    check(Reconfigure(Box::default()), "write agent.reconfigure");
    check(TlsStatus("n".into()), "read agent.tls_status");
    check(AuthorizeCertificate("n".into()), "read agent.authorize_certificate");
    for (which, name) in [
        (AgentToken::Default, "default"), (AgentToken::Agent, "agent"), (AgentToken::Recovery, "recovery"),
        (AgentToken::Replication, "replication"), (AgentToken::Dns, "dns"),
        (AgentToken::ConfigFileRegistration, "config_file_registration"),
    ] {
        check(SetToken { which, secret: "s".into() }, &format!("write agent.set_token agent-token={name}"));
    }
}

#[test]
#[rustfmt::skip]
fn catalog_and_health() {
    use catalog::Request::*;

    let name = || "n".to_owned();
    let filter = catalog::Filter::default;
    let registration = Box::new(catalog::Registration {
        node: catalog::Node { name: name(), ..Default::default() },
        service: Some(catalog::Service { name: "web".into(), ..Default::default() }),
        checks: vec![catalog::Check { id: "c".into(), ..Default::default() }],
    });
    let removal = catalog::Deregistration { node: name(), service_id: "s".into(), check_id: "c".into() };
    check(Register(registration.clone()), "write catalog.register node=n service=web check=c");
    check(RegisterKeepingNode(registration), "write catalog.register_keeping_node node=n service=web check=c");
    check(Deregister(removal), "write catalog.deregister node=n service=s check=c");
    check(Datacenters, "read catalog.datacenters");
    check(Nodes { filter: filter(), read: read() }, "read catalog.nodes");
    check(Services { node_meta: [].into(), read: read() }, "read catalog.services");
    check(Service { name: name(), tag: None, filter: filter(), read: read() }, "read catalog.service");
    check(Node { name: name(), read: read() }, "read catalog.node");
    check(At { address: [10, 0, 0, 1].into(), read: read() }, "read catalog.at");

    let instances = health::Request::Service { name: name(), tag: None, passing: true, filter: filter(), read: read() };
    check(instances, "read health.service");
    check(health::Request::Node { name: name(), read: read() }, "read health.node");
    check(health::Request::Checks { service: name(), filter: filter(), read: read() }, "read health.checks");
    check(health::Request::State { state: "any".into(), filter: filter(), read: read() }, "read health.state");

    let place = coordinate::NodeCoordinate { node: name(), coordinate: Default::default() };
    check(coordinate::Request::Update(place), "write coordinate.update node=n");
    check(coordinate::Request::Datacenters, "read coordinate.datacenters");
    check(coordinate::Request::Nodes { read: read() }, "read coordinate.nodes");
}

#[test]
#[rustfmt::skip]
fn sessions() {
    use session::Request::*;

    check(Create(session::NewSession::default()), "write session.create");
    check(Create(session::NewSession { node: Some("n".into()), ..Default::default() }), "write session.create node=n");
    check(Destroy { id: ID.to_string() }, "write session.destroy session=12345678-***");
    check(Renew { id: "malformed".into() }, "write session.renew session=malforme-***");
    check(Info { id: ID.to_string(), read: read() }, "read session.info session=12345678-***");
    check(Node { node: "n".into(), read: read() }, "read session.node");
    check(List { read: read() }, "read session.list");
}

#[test]
#[rustfmt::skip]
fn prepared_queries() {
    use prepared::Request::*;

    let name = || "q".to_owned();
    let query = || Box::new(prepared::Query { name: name(), ..Default::default() });
    check(Create(query()), "write prepared.create query=q");
    check(Update { id: ID.to_string(), query: query() }, "write prepared.update query=12345678-***");
    check(Delete { id: ID.to_string() }, "write prepared.delete query=12345678-***");
    check(Get { id: ID.to_string(), read: read() }, "read prepared.get query=12345678-***");
    check(List { read: read() }, "read prepared.list");
    check(Execute { name: name(), limit: 0, near: None, agent: name(), client: None, read: read() }, "read prepared.execute");
    check(Remote { query: query(), limit: 0, read: read() }, "read prepared.remote");
    check(Explain { name: name(), agent: name(), read: read() }, "read prepared.explain");
}

#[test]
#[rustfmt::skip]
fn events_and_jobs() {
    let [name, node_filter, service_filter, tag_filter] = ["e", "n", "s", "t"].map(String::from);
    let event = event::Event { name, node_filter, service_filter, tag_filter, ..Default::default() };
    check(event::Request::Fire(event), "write event.fire event=e node-filter=n service-filter=s tag-filter=t");
    let [name, node_filter, service_filter, tag_filter] = ["e", "n", "s", "t"].map(String::from);
    check(event::Request::List { name, node_filter, service_filter, tag_filter, index: 0, wait: None }, "read event.list");

    let session = SessionId(ID);
    let collect = exec::Request::Collect { prefix: "p".into(), session, progress: [].into(), wait: None };
    check(collect, "read exec.collect prefix=p");
    check(exec::Request::Open { prefix: "p".into(), session }, "write exec.open prefix=p");
    check(exec::Request::Close { prefix: "p".into(), session }, "write exec.close prefix=p");
}

#[test]
#[rustfmt::skip]
fn cluster() {
    use operator::{Peer, Request::*};

    check(RaftConfiguration { read: read() }, "read operator.raft_configuration");
    check(RemovePeer(Peer::Address("a".into())), "write operator.remove_peer.address server=a");
    check(RemovePeer(Peer::Id("i".into())), "write operator.remove_peer.id server=i");
    check(AddPeer { id: PeerId(ID), address: ([10, 0, 0, 1], 8300).into() }, "write operator.add_peer");
    check(TransferLeader { to: None }, "write operator.transfer_leader");
    check(TransferLeader { to: Some(PeerId(ID)) }, "write operator.transfer_leader server=12345678-***");
    check(AutopilotConfiguration { read: read() }, "read operator.autopilot_configuration");
    let settings = operator::Autopilot::default();
    check(SetAutopilotConfiguration { settings, cas: None }, "write operator.set_autopilot_configuration");
    check(AutopilotHealth, "read operator.autopilot_health");
    check(Usage { read: read() }, "read operator.usage");
    check(Activity { events: 0, with_failing: false, read: read() }, "read operator.activity");
    check(Locks { prefix: "p".into(), read: read() }, "read operator.locks prefix=p");
    check(status::Request::Leader, "read status.leader");
    check(status::Request::Peers, "read status.peers");
    check(keyring::Request::List, "read keyring.list");
    check(keyring::Request::Install("k".into()), "write keyring.install");
    check(keyring::Request::Use("k".into()), "write keyring.use");
    check(keyring::Request::Remove("k".into()), "write keyring.remove");
    check(snapshot::Request::Save { read: read() }, "read snapshot.save");
    check(snapshot::Request::Read { id: ID, number: 0, read: read() }, "read snapshot.read");
    check(snapshot::Request::Cancel { id: ID, read: read() }, "read snapshot.cancel");
    check(snapshot::Request::Restore { id: ID, step: snapshot::Step::Abort }, "write snapshot.restore");
}

#[test]
#[rustfmt::skip]
fn legacy_and_internal_acl_requests() {
    use acl::Request::*;

    check(Set(acl::NewToken { id: "secret".into(), ..Default::default() }), "write acl.set");
    check(Clone { id: "secret".into() }, "write acl.clone");
    check(Destroy { id: "secret".into() }, "write acl.destroy");
    check(Info { id: "secret".into(), read: read() }, "read acl.info");
    check(Resolve { id: "secret".into(), known: None, read: read() }, "read acl.resolve");
    check(List { read: read() }, "read acl.list");
    check(Replication, "read acl.replication");
    let wanted = Box::new(lictor_core::acl::Rule::parse_permission("key:read", "k").unwrap());
    check(Check { token: None, wanted, read: read() }, "read acl.check");
    check(Changes { cursor: Box::default(), read: read() }, "read acl.changes");
    for (permission, name) in [
        (Permission::ReadExec, "read_exec"), (Permission::WriteExec, "write_exec"), (Permission::Snapshot, "snapshot"),
        (Permission::ReadAgent, "read_agent"), (Permission::WriteAgent, "write_agent"), (Permission::ReadAcl, "read_acl"),
        (Permission::WriteAcl, "write_acl"), (Permission::ReadOperator, "read_operator"),
    ] {
        check(Permit(permission), &format!("read acl.permit.{name}"));
        check(Hold(permission), &format!("read acl.hold.{name}"));
    }
}

#[test]
#[rustfmt::skip]
fn enrollment() {
    use lictor_core::api::enrollment::{Enrollment, Renewal, Request::*, Role, Rotation, Step, TokenSpec};

    let spec = TokenSpec { role: Role::Server, uses: 1, ttl: Duration::ZERO, exec: false };
    let enrollment = Enrollment { token: ID, name: "n".into(), ..Default::default() };
    check(CreateToken(spec), "write enrollment.create_token");
    check(ListTokens, "read enrollment.list_tokens");
    check(DeleteToken { id: ID }, "write enrollment.delete_token join-token=12345678-***");
    check(ReadState, "read enrollment.read_state");
    check(Rotate(Rotation { step: Step::Issue, generation: 2, force: false }), "write enrollment.rotate");
    check(Enroll(enrollment), "write enrollment.enroll join-token=12345678-*** node=n");
    check(Renew(Renewal { name: "n".into(), ..Default::default() }), "write enrollment.renew node=n");
}

#[test]
#[rustfmt::skip]
fn acl_queries() {
    let query = |query| acl::Request::Query { query, read: read() };
    check(query(Query::Own("secret".into())), "read acl.query");
    check(query(Query::Token(ID)), "read acl.query token=12345678-***");
    check(query(Query::Tokens { policy: Some(ID), role: Some(ID) }), "read acl.query");
    check(query(Query::Policy(acl::Link { id: ID, name: String::new() })), "read acl.query policy=12345678-***");
    check(query(Query::Policies), "read acl.query");
    check(query(Query::Role(acl::Link { id: Uuid::nil(), name: "r".into() })), "read acl.query role=r");
    check(query(Query::Roles { policy: Some(ID) }), "read acl.query");
    check(query(Query::AuthMethod("m".into())), "read acl.query auth-method=m");
    check(query(Query::AuthMethods), "read acl.query");
    check(query(Query::BindingRule(ID)), "read acl.query binding-rule=12345678-***");
    check(query(Query::BindingRules { method: "m".into() }), "read acl.query");
    check(query(Query::MethodTokens { method: "m".into(), policy: None, role: None }), "read acl.query");
}

#[test]
#[rustfmt::skip]
fn acl_changes() {
    let change = |change: Change| acl::Request::Change(change.into());
    let token = |accessor| acl::TokenSpec { accessor, secret: "secret".into(), ..Default::default() };
    let clone = Change::CloneToken { accessor: ID, description: "d".into() };
    let policy = acl::Policy { name: "p".into(), ..Default::default() };
    let role = acl::Role { name: "r".into(), ..Default::default() };
    check(change(Change::Bootstrap { secret: "secret".into() }), "write acl.change.bootstrap");
    check(change(Change::CreateToken(token(Uuid::nil()))), "write acl.change.create_token");
    check(change(Change::UpdateToken(token(ID))), "write acl.change.update_token token=12345678-***");
    check(change(clone), "write acl.change.clone_token token=12345678-***");
    check(change(Change::DeleteToken(ID)), "write acl.change.delete_token token=12345678-***");
    check(change(Change::SetPolicy(policy)), "write acl.change.set_policy policy=p");
    check(change(Change::DeletePolicy(ID)), "write acl.change.delete_policy policy=12345678-***");
    check(change(Change::SetRole(role)), "write acl.change.set_role role=r");
    check(change(Change::DeleteRole(ID)), "write acl.change.delete_role role=12345678-***");

    let mut method = acl::AuthMethod::default();
    method.name = "m".into();
    let mut rule = acl::BindingRule::default();
    rule.auth_method = "m".into();
    check(AuthChange::SetMethod(method), "write acl.auth.set_method auth-method=m");
    check(AuthChange::DeleteMethod("m".into()), "write acl.auth.delete_method auth-method=m");
    check(AuthChange::SetRule(rule), "write acl.auth.set_rule auth-method=m");
    check(AuthChange::DeleteRule(ID), "write acl.auth.delete_rule binding-rule=12345678-***");
    check(AuthChange::Login(acl::Login::new("m", "jwt")), "write acl.auth.login auth-method=m");
    check(AuthChange::Login(acl::Login::new("jwt", "jwt")), "write acl.auth.login auth-method=***");
    check(AuthChange::Logout("secret".into()), "write acl.auth.logout");
}

#[test]
fn entrance_records_name_the_machine_and_contain_no_secret() {
    use lictor_core::api::enrollment::{Enrollment, Refusal, Renewal, Request, Secret};
    use lictor_core::api::{Reply, Response};

    let record = |request: Request, reply: Reply| {
        let line = Entry::from_entrance(SystemTime::UNIX_EPOCH, "10.0.0.7:1".to_owned(), &Call::new(request), &reply);
        serde_json::from_str::<Value>(&line.line("s1")).unwrap()
    };
    let enroll = Request::Enroll(Enrollment {
        token: ID,
        secret: Secret([77; 32]),
        name: "c1".to_owned(),
        ..Enrollment::default()
    });
    let expected = serde_json::json!({
        "time": "1970-01-01T00:00:00.000000Z", "node": "s1", "source": "10.0.0.7:1", "accessor": null,
        "auth": "join-token", "access": "write", "operation": "enrollment.enroll", "endpoint": "entrance",
        "objects": [{ "type": "join-token", "name": ID.to_string() }, { "type": "node", "name": "c1" }],
        "outcome": "success",
    });
    assert_eq!(record(enroll.clone(), Ok(Response::Done(true))), expected);

    let refused = record(enroll, Err(Refusal::UsedUp.into()));
    assert_eq!([&refused["outcome"], &refused["error"]], ["denied", "enrollment.used_up"]);
    let renewed = record(Request::Renew(Renewal::default()), Ok(Response::Done(true)));
    assert_eq!([&renewed["auth"], &renewed["operation"]], ["machine-key", "enrollment.renew"]);
}
