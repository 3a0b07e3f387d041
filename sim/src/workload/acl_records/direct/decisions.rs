//! Gives a token several overlapping policies, and compares every kind of access decision with a model.

use std::collections::BTreeMap;

use lictor_core::acl::Access::{self, Deny, List, Read, Write};
use lictor_core::acl::{self, Authority, Enforced, Syntax};
use lictor_core::api::acl::{Change, Policy, Request, RuleSet, TokenSpec};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::rng::Rng;

use super::{change, new_store, same};
use crate::check::CheckOutcome;
use crate::kernel::rng::RngExt as _;
use crate::{require, violation};

const RULE: &str = "acl/combined-policies";
const NAMED: [&str; 8] = ["key", "event", "command", "service", "node", "agent", "session", "query"];
const GENERAL: [&str; 4] = ["acl", "exec", "keyring", "operator"];
const NAMES: [&str; 5] = ["", "a", "ab", "ac", "b"];

/// The target of a rule: the resource kind, a name, and whether the name is a prefix.
type Target = (&'static str, &'static str, bool);

#[derive(Debug)]
struct Model {
    rules: Vec<(Target, Access)>,
    default: Access,
    enforced: Enforced,
}

impl Model {
    /// Returns the level of the most specific rule. Among equally specific rules, `deny` wins, then the highest level.
    fn level(&self, kind: &str, name: &str) -> Access {
        let name = if NAMED[..3].contains(&kind) { name.to_owned() } else { name.to_lowercase() };
        let matching = self.rules.iter().filter(|((of, target, is_prefix), _)| {
            *of == kind && (name == *target || *is_prefix && name.starts_with(target))
        });
        let best =
            matching.max_by_key(|((_, target, is_prefix), level)| (target.len(), !is_prefix, *level == Deny, *level));
        match (best, kind) {
            (Some((_, level)), _) => *level,
            (None, "command") if self.level("acl", "") == Write => Write,
            (None, "acl" | "command") => Deny,
            (None, _) => self.default,
        }
    }

    fn check(&self, caller: Authority) -> CheckOutcome {
        let caller = caller.enforcing(self.enforced);
        let general = [caller.acl_access(), caller.exec_access(), caller.keyring_access(), caller.operator_access()];
        same(RULE, self, &general, &GENERAL.map(|kind| self.level(kind, "")))?;
        for name in ["a", "ab", "Ab", "abc", "ad", "b", "Consul"] {
            for (action, found, expected) in
                self.of_name(&caller, name).into_iter().chain(self.of_command(&caller, name))
            {
                require!(found == expected, RULE, [], "the decision to {action} {name:?} is {found} with {self:?}");
            }
        }
        Ok(())
    }

    /// Returns the actions on resources called `name`, each with the actual and the expected decision.
    fn of_name(&self, caller: &Authority, name: &str) -> Vec<(&'static str, bool, bool)> {
        let has = |kind: &str, level: Access| {
            let is_exempt = matches!((kind, name), ("node" | "agent" | "session", _) | ("service", "Consul"));
            is_exempt && !self.enforced.version_8 || self.level(kind, name) >= level
        };
        // These suffixes reach every rule under the name, both as an exact match and as a prefix.
        let writes_tree =
            ["", "z", "b", "bz", "c", "cz"].iter().all(|end| self.level("key", &format!("{name}{end}")) == Write);
        let key = name.as_bytes();
        vec![
            ("read the key", caller.may_read_key(key), has("key", Read)),
            ("write the key", caller.may_write_key(key), has("key", Write)),
            ("list the prefix", caller.may_list_keys(key), !self.enforced.key_list || has("key", List)),
            ("delete the prefix", caller.may_write_keys_below(key), writes_tree),
            ("read the service", caller.may_read_service(name), has("service", Read)),
            ("write the service", caller.may_write_service(name), has("service", Write)),
            ("read the node", caller.may_read_node(name), has("node", Read)),
            ("write the node", caller.may_write_node(name), has("node", Write)),
            ("read the sessions of", caller.may_read_sessions(name), has("session", Read)),
            ("write the sessions of", caller.may_write_sessions(name), has("session", Write)),
            ("read the event", caller.may_read_event(name), has("event", Read)),
            ("fire the event", caller.may_write_event(name), has("event", Write)),
            ("read the query", caller.may_read_query(name), has("query", Read)),
            ("write the query", caller.may_write_query(name), has("query", Write)),
            ("read the agent", caller.agent_access(name) >= Read, has("agent", Read)),
            ("set the tokens of", caller.may_set_agent_tokens(name), self.level("agent", name) == Write),
        ]
    }

    /// Returns the actions on the named command `name`, each with the actual and the expected decision.
    fn of_command(&self, caller: &Authority, name: &str) -> Vec<(&'static str, bool, bool)> {
        let key = |end: &str| format!("_rexec/named/{name}{end}").into_bytes();
        let (command, keys) = (self.level("command", name), self.level("key", "_rexec"));
        let lists = !self.enforced.key_list || keys >= List || command >= Read;
        vec![
            ("run", caller.may_run_command(name.as_bytes()), command == Write),
            ("announce", caller.may_write_event(&format!("_lictor-run:{name}")), command == Write),
            ("write a job of", caller.may_write_key(&key("/1/job")), command == Write),
            ("read a job of", caller.may_read_key(&key("/1/job")), command.max(keys) >= Read),
            ("write a result of", caller.may_write_key(&key("/1/n/exit")), command.max(keys) == Write),
            ("list the jobs of", caller.may_list_keys(&key("/")), lists),
            ("delete the jobs of", caller.may_write_keys_below(&key("/")), command.max(keys) == Write),
            ("delete the jobs of all commands that start with", caller.may_write_keys_below(&key("")), keys == Write),
        ]
    }
}

/// Draws the rules of one policy, and returns them with their text.
fn draw_rules(rng: &mut Rng) -> (BTreeMap<Target, Access>, String) {
    let mut rules = BTreeMap::new();
    for kind in NAMED.into_iter().chain(["key", "key", "command"]).chain(GENERAL) {
        for _ in 0..rng.below(3) {
            let target =
                if GENERAL.contains(&kind) { (kind, "", false) } else { (kind, *rng.pick(&NAMES), !rng.one_in(3)) };
            rules.insert(target, *rng.pick(&[Deny, Read, if kind == "key" { List } else { Read }, Write, Write]));
        }
    }
    let line = |((kind, name, is_prefix), level): (&Target, &Access)| {
        if GENERAL.contains(kind) {
            return format!("{kind} = \"{level}\"\n");
        }
        format!("{kind}{} {name:?} {{ policy = \"{level}\" }}\n", if *is_prefix { "_prefix" } else { "" })
    };
    let text = rules.iter().map(line).collect();
    (rules, text)
}

/// Checks one token, both as the store evaluates it and in the legacy form that older agents receive.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let enforced = Enforced { version_8: rng.one_in(2), key_list: rng.one_in(2) };
    let mut model = Model { rules: Vec::new(), default: *rng.pick(&[Deny, Write]), enforced };
    let (mut store, mut remote_rules) = (new_store(), Vec::new());
    let mut token = TokenSpec { secret: "t".to_owned(), ..TokenSpec::default() };
    for number in 0..rng.between(1, 3) {
        let ((rules, text), is_remote, id) = (draw_rules(rng), rng.one_in(4), rng.uuid());
        let keys = acl::Policy::parse_later(&text).unwrap_or_default().keys;
        let count = rules.keys().filter(|target| target.0 == "key").count();
        same(RULE, &text, &(keys.len(), keys.is_empty()), &(count, count == 0))?;
        let destination = if is_remote { &mut remote_rules } else { &mut model.rules };
        destination.extend(rules);
        let datacenters = is_remote.then(|| "dc2".to_owned()).into_iter().collect();
        let rules = RuleSet { syntax: Syntax::for_policy(&text), text, datacenters };
        change(&mut store, id, Change::SetPolicy(Policy { name: format!("p{number}"), rules, ..Policy::default() }))?;
        token.grants.policies.push(id.into());
    }
    change(&mut store, rng.uuid(), Change::CreateToken(token))?;
    let allows = model.default == Write;
    model.check(store.authority(Some("t"), allows).map_err(|why| violation!(RULE, [], "a new token fails: {why}"))?)?;

    // Legacy rules cannot name a datacenter, so any restriction in another datacenter becomes a denial.
    model.rules.extend(remote_rules.into_iter().filter(|rule| rule.1 != Write).map(|rule| (rule.0, Deny)));
    model.rules.retain(|(target, _)| !["acl", "command"].contains(&target.0));
    let text = match store.read(&Request::Info { id: "t".to_owned(), read: ReadOptions::default() }).map(|it| it.reply)
    {
        Some(Ok(Response::Tokens(read))) if read.value.len() == 1 => read.value[0].rules.clone(),
        other => return Err(violation!(RULE, [], "reading a new token returned {other:?}")),
    };
    let legacy = acl::Policy::check_words(&text).and_then(|()| acl::Policy::parse(&text));
    let legacy = legacy.map_err(|why| violation!(RULE, [], "the legacy rules {text:?} are invalid: {why}"))?;
    model.check(Authority::limited(legacy.into(), allows))
}
