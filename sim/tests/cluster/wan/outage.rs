//! Tests tokens in `dc2` while `dc1` is unreachable. `dc1` is the primary datacenter, which stores the tokens.

use lictor_core::api::acl::{
    AgentToken, Change, Grants, Link, Policy, Query, Records, Request, RuleSet, Token, TokenSpec,
};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{self, Error, ReadOptions, Reply, Response, agent, catalog, coordinate, kv, prepared, session};
use lictor_core::config::{Acl, Config, DefaultPolicy, DownPolicy};
use lictor_sim::Cluster;
use lictor_tests::sweep;

use super::joined_datacenters;
use crate::support::{DONE, SECOND, put};

pub(super) const ROOT: &str = "root";
const RULES: &str = r#"key "k" { policy = "write" } agent_prefix "" { policy = "read" }"#;
const UNKNOWN: Reply = Err(Error::UnknownToken);

pub(super) fn replicating(config: &mut Config) {
    config.acl = Acl {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        master_token: Some(ROOT.to_owned()),
        replication_token: config.server.then(|| ROOT.to_owned()),
        ttl: Some(SECOND * 10),
        refuses_openly: true,
        ..Acl::default()
    };
    config.acl.enforced.version_8 = true;
}

/// Test helpers that manage tokens in `dc1` and observe the effects in `dc2`.
pub(super) trait Tokens {
    fn change_acl(&mut self, change: Change) -> Option<Records>;

    fn create_policy(&mut self, name: &str) -> Policy;

    fn create_token(&mut self, spec: TokenSpec) -> Token;

    /// Waits until the token exists on all running servers of `dc2`, or on none of them if `exists` is false.
    fn await_copy(&mut self, id: &str, exists: bool);

    fn cut_off_primary(&mut self);

    /// Sends a request with a token to agent `at`. That agent authorizes the request locally.
    fn use_token(&mut self, at: u64, id: &str) -> Reply;

    fn set_replication_token(&mut self, secret: &str);
}

impl Tokens for Cluster {
    fn change_acl(&mut self, change: Change) -> Option<Records> {
        match self.ask_as(1, ROOT, Request::Change(Box::new(change))) {
            Ok(Response::AclRecords(read)) => Some(read.value),
            Ok(Response::Done(true)) => None,
            other => panic!("{other:?}"),
        }
    }

    fn create_policy(&mut self, name: &str) -> Policy {
        let policy =
            Policy { name: name.to_owned(), rules: RuleSet::new(RULES.to_owned(), vec![]), ..Policy::default() };
        match self.change_acl(Change::SetPolicy(policy)) {
            Some(Records::Policies(policies)) => Policy::clone(&policies[0]),
            other => panic!("{other:?}"),
        }
    }

    fn create_token(&mut self, spec: TokenSpec) -> Token {
        match self.change_acl(Change::CreateToken(spec)) {
            Some(Records::Tokens(mut tokens)) => tokens.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn await_copy(&mut self, id: &str, exists: bool) {
        self.wait_for("the token is replicated", SECOND * 60, |cluster| {
            (11..=13).all(|n| !cluster.is_running(n) || cluster.agent(n).store().token(id).is_some() == exists)
        });
    }

    fn cut_off_primary(&mut self) {
        self.partition(&[1, 2, 3, 4], &[11, 12, 13, 14]);
    }

    fn use_token(&mut self, at: u64, id: &str) -> Reply {
        self.ask_as(at, id, agent::Request::AgentInfo).map(|_| Response::Done(true))
    }

    fn set_replication_token(&mut self, secret: &str) {
        for n in 11..=13 {
            let request = agent::Request::SetToken { which: AgentToken::Replication, secret: secret.to_owned() };
            assert_eq!(self.ask_as(n, ROOT, request), DONE);
        }
    }
}

pub(super) fn with_policy(name: &str) -> TokenSpec {
    let policies = vec![Link { name: name.to_owned(), ..Link::default() }];
    TokenSpec { grants: Grants { policies, ..Grants::default() }, ..TokenSpec::default() }
}

fn with_token(seed: u64, configure: impl Fn(&mut Config)) -> (Cluster, Token) {
    let mut cluster = joined_datacenters(seed, |config| {
        replicating(config);
        configure(config);
    });
    cluster.create_policy("app");
    let token = cluster.create_token(with_policy("app"));
    cluster.await_copy(&token.id, true);
    cluster.await_copy("anonymous", true);
    (cluster, token)
}

fn read_own(cluster: &mut Cluster, at: u64, id: &str) -> Reply {
    cluster.ask_as(at, id, Request::Query { query: Query::Own(String::new()), read: ReadOptions::default() })
}

#[test]
#[ignore = "slow"]
fn replicated_deletion_overrides_cached_answers() {
    let (mut cluster, token) = with_token(1, |_| {});
    (11..=14).for_each(|at| assert_eq!(cluster.use_token(at, &token.id), DONE));
    cluster.change_acl(Change::DeleteToken(token.accessor()));
    cluster.await_copy(&token.id, false);
    cluster.cut_off_primary();
    assert_eq!(cluster.use_token(11, &token.id), UNKNOWN, "a server does not wait for the TTL");
    cluster.run(SECOND * 10);
    for at in 11..=14 {
        assert_eq!(cluster.use_token(at, &token.id), UNKNOWN, "{at}");
        assert_eq!(cluster.ask_as(at, &token.id, put("k", "1")), UNKNOWN, "{at}");
        assert_eq!(read_own(&mut cluster, at, &token.id), UNKNOWN, "{at}");
    }
}

#[test]
#[ignore = "slow"]
fn replica_serves_client_agents_and_stalls_only_once() {
    let (mut cluster, token) = with_token(2, |_| {});
    let other = cluster.create_token(with_policy("app"));
    cluster.await_copy(&other.id, true);
    cluster.cut_off_primary();
    assert_eq!(cluster.use_token(14, &token.id), DONE);
    (11..=13).for_each(|at| assert_eq!(cluster.use_token(at, &token.id), DONE));
    for _ in 0..sweep(2, 5) {
        let begun = cluster.now();
        assert_eq!(cluster.use_token(14, &other.id), DONE);
        for at in 11..=14 {
            let Ok(Response::AclRecords(read)) = read_own(&mut cluster, at, &other.id) else { panic!("{at}") };
            assert!(matches!(read.value, Records::Tokens(tokens) if tokens[0].accessor() == other.accessor()));
        }
        assert!(cluster.now().since(begun) < SECOND);
        cluster.run(SECOND * sweep(11, 25));
    }
    (11..=14).for_each(|n| cluster.restart(n));
    cluster.join(14, 11);
    cluster.wait_for("restarted agents use the replica", SECOND * 60, |cluster| {
        (11..=14).all(|at| cluster.use_token(at, &token.id) == DONE && read_own(cluster, at, &token.id).is_ok())
    });
}

#[test]
#[ignore = "slow"]
fn lagging_replica_does_not_override_newer_answers() {
    let (mut cluster, deleted) = with_token(3, |_| {});
    cluster.set_replication_token("mistyped");
    cluster.run(SECOND);
    let created = cluster.create_token(with_policy("app"));
    cluster.change_acl(Change::DeleteToken(deleted.accessor()));
    cluster.run(SECOND);
    for is_down in [false, true] {
        for at in 11..=14 {
            assert_eq!(cluster.use_token(at, &created.id), DONE, "{at} {is_down}");
            assert_eq!(cluster.use_token(at, &deleted.id), UNKNOWN, "{at} {is_down}");
        }
        cluster.cut_off_primary();
        cluster.run(SECOND * 11);
    }
    assert!(cluster.agent(11).store().token(&deleted.id).is_some());
}

#[test]
#[ignore = "slow"]
fn other_down_policies_ignore_the_replica() {
    for denies in [14, 0] {
        let (mut cluster, token) = with_token(4, |config| {
            if denies == 0 || config.name == format!("n{denies}") {
                config.acl.when_down = DownPolicy::Deny;
            }
        });
        assert_eq!(cluster.use_token(14, &token.id), DONE);
        cluster.cut_off_primary();
        cluster.run(SECOND * 10);
        assert!(matches!(cluster.use_token(14, &token.id), Err(Error::Lacks { .. })));
        assert_eq!(cluster.use_token(11, &token.id).is_ok(), denies == 14);
    }
}

#[test]
fn ttls_of_server_and_client_agent_do_not_add_up() {
    let (mut cluster, token) = with_token(5, |_| {});
    cluster.set_replication_token("mistyped");
    (11..=13).for_each(|at| assert_eq!(cluster.use_token(at, &token.id), DONE));
    cluster.change_acl(Change::DeleteToken(token.accessor()));
    cluster.run(SECOND * 9);
    let _ = cluster.use_token(14, &token.id);
    cluster.run(SECOND);
    (11..=14).for_each(|at| assert_eq!(cluster.use_token(at, &token.id), UNKNOWN, "{at}"));
}

#[test]
#[ignore = "slow"]
fn deletion_cached_only_by_servers_reaches_a_client_agent() {
    let mut cluster = joined_datacenters(20, |config| {
        replicating(config);
        config.acl.replication_token = None;
    });
    cluster.create_policy("app");
    let token = cluster.create_token(with_policy("app"));
    assert_eq!(cluster.use_token(14, &token.id), DONE);
    cluster.change_acl(Change::DeleteToken(token.accessor()));
    cluster.run(SECOND * 11);
    (11..=13).for_each(|at| assert_eq!(cluster.use_token(at, &token.id), UNKNOWN));
    cluster.cut_off_primary();
    assert_eq!(cluster.use_token(14, &token.id), UNKNOWN);
}

fn list_keys(read: ReadOptions) -> api::Request {
    kv::Request::List { prefix: "".into(), read }.into()
}

/// Returns reads whose results are filtered by the token.
fn listings() -> Vec<api::Request> {
    let read = ReadOptions::default;
    let tree = KvOp {
        verb: Verb::GetTree,
        key: "k".into(),
        value: "".into(),
        flags: 0,
        index: read().index,
        session: String::new(),
    };
    vec![
        list_keys(read()),
        kv::Request::Keys { prefix: "".into(), separator: "/".into(), read: read() }.into(),
        txn::Request { ops: vec![Op::Kv(tree)], read: read() }.into(),
        session::Request::List { read: read() }.into(),
        prepared::Request::List { read: read() }.into(),
        coordinate::Request::Nodes { read: read() }.into(),
        catalog::Request::Node { name: "n11".to_owned(), read: read() }.into(),
        agent::Request::Members { wan: false }.into(),
        agent::Request::Services.into(),
    ]
}

#[test]
#[ignore = "slow"]
fn reads_fail_instead_of_returning_nothing() {
    let unreachable = Err(Error::DatacenterUnreachable("dc1".to_owned()));
    let (mut cluster, token) = with_token(6, |config| config.acl.when_down = DownPolicy::Deny);
    assert_eq!(cluster.ask_as(11, &token.id, put("k", "1")), DONE);
    let Ok(Response::KvEntries(known)) = cluster.ask_as(11, &token.id, list_keys(ReadOptions::default())) else {
        panic!("no entries")
    };
    let blocking = ReadOptions { index: known.meta.index, wait: Some(SECOND * 300), ..ReadOptions::default() };
    let watches = [11, 14].map(|at| cluster.call_as(at, &token.id, list_keys(blocking.clone())));
    cluster.run(SECOND);

    cluster.cut_off_primary();
    for watch in watches {
        assert_eq!(cluster.wait_for_reply(watch), unreachable);
    }
    for at in [11, 14] {
        for request in listings() {
            assert_eq!(cluster.ask_as(at, &token.id, request.clone()), unreachable, "{request:?} at {at}");
        }
    }

    cluster.heal();
    cluster.wait_for("the reads succeed again", SECOND * 90, |cluster| {
        listings().into_iter().all(|request| cluster.ask_as(14, &token.id, request).is_ok())
    });
}

#[test]
#[ignore = "slow"]
fn reads_succeed_if_the_down_policy_hides_nothing() {
    for when_down in [DownPolicy::ExtendCache, DownPolicy::Allow] {
        let (mut cluster, token) = with_token(7, |config| config.acl.when_down = when_down);
        cluster.cut_off_primary();
        for request in listings() {
            let reply = cluster.ask_as(14, &token.id, request.clone());
            assert!(reply.is_ok(), "{request:?} with {when_down:?}: {reply:?}");
        }
    }
}
