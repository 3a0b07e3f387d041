//! Tests access control across datacenters. `dc1` stores the tokens, and each datacenter uses them to authorize
//! requests for its own data.

use lictor_core::api::acl::{NewToken, Replication, Request};
use lictor_core::api::prepared::{Query, Service};
use lictor_core::api::{Call, Consistency, Error, ReadOptions, Reply, Response, catalog, kv, prepared, txn};
use lictor_core::config::{Acl, Config, DefaultPolicy, DownPolicy};
use lictor_sim::Cluster;
use lictor_tests::sweep;

use super::joined_datacenters;
use crate::support::{DONE, SECOND, get, put};

const ROOT: &str = "root";

fn guarded(when_down: DownPolicy) -> impl Fn(&mut Config) {
    move |config: &mut Config| {
        config.acl = Acl {
            datacenter: Some("dc1".to_owned()),
            by_default: DefaultPolicy::Deny,
            when_down,
            master_token: Some(ROOT.to_owned()),
            ttl: Some(SECOND * 30),
            ..Acl::default()
        };
    }
}

fn token(cluster: &mut Cluster, at: u64) -> String {
    let rules = r#"key "k" { policy = "write" }"#.to_owned();
    match cluster.ask_as(at, ROOT, Request::Set(NewToken { kind: "client".to_owned(), rules, ..NewToken::default() })) {
        Ok(Response::TokenSet { id, .. }) => id,
        other => panic!("{other:?}"),
    }
}

fn may_write(cluster: &mut Cluster, at: u64, token: &str) -> Reply {
    cluster.ask_as(at, token, put("k", "1"))
}

#[test]
#[ignore = "slow"]
fn tokens_are_stored_in_one_datacenter_and_work_in_all() {
    let mut cluster = joined_datacenters(1, guarded(DownPolicy::ExtendCache));
    // The token is created through the secondary datacenter.
    let id = token(&mut cluster, 14);
    for at in [1, 2, 4, 11, 12, 13, 14] {
        assert_eq!(may_write(&mut cluster, at, &id), DONE, "{at}");
        assert_eq!(cluster.ask_as(at, &id, put("other", "1")), Err(Error::PermissionDenied), "{at}");
        assert_eq!(may_write(&mut cluster, at, "nobody's"), Err(Error::UnknownToken), "{at}");
        assert!(cluster.ask_as(at, &id, get("k", Consistency::Default)).is_ok());
    }
    // The target datacenter authorizes a call, wherever the call comes from.
    let call = Call { datacenter: Some("dc2".to_owned()), token: Some(id.clone()), ..Call::new(put("other", "1")) };
    let call = cluster.call_with(4, call);
    assert_eq!(cluster.wait_for_reply(call), Err(Error::PermissionDenied));
    assert_eq!(cluster.ask_as(14, ROOT, Request::Destroy { id: id.clone() }), DONE);
    assert_eq!(may_write(&mut cluster, 4, &id), Err(Error::UnknownToken));
    cluster.run(SECOND * 31);
    for at in [11, 12, 13, 14] {
        assert_eq!(may_write(&mut cluster, at, &id), Err(Error::UnknownToken), "{at}");
    }
}

#[test]
fn servers_do_not_add_their_token_to_forwarded_calls() {
    let mut cluster = joined_datacenters(3, |config| {
        guarded(DownPolicy::ExtendCache)(config);
        config.acl.token = config.server.then(|| ROOT.to_owned());
    });
    // The servers of `dc2` were denied access before the datacenters were joined.
    cluster.wait_for("the token counts in both", SECOND * 90, |cluster| cluster.ask(11, put("k", "1")) == DONE);
    let query = Query {
        name: "web".to_owned(),
        service: Service { service: "web".to_owned(), ..Service::default() },
        ..Query::default()
    };
    for (server, client) in [(1, 4), (11, 14)] {
        let service = catalog::Service { name: "web".to_owned(), ..catalog::Service::default() };
        let node = catalog::Node { name: "a".to_owned(), address: "10.0.0.99".to_owned(), ..catalog::Node::default() };
        let registration = catalog::Registration { node, service: Some(service), ..catalog::Registration::default() };
        assert_eq!(cluster.ask(server, catalog::Request::Register(Box::new(registration))), DONE);
        assert!(cluster.ask(server, prepared::Request::Create(Box::new(query.clone()))).is_ok());
        assert_eq!(cluster.ask(server, put("k", "1")), DONE);
        // The client agent has no token, and forwarding does not add one to its calls.
        assert_eq!(cluster.ask(client, put("k", "2")), Err(Error::PermissionDenied));
        let (name, agent, read) = ("web".to_owned(), String::new(), ReadOptions::default());
        match cluster.ask(client, prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read })
        {
            Ok(Response::Executed(read)) => assert!(read.value.instances.is_empty(), "seen without a token"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn down_policy_applies_while_the_acl_datacenter_is_unreachable() {
    for (when_down, known, unknown) in
        [(DownPolicy::Allow, true, true), (DownPolicy::Deny, false, false), (DownPolicy::ExtendCache, true, false)]
    {
        let ttl = SECOND * sweep(3, 30);
        let mut cluster = joined_datacenters(2, |config| {
            guarded(when_down)(config);
            config.acl.ttl = sweep(Some(ttl), config.acl.ttl);
        });
        let id = token(&mut cluster, 1);
        (11..=13).for_each(|at| assert_eq!(may_write(&mut cluster, at, &id), DONE));
        cluster.partition(&[1, 2, 3, 4], &[11, 12, 13, 14]);
        // Cached tokens stay valid for their TTL under every down policy.
        (11..=13).for_each(|at| assert_eq!(may_write(&mut cluster, at, &id), DONE));
        cluster.run(ttl + SECOND);
        for at in 11..=13 {
            assert_eq!(may_write(&mut cluster, at, &id).is_ok(), known, "{when_down:?}");
            assert_eq!(may_write(&mut cluster, at, "never seen").is_ok(), unknown, "{when_down:?}");
        }
        cluster.heal();
        cluster.wait_for("the tokens count again", SECOND * 90, |cluster| {
            may_write(cluster, 11, &id) == DONE && may_write(cluster, 11, "never seen") == Err(Error::UnknownToken)
        });
    }
}

#[test]
#[ignore = "slow"]
fn replicated_change_during_a_lookup_does_not_apply_the_down_policy() {
    let mut cluster = joined_datacenters(3, |config| {
        guarded(DownPolicy::Allow)(config);
        config.acl.replication_token = config.server.then(|| ROOT.to_owned());
        config.acl.ttl = Some(SECOND / 10);
    });
    let id = token(&mut cluster, 1);
    assert_eq!(cluster.ask_as(11, ROOT, put("secret", "1")), DONE);
    cluster.run(SECOND * 10);
    cluster.set_latency(SECOND / 20..SECOND / 10);
    for number in 0..sweep(4, 10) {
        let index = lictor_core::id::Index(u64::from(u32::MAX));
        let read = ReadOptions { consistency: Consistency::Stale, index, wait: Some(SECOND * 2) };
        let watch = cluster.call_as(11, &id, kv::Request::List { prefix: "s".into(), read });
        let renamed = NewToken { id: id.clone(), name: number.to_string(), ..NewToken::default() };
        cluster.ask_as(1, ROOT, Request::Set(NewToken { kind: "client".to_owned(), ..renamed })).unwrap();
        let reply = cluster.wait_for_reply(watch);
        assert!(matches!(&reply, Ok(Response::KvEntries(read)) if read.value.is_empty()), "{reply:?}");
    }
}

#[test]
#[ignore = "slow"]
fn transaction_keeps_its_results_if_the_outage_ends_before_its_commit() {
    let mut cluster = joined_datacenters(2, guarded(DownPolicy::Allow));
    let id = token(&mut cluster, 1);
    cluster.partition(&[1, 2, 3, 4], &[11, 12, 13, 14]);
    let leader = (11..=13).find(|host| cluster.agent(*host).raft().is_leader()).unwrap();
    assert_eq!(may_write(&mut cluster, leader, &id), DONE);
    // The lookup must fail for good, or its late answer would put the token into the cache.
    cluster.run(SECOND * 20);
    (11..=13).for_each(|host| cluster.delay_disk(host, SECOND * 3));
    let index = lictor_core::id::Index(0);
    let set =
        txn::KvOp { verb: txn::Verb::Set, key: "k".into(), value: "2".into(), flags: 0, index, session: String::new() };
    let call = cluster.call_as(leader, &id, txn::Request { ops: vec![set.into()], read: ReadOptions::default() });
    cluster.run(SECOND / 100);
    cluster.heal();
    // The lookup of another token ends the outage.
    assert!(cluster.ask_as(leader, ROOT, get("k", Consistency::Stale)).is_ok());
    assert!(!cluster.has_reply(call));
    let reply = cluster.wait_for_reply(call);
    assert!(matches!(&reply, Ok(Response::Txn(outcome)) if outcome.results.len() == 1), "{reply:?}");
}

/// Returns the status of token replication in a datacenter.
fn replication(cluster: &mut Cluster, at: u64) -> Replication {
    match cluster.ask(at, Request::Replication) {
        Ok(Response::TokenReplication(status)) => status,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "slow"]
fn replicated_tokens_apply_while_the_acl_datacenter_is_unreachable() {
    let mut cluster = joined_datacenters(4, |config| {
        guarded(DownPolicy::ExtendCache)(config);
        config.acl.replication_token = config.server.then(|| ROOT.to_owned());
    });
    let (id, other) = (token(&mut cluster, 1), token(&mut cluster, 1));
    let all = cluster.ask_as(1, ROOT, Request::List { read: ReadOptions::default() });
    let Ok(Response::Tokens(all)) = all else { panic!("{all:?}") };
    cluster.wait_for("dc2 has all tokens", SECOND * 30, |cluster| {
        let status = replication(cluster, 14);
        status.source.as_deref() == Some("dc1") && status.index == all.meta.index && status.succeeded.is_some()
    });
    assert_eq!(replication(&mut cluster, 4), Replication::default(), "dc1 copies nothing");

    cluster.partition(&[1, 2, 3, 4], &[11, 12, 13, 14]);
    for at in 11..=14 {
        assert_eq!(may_write(&mut cluster, at, &id), DONE, "{at} never saw it");
        assert_eq!(may_write(&mut cluster, at, "never made"), Err(Error::PermissionDenied), "{at}");
    }
    cluster.heal();
    cluster.wait_for("the tokens can be changed from there", SECOND * 90, |cluster| {
        cluster.ask_as(14, ROOT, Request::Destroy { id: other.clone() }) == DONE
    });
    cluster.wait_for("the copy is destroyed, too", SECOND * 90, |cluster| {
        (11..=13).all(|n| cluster.agent(n).store().token(&other).is_none())
    });
    assert!((11..=13).all(|n| cluster.agent(n).store().token(&id).is_some()));
}
