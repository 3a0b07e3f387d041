//! Tests access control on leaders, followers and client agents.

use lictor_core::api::acl::{NewToken, Permission, Request as Acl};
use lictor_core::api::agent::ServiceDefinition;
use lictor_core::api::catalog::{Node, Registration, Service};
use lictor_core::api::event::{Event, Request as Events};
use lictor_core::api::prepared::{ExecutedQuery, Query, Request as Queries};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{
    Consistency, Error, ReadOptions, Reply, Response, agent, catalog, coordinate, keyring, kv, operator, session,
    snapshot,
};
use lictor_core::config::{Acl as Config, DefaultPolicy, DownPolicy};
use lictor_core::id::{CallId, Index};
use lictor_core::io::Notice;
use lictor_core::registrations::RegistrationEvent;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::initial_servers;
use lictor_tests::sweep;

use crate::quiet::{client, servers_with, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND, get, put, value};

/// The host of the client agent.
const ME: u64 = 9;
const ROOT: &str = "root";

fn strict() -> Config {
    Config {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        master_token: Some(ROOT.to_owned()),
        ..Config::default()
    }
}

/// Starts three servers whose default ACL policy is deny. `change` modifies their ACL configuration.
fn strict_cluster(seed: u64, change: impl Fn(&mut Config)) -> Cluster {
    let mut acl = strict();
    change(&mut acl);
    let mut cluster = servers_with(seed, 3, |config| config.acl = acl.clone());
    assert!(matches!(cluster.ask_as(1, ROOT, Acl::List { read: read() }), Ok(Response::Tokens(_))));
    cluster
}

/// Starts three servers and a client agent. The servers' default ACL policy is deny, and the client agent uses the ACL
/// configuration `acl`.
fn with_client(seed: u64, acl: Config) -> Cluster {
    let mut cluster = strict_cluster(seed, |_| {});
    let mut config = client(ME);
    config.acl = acl;
    cluster.start(config);
    cluster.join(ME, 1);
    cluster.run(SECOND * 2);
    cluster
}

/// Checks that a new leader creates the initial tokens and registers its node before it tells clients that there is a
/// leader. Until then, a call either waits or fails with "no leader".
#[test]
#[ignore = "slow"]
fn leader_is_reported_only_after_its_tokens_and_node_exist() {
    let mut cluster = Cluster::new(1);
    for config in initial_servers(3) {
        cluster.start(lictor_core::config::Config { acl: strict(), ..config });
    }
    let stale = ReadOptions { consistency: Consistency::Stale, ..read() };
    let mut asked = Vec::new();
    // The short form makes calls only in the 200 ms that follow the election.
    let election_limit = sweep(SECOND * 3, Duration::ZERO);
    cluster.run_until(election_limit, |cluster| cluster.leader().is_some());
    for _ in 0..sweep(100, 1500) {
        cluster.run(Duration::from_millis(2));
        let filter = catalog::Filter::default();
        for n in 1..=3 {
            let nodes = catalog::Request::Nodes { filter: filter.clone(), read: stale.clone() };
            asked.push((n, cluster.call_as(n, ROOT, nodes), cluster.call_as(n, ROOT, Acl::List { read: read() })));
        }
    }
    cluster.run(SECOND * 10);
    let leader = cluster.leader().unwrap();
    for (n, nodes, tokens) in asked {
        let (_, tokens) = cluster.take_reply(tokens).expect("a call is answered");
        assert!(matches!(tokens, Ok(Response::Tokens(_)) | Err(Error::NoLeader)), "{tokens:?}");
        if let Some((_, Ok(Response::Nodes(nodes)))) = cluster.take_reply(nodes)
            && n == leader
            && nodes.meta.known_leader
        {
            assert!(!nodes.value.is_empty(), "a leader that has no node");
        }
    }
}

/// Checks that an agent syncs its registrations soon after the leader creates the agent's ACL token. The first sync
/// attempt happens before that token exists.
#[test]
fn first_registrations_are_synced_as_soon_as_the_token_exists() {
    let mut cluster = Cluster::new(1);
    let acl = Config { token: Some(ROOT.to_owned()), ..strict() };
    for config in initial_servers(3).into_iter().chain([client(ME)]) {
        cluster.start(lictor_core::config::Config { acl: acl.clone(), ..config });
    }
    cluster.join(ME, 1);
    for n in [1, ME] {
        let service = ServiceDefinition { name: format!("web{n}"), ..ServiceDefinition::default() };
        let register = agent::Request::RegisterService(Box::new(service));
        assert_eq!(cluster.ask(n, register), DONE);
    }
    let began = cluster.now();
    let is_registered = |cluster: &Cluster| {
        let leader = cluster.leader().map(|leader| cluster.agent(leader).store());
        leader.is_some_and(|store| {
            [("n1", "web1"), ("n9", "web9")]
                .iter()
                .all(|(node, service)| store.services_of(node).any(|registered| registered.name == *service))
        })
    };
    assert!(cluster.run_until(SECOND * 10, is_registered), "not within {:?}", cluster.now().since(began));
}

fn read() -> ReadOptions {
    ReadOptions::default()
}

fn set(cluster: &mut Cluster, id: &str, rules: &str) {
    let wanted =
        NewToken { id: id.to_owned(), kind: "client".to_owned(), rules: rules.to_owned(), ..NewToken::default() };
    let reply = cluster.ask_as(1, ROOT, Acl::Set(wanted));
    assert!(matches!(&reply, Ok(Response::TokenSet { id: set, .. }) if set == id), "{reply:?}");
}

fn destroy(cluster: &mut Cluster, id: &str) {
    assert_eq!(cluster.ask_as(1, ROOT, Acl::Destroy { id: id.to_owned() }), DONE);
}

fn index(reply: &Reply) -> Index {
    match reply {
        Ok(Response::KvEntries(read)) => read.meta.index,
        other => panic!("no entries: {other:?}"),
    }
}

const ALL: [Consistency; 3] = [Consistency::Default, Consistency::Consistent, Consistency::Stale];

#[test]
fn token_rules_are_enforced_on_every_agent() {
    let mut cluster = with_client(1, strict());
    set(&mut cluster, "app", r#"key "app/" { policy = "write" } key "pub/" { policy = "read" }"#);
    for key in ["app/a", "pub/a", "secret"] {
        assert_eq!(cluster.ask_as(2, ROOT, put(key, "1")), DONE);
    }
    cluster.run(SECOND);
    for at in [1, 2, 3, ME] {
        assert_eq!(cluster.ask_as(at, "app", put("app/a", "2")), DONE);
        for key in ["pub/a", "secret"] {
            assert_eq!(cluster.ask_as(at, "app", put(key, "2")), Err(Error::PermissionDenied), "{key} at {at}");
            assert_eq!(cluster.ask(at, put(key, "2")), Err(Error::PermissionDenied), "{key} at {at}");
        }
        assert_eq!(cluster.ask_as(at, "nosuch", put("app/a", "2")), Err(Error::UnknownToken), "at {at}");
        cluster.run(SECOND);
        for consistency in ALL {
            let seen = |cluster: &mut Cluster, token, key| value(&cluster.ask_as(at, token, get(key, consistency)));
            assert_eq!(seen(&mut cluster, "app", "app/a").as_deref(), Some("2"), "{consistency:?} at {at}");
            assert_eq!(seen(&mut cluster, "app", "pub/a").as_deref(), Some("1"), "{consistency:?} at {at}");
            assert_eq!(seen(&mut cluster, ROOT, "secret").as_deref(), Some("1"), "{consistency:?} at {at}");
            for (token, key) in [("app", "secret"), ("", "app/a"), ("", "secret")] {
                assert_eq!(seen(&mut cluster, token, key), None, "{key} for {token}, {consistency:?} at {at}");
            }
            let unknown = cluster.ask_as(at, "nosuch", get("app/a", consistency));
            assert_eq!(unknown, Err(Error::UnknownToken), "{consistency:?} at {at}");
        }
    }
}

#[test]
fn unreadable_key_looks_absent() {
    let mut cluster = strict_cluster(2, |_| {});
    assert_eq!(cluster.ask_as(1, ROOT, put("secret", "1")), DONE);
    assert_eq!(cluster.ask_as(1, ROOT, put("other", "1")), DONE);
    let leader = cluster.leader().unwrap();
    let [hidden, absent] = ["secret", "nosuch"].map(|key| cluster.ask(leader, get(key, Consistency::Default)));
    assert_eq!(index(&hidden), index(&absent));
    let known = cluster.ask_as(leader, ROOT, get("secret", Consistency::Default));
    assert!(index(&known) < index(&hidden));
}

#[test]
fn only_the_called_agent_adds_its_default_token() {
    // The servers' default token grants all permissions to clients that call a server directly.
    let mut cluster = strict_cluster(3, |acl| acl.token = Some(ROOT.to_owned()));
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    for at in [leader, follower] {
        assert_eq!(cluster.put_at(at, "a", "1"), DONE);
        assert_eq!(cluster.ask_as(at, "anonymous", put("a", "2")), Err(Error::PermissionDenied));
        for consistency in ALL {
            cluster.run(SECOND);
            assert_eq!(value(&cluster.ask(at, get("a", consistency))).as_deref(), Some("1"), "{consistency:?}");
            assert_eq!(value(&cluster.ask_as(at, "anonymous", get("a", consistency))), None, "{consistency:?}");
        }
    }
    let mut config = client(ME);
    config.acl = Config { token: None, ..strict() };
    cluster.start(config);
    cluster.join(ME, 1);
    cluster.run(SECOND * 2);
    assert_eq!(
        cluster.put_at(ME, "a", "2"),
        Err(Error::PermissionDenied),
        "servers give their tokens to their own clients"
    );
    assert_eq!(value(&cluster.ask(ME, get("a", Consistency::Default))), None);
    assert_eq!(value(&cluster.ask_as(ME, ROOT, get("a", Consistency::Default))).as_deref(), Some("1"));
}

#[test]
fn destroyed_token_fails_except_for_stale_reads() {
    let mut cluster = strict_cluster(4, |_| {});
    set(&mut cluster, "app", r#"key "" { policy = "write" }"#);
    assert_eq!(cluster.ask_as(1, "app", put("a", "1")), DONE);
    cluster.run(SECOND);
    let follower = cluster.follower();
    cluster.isolate(follower);
    let others: Vec<u64> = (1..=3).filter(|n| *n != follower).collect();
    let wanted = Acl::Destroy { id: "app".to_owned() };
    assert_eq!(cluster.ask_as(others[0], ROOT, wanted), DONE);
    for at in others {
        assert_eq!(cluster.ask_as(at, "app", put("a", "2")), Err(Error::UnknownToken));
        for consistency in [Consistency::Default, Consistency::Consistent] {
            assert_eq!(cluster.ask_as(at, "app", get("a", consistency)), Err(Error::UnknownToken));
        }
    }
    let stale = cluster.ask_as(follower, "app", get("a", Consistency::Stale));
    assert_eq!(value(&stale).as_deref(), Some("1"), "it knows no better");
    cluster.heal();
    cluster.run(SECOND * 5);
    assert_eq!(cluster.ask_as(follower, "app", get("a", Consistency::Stale)), Err(Error::UnknownToken));
}

fn block(cluster: &mut Cluster, at: u64, key: &'static str, wait: Duration) -> CallId {
    let now = index(&cluster.ask_as(at, "app", get(key, Consistency::Default)));
    let read = ReadOptions { index: now, wait: Some(wait), ..read() };
    let call = cluster.call_as(at, "app", kv::Request::Get { key: key.into(), read });
    cluster.run(SECOND);
    assert!(!cluster.has_reply(call), "it does not block");
    call
}

#[test]
fn blocking_query_is_authorized_again_when_woken() {
    let mut cluster = strict_cluster(5, |_| {});
    let all = r#"key "" { policy = "write" }"#;
    for at in [cluster.leader().unwrap(), cluster.follower()] {
        set(&mut cluster, "app", all);
        assert_eq!(cluster.ask_as(1, ROOT, put("a", "1")), DONE);
        let (narrowed, _) =
            (block(&mut cluster, at, "a", SECOND * 60), set(&mut cluster, "app", r#"key "b" { policy = "read" }"#));
        assert_eq!(cluster.ask_as(1, ROOT, put("a", "2")), DONE);
        assert_eq!(value(&cluster.wait_for_reply(narrowed)), None, "at {at}");

        set(&mut cluster, "app", all);
        let woken = block(&mut cluster, at, "a", SECOND * 60);
        let late = block(&mut cluster, at, "b", SECOND * 5);
        destroy(&mut cluster, "app");
        cluster.run(SECOND);
        assert_eq!(cluster.ask_as(1, ROOT, put("a", "3")), DONE);
        assert_eq!(cluster.wait_for_reply(woken), Err(Error::UnknownToken), "at {at}");
        assert_eq!(
            cluster.wait_for_reply(late),
            Err(Error::UnknownToken),
            "it is judged when it gives up, too, at {at}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn new_leader_authorizes_writes_with_current_tokens() {
    let mut lagged = 0;
    for seed in 10..16 {
        let mut cluster = strict_cluster(seed, |_| {});
        set(&mut cluster, "app", r#"key "" { policy = "write" }"#);
        cluster.run(SECOND);
        let before = cluster.leader().unwrap();
        let gone = cluster.call_as(before, ROOT, Acl::Destroy { id: "app".to_owned() });
        assert!(cluster.run_until(SECOND * 5, |cluster| cluster.has_reply(gone)));
        cluster.power_off(before);
        assert!(cluster.run_until(SECOND * 20, |cluster| cluster.leader().is_some()), "nobody leads");
        let leader = cluster.leader().unwrap();
        let has_applied_deletion = cluster.agent(leader).store().token("app").is_none();
        lagged += u32::from(!has_applied_deletion);
        let dead = cluster.call_as(leader, "app", put("a", "1"));
        let alive = cluster.call_as(leader, ROOT, put("b", "1"));
        assert_eq!(cluster.wait_for_reply(dead), Err(Error::UnknownToken), "seed {seed}");
        assert_eq!(cluster.wait_for_reply(alive), DONE);
        assert_eq!(value(&cluster.ask_as(leader, ROOT, get("a", Consistency::Default))), None);
    }
    assert!(lagged > 0, "no new leader ever lacked anything: this shows nothing");
}

#[test]
fn write_awaiting_authorization_survives_leader_loss() {
    let mut cluster = strict_cluster(20, |_| {});
    cluster.run(SECOND);
    cluster.power_off(cluster.leader().unwrap());
    assert!(cluster.run_until(SECOND * 20, |cluster| cluster.leader().is_some()), "nobody leads");
    let (leader, follower) = (cluster.leader().unwrap(), cluster.follower());
    // The isolated leader's proposals are never committed.
    cluster.isolate(leader);
    let waiting = cluster.call_as(leader, ROOT, put("a", "1"));
    cluster.run(SECOND * 2);
    assert!(!cluster.has_reply(waiting));
    cluster.heal();
    assert_eq!(cluster.wait_for_reply(waiting), DONE);
    assert_eq!(value(&cluster.ask_as(follower, ROOT, get("a", Consistency::Default))).as_deref(), Some("1"));
}

#[test]
fn remote_acl_datacenter_applies_the_down_policy() {
    for (when_down, written) in [
        (DownPolicy::Allow, DONE),
        (DownPolicy::Deny, Err(Error::PermissionDenied)),
        (DownPolicy::ExtendCache, Err(Error::PermissionDenied)),
    ] {
        let elsewhere = Config { datacenter: Some("elsewhere".to_owned()), when_down, ..strict() };
        let mut cluster = servers_with(6, 3, |config| config.acl = elsewhere.clone());
        for at in [cluster.leader().unwrap(), cluster.follower()] {
            for token in ["", ROOT] {
                assert_eq!(cluster.ask_as(at, token, put("a", "1")), written, "{when_down:?}");
                let saved = cluster.ask_as(at, token, snapshot::Request::Save { read: read() });
                assert!(matches!(saved, Err(Error::PermissionDenied)), "{when_down:?}: {saved:?}");
            }
            let listed = cluster.ask_as(at, ROOT, Acl::List { read: read() });
            assert_eq!(listed, Err(Error::NoPathToDatacenter));
            let info =
                Acl::Info { id: ROOT.to_owned(), read: ReadOptions { consistency: Consistency::Stale, ..read() } };
            assert_eq!(cluster.ask_as(at, ROOT, info), Err(Error::NoPathToDatacenter));
        }
    }
}

#[test]
fn disabled_acl_ignores_tokens() {
    let mut cluster = three_servers(7);
    for at in [cluster.leader().unwrap(), cluster.follower()] {
        assert_eq!(cluster.ask_as(at, "nosuch", put("a", "1")), DONE);
        assert_eq!(cluster.ask_as(at, "nosuch", Acl::List { read: read() }), Err(Error::AclDisabled));
        let stale = ReadOptions { consistency: Consistency::Stale, ..read() };
        assert_eq!(cluster.ask(at, Acl::Info { id: ROOT.to_owned(), read: stale }), Err(Error::AclDisabled));
        assert_eq!(cluster.ask(at, Acl::Permit(Permission::WriteExec)), DONE);
    }
}

fn op(verb: Verb, key: &'static str) -> Op {
    KvOp { verb, key: key.into(), value: "2".into(), flags: 0, index: Index(0), session: String::new() }.into()
}

#[test]
fn transaction_names_denied_operations() {
    let mut cluster = strict_cluster(8, |_| {});
    set(&mut cluster, "app", r#"key "app/" { policy = "write" }"#);
    for key in ["app-x", "app/a", "secret"] {
        assert_eq!(cluster.ask_as(1, ROOT, put(key, "1")), DONE);
    }
    let mut ask = |ops| match cluster.ask_as(1, "app", txn::Request { ops, read: read() }) {
        Ok(Response::Txn(outcome)) => {
            let told = outcome.results.iter().filter_map(|told| told.entry());
            let told = told.map(|entry| String::from_utf8_lossy(&entry.key).into_owned());
            let faults = outcome.faults.iter().map(|fault| format!("{}: {}", fault.op, fault.what));
            (told.collect::<Vec<_>>(), faults.collect::<Vec<_>>())
        }
        other => panic!("no outcome: {other:?}"),
    };
    let none: Vec<String> = Vec::new();
    let denied =
        ask(vec![op(Verb::Set, "app/b"), op(Verb::Set, "secret"), op(Verb::Get, ""), op(Verb::DeleteTree, "")]);
    let faults = ["1: Permission denied", "2: Must provide key", "3: Permission denied"].map(str::to_owned);
    assert_eq!(denied, (none.clone(), faults.to_vec()));
    let mixed = ask(vec![op(Verb::Set, "app/a"), op(Verb::GetTree, "secret"), op(Verb::GetTree, "app")]);
    assert_eq!(mixed, (vec!["app/a".to_owned(), "app/a".to_owned()], none.clone()), "beside a write");
    let reads = ask(vec![op(Verb::GetTree, "secret"), op(Verb::GetTree, "app")]);
    assert_eq!(reads, (vec!["app/a".to_owned()], none));
    assert_eq!(ask(vec![op(Verb::Get, "secret")]), ask(vec![op(Verb::Get, "absent")]), "a hidden key looks absent");
    assert_eq!(value(&cluster.ask_as(1, ROOT, get("app/b", Consistency::Default))), None, "all or nothing");
    assert_eq!(value(&cluster.ask_as(1, ROOT, get("secret", Consistency::Default))).as_deref(), Some("1"));
}

fn fire(name: &str) -> Events {
    Events::Fire(Event { name: name.to_owned(), ..Event::default() })
}

#[test]
fn event_is_fired_once_if_allowed() {
    let mut cluster = with_client(9, strict());
    set(&mut cluster, "app", r#"event "deploy" { policy = "write" } event "alarm" { policy = "read" }"#);
    cluster.run(SECOND);
    let mut fired = 0;
    for at in [cluster.leader().unwrap(), cluster.follower(), ME] {
        for (token, name, refused) in [
            ("app", "alarm", Error::PermissionDenied),
            ("", "deploy", Error::PermissionDenied),
            ("nosuch", "deploy", Error::UnknownToken),
        ] {
            assert_eq!(cluster.ask_as(at, token, fire(name)), Err(refused), "{name} for {token} at {at}");
        }
        let reply = cluster.ask_as(at, "app", fire("deploy"));
        assert!(matches!(&reply, Ok(Response::Fired(event)) if event.name == "deploy"), "{reply:?}");
        fired += 1;
        cluster.run(SECOND * 5);
        for recipient in [1, 2, 3, ME] {
            assert_eq!(cluster.heard(recipient), vec!["deploy"; fired], "at {recipient}");
        }
    }
}

#[test]
fn event_is_not_fired_again_after_a_lost_reply() {
    let mut cluster = with_client(21, strict());
    set(&mut cluster, "app", r#"event "" { policy = "write" }"#);
    cluster.run(SECOND);
    // From the first write, the client agent learns the ID of the server's current run.
    assert!(cluster.ask_as(ME, "app", fire("deploy")).is_ok());
    // Servers receive the client agent's calls, but their replies are lost.
    (1..=3).for_each(|n| cluster.cut(n, ME));
    let reply = cluster.ask_as(ME, "app", fire("deploy"));
    assert_eq!(reply, Err(Error::LeaderUnreachable));
    cluster.heal();
    cluster.run(SECOND * 10);
    assert_eq!(cluster.heard(1), ["deploy"; 2]);
}

fn service(name: &str, token: &str) -> agent::Request {
    let definition =
        ServiceDefinition { name: name.to_owned(), token: token.to_owned(), ..ServiceDefinition::default() };
    agent::Request::RegisterService(Box::new(definition))
}

fn registered(cluster: &mut Cluster, name: &str) -> usize {
    let request = catalog::Request::Service {
        name: name.to_owned(),
        tag: None,
        filter: catalog::Filter::default(),
        read: read(),
    };
    match cluster.ask_as(1, ROOT, request) {
        Ok(Response::Instances(read)) => read.value.len(),
        other => panic!("no instances: {other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn service_is_synced_with_its_own_token_or_the_agent_token() {
    let acl = Config { agent_token: Some("agent".to_owned()), ..strict() };
    let mut cluster = with_client(22, acl);
    set(&mut cluster, "agent", r#"service "by-agent" { policy = "write" } service "" { policy = "read" }"#);
    set(&mut cluster, "app", r#"service "by-app" { policy = "write" }"#);
    assert_eq!(cluster.ask(ME, service("by-agent", "")), DONE);
    assert_eq!(cluster.ask_as(ME, "app", service("by-app", "")), DONE, "the caller's");
    assert_eq!(cluster.ask(ME, service("by-app-2", "app")), DONE, "the definition's");
    cluster.clear_notices();
    assert_eq!(cluster.ask(ME, service("other", "")), DONE);
    assert_eq!(cluster.ask_as(ME, "nosuch", service("by-app-3", "")), DONE);
    let minutes: u8 = sweep(1, 2);
    cluster.run(Duration::from_mins(minutes.into()));
    let found = ["by-agent", "by-app", "by-app-2", "other", "by-app-3"].map(|name| registered(&mut cluster, name));
    assert_eq!(found, [1, 1, 1, 0, 0]);
    let refused: Vec<&Error> = (cluster.notices().iter())
        .filter_map(|(at, notice)| match notice {
            Notice::Local(RegistrationEvent::Refused { error, .. }) if *at == ME => Some(error),
            _ => None,
        })
        .collect();
    let names_rule =
        |error: &&Error| matches!(error, Error::Lacks { rule, .. } if rule.starts_with(r#"service "other""#));
    assert!(refused.iter().any(names_rule) && refused.contains(&&Error::UnknownToken), "{refused:?}");
    // The agent repeats its first comparison, and tries both services once more then.
    assert!(refused.len() <= 2 + 5 * usize::from(minutes), "it is not tried all the time: {}", refused.len());

    // The tokens of registrations survive a restart.
    set(&mut cluster, "app", r#"service "" { policy = "read" }"#);
    set(&mut cluster, "agent", r#"service "" { policy = "write" }"#);
    cluster.restart(ME);
    cluster.join(ME, 1);
    let gone = Node { name: "n9".to_owned(), ..Node::default() }.name;
    let deregistration = catalog::Deregistration { node: gone, ..catalog::Deregistration::default() };
    assert_eq!(cluster.ask_as(1, ROOT, catalog::Request::Deregister(deregistration)), DONE);
    cluster.run(SECOND * sweep(20, 200));
    let found = ["by-agent", "by-app", "by-app-2", "other"].map(|name| registered(&mut cluster, name));
    assert_eq!(found, [1, 0, 0, 1], "what was registered with a token of its own is told with that");
}

#[test]
#[ignore = "slow"]
fn service_without_token_is_synced_with_the_client_token() {
    let acl = Config { agent_token: Some("agent".to_owned()), token: Some("clients".to_owned()), ..strict() };
    let mut cluster = with_client(23, acl);
    set(&mut cluster, "agent", r#"service "" { policy = "read" }"#);
    set(&mut cluster, "clients", r#"service "web" { policy = "write" }"#);
    assert_eq!(cluster.ask(ME, service("web", "")), DONE);
    cluster.run(SECOND * 60);
    assert_eq!(registered(&mut cluster, "web"), 1);
}

fn register(name: &str) -> catalog::Request {
    let node = Node { name: "x".to_owned(), address: "10.1.1.1".to_owned(), ..Node::default() };
    let service = (!name.is_empty()).then(|| Service { name: name.to_owned(), ..Service::default() });
    catalog::Request::Register(Box::new(Registration { node, service, checks: Vec::new() }))
}

fn executed(reply: Reply) -> Result<ExecutedQuery, Error> {
    reply.map(|response| match response {
        Response::Executed(read) => read.value,
        other => panic!("not executed: {other:?}"),
    })
}

#[test]
fn prepared_query_uses_its_stored_token_or_the_caller_token() {
    let mut cluster = strict_cluster(24, |_| {});
    set(&mut cluster, "see-web", r#"service "web" { policy = "read" }"#);
    set(&mut cluster, "ops", r#"query "q" { policy = "write" }"#);
    assert_eq!(cluster.ask_as(1, ROOT, register("web")), DONE);
    let query = |name: &str, token: &str| {
        let mut query = Query { name: name.to_owned(), token: token.to_owned(), ..Query::default() };
        query.service.service = "web".to_owned();
        Queries::Create(Box::new(query))
    };
    for (name, token) in [("q-own", "see-web"), ("q-callers", ""), ("q-dead", "nosuch")] {
        assert!(matches!(cluster.ask_as(2, "ops", query(name, token)), Ok(Response::QueryCreated(_))));
        assert_eq!(cluster.ask(2, query(&format!("{name}-2"), token)), Err(Error::PermissionDenied));
    }
    cluster.run(SECOND);
    let mut found = |token: &str, name: &str, consistency| {
        let read = ReadOptions { consistency, ..read() };
        let (name, agent) = (name.to_owned(), String::new());
        let execute = Queries::Execute { name, limit: 0, near: None, agent, client: None, read };
        executed(cluster.ask_as(3, token, execute)).map(|found| found.instances.len())
    };
    for consistency in ALL {
        assert_eq!(found("", "q-own", consistency), Ok(1));
        assert_eq!(found("nosuch", "q-own", consistency), Ok(1), "the caller's does not count");
        assert_eq!(found("", "q-callers", consistency), Ok(0));
        assert_eq!(found("see-web", "q-callers", consistency), Ok(1));
        assert_eq!(found("nosuch", "q-callers", consistency), Err(Error::UnknownToken));
        assert_eq!(found(ROOT, "q-dead", consistency), Err(Error::UnknownToken));
        assert_eq!(found("nosuch", "nosuch", consistency), Err(Error::NoSuchQuery), "that there is none is said first");
    }
    let explain = |name: &str| Queries::Explain { name: name.to_owned(), agent: String::new(), read: read() };
    assert_eq!(cluster.ask(1, explain("q-own")), Err(Error::PermissionDenied));
    match cluster.ask_as(1, "ops", explain("q-own")) {
        Ok(Response::Explained(read)) => assert_eq!(read.value.token, "<hidden>"),
        other => panic!("not explained: {other:?}"),
    }
}

#[test]
fn requests_without_acl_rules_still_need_an_existing_token() {
    let mut cluster = strict_cluster(25, |_| {});
    set(&mut cluster, "none", "");
    set(&mut cluster, "operator", r#"operator = "read" exec = "read""#);
    for at in [cluster.leader().unwrap(), cluster.follower()] {
        let open: Vec<lictor_core::api::Request> = vec![
            catalog::Request::Nodes { filter: catalog::Filter::default(), read: read() }.into(),
            session::Request::List { read: read() }.into(),
            coordinate::Request::Nodes { read: read() }.into(),
            register("").into(),
        ];
        for request in open {
            assert!(cluster.ask_as(at, "none", request.clone()).is_ok(), "{request:?}");
            assert!(cluster.ask(at, request.clone()).is_ok(), "{request:?}");
            assert_eq!(cluster.ask_as(at, "nosuch", request.clone()), Err(Error::UnknownToken), "{request:?}");
        }
        assert!(cluster.ask_as(at, "nosuch", agent::Request::AgentInfo).is_ok());
        assert!(cluster.ask_as(at, "nosuch", catalog::Request::Datacenters).is_ok());
        assert!(cluster.ask_as(at, "nosuch", Acl::Info { id: ROOT.to_owned(), read: read() }).is_ok());
        let copy = |id: &str| Acl::Clone { id: id.to_owned() };
        assert_eq!(cluster.ask_as(at, "nosuch", copy("nosuch")), Err(Error::NoTokenToClone));
        assert_eq!(cluster.ask_as(at, "none", copy("none")), Err(Error::PermissionDenied));
        let raft = operator::Request::RaftConfiguration { read: read() };
        assert!(cluster.ask_as(at, "operator", raft.clone()).is_ok());
        assert_eq!(cluster.ask_as(at, "none", raft), Err(Error::PermissionDenied));
        let transfer = operator::Request::TransferLeader { to: None };
        assert_eq!(cluster.ask_as(at, "operator", transfer), Err(Error::PermissionDenied));
        for (token, permission, allowed) in [
            ("operator", Permission::ReadExec, Ok(Response::Done(true))),
            ("operator", Permission::WriteExec, Ok(Response::Done(false))),
            ("none", Permission::ReadExec, Ok(Response::Done(false))),
            (ROOT, Permission::WriteExec, Ok(Response::Done(true))),
            ("nosuch", Permission::ReadExec, Err(Error::UnknownToken)),
        ] {
            assert_eq!(cluster.ask_as(at, token, Acl::Permit(permission)), allowed, "{permission:?} for {token}");
        }
        assert_eq!(cluster.ask_as(at, "none", keyring::Request::List), Err(Error::PermissionDenied));
        assert!(matches!(cluster.ask_as(at, ROOT, keyring::Request::List), Ok(Response::Keyrings(_))));
        let saved = cluster.ask_as(at, "operator", snapshot::Request::Save { read: read() });
        assert!(matches!(saved, Err(Error::PermissionDenied)), "{saved:?}");
        assert!(matches!(
            cluster.ask_as(at, ROOT, snapshot::Request::Save { read: read() }),
            Ok(Response::Snapshot(_))
        ));
    }
}
