//! Checks which responses count as large, and which share their rows with the store. The HTTP server uses both
//! properties to schedule the encoding and to account for memory.

use std::sync::Arc;

use lictor_core::api::changes::{self, Selection};
use lictor_core::api::history::{self, Answer, Page, Scope};
use lictor_core::api::{
    Consistency, Read, Request, Response, acl, catalog, coordinate, health, kv, prepared, session, txn,
};
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape};
use crate::harness::requests::{bytes, instances, list, op, put, registration, stale, transaction};
use crate::harness::{CheckOutcome, RngExt as _, brief};

/// Makes a list `count` rows long, by repeating its first row.
macro_rules! resize {
    ($rows:expr, $count:expr) => {{
        let first = $rows[0].clone();
        $rows.resize($count, first);
    }};
}

/// Changes the number of rows in a response that has at least one row.
fn set_rows(response: &mut Response, count: usize) {
    match response {
        Response::KvEntries(read) => resize!(read.value, count),
        Response::KvKeys(read) => resize!(read.value, count),
        Response::KvPage(read) => match &mut read.value.items {
            kv::PageItems::Entries(entries) => resize!(entries, count),
            items => *items = kv::PageItems::Keys(vec![kv::Key::new(); count]),
        },
        Response::Nodes(read) => resize!(read.value, count),
        Response::ServiceNames(read) => read.value = (0..count).map(|at| (format!("{at:04}"), Vec::new())).collect(),
        Response::Instances(read) => resize!(read.value, count),
        // The node is a row too.
        Response::NodeServices(Read { value: Some(node), .. }) => resize!(node.services, count - 1),
        Response::Checks(read) => resize!(read.value, count),
        Response::HealthOf(read) => resize!(read.value, count),
        Response::Executed(read) => resize!(read.value.instances, count),
        Response::NodeCoordinates(read) => {
            read.value
                .resize(count, coordinate::NodeCoordinate { node: String::new(), coordinate: Default::default() });
        }
        Response::Sessions(read) => resize!(read.value, count),
        Response::Tokens(read) => resize!(read.value, count),
        Response::AclRecords(Read { value: acl::Records::Policies(policies), .. }) => resize!(policies, count),
        Response::Txn(outcome) => resize!(outcome.results, count),
        Response::Queries(read) => read.value.resize(count, Arc::default()),
        Response::Changes(read) => resize!(read.value.events[0].entries, count),
        Response::History(read) => match &mut read.value {
            Answer::Versions { versions, .. } => resize!(versions, count),
            Answer::Entries { entries, .. } => resize!(entries, count),
            Answer::Diff { differences, .. } => resize!(differences, count),
            Answer::Rollback { written, deleted, .. } => {
                (*written, *deleted) = (vec![kv::Key::new(); count - 7], vec![kv::Key::new(); 7]);
            }
            _ => {}
        },
        _ => {}
    }
}

/// Checks that a response is large from 4,096 rows or 1 MiB of values. For a change stream, the thresholds are 512 rows
/// and 256 KiB.
pub(super) fn thresholds(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |config| {
        (config.acl.datacenter, config.acl.master_token) = (Some("dc1".to_owned()), Some("root".to_owned()));
    })?;
    let size: usize = *rng.pick(&[1, 1, 1_023, 1_024, 4_096]);
    cluster.must(0, catalog::Request::Register(registration("x", "192.0.2.1", "web")))?;
    cluster.must(0, session::Request::Create(session::NewSession::default()))?;
    cluster.must(0, history::Request::Enable { prefix: bytes("k"), settings: history::Settings::default() })?;
    let from = cluster.agents[0].store().visible_index();
    cluster.must(0, put("k", size))?;

    let (scope, page, filter) = (|| Scope::Key(bytes("k")), Page::default, catalog::Filter::default);
    let selection = Selection::new(vec![bytes("k")], Vec::new(), &[]).expect("one key is a valid selection");
    let mut query = Box::<prepared::Query>::default();
    "web".clone_into(&mut query.service.service);
    let health =
        health::Request::Service { name: "web".to_owned(), tag: None, passing: false, filter: filter(), read: stale() };
    let kv_page = |page| Request::from(kv::Request::Page { page: Box::new(page), read: stale() });
    let rows_of = |row_bytes: usize| (1_usize << 20).div_ceil(row_bytes).min(4_096);
    // Each case has a request, the number of rows that makes its response large, and whether the rows are shared.
    let cases: Vec<(Request, usize, bool)> = vec![
        (list("k", stale()), rows_of(size), false),
        (kv::Request::Keys { prefix: bytes("k"), separator: bytes(""), read: stale() }.into(), 4_096, false),
        (kv_page(kv::PageRequest::entries(bytes("k"), 1)), rows_of(size), false),
        (kv_page(kv::PageRequest::keys(bytes("k"), bytes(""), 1)), 4_096, false),
        (transaction([op(txn::Verb::Set, "other", 0)]), 4_096, false),
        (catalog::Request::Nodes { filter: filter(), read: stale() }.into(), 4_096, true),
        (catalog::Request::Services { node_meta: catalog::Meta::new(), read: stale() }.into(), 4_096, false),
        (catalog::Request::Node { name: "x".to_owned(), read: stale() }.into(), 4_096, false),
        (instances(None, stale()), 4_096, true),
        (health.into(), 4_096, true),
        (health::Request::Node { name: "n1".to_owned(), read: stale() }.into(), 4_096, true),
        (coordinate::Request::Nodes { read: stale() }.into(), 4_096, false),
        (session::Request::List { read: stale() }.into(), 4_096, true),
        (acl::Request::List { read: stale() }.into(), 4_096, true),
        (acl::Request::Query { query: acl::Query::Policies, read: stale() }.into(), 4_096, false),
        (prepared::Request::List { read: stale() }.into(), 4_096, false),
        (prepared::Request::Remote { query, limit: 0, read: stale() }.into(), 4_096, false),
        (changes::Request::new(selection, None, Consistency::Stale).into(), rows_of(4 * size).min(512), false),
        (
            history::Request::At { scope: scope(), index: from.next(), page: page(), read: stale() }.into(),
            rows_of(size),
            false,
        ),
        // Versions and differences also count their keys.
        (history::Request::Versions { scope: scope(), page: page(), read: stale() }.into(), rows_of(size + 1), false),
        (
            history::Request::Diff { scope: scope(), from, to: None, page: page(), read: stale() }.into(),
            rows_of(size + 1),
            false,
        ),
        (history::Request::Rollback { scope: scope(), to: from, cas: None }.into(), 4_096, false),
    ];
    for (request, threshold, is_shared) in cases {
        let mut response = cluster.must(0, request.clone())?;
        same!("responses/shared", response.shares_rows(), is_shared, "whether {} shares rows", brief(&response));
        if let Response::Nodes(read) = &response {
            let copies = read.value.iter().map(|node| Arc::new(catalog::Node::clone(node))).collect();
            same!(
                "responses/shared",
                Response::Nodes(Read::new(copies)).shares_rows(),
                false,
                "whether copies are shared"
            );
        }
        for rows in [threshold - 1, threshold] {
            set_rows(&mut response, rows);
            same!(
                "responses/large",
                response.is_long(),
                rows == threshold,
                "whether {rows} rows of {request:?} are large"
            );
        }
    }
    Ok(())
}
