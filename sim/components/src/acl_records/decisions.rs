//! Gives a token several overlapping policies, and compares every kind of access decision with a model.

use lictor_core::acl::Access::{Deny, List, Read, Write};
use lictor_core::acl::{self, Authority, Enforced, Syntax};
use lictor_core::api::acl::{Change, Policy, Request, RuleSet, TokenSpec};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::rng::Rng;
use lictor_model::acl::{GENERAL, NAMED, Rights, Rule};

use super::{change, compare, new_store};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "acl/combined-policies";
const NAMES: [&str; 5] = ["", "a", "ab", "ac", "b"];

fn check(model: &Rights, caller: Authority) -> CheckOutcome {
    let caller = caller.enforcing(model.enforced);
    let general = [caller.acl_access(), caller.exec_access(), caller.keyring_access(), caller.operator_access()];
    compare(RULE, model, &general, &GENERAL.map(|kind| model.level(kind, "")))?;
    for name in ["a", "ab", "Ab", "abc", "ad", "b", "Consul"] {
        check_name(model, &caller, name)?;
        check_name(model, &caller, &format!("_lictor-run:{name}"))?;
        for end in ["", "/", "/1/job", "/1/n/exit"] {
            check_name(model, &caller, &format!("_rexec/named/{name}{end}"))?;
        }
    }
    Ok(())
}

/// Compares the decisions for every resource called `name`.
fn check_name(model: &Rights, caller: &Authority, name: &str) -> CheckOutcome {
    let key = name.as_bytes();
    for (resource, level, found) in [
        ("key", Read, caller.may_read_key(key)),
        ("key", List, caller.may_list_keys(key)),
        ("key", Write, caller.may_write_key(key)),
        ("service", Read, caller.may_read_service(name)),
        ("service", Write, caller.may_write_service(name)),
        ("node", Read, caller.may_read_node(name)),
        ("node", Write, caller.may_write_node(name)),
        ("session", Read, caller.may_read_sessions(name)),
        ("session", Write, caller.may_write_sessions(name)),
        ("event", Read, caller.may_read_event(name)),
        ("event", Write, caller.may_write_event(name)),
        ("query", Read, caller.may_read_query(name)),
        ("query", Write, caller.may_write_query(name)),
        ("agent", Read, caller.agent_access(name) >= Read),
        ("command", Write, caller.may_run_command(key)),
    ] {
        same!(RULE, found, model.allows(resource, name, level), "{resource}:{level} for {name:?} with {model:?}");
    }
    same!(
        RULE,
        caller.may_write_keys_below(key),
        model.allows_all("key", name, Write),
        "deleting {name:?} with {model:?}"
    );
    same!(
        RULE,
        caller.may_set_agent_tokens(name),
        model.level("agent", name) == Write,
        "setting tokens with {model:?}"
    );
    Ok(())
}

/// Draws the rules of one policy. No two rules have the same target.
fn draw_rules(rng: &mut Rng) -> Vec<Rule> {
    let mut rules: Vec<Rule> = Vec::new();
    for kind in NAMED.into_iter().chain(["key", "key", "command"]).chain(GENERAL) {
        for _ in 0..rng.below(3) {
            let name = if GENERAL.contains(&kind) { "" } else { *rng.pick(&NAMES) };
            let is_prefix = NAMED.contains(&kind) && !rng.one_in(3);
            let level = *rng.pick(&[Deny, Read, if kind == "key" { List } else { Read }, Write, Write]);
            rules.retain(|rule| (rule.resource, &*rule.name, rule.is_prefix) != (kind, name, is_prefix));
            rules.push(Rule::new(kind, name, level).for_prefix(is_prefix));
        }
    }
    rules
}

/// Checks one token, both as the store evaluates it and in the legacy form that older agents receive.
pub(super) fn combined_policies(rng: &mut Rng) -> CheckOutcome {
    let enforced = Enforced { version_8: rng.one_in(2), key_list: rng.one_in(2) };
    let mut model = Rights::new(Vec::new(), *rng.pick(&[Deny, Write])).enforcing(enforced);
    let (mut store, mut remote_rules) = (new_store(), Vec::new());
    let mut token = TokenSpec { secret: "t".to_owned(), ..TokenSpec::default() };
    for number in 0..rng.between(1, 3) {
        let rules = draw_rules(rng);
        let text: String = rules.iter().map(Rule::to_string).collect();
        let is_remote = rng.one_in(4);
        let id = rng.uuid();
        let keys = acl::Policy::parse_later(&text).unwrap_or_default().keys;
        let count = rules.iter().filter(|rule| rule.resource == "key").count();
        compare(RULE, &text, &(keys.len(), keys.is_empty()), &(count, count == 0))?;
        let destination = if is_remote { &mut remote_rules } else { &mut model.rules };
        destination.extend(rules);
        let datacenters = is_remote.then(|| "dc2".to_owned()).into_iter().collect();
        let rules = RuleSet { syntax: Syntax::for_policy(&text), text, datacenters };
        change(&mut store, id, Change::SetPolicy(Policy { name: format!("p{number}"), rules, ..Policy::default() }))?;
        token.grants.policies.push(id.into());
    }
    change(&mut store, rng.uuid(), Change::CreateToken(token))?;
    let allows = model.default == Write;
    check(&model, store.authority(Some("t"), allows).map_err(|why| violation!(RULE, "a new token fails: {why}"))?)?;

    // Legacy rules cannot name a datacenter, so any restriction in another datacenter becomes a denial.
    for mut rule in remote_rules.into_iter().filter(|rule| rule.level != Write) {
        rule.level = Deny;
        model.rules.push(rule);
    }
    model.rules.retain(|rule| !["acl", "command"].contains(&rule.resource));
    let text = match store.read(&Request::Info { id: "t".to_owned(), read: ReadOptions::default() }).map(|it| it.reply)
    {
        Some(Ok(Response::Tokens(read))) if read.value.len() == 1 => read.value[0].rules.clone(),
        other => return Err(violation!(RULE, "reading a new token returned {other:?}")),
    };
    let legacy = acl::Policy::check_words(&text).and_then(|()| acl::Policy::parse(&text));
    let legacy = legacy.map_err(|why| violation!(RULE, "the legacy rules {text:?} are invalid: {why}"))?;
    check(&model, Authority::limited(legacy.into(), allows))
}
