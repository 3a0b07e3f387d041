//! Generates reads, and computes exactly which rows of the fixture each one must return.

use lictor_core::api::acl::{self, Records};
use lictor_core::api::catalog::{self, Filter, Meta};
use lictor_core::api::filter::Criteria;
use lictor_core::api::kv::{self, PageRequest};
use lictor_core::api::txn::{self, OpResult, Verb};
use lictor_core::api::{ReadMeta, ReadOptions, Request, Response, agent, health, operator, prepared, refined, session};
use lictor_core::case::same_name;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::fixture::{CHECKS, Fixture, KEYS, NODES, QUERIES, SERVICES, check_owner, key_op};
use super::rights::{Level, Rights};
use super::{Expected, MASTER, Probe};
use crate::world::kernel::rng::RngExt as _;

fn rows<T: ToString>(rows: impl IntoIterator<Item = T>) -> Expected {
    let mut rows: Vec<String> = rows.into_iter().map(|row| row.to_string()).collect();
    rows.sort();
    rows.dedup();
    Expected::Rows(rows)
}

/// Returns the fixture's services that match `selects` and that the token may read.
fn instances(rights: &Rights, selects: impl Fn(&str, &str) -> bool) -> impl Iterator<Item = (&str, &str, &str)> {
    let reads = |node, name| rights.reads("node", node) && rights.reads("service", name);
    SERVICES.into_iter().filter(move |(node, _, name)| selects(node, name) && reads(node, name))
}

fn of_catalog(rng: &mut Rng, rights: &Rights) -> Probe {
    let (read, filter) = (ReadOptions::default(), Filter::default());
    let (node, name) = (*rng.pick(&NODES), *rng.pick(&["web", "db"]));
    let named = || rows(instances(rights, |_, of| of == name).map(|(node, id, _)| format!("{node} {id}")));
    let checks = |selects: &dyn Fn(&str, &str) -> bool| {
        let all = CHECKS.into_iter().map(|(node, id, _)| (node, id, check_owner(node, id).unwrap_or_default()));
        let all =
            all.filter(|(node, _, of)| selects(node, of) && rights.reads("node", node) && rights.reads("service", of));
        rows(all.map(|(node, id, _)| format!("{node} {id}")))
    };
    let (name, state) = (name.to_owned(), "any".to_owned());
    match rng.below(10) {
        0 => {
            (catalog::Request::Nodes { filter, read }.into(), rows(NODES.iter().filter(|it| rights.reads("node", it))))
        }
        1 => {
            // A filter on tags needs no more than the unfiltered list. Each instance has its node's name as a tag.
            let tag = rng.one_in(2).then_some(node);
            let found = SERVICES.iter().filter(|it| rights.reads("service", it.2) && tag.is_none_or(|tag| tag == it.0));
            let expected = rows(found.map(|(node, _, name)| format!("{node} {name}")));
            let request = catalog::Request::Services { node_meta: Meta::new(), read };
            let Some(tag) = tag else { return (request.into(), expected) };

            let mut criteria = Criteria::default();
            criteria.expression = format!("{tag:?} in ServiceTags");
            (refined::Request::new(request).with_filter(criteria).into(), expected)
        }
        // Selecting by metadata would reveal the metadata of unreadable nodes.
        2 | 3 => {
            let (key, value) = *rng.pick(&[("rack", node), ("room", "1")]);
            let found = instances(rights, |on, _| key == "room" || on == node);
            let expected = rows(found.map(|(node, _, name)| format!("{node} {name}")));
            if rng.one_in(2) {
                let node_meta = [(key.to_owned(), value.to_owned())].into();
                return (catalog::Request::Services { node_meta, read }.into(), expected);
            }

            let mut criteria = Criteria::default();
            criteria.expression = format!("NodeMeta.{key} == {value:?}");
            let request = refined::Request::new(catalog::Request::Services { node_meta: Meta::new(), read });
            (request.with_filter(criteria).into(), expected)
        }
        4 => (catalog::Request::Service { name, tag: None, filter, read }.into(), named()),
        5 => (health::Request::Service { name, tag: None, passing: false, filter, read }.into(), named()),
        6 => {
            let services = instances(rights, |on, _| on == node).map(|(node, id, _)| format!("{node} {id}"));
            let expected = rows(services.chain(rights.reads("node", node).then(|| node.to_owned())));
            (catalog::Request::Node { name: node.to_owned(), read }.into(), expected)
        }
        7 => (health::Request::Node { name: node.to_owned(), read }.into(), checks(&|on, _| on == node)),
        8 => (health::Request::Checks { service: name.clone(), filter, read }.into(), checks(&|_, of| of == name)),
        _ => (health::Request::State { state, filter, read }.into(), checks(&|_, _| true)),
    }
}

fn of_keys(rng: &mut Rng, rights: &Rights) -> Probe {
    let (read, key, prefix) = (ReadOptions::default(), *rng.pick(&KEYS), *rng.pick(&["p/", "p/b/"]));
    let found = || KEYS.into_iter().filter(|key| key.starts_with(prefix) && rights.reads("key", key));
    let folded = || found().map(|key| if prefix == "p/" && key.starts_with("p/b/") { "p/b/" } else { key });
    let (request, expected) = match rng.below(7) {
        0 | 1 => {
            let expected = if rights.settings.refuses_openly && !rights.reads("key", key) {
                Expected::allowed_if(false, &format!("key {key:?} {{ policy = \"read\" }}"))
            } else {
                rows(rights.reads("key", key).then_some(key))
            };
            let key = key.into();
            let request =
                if rng.one_in(2) { kv::Request::Get { key, read } } else { kv::Request::GetWithTtl { key, read } };
            return (request.into(), expected);
        }
        2 if rights.model.allows("key", prefix, Level::List) => {
            return (txn::Request { ops: vec![key_op(Verb::GetTree, prefix)], read }.into(), rows(found()));
        }
        2 | 3 => (kv::Request::List { prefix: prefix.into(), read }, rows(found())),
        4 => {
            (kv::Request::Page { page: Box::new(PageRequest::entries(prefix.into(), 2)), read }, rows(found().take(2)))
        }
        5 => (kv::Request::Keys { prefix: prefix.into(), separator: "".into(), read }, rows(found())),
        _ => (kv::Request::Keys { prefix: prefix.into(), separator: "/".into(), read }, rows(folded())),
    };
    let denied = Expected::allowed_if(false, &format!("key_prefix {prefix:?} {{ policy = \"list\" }}"));
    (request.into(), if rights.model.allows("key", prefix, Level::List) { expected } else { denied })
}

fn of_queries(rng: &mut Rng, rights: &Rights, fixture: &Fixture) -> Probe {
    let (read, which, agent) = (ReadOptions::default(), rng.below(3) as usize, String::new());
    let (name, id) = (QUERIES[which], fixture.queries[which].clone());
    let sees_secrets = rights.writes("acl", "");
    let reads = |name: &str| sees_secrets || !name.is_empty() && rights.reads("query", name);
    let shown = |which: usize| {
        let token = if sees_secrets { MASTER } else { "<hidden>" };
        format!("{} {}", fixture.queries[which], if QUERIES[which] == "q2" { token } else { "" })
    };
    let one_if = |is_allowed| if is_allowed { rows([shown(which)]) } else { Expected::allowed_if(false, "query:read") };
    match rng.below(5) {
        0 => (prepared::Request::List { read }.into(), rows((0..3).filter(|it| reads(QUERIES[*it])).map(shown))),
        // The ID of an unnamed query is enough to read it.
        1 => (prepared::Request::Get { id, read }.into(), one_if(name.is_empty() || reads(name))),
        // A query with a token is explained with that token.
        2 if name != "q2" => (prepared::Request::Explain { name: id, agent, read }.into(), one_if(reads(name))),
        _ => {
            let tag = *rng.pick(&[None, Some("X1"), Some("x2")]);
            let mut criteria = Criteria::default();
            criteria.tags.extend(tag.map(str::to_owned));
            let is_visible = |node| name == "q2" || rights.reads("node", node) && rights.reads("service", "db");
            let found = SERVICES.into_iter().filter(|it| it.2 == "db" && is_visible(it.0));
            let found = found.filter(|it| tag.is_none_or(|tag| tag.eq_ignore_ascii_case(it.0)));
            let execute = prepared::Request::Execute { name: id, limit: 0, near: None, agent, client: None, read };
            let request = if tag.is_some() {
                refined::Request::new(execute).with_filter(criteria).into()
            } else {
                execute.into()
            };
            (request, rows(found.map(|(node, id, _)| format!("{node} {id}"))))
        }
    }
}

/// Generates a read of the nodes' coordinates.
pub(super) fn coordinates(rng: &mut Rng, rights: &Rights) -> Probe {
    let mut criteria = Criteria::default();
    criteria.node = rng.pick(&[None, Some("X1"), Some("x2")]).map(str::to_owned);
    criteria.selects_nothing = rng.one_in(4);
    let is_selected = |node: &&str| criteria.node.iter().all(|it| same_name(it, node)) && !criteria.selects_nothing;
    let expected = rows(NODES.into_iter().filter(is_selected).filter(|node| rights.reads("node", node)));
    let request = refined::Request::new(lictor_core::api::coordinate::Request::Nodes { read: ReadOptions::default() });
    (request.with_filter(criteria).into(), expected)
}

pub(super) fn draw(rng: &mut Rng, rights: &Rights, fixture: &Fixture) -> Probe {
    let (read, which) = (ReadOptions::default(), rng.below(2) as usize);
    let sessions = |all: &[usize]| {
        rows(all.iter().filter(|it| rights.reads("session", NODES[**it])).map(|it| &fixture.sessions[*it]))
    };
    let (request, expected): Probe = match rng.below(22) {
        0..7 => of_catalog(rng, rights),
        7..11 => of_keys(rng, rights),
        11..16 => of_queries(rng, rights, fixture),
        16 => (session::Request::List { read }.into(), sessions(&[0, 1])),
        17 => (session::Request::Node { node: NODES[which].to_owned(), read }.into(), sessions(&[which])),
        18 => (session::Request::Info { id: fixture.sessions[which].clone(), read }.into(), sessions(&[which])),
        19 => {
            (operator::Request::Usage { read }.into(), Expected::allowed_if(rights.reads("operator", ""), "operator"))
        }
        20 => {
            return (
                agent::Request::Members { wan: false }.into(),
                rows(rights.reads("node", "").then_some("members")),
            );
        }
        _ => {
            let accessor = acl::ANONYMOUS_ACCESSOR;
            let secret = if rights.writes("acl", "") { acl::ANONYMOUS } else { "<hidden>" };
            let expected = if rights.reads("acl", "") { rows([secret]) } else { Expected::allowed_if(false, "acl") };
            return (acl::Request::Query { query: acl::Query::Token(accessor), read }.into(), expected);
        }
    };
    if matches!(request, Request::Refined(_)) || !rng.one_in(3) {
        return (request, expected);
    }
    (refined::Request::new(request).with_max_stale(Duration::ZERO).into(), expected)
}

/// Returns the metadata and the rows of a read response. Keeps only the fixture's rows, and formats them as in
/// [`Expected::Rows`].
pub(super) fn describe(response: &Response, fixture: &Fixture) -> (Option<ReadMeta>, Vec<String>) {
    let on = |node: &str, id: &str| NODES.contains(&node).then(|| format!("{node} {id}"));
    let key = |key: &kv::Key| Some(String::from_utf8_lossy(key).into_owned());
    let health = |it: &health::Instance| on(&it.node.name, &it.service.id);
    let query =
        |it: &prepared::Query| fixture.queries.contains(&it.id.to_string()).then(|| format!("{} {}", it.id, it.token));
    let mut meta = response.clone().meta_mut().copied();
    let rows: Vec<Option<String>> = match response {
        Response::Refetched(inner) => return describe(inner, fixture),
        Response::Nodes(read) => {
            read.value.iter().map(|it| NODES.contains(&&*it.name).then(|| it.name.clone())).collect()
        }
        Response::ServiceNames(read) => {
            read.value.iter().flat_map(|(name, tags)| tags.iter().map(move |tag| on(tag, name))).collect()
        }
        Response::Instances(read) => read.value.iter().map(|it| on(&it.node.name, &it.service.id)).collect(),
        Response::HealthOf(read) => read.value.iter().map(health).collect(),
        Response::NodeServices(read) => {
            let services = read.value.iter().flat_map(|it| &it.services).map(|it| on(&it.node, &it.id));
            services.chain([read.value.as_ref().map(|it| it.node.name.clone())]).collect()
        }
        Response::Checks(read) => read.value.iter().map(|it| on(&it.node, &it.id)).collect(),
        Response::KvEntries(read) => read.value.iter().map(|it| key(&it.key)).collect(),
        Response::KvKeys(read) => read.value.iter().map(key).collect(),
        Response::KvPage(read) => read.value.names().map(key).collect(),
        Response::Sessions(read) => {
            read.value.iter().map(|it| Some(it.id.to_string()).filter(|id| fixture.sessions.contains(id))).collect()
        }
        Response::Queries(read) => read.value.iter().map(|it| query(it)).collect(),
        Response::Members(members) => vec![(!members.is_empty()).then(|| "members".to_owned())],
        Response::AclRecords(read) => match &read.value {
            Records::Tokens(tokens) => tokens.iter().map(|it| Some(it.id.clone())).collect(),
            _ => Vec::new(),
        },
        Response::Txn(outcome) => {
            meta = outcome.read;
            outcome.results.iter().filter_map(OpResult::entry).map(|it| key(&it.key)).collect()
        }
        Response::Explained(read) => {
            meta = Some(read.meta);
            vec![query(&read.value)]
        }
        Response::Executed(read) => {
            meta = Some(read.meta);
            read.value.instances.iter().map(health).collect()
        }
        Response::Usage(read) => return (Some(read.meta), Vec::new()),
        Response::NodeCoordinates(read) => {
            read.value.iter().map(|it| NODES.contains(&&*it.node).then(|| it.node.clone())).collect()
        }
        other => super::local::describe(other).into_iter().map(Some).collect(),
    };
    let mut rows: Vec<String> = rows.into_iter().flatten().collect();
    rows.sort();
    (meta, rows)
}
