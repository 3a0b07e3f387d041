//! Tests logins and local tokens, which each datacenter stores separately.

use lictor_core::api::acl::{
    AuthChange, AuthMethod, BindingRule, Change, Grants, Link, Login, Permission, Policy, Query, Records, Request,
    Role, RuleSet, Token, TokenSpec,
};
use lictor_core::api::agent::{self, ServiceDefinition};
use lictor_core::api::{Call, Error, ReadOptions, Reply, Response};
use lictor_core::config::{Config, DownPolicy};
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_tests::sweep;

use super::joined_datacenters;
use super::outage::{ROOT, Tokens as _, replicating, with_policy};
use crate::support::{DONE, SECOND, put};

/// An Ed25519 public key. `JWT` has the subject `web` and is signed with the matching private key.
const KEY: &str = "MCowBQYDK2VwAyEAZdw98+N11MBZWzoij0qK+WPsZALEkWDGa1YChx6WmH0=";
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.eyJuYmYiOjEsImV4cCI6MjAwMDAwMDAwMDAsInN1YiI6IndlYiJ9.\
    LdIyPOnIXl1i-HIoT5oOksKqTP0H17gW0asDfVr369e9-KAb_Hfnyf1KxF8HStyKjGF6Ci4vHKIWEk2qKm82BQ";

const METHOD: &str = "workloads";
const UNKNOWN: Reply = Err(Error::UnknownToken);
const DC2: [u64; 4] = [11, 12, 13, 14];

fn method(locality: &str, ttl: Duration) -> AuthChange {
    let mut method = AuthMethod::default();
    (method.name, method.kind) = (METHOD.to_owned(), "jwt".to_owned());
    (method.token_locality, method.max_token_ttl) = (locality.to_owned(), ttl);
    method.config = format!(
        r#"{{"JWTValidationPubKeys": ["-----BEGIN PUBLIC KEY-----\n{KEY}\n-----END PUBLIC KEY-----"],
            "JWTSupportedAlgs": ["EdDSA"], "ClaimMappings": {{"sub": "name"}}}}"#
    );
    AuthChange::SetMethod(method)
}

/// Creates the auth method through agent `at`. Logins get the policy `app` and the identity of the service `web`.
fn add_method(cluster: &mut Cluster, at: u64, locality: &str, ttl: Duration) {
    cluster.ask_as(at, ROOT, method(locality, ttl)).unwrap();
    for (kind, name) in [("policy", "app"), ("service", "${value.name}")] {
        let mut rule = BindingRule::default();
        (rule.auth_method, rule.bind_type, rule.bind_name) = (METHOD.to_owned(), kind.to_owned(), name.to_owned());
        cluster.ask_as(at, ROOT, AuthChange::SetRule(rule)).unwrap();
    }
}

fn started(seed: u64, configure: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = joined_datacenters(seed, |config| {
        replicating(config);
        configure(config);
    });
    cluster.create_policy("app");
    let token = cluster.create_token(with_policy("app"));
    cluster.await_copy(&token.id, true);
    cluster
}

fn tokens(reply: Reply) -> Vec<Token> {
    match reply {
        Ok(Response::AclRecords(read)) => match read.value {
            Records::Tokens(tokens) => tokens,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

fn login(cluster: &mut Cluster, at: u64) -> Token {
    tokens(cluster.ask(at, AuthChange::Login(Login::new(METHOD, JWT)))).remove(0)
}

fn logout(cluster: &mut Cluster, at: u64, token: &Token) -> Reply {
    cluster.ask_as(at, &token.id, AuthChange::Logout(String::new()))
}

fn query(query: Query) -> Request {
    Request::Query { query, read: ReadOptions::default() }
}

/// Sends a request with the root token to `datacenter`, as `?dc=` does.
fn ask_there(cluster: &mut Cluster, at: u64, datacenter: &str, request: Request) -> Reply {
    let call = Call { datacenter: Some(datacenter.to_owned()), token: Some(ROOT.to_owned()), ..Call::new(request) };
    let call = cluster.call_with(at, call);
    cluster.wait_for_reply(call)
}

#[test]
#[ignore = "slow"]
fn login_use_and_logout_work_while_the_primary_is_cut_off() {
    for when_down in [DownPolicy::ExtendCache, DownPolicy::Deny] {
        let mut cluster = started(1, |config| config.acl.when_down = when_down);
        add_method(&mut cluster, 14, "local", Duration::ZERO);
        cluster.cut_off_primary();
        // The short form logs in only through the client agent.
        for at in sweep(vec![14], DC2.to_vec()) {
            let token = login(&mut cluster, at);
            assert_eq!(cluster.use_token(14, &token.id), DONE, "{at}");
            for user in DC2 {
                assert_eq!(cluster.ask_as(user, &token.id, put("k", "1")), DONE, "{at} {user}");
                assert_eq!(tokens(cluster.ask_as(user, &token.id, query(Query::Own(String::new()))))[0], token);
            }
            assert_eq!(logout(&mut cluster, at, &token), DONE);
            assert!(cluster.ask_as(at, &token.id, put("k", "2")).is_err());
            cluster.run(SECOND * 11);
            for user in DC2 {
                assert!(cluster.use_token(user, &token.id).is_err(), "{at} {user} {when_down:?}");
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn local_token_is_valid_in_its_datacenter_until_it_expires() {
    let mut cluster = started(2, |_| {});
    add_method(&mut cluster, 4, "", SECOND * 60);
    add_method(&mut cluster, 14, "", SECOND * 60);
    let (first, second) = (login(&mut cluster, 4), login(&mut cluster, 14));
    let marker = cluster.create_token(with_policy("app"));
    cluster.await_copy(&marker.id, true);
    assert!(cluster.agent(11).store().token(&first.id).is_none());
    for (token, valid, invalid) in [(&first, 4, 14), (&second, 14, 4)] {
        assert_eq!(cluster.ask_as(valid, &token.id, put("k", "1")), DONE);
        assert_eq!(cluster.ask_as(invalid, &token.id, put("k", "1")), UNKNOWN);
        assert_eq!(cluster.use_token(invalid, &token.id), UNKNOWN);
    }
    cluster.run(SECOND * 60);
    assert_eq!(cluster.ask_as(14, &second.id, put("k", "1")), UNKNOWN);
    cluster.await_copy(&second.id, false);
}

#[test]
fn deleting_a_local_method_keeps_the_tokens_of_the_primary_method() {
    let mut cluster = started(3, |_| {});
    assert!(matches!(cluster.ask_as(14, ROOT, method("global", Duration::ZERO)), Err(Error::Invalid(_))));
    add_method(&mut cluster, 4, "global", Duration::ZERO);
    add_method(&mut cluster, 14, "local", Duration::ZERO);
    let (global, local) = (login(&mut cluster, 4), login(&mut cluster, 14));
    cluster.await_copy(&global.id, true);
    let of_method = || query(Query::MethodTokens { method: METHOD.to_owned(), policy: None, role: None });
    assert_eq!(tokens(cluster.ask_as(14, ROOT, of_method())).len(), 2);
    assert_eq!(tokens(ask_there(&mut cluster, 14, "dc1", of_method())).len(), 1);
    assert_eq!(cluster.ask_as(14, ROOT, AuthChange::DeleteMethod(METHOD.to_owned())), DONE);
    assert_eq!(cluster.ask_as(14, &local.id, put("k", "1")), UNKNOWN);
    assert_eq!(cluster.ask_as(14, &global.id, put("k", "1")), DONE);
    assert_eq!(logout(&mut cluster, 14, &global), DONE);
    assert_eq!(cluster.ask_as(4, &global.id, put("k", "1")), UNKNOWN);
}

#[test]
#[ignore = "slow"]
fn requests_find_a_local_token_wherever_it_is_stored() {
    let mut cluster = started(4, |_| {});
    let spec = || TokenSpec { local_to: Some("dc2".to_owned()), ..with_policy("app") };
    let create = || Request::Change(Box::new(Change::CreateToken(spec())));
    let delete = |token: &Token| Request::Change(Box::new(Change::DeleteToken(token.accessor())));
    for at in [2, 4, 11, 12, 13, 14] {
        // Earlier releases stored every local token in the primary datacenter.
        let (earlier, own) =
            (cluster.create_token(spec()), tokens(ask_there(&mut cluster, at, "dc2", create())).remove(0));
        assert!(own.is_stored_locally() && !earlier.is_stored_locally());
        for token in [own, earlier] {
            assert_eq!(cluster.ask_as(14, &token.id, put("k", "1")), DONE, "{at}");
            assert_eq!(
                tokens(ask_there(&mut cluster, at, "dc2", query(Query::Token(token.accessor())))),
                std::slice::from_ref(&token)
            );
            assert_eq!(ask_there(&mut cluster, at, "dc2", delete(&token)), DONE, "{at}");
            cluster.await_copy(&token.id, false);
            assert!(tokens(ask_there(&mut cluster, at, "dc2", query(Query::Token(token.accessor())))).is_empty());
        }
    }
}

#[test]
fn secondary_without_replication_refuses_auth_methods() {
    let mut cluster = joined_datacenters(5, |config| {
        replicating(config);
        config.acl.replication_token = None;
    });
    let reply = cluster.ask_as(14, ROOT, method("local", Duration::ZERO));
    assert!(matches!(&reply, Err(Error::Invalid(why)) if why.contains("acl.tokens.replication")), "{reply:?}");
    assert!(reply.unwrap_err().to_string().contains("first replication"));
    let create = Change::CreateToken(TokenSpec { local_to: Some(String::new()), ..TokenSpec::default() });
    assert!(!tokens(cluster.ask_as(14, ROOT, Request::Change(Box::new(create))))[0].is_stored_locally());
}

#[test]
#[ignore = "slow"]
fn service_is_deregistered_immediately_after_its_token_has_logged_out() {
    let mut cluster = started(6, |config| config.acl.agent_token = Some(ROOT.to_owned()));
    add_method(&mut cluster, 14, "local", Duration::ZERO);
    let token = login(&mut cluster, 14);
    let has_service =
        |cluster: &Cluster| cluster.agent(11).store().contents().services.iter().any(|it| it.name == "web");
    let service = ServiceDefinition { name: "web".to_owned(), ..ServiceDefinition::default() };
    cluster.ask_as(14, &token.id, agent::Request::RegisterService(Box::new(service))).unwrap();
    assert!(cluster.run_until(SECOND * 30, has_service));
    cluster.run(SECOND);
    assert_eq!(logout(&mut cluster, 14, &token), DONE);
    cluster.ask_as(14, ROOT, agent::Request::DeregisterService { id: "web".to_owned() }).unwrap();
    assert!(cluster.run_until(SECOND / 2, |cluster| !has_service(cluster)));
}

#[test]
fn agent_refuses_a_token_as_soon_as_it_has_forwarded_the_logout() {
    let mut cluster = started(7, |config| config.acl.ttl = Some(SECOND * 30));
    let register = || {
        let service = ServiceDefinition { name: "web".to_owned(), ..ServiceDefinition::default() };
        agent::Request::RegisterService(Box::new(service))
    };
    for at in [4, 14] {
        add_method(&mut cluster, at, "local", Duration::ZERO);
        let token = login(&mut cluster, at);
        cluster.ask_as(at, &token.id, register()).unwrap();
        assert_eq!(logout(&mut cluster, at, &token), DONE);
        assert_eq!(cluster.ask_as(at, &token.id, register()), UNKNOWN, "{at}");
    }
}

#[test]
fn update_keeps_the_rules_of_a_template() {
    let mut cluster = started(8, |_| {});
    add_method(&mut cluster, 4, "local", Duration::ZERO);
    let mut rule = BindingRule::default();
    (rule.auth_method, rule.bind_type, rule.bind_name) =
        (METHOD.to_owned(), "templated-policy".to_owned(), "builtin/dns".to_owned());
    cluster.ask_as(4, ROOT, AuthChange::SetRule(rule)).unwrap();
    let token = login(&mut cluster, 4);
    let spec = TokenSpec { accessor: token.accessor(), local_to: Some("dc1".to_owned()), ..TokenSpec::default() };
    let updated = tokens(cluster.ask_as(4, ROOT, Request::Change(Box::new(Change::UpdateToken(spec))))).remove(0);
    assert!(updated.rules.contains("query_prefix") && updated.syntax == token.syntax, "{updated:?}");
}

#[test]
fn global_token_is_deleted_although_the_target_datacenter_is_unreachable() {
    let mut cluster = started(9, |_| {});
    let token = cluster.create_token(with_policy("app"));
    cluster.await_copy(&token.id, true);
    cluster.cut_off_primary();
    let delete = Request::Change(Box::new(Change::DeleteToken(token.accessor())));
    assert_eq!(ask_there(&mut cluster, 4, "dc2", delete), DONE);
}

/// Makes `dc2` replicate with a new token that has only the necessary permission. Returns the token and its policy.
fn replicate_with_narrow_token(cluster: &mut Cluster) -> (Token, Policy) {
    let rules = RuleSet::new(r#"acl = "write""#.to_owned(), Vec::new());
    let policy = Policy { rules, ..cluster.create_policy("replication") };
    cluster.change_acl(Change::SetPolicy(policy.clone()));
    let token = cluster.create_token(with_policy("replication"));
    cluster.set_replication_token(&token.id);
    (token, policy)
}

#[test]
#[ignore = "slow"]
fn revocation_takes_effect_within_the_ttl_although_replication_has_stopped() {
    for way in 0..sweep(1, 3) {
        let mut cluster = started(10 + way, |_| {});
        let (replicator, permission) = replicate_with_narrow_token(&mut cluster);
        let policy = cluster.create_policy("revoked");
        let role = Role { name: "role".to_owned(), grants: with_policy("revoked").grants, ..Role::default() };
        cluster.change_acl(Change::SetRole(role));
        let global = cluster.create_token(with_policy("revoked"));
        cluster.await_copy(&global.id, true);
        let roles = vec![Link { name: "role".to_owned(), ..Link::default() }];
        let with_role = TokenSpec { grants: Grants { roles, ..Grants::default() }, ..TokenSpec::default() };
        let specs = [with_policy("revoked"), with_role, with_policy("app"), with_policy("global-management")];
        let [direct, indirect, unchanged, manager] = specs.map(|spec| {
            let create = Change::CreateToken(TokenSpec { local_to: Some(String::new()), ..spec });
            tokens(cluster.ask_as(14, ROOT, Request::Change(Box::new(create)))).remove(0)
        });
        cluster.run(SECOND * 2);
        let uses: Vec<_> = [&global, &direct, &indirect].iter().flat_map(|it| DC2.map(|at| (at, &it.id))).collect();
        let mut streams = Vec::new();
        for &(at, secret) in &uses {
            assert_eq!(cluster.use_token(at, secret), DONE);
            let hold = Call { token: Some(secret.clone()), ..Call::new(Request::Hold(Permission::ReadAgent)) };
            streams.push(cluster.call_with(at, hold));
        }

        match way {
            0 => cluster.set_replication_token(""),
            1 => drop(cluster.change_acl(Change::DeleteToken(replicator.accessor()))),
            _ => drop(cluster.change_acl(Change::DeletePolicy(permission.id))),
        }
        cluster.change_acl(Change::DeletePolicy(policy.id));
        cluster.run(SECOND * 10);
        for &(at, secret) in &uses {
            for reply in [cluster.use_token(at, secret), cluster.ask_as(at, secret, put("k", "1"))] {
                assert!(matches!(reply, Err(Error::Lacks { .. })), "{way} {at}: {reply:?}");
            }
        }
        assert!(streams.into_iter().all(|call| cluster.wait_for_reply(call).is_err()));
        assert_eq!(cluster.ask_as(14, &manager.id, put("k", "1")), DONE);
        let status = format!("{:?}", cluster.ask(14, Request::Replication));
        assert!(status.contains("acl.tokens.replication") && status.contains("are refused"), "{status}");

        cluster.set_replication_token(ROOT);
        cluster.run(SECOND * 5);
        for at in DC2 {
            assert_eq!(cluster.use_token(at, &unchanged.id), DONE);
            assert!(cluster.use_token(at, &direct.id).is_err());
        }
    }
}

#[test]
#[ignore = "slow"]
fn records_that_are_not_replicated_do_not_make_the_replica_stale() {
    let mut cluster = started(13, |_| {});
    replicate_with_narrow_token(&mut cluster);
    add_method(&mut cluster, 14, "local", Duration::ZERO);
    add_method(&mut cluster, 4, "local", Duration::ZERO);
    let token = login(&mut cluster, 14);
    for _ in 0..15 {
        login(&mut cluster, 4);
        cluster.run(SECOND);
        assert_eq!(cluster.ask_as(14, &token.id, put("k", "1")), DONE);
    }
}

#[test]
#[ignore = "slow"]
fn stale_replica_stays_refused_after_a_restart_without_the_primary() {
    let mut cluster = started(14, |_| {});
    add_method(&mut cluster, 14, "local", Duration::ZERO);
    let token = login(&mut cluster, 14);
    cluster.set_replication_token("wrong");
    cluster.create_policy("missed");
    cluster.run(SECOND * 10);
    cluster.cut_off_primary();
    for server in 11..=13 {
        cluster.restart(server);
    }
    cluster.run(SECOND * 10);
    let reply = cluster.ask_as(11, &token.id, put("k", "1"));
    assert!(matches!(reply, Err(Error::Lacks { .. })), "{reply:?}");
}
