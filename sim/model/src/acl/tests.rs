//! Examples from the ACL, login and datacenter guides.

use std::sync::Arc;

use lictor_core::acl::Access::{Deny, List, Read, Write};
use lictor_core::acl::Enforced;
use lictor_core::api::acl::{
    AuthMethod, BindingRule, Change, Grants, Page, Policy, RecordKey, Role, RuleSet, ServiceIdentity, Syntax, TokenSpec,
};
use lictor_core::api::{Error, Reply};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::Contents;
use lictor_core::store::acl::{AuthCommand, Command, Stamp, VerifiedLogin};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::{Claims, Rights, Rule, Tables};

/// Returns the ID of the record that is created at `index`.
fn id(index: u64) -> Uuid {
    Uuid::from_u64_pair(1, index)
}

fn stamp(index: u64) -> Stamp {
    Stamp { id: id(index), secret: Uuid::from_u64_pair(2, index), ..Stamp::default() }
}

fn change(tables: &mut Tables, index: u64, change: Change) -> Reply {
    tables.apply(Index(index), Command::Change { change: Box::new(change), stamp: stamp(index) })
}

fn auth(tables: &mut Tables, index: u64, command: AuthCommand) -> Reply {
    tables.apply(Index(index), Command::Auth { command: Box::new(command), stamp: stamp(index) })
}

fn spec(secret: &str) -> TokenSpec {
    TokenSpec { secret: secret.to_owned(), ..TokenSpec::default() }
}

fn with_tokens(secrets: &[&str]) -> Tables {
    let mut tables = Tables::of(&Contents::default(), Protocol::V10);
    for (index, secret) in (2..).zip(secrets) {
        change(&mut tables, index, Change::CreateToken(spec(secret))).unwrap();
    }
    tables
}

fn secrets(tables: &Tables) -> Vec<&str> {
    tables.tokens.keys().map(String::as_str).collect()
}

fn parsed(rules: &[Rule], syntax: Syntax) -> Rights {
    Rights::new(Rule::parse(&rules.iter().map(Rule::to_string).collect::<String>(), syntax).unwrap(), Deny)
}

#[test]
fn exact_name_beats_the_longest_prefix() {
    let rules =
        [Rule::new("key_prefix", "a/", Write), Rule::new("key_prefix", "a/s/", Deny), Rule::new("key", "a/s/n", Read)];
    let rights = parsed(&rules, Syntax::POLICY);
    let levels = ["a/x", "a/s/x", "a/s/n", "a/s/nn", "A/x"].map(|key| rights.level("key", key));
    assert_eq!(levels, [Write, Deny, Read, Deny, Deny]);
    assert!(rights.allows_all("key", "a/x", Write));
    assert!(!rights.allows_all("key", "a/", Write));
    assert!(!rights.allows_all("key", "a/s/n", Read));
}

#[test]
fn syntax_decides_between_repeated_rules() {
    let rules =
        [("node", "n"), ("operator", "")].map(|(it, name)| [Deny, Read].map(|level| Rule::new(it, name, level)));
    let levels = |syntax| {
        let rights = parsed(rules.as_flattened(), syntax);
        [rights.level("node", "N"), rights.level("node", "n1"), rights.level("operator", "")]
    };
    assert_eq!(levels(Syntax::TOKEN), [Read, Read, Read]);
    assert_eq!(levels(Syntax::POLICY), [Deny, Deny, Deny]);
    assert_eq!(levels(Syntax::POLICY_LAST_WINS), [Deny, Deny, Read]);
}

#[test]
fn default_policy_and_inline_rules_grant_neither_acls_nor_commands() {
    let rights = Rights::new(Rule::parse("acl = \"write\"", Syntax::TOKEN).unwrap(), Write);
    assert!(!rights.allows("acl", "", Read));
    assert!(!rights.allows("key", "_rexec/named/restart/1/job", Write));
    assert!(rights.allows("key", "_rexec/named/restart/1/n1/exit", Write));
}

#[test]
fn legacy_settings_leave_nodes_and_listings_open() {
    let rights = Rights::new(Vec::new(), Deny).enforcing(Enforced::default());
    assert!(rights.allows("node", "n", Write) && rights.allows("key", "a", List));
    assert!(!rights.allows("key", "a", Read));
}

#[test]
fn role_grants_its_policies_in_their_datacenters_until_it_is_deleted() {
    let mut tables = with_tokens(&[]);
    let rules = RuleSet::new(Rule::new("key", "a", Write).to_string(), vec!["dc2".to_owned()]);
    change(&mut tables, 2, Change::SetPolicy(Policy { name: "p".to_owned(), rules, ..Policy::default() })).unwrap();
    let grants = Grants { policies: vec![id(2).into()], ..Grants::default() };
    change(&mut tables, 3, Change::SetRole(Role { name: "r".to_owned(), grants, ..Role::default() })).unwrap();
    let grants = Grants { roles: vec![id(3).into()], ..Grants::default() };
    change(&mut tables, 4, Change::CreateToken(TokenSpec { grants, ..spec("t") })).unwrap();
    let levels = |tables: &Tables| ["dc1", "dc2"].map(|dc| tables.rights("t", dc, Deny).unwrap().level("key", "a"));
    assert_eq!(levels(&tables), [Deny, Write]);
    change(&mut tables, 5, Change::DeleteRole(id(3))).unwrap();
    assert_eq!(levels(&tables), [Deny, Deny]);
}

#[test]
fn local_token_is_unknown_elsewhere_and_expires_on_time() {
    let mut tables = with_tokens(&[]);
    let token = TokenSpec { local_to: Some("dc2".to_owned()), ttl: Some(Duration::from_secs(2)), ..spec("t") };
    change(&mut tables, 2, Change::CreateToken(token)).unwrap();
    assert_eq!(["dc1", "dc2"].map(|dc| tables.rights("t", dc, Deny).is_some()), [false, true]);
    for (second, left) in [(1, 1), (2, 0)] {
        tables.apply(Index(2 + second), Command::Expire { until: Duration::from_secs(second) }).unwrap();
        assert_eq!(tables.tokens.len(), left);
    }
}

#[test]
fn restore_brings_tokens_back_but_allows_no_second_bootstrap() {
    let mut tables = with_tokens(&["new"]);
    tables.restore(Index(5), &with_tokens(&["old"]));
    assert_eq!(secrets(&tables), ["old"]);
    tables.restore(Index(6), &Tables::default());
    let reply = change(&mut tables, 7, Change::Bootstrap { secret: String::new() });
    assert_eq!(reply, Err(Error::Bootstrapped { reset_index: Index(2) }));
}

#[test]
fn replication_keeps_local_tokens_and_a_restore_keeps_the_replica() {
    let primary = with_tokens(&["global"]);
    let mut replica = with_tokens(&["stale"]);
    auth(&mut replica, 3, AuthCommand::CreateLocalToken(spec("local"))).unwrap();
    let mut page = Page::default();
    page.to.tokens = Index(2);
    page.scanned_after = Some(RecordKey::Policy(Uuid::nil()));
    page.tokens.push(Arc::clone(&primary.tokens["global"]));
    replica.apply(Index(4), Command::Replicate(Box::new(page.clone()))).unwrap();
    // The second page does not start at the replica's cursor.
    page.tokens.clear();
    replica.apply(Index(5), Command::Replicate(Box::new(page))).unwrap();
    assert_eq!(secrets(&replica), ["global", "local"]);
    assert_eq!(secrets(&replica.without_replica()), ["local"]);
    assert!(replica.is_copy_of(&primary));
    replica.restore(Index(6), &with_tokens(&["stale"]));
    assert_eq!(secrets(&replica), ["global"]);
}

#[test]
fn deleting_a_method_deletes_its_rules_and_tokens_and_fails_pending_logins() {
    let mut tables = with_tokens(&[]);
    let mut method = AuthMethod::default();
    method.name = "ci".to_owned();
    auth(&mut tables, 2, AuthCommand::SetMethod(method.clone())).unwrap();
    let mut rule = BindingRule::default();
    rule.auth_method = "ci".to_owned();
    rule.selector = "\"project\" in value".to_owned();
    rule.bind_type = "service".to_owned();
    rule.bind_name = "${value.project}".to_owned();
    auth(&mut tables, 3, AuthCommand::SetRule(rule)).unwrap();
    let mut claims = Claims::default();
    assert!(tables.bound_services("ci", &claims).is_empty());
    claims.values.insert("project", "Web");
    assert_eq!(tables.bound_services("ci", &claims), ["web".to_owned()].into());

    let mut login = VerifiedLogin::default();
    login.method_created = Index(2);
    login.token.auth_method = "ci".to_owned();
    login.token.grants.services.push(ServiceIdentity { name: "web".to_owned(), datacenters: Vec::new() });
    auth(&mut tables, 4, AuthCommand::Login(login.clone())).unwrap();
    assert_eq!(tables.tokens.len(), 1);
    auth(&mut tables, 5, AuthCommand::DeleteMethod("ci".to_owned())).unwrap();
    assert!(tables.tokens.is_empty() && tables.bindings.is_empty());
    auth(&mut tables, 6, AuthCommand::SetMethod(method)).unwrap();
    assert!(matches!(auth(&mut tables, 7, AuthCommand::Login(login)), Err(Error::LoginDenied(_))));
}
