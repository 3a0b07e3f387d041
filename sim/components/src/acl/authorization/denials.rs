//! Checks the permissions for named commands, key history, catalog IDs and the agent recovery token.

use std::sync::Arc;

use lictor_core::api::acl::{self, Permission};
use lictor_core::api::catalog::Service;
use lictor_core::api::event::{self, Event};
use lictor_core::api::history::{self, Answer, Page, Scope, Settings};
use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Record, Verb};
use lictor_core::api::{Error, ReadOptions, Request, Response, agent, kv};
use lictor_core::rng::Rng;

use super::{RECOVERY_TOKEN, create_token, put, register, rule};
use crate::harness::cluster::Cluster;
use crate::harness::requests::{op, with_token};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "acl/exact-decision";
const LEVELS: [&str; 3] = ["deny", "read", "write"];

/// Sends a request that must succeed if `missing` is `None`. Otherwise the denial must contain the text `missing`.
fn expect(cluster: &mut Cluster, secret: &str, request: Request, missing: Option<&str>) -> CheckOutcome {
    let call = with_token(secret, request);
    let reply = cluster.call(0, call.clone())?;
    let is_expected = match (&reply, missing) {
        (Err(Error::Lacks { rule, .. }), Some(text)) => rule.contains(text),
        (reply, missing) => reply.is_ok() && missing.is_none(),
    };
    require!(is_expected, RULE, "{:?} returned {reply:?}, but the missing rule is {missing:?}", call.request);
    Ok(())
}

fn named_commands(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    let level = *rng.pick(&["read", "write"]);
    let secret = create_token(cluster, rng, &rule("command", "a", level))?.secret;
    let (command_rule, session_rule) = (rule("command", "a", "write"), rule("session", "n1", "write"));
    let missing = (level != "write").then_some(command_rule.as_str());
    let fire = |name: &str| event::Request::Fire(Event { name: name.to_owned(), ..Event::default() }).into();
    expect(cluster, &secret, put("_rexec/named/a/1/job"), missing)?;
    expect(cluster, &secret, fire("_lictor-run:a"), missing)?;
    expect(cluster, &secret, fire("a"), Some(&rule("event", "a", "write")))?;
    for (seconds, behavior) in [(15, "delete"), (16, "delete"), (15, "release"), (0, "delete")] {
        let create = session::Request::Create(NewSession {
            name: "Remote Exec command a".to_owned(),
            node: Some("n1".to_owned()),
            checks: Some(Vec::new()),
            behavior: behavior.to_owned(),
            ttl: Ttl { text: format!("{seconds}s"), nanos: seconds * 1_000_000_000 },
            ..NewSession::default()
        });
        // A `command` rule covers only sessions that clean up after themselves.
        let is_covered = seconds == 15 && behavior == "delete";
        expect(cluster, &secret, create.clone().into(), if is_covered { missing } else { Some(&session_rule) })?;
        if is_covered && let Response::SessionCreated(id) = cluster.must(0, create)? {
            job_locks(cluster, rng, &id.to_string())?;
            let destroy = session::Request::Destroy { id: id.to_string() };
            expect(cluster, &secret, destroy.into(), missing.map(|_| "session's node"))?;
        }
    }
    Ok(())
}

/// Checks that the session of the command `a` locks other keys than the command's only under a `session` rule.
fn job_locks(cluster: &mut Cluster, rng: &mut Rng, session: &str) -> CheckOutcome {
    let level = *rng.pick(&LEVELS);
    let rules = format!("{} {}", rule("key_prefix", "", "write"), rule("session_prefix", "", level));
    let secret = create_token(cluster, rng, &rules)?.secret;
    for (key, is_own) in [("_rexec/named/a/1/n1/ack", true), ("_rexec/named/b/1/n1/ack", false), ("job-lock", false)] {
        let missing = (!is_own && level != "write").then_some("session's node");
        let mode = kv::PutMode::Acquire(session.to_owned());
        expect(
            cluster,
            &secret,
            kv::Request::Put { key: key.into(), value: "".into(), flags: 0, mode }.into(),
            missing,
        )?;
        let ops = vec![KvOp { session: session.to_owned(), ..op(Verb::Lock, key, 0) }.into()];
        let reply = cluster.call(0, with_token(&secret, txn::Request { ops, read: ReadOptions::default() }))?;
        let is_locked = matches!(reply, Ok(Response::Txn(outcome)) if outcome.faults.is_empty());
        same!(RULE, is_locked, missing.is_none(), "whether a transaction locks {key} under {rules}");
    }
    Ok(())
}

fn read_history(cluster: &mut Cluster, secret: &str, request: history::Request) -> Result<Answer, String> {
    match cluster.call(0, with_token(secret, request))? {
        Ok(Response::History(read)) if read.meta.index == cluster.agents[0].store().visible_index() => Ok(read.value),
        other => Err(violation!(RULE, "expected key history at the current index, but got {other:?}")),
    }
}

fn key_history(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    let [keys, operator, acl] = [(); 3].map(|()| *rng.pick(&LEVELS));
    let rules = format!("{} operator = {operator:?} acl = {acl:?}", rule("key_prefix", "h/", keys));
    let secret = create_token(cluster, rng, &rules)?.secret;
    let enable = history::Request::Enable { prefix: "h/".into(), settings: Settings::default() };
    cluster.must(0, enable.clone())?;
    let (to, scope) = (cluster.agents[0].store().visible_index(), Scope::Prefix("h/".into()));
    cluster.must(0, put("h/a"))?;

    let answer = read_history(cluster, &secret, history::Request::Prefixes { read: ReadOptions::default() })?;
    let is_listed = matches!(answer, Answer::Prefixes(all) if !all.is_empty());
    same!(RULE, is_listed, keys != "deny" || operator != "deny", "whether {rules} reveals a history prefix");
    let read =
        history::Request::Versions { scope: scope.clone(), page: Page::new(None, 10), read: ReadOptions::default() };
    let unreadable = rule("key_prefix", "h/", "read");
    if keys == "deny" {
        expect(cluster, &secret, read.into(), Some(&unreadable))?;
    } else {
        let writers: Vec<bool> = match read_history(cluster, &secret, read)? {
            Answer::Versions { versions, .. } => versions.iter().map(|version| version.accessor.is_some()).collect(),
            _ => Vec::new(),
        };
        same!(RULE, writers, [acl != "deny"], "the writers that {rules} reveals");
    }

    let missing = (keys != "write").then_some(if keys == "read" { "key \"h/a\"" } else { &unreadable });
    expect(cluster, &secret, history::Request::Rollback { scope, to, cas: None }.into(), missing)?;
    let missing = if operator == "write" { missing.map(|_| "key_prefix \"h/\"") } else { Some("operator") };
    expect(cluster, &secret, enable.into(), missing)
}

/// Reuses a service ID that belongs to another service, even before the other registration is committed. A denial must
/// name the other service only if the token may read it.
fn service_ids(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    let level = *rng.pick(&LEVELS);
    let rules = rule("service", "web", "write") + &rule("service", "db", level) + &rule("node", "y", "read");
    let secret = create_token(cluster, rng, &rules)?.secret;
    let service = Service { node: "y".to_owned(), id: "s".to_owned(), name: "web".to_owned(), ..Service::default() };
    let ops = vec![CatalogOp { verb: CatalogVerb::Set, record: Record::Service(Arc::new(service)) }.into()];
    for request in [register("y", Some("web")), txn::Request { ops, read: ReadOptions::default() }.into()] {
        cluster.must(0, register("y", Some("web")))?;
        cluster.is_holding = true;
        cluster.send(0, with_token("root", register("y", Some("db"))));
        let id = cluster.send(0, with_token(&secret, request));
        cluster.release();
        let reply = cluster.wait(id)?.1;
        let owner = cluster.agents[0].store().service("y", "s").map(|service| service.name.as_str());
        same!(RULE, owner, Some(if level == "write" { "web" } else { "db" }), "the owner of an ID after {reply:?}");
    }
    let missing = (level != "write").then_some(if level == "read" { "service \"db\"" } else { "owns an ID" });
    expect(cluster, &secret, register("y", Some("web")), missing)
}

/// Checks that only the exact secret is accepted as the agent recovery token.
fn recovery_token(cluster: &mut Cluster) -> CheckOutcome {
    expect(cluster, RECOVERY_TOKEN, acl::Request::Permit(Permission::WriteAgent).into(), None)?;
    for secret in [RECOVERY_TOKEN, "recover", "recovery2", "recoverx", "ercovery"] {
        let reply = cluster.call(0, with_token(secret, agent::Request::Members { wan: false }))?;
        let sees_members = reply.map(|response| matches!(response, Response::Members(all) if all.len() == 1));
        let expected = if secret == RECOVERY_TOKEN { Ok(true) } else { Err(Error::UnknownToken) };
        same!(RULE, sees_members, expected, "whether the token {secret} lists the members");
    }
    Ok(())
}

pub(super) fn run(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    named_commands(cluster, rng)?;
    key_history(cluster, rng)?;
    service_ids(cluster, rng)?;
    recovery_token(cluster)
}
