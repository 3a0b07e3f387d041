//! Tests the details of authorization: the rule that a denial names, the index of a filtered read, and the choice
//! between a cached token and its replicated copy.

mod denials;
mod indexes;
mod long_reads;
mod replica;
mod unknown_rules;

use lictor_core::api::acl::{self, Change, Grants, Link, Policy, Records, RuleSet, Syntax, TokenSpec};
use lictor_core::api::catalog::{self, Check, Node, Registration, Service};
use lictor_core::api::{Read, Request, Response, kv};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::rng::Rng;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape};

const RECOVERY_TOKEN: &str = "recovery";

fn configure(config: &mut Config) {
    let acl = &mut config.acl;
    (acl.datacenter, acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
    (acl.by_default, acl.enforced.version_8, acl.refuses_openly) = (DefaultPolicy::Deny, true, true);
    acl.agent_master_token = Some(RECOVERY_TOKEN.to_owned());
}

fn change(cluster: &mut Cluster, change: Change) -> Result<Response, String> {
    cluster.must(0, acl::Request::Change(Box::new(change)))
}

/// Creates a policy with a random name.
fn create_policy(cluster: &mut Cluster, rng: &mut Rng, text: &str) -> Result<Policy, String> {
    let rules = RuleSet { text: text.to_owned(), syntax: Syntax::for_policy(text), datacenters: Vec::new() };
    match change(cluster, Change::SetPolicy(Policy { name: rng.uuid().to_string(), rules, ..Policy::default() }))? {
        Response::AclRecords(Read { value: Records::Policies(all), .. }) if all.len() == 1 => {
            Ok(Policy::clone(&all[0]))
        }
        other => Err(violation!("limits/accepted", "creating a policy returned {other:?}")),
    }
}

/// Creates a token whose only policy has these rules.
fn create_token(cluster: &mut Cluster, rng: &mut Rng, rules: &str) -> Result<TokenSpec, String> {
    let grants = Grants { policies: vec![Link::from(create_policy(cluster, rng, rules)?.id)], ..Grants::default() };
    let token = TokenSpec { accessor: rng.uuid(), secret: rng.uuid().to_string(), grants, ..TokenSpec::default() };
    change(cluster, Change::CreateToken(token.clone()))?;
    Ok(token)
}

fn rule(kind: &str, name: &str, level: &str) -> String {
    format!("{kind} {name:?} {{ policy = {level:?} }}")
}

fn put(key: &'static str) -> Request {
    kv::Request::Put { key: key.into(), value: "v".into(), flags: 0, mode: kv::PutMode::Set }.into()
}

/// Registers a node. With a `service` name, also registers the service ID `s` and its check `c`.
fn register(node: &str, service: Option<&str>) -> Request {
    let node = Node { name: node.to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    let check =
        Check { id: "c".to_owned(), service_id: "s".to_owned(), status: "warning".to_owned(), ..Check::default() };
    let checks = service.map(|_| check).into_iter().collect();
    let service = service.map(|name| Service { id: "s".to_owned(), name: name.to_owned(), ..Service::default() });
    catalog::Request::Register(Box::new(Registration { node, service, checks })).into()
}

pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, configure)?;
    indexes::run(&mut cluster, rng)?;
    denials::run(&mut cluster, rng)?;
    unknown_rules::run(&mut cluster, rng)?;
    long_reads::run(rng)?;
    (0..3).try_for_each(|_| replica::run(rng))
}
