//! Tests that rows round-trip, and that their encoding matches the format samples.

use std::collections::BTreeMap;

use super::*;
use crate::api::acl::{Cursor, Kind as TokenKind};
use crate::api::catalog::{Meta, ServiceAddress, ServiceDetails, Weights};
use crate::api::prepared::{self, Failover, Template};
use crate::api::session::{Behavior, Ttl};
use crate::coordinate::Coordinate;
use crate::id::SessionId;
use crate::protocol::Protocol;
use crate::state::store::catalog::Name;
use crate::state::store::history::Stamp;
use crate::state::store::image::frame;
use crate::state::store::results::Outcome;

const V7: Protocol = Protocol::V7;
use crate::time::Duration;

const ID: Uuid = Uuid::from_u128(7);

fn kv_rows() -> Vec<Row<'static>> {
    let settings = Autopilot { max_trailing_logs: 9, modify_index: Index(4), ..Autopilot::default() };
    let session = Session {
        id: SessionId(ID),
        checks: vec!["a".to_owned(), "b".to_owned()],
        lock_delay: Duration::from_millis(1500),
        behavior: Behavior::Delete,
        ttl: Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 },
        ..Session::plain()
    };
    let entry = Fields {
        key: b"key",
        value: b"value",
        flags: 4,
        create_index: Index(1),
        modify_index: Index(2),
        lock_index: 3,
        session: None,
    };
    let locked = Fields { session: Some(SessionId(ID)), value: b"", ..entry };
    vec![
        Row::Meta { meta: b"meta" },
        Row::State { applied: Index(1), shift: 2, restored_at: Index(3), restored: Some(ID) },
        Row::Autopilot { settings: Cow::Owned(settings) },
        Row::Kv { changed: Index(5), floor: Index(6) },
        Row::Restoring { id: ID, last_step: Index(7) },
        Row::Session { session: Cow::Owned(session) },
        Row::Sessions { changed: Index(12) },
        Row::NodeSessions { changed: Index(13), node: "n" },
        Row::LockDelay { delay: Delay { since: Index(14), length: Duration::from_secs(15) }, key: b"key" },
        Row::Entry { entry },
        Row::Entry { entry: locked },
        Row::Tombstone { index: Index(8), key: b"key" },
        Row::Staged { number: 9, bytes: b"piece" },
        Row::End { pieces: 10, rows: 11, checksums: 12 },
    ]
}

fn catalog_rows() -> Vec<Row<'static>> {
    let meta = Meta::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
    let node = Node {
        name: "Node".to_owned(),
        tagged_addresses: Some(meta.clone()),
        create_index: Index(3),
        ..Node::default()
    };
    let service = Service {
        id: "web".to_owned(),
        tags: Some(vec!["x".to_owned(), String::new()]),
        port: -7,
        enable_tag_override: true,
        meta,
        ..Service::default()
    };
    let check = Check { output: "out".to_owned(), modify_index: Index(u64::MAX), ..Check::default() };
    let definition = HealthCheckDefinition {
        http: "https://localhost:1/up".to_owned(),
        tls_skip_verify: true,
        header: BTreeMap::from([("x-a".to_owned(), vec!["1".to_owned(), String::new()])]),
        interval: Duration::from_secs(10),
        ..HealthCheckDefinition::default()
    };
    let wan = ServiceAddress { address: "a".to_owned(), port: -1 };
    let details = ServiceDetails {
        weights: Weights { passing: 9, warning: 0 },
        tagged_addresses: BTreeMap::from([("wan".to_owned(), wan)]),
    };
    let vector = std::array::from_fn(|at| at as f64 / 7.0);
    let coordinate = Coordinate { vector, error: 0.1, adjustment: -1e-9, height: f64::from_bits(7) };
    vec![
        Row::Catalog { changed: Index(9), floor: Index(4) },
        Row::Node { node: Cow::Owned(node) },
        Row::Node { node: Cow::Owned(Node::default()) },
        Row::Service { service: Cow::Owned(service) },
        Row::Service { service: Cow::Owned(Service::default()) },
        Row::Check { check: Cow::Owned(check) },
        Row::CheckDefinition { node: "n", id: "c", definition: Cow::Owned(definition) },
        Row::ServiceDetails { node: "n", id: "s", details: Cow::Owned(details) },
        Row::Coordinate { node: Cow::Owned(NodeCoordinate { node: "Node".to_owned(), coordinate }) },
        Row::ModifyIndex { index: Index(5), topic: Cow::Owned(CatalogTopic::Health(Name::of("web"))) },
    ]
}

fn query_and_token_rows() -> Vec<Row<'static>> {
    let query = Query {
        id: Uuid::from_u128(3),
        name: "geo-".to_owned(),
        session: Uuid::from_u128(4).to_string(),
        token: "t".to_owned(),
        template: Template {
            kind: "name_prefix_match".to_owned(),
            regexp: "^geo-(.*)$".to_owned(),
            remove_empty_tags: false,
        },
        service: prepared::Service {
            service: "${match(1)}".to_owned(),
            failover: Failover { nearest_n: -3, datacenters: Some(vec!["dc2".to_owned()]) },
            only_passing: true,
            near: "_agent".to_owned(),
            tags: Some(vec!["a".to_owned(), "!b".to_owned()]),
            ..prepared::Service::default()
        },
        dns_ttl: "10s".to_owned(),
        create_index: Index(5),
        modify_index: Index(6),
    };
    let token = Token {
        id: "secret".to_owned(),
        name: "of the application".to_owned(),
        kind: TokenKind::Client,
        rules: "key \"\" { policy = \"read\" }".to_owned(),
        create_index: Index(5),
        modify_index: Index(6),
        ..Token::default()
    };
    let other = Token { kind: TokenKind::Management, name: String::new(), rules: String::new(), ..token.clone() };
    vec![
        Row::Queries { changed: Index(7) },
        Row::Query { query: Cow::Owned(query) },
        Row::Query { query: Cow::Owned(Query::default()) },
        Row::Tokens { changed: Index(9), floor: Index(4) },
        Row::Token { token: Cow::Owned(token) },
        Row::Token { token: Cow::Owned(other) },
        Row::TokenTombstone { index: Index(7), id: "destroyed" },
    ]
}

#[test]
fn every_row_round_trips_with_its_predicted_size() {
    for row in kv_rows().into_iter().chain(catalog_rows()).chain(query_and_token_rows()) {
        let mut bytes = Vec::new();
        row.encode(V7, &mut bytes);
        assert_eq!(bytes.len(), row.len(V7), "{row:?}");
        assert_eq!(Row::decode(V7, &mut &bytes[..bytes.len() - 1]), Err(BadRow::Malformed), "{row:?} truncated");
        bytes.push(77);
        let mut rest = &bytes[..];
        assert_eq!(Row::decode(V7, &mut rest).as_ref(), Ok(&row));
        assert_eq!(rest, [77]);
    }
    assert_eq!(Row::decode(V7, &mut &[99][..]), Err(BadRow::Unknown(99)));
}

#[test]
fn non_canonical_fields_are_malformed() {
    let mut bytes = Vec::new();
    Row::Autopilot { settings: Cow::Owned(Autopilot::default()) }.encode(V7, &mut bytes);
    let order = b"\x0a\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\0\0\0\x01\0\0\0b\0\0\0\0\x01\0\0\0a\0\0\0\0";
    assert_eq!(Row::decode(V7, &mut &order[..]), Err(BadRow::Malformed), "metadata out of order");
    for (at, byte) in [(1, 2), (13, 0xff)] {
        let mut bytes = bytes.clone();
        bytes[at] = byte;
        assert_eq!(Row::decode(V7, &mut &bytes[..]), Err(BadRow::Malformed), "byte {at}");
    }
}

#[test]
fn rows_match_the_version_1_samples() {
    let rows = || kv_rows().into_iter().chain(catalog_rows()).chain(query_and_token_rows());
    let mut encoded: Vec<(String, Vec<u8>)> = (0..)
        .zip(rows())
        .map(|(number, row): (u32, _)| {
            let mut bytes = Vec::new();
            row.encode(V7, &mut bytes);
            (format!("{number} {:?}", row.kind()), bytes)
        })
        .collect();
    let mut piece = vec![0; frame::HEADER_BYTES];
    rows().next().expect("a row").encode(V7, &mut piece);
    frame::Header::seal(V7, 7, &mut piece);
    encoded.push(("a piece".to_owned(), piece));
    let samples = include_str!("../../../../samples/snapshot-1.txt");
    lictor_samples::assert_same("version 1 of snapshots", samples, encoded);
    for (row, (name, bytes)) in rows().zip(lictor_samples::read(samples)) {
        assert_eq!(Row::decode(V7, &mut &bytes[..]).as_ref(), Ok(&row), "{name}");
    }
}

/// Returns a value whose strings, lists and options are all filled.
fn filled<T: Clone + serde::de::DeserializeOwned>() -> Cow<'static, T> {
    Cow::Owned(lictor_samples::value_of_each_variant().remove(0))
}

/// Returns the rows that the base version lacks or stores in part, each with the first version that has its kind.
fn later_rows() -> Vec<(Protocol, Row<'static>)> {
    let check = Check { definition: None, ..filled::<Check>().into_owned() };
    let replica = Replica { cursor: filled::<Cursor>().into_owned(), index: Index(3), is_complete: true };

    let seconds = Duration::from_secs;
    let key = b"key";
    let event = Event { index: Index(4), stamp: Stamp { time: Some(seconds(5)), accessor: Some(ID) } };
    let gaps = vec![Gap { after: Index(2), before: Index(3) }];
    let Some(Row::Entry { entry }) = kv_rows().into_iter().find(|row| row.kind() == Kind::Entry) else { panic!() };

    let replied = Outcome::Replied { reply: "reply".into(), has_discarded_history: true };
    let results = (5..).zip([Outcome::Done, Outcome::Cancelled, Outcome::Unknown, replied]).collect();
    let writer = Writer { last: Index(3), floor: 4, results };

    vec![
        (V7, Row::Session { session: filled() }),
        (V7, Row::Check { check: Cow::Owned(check) }),
        (V7, Row::CheckDefinition { node: "n", id: "c", definition: filled() }),
        (V7, Row::Query { query: filled() }),
        (V7, Row::Token { token: filled() }),
        (Protocol::V9, Row::Acl { reset_index: Index(1), policies_changed: Index(2) }),
        (Protocol::V9, Row::Policy { policy: filled() }),
        (Protocol::V9, Row::Role { role: filled() }),
        (Protocol::V10, Row::RecordTombstone { index: Index(1), key }),
        (Protocol::V10, Row::Replica { replica: Cow::Owned(replica) }),
        (Protocol::V10, Row::Auth { changed: Index(1) }),
        (Protocol::V10, Row::AuthMethod { method: filled() }),
        (Protocol::V10, Row::BindingRule { rule: filled() }),
        (Protocol::V10, Row::HistoryPrefix { prefix: key, settings: *filled::<Settings>(), since: Index(1), gaps }),
        (Protocol::V10, Row::HistoryBase { key, event, is_purged: true }),
        (Protocol::V10, Row::HistoryChange { key, event, previous: Some(entry) }),
        (Protocol::V10, Row::ExpiryClock { time: seconds(1), changed: Index(2) }),
        (Protocol::V10, Row::Expiry { deadline: seconds(1), ttl: seconds(2), expires_after: Some(seconds(3)), key }),
        (Protocol::V11, Row::HistoryMarks { prefix: key, marks: vec![Mark { index: Index(1), clock: seconds(2) }] }),
        (Protocol::V11, Row::Results { has_dropped_writers: true }),
        (Protocol::V11, Row::Writer { id: 2, writer: Cow::Owned(writer) }),
        (Protocol::V12, Row::Epoch { start: Index(1), id: 2 }),
        (Protocol::V12, Row::Quota { has_grace: true }),
        (Protocol::V13, Row::KeptQuotaGrace { is_kept: true }),
        (Protocol::V13, Row::SoftLimits { only_warn: true }),
        (Protocol::V15, Row::Ancestors { ids: vec![ID] }),
        (Protocol::V15, Row::Enrollment { authorities: filled(), clock: seconds(1), dns_accessor: ID }),
        (Protocol::V15, Row::JoinToken { token: filled(), hash: [7; 32] }),
        (Protocol::V15, Row::Machine { machine: filled() }),
    ]
}

/// A row has a sample for its first version, and for each version that changes its encoding.
#[test]
fn rows_match_the_samples_of_later_versions() {
    let encode = |row: &Row<'_>, version| {
        let mut bytes = Vec::new();
        row.encode(version, &mut bytes);
        bytes
    };
    let base_rows = kv_rows().into_iter().chain(catalog_rows()).chain(query_and_token_rows());
    let rows: Vec<_> = base_rows.map(|row| (V7, row)).chain(later_rows()).collect();

    let mut samples = Vec::new();
    for version in (Protocol::V8.0..=Protocol::V15.0).map(Protocol) {
        for (number, (first, row)) in rows.iter().enumerate().filter(|(_, (first, _))| *first <= version) {
            let name = format!("{version}: {number} {:?}", row.kind());
            let bytes = encode(row, version);
            let decoded = Row::decode(version, &mut &bytes[..]).unwrap_or_else(|bad| panic!("{name}: {bad:?}"));
            assert_eq!(encode(&decoded, version), bytes, "{name}");
            if version == Protocol::V15 {
                assert_eq!(&decoded, row, "{name}");
            }

            if *first == version || bytes != encode(row, Protocol(version.0 - 1)) {
                samples.push((name, bytes));
            }
        }

        let mut chunk = vec![0; frame::HEADER_BYTES];
        rows[0].1.encode(version, &mut chunk);
        frame::Header::seal(version, 7, &mut chunk);
        samples.push((format!("{version}: a chunk"), chunk));
    }
    let recorded = concat!(
        include_str!("../../../../samples/snapshot-8-to-14.txt"),
        include_str!("../../../../samples/snapshot-15.txt")
    );
    lictor_samples::assert_same("a later version of snapshots", recorded, samples);
}
