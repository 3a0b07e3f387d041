//! `/v1/txn`: atomic operations on several keys, nodes, services and checks.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use http::StatusCode;
use lictor_core::api::Error;
use lictor_core::api::catalog::{Check, Node, Service};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, KvOp, Op, OpError, OpResult, Outcome, Record, Request, Verb};
use lictor_core::config::Limits;
use lictor_core::id::Index;
use lictor_core::registrations::validation::is_set;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::endpoints::catalog;
use crate::fields;
use crate::form::{Form, Parsing, Shape, Unparsed};
use crate::go_json;
use crate::json_limits::check_json_limits;
use crate::response::{self, HttpResponse, Refusal, Target};
use crate::schema::{self, Body};
use crate::types::{EntryJson, NodeJson, TxnErrorJson, TxnOutcomeJson, TxnResultJson};

/// The error message for a transaction that sets a TTL. Such a transaction is rejected, because ignoring the TTL would
/// store a permanent key.
const NO_TTL: &str = "a transaction cannot set the TTL of a key: write the key with PUT /v1/kv/<key>?ttl=<duration>";

/// The error for a body that is not a JSON array.
const NOT_A_LIST: &str =
    r#"a transaction must be a list: enclose its operations in brackets, as in [{"KV": {"Verb": "get", "Key": "a"}}]"#;

/// Parses a transaction.
pub(crate) fn apply(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let body = form.body.take().ok_or(Unparsed::NeedsTransaction)?;
    check_json_limits(&body).map_err(|refusal| too_many_ops(&body).unwrap_or(refusal))?;
    let ops = go_json::body(&body).and_then(|value| ops(&value));
    let ops = ops.map_err(|why| Refusal::bad_request(format!("Failed to parse body: {why}")))?;
    let mut request = Request { ops, read: Default::default() };
    if request.is_read() {
        request.read = form.params.read_at_once()?;
    }
    form.call(request, Shape::Json)
}

/// Returns Consul's error if a body has too many operations. The operations are counted without being stored.
fn too_many_ops(body: &[u8]) -> Option<Refusal> {
    let count = serde_json::from_slice::<Vec<IgnoredAny>>(body).ok()?.len();
    let limit = Limits::default().txn_ops;
    (count > limit).then(|| Refusal::of(&Error::TxnTooLong { count, limit }))
}

/// Decodes a transaction's operations from the request body. As in Consul, all KV values are validated before any other
/// field.
fn ops(body: &Value) -> Result<Vec<Op>, String> {
    let Value::Array(raw) = body else { return Err(NOT_A_LIST.to_owned()) };
    let values = raw.iter().map(value_of).collect::<Result<Vec<Bytes>, String>>()?;
    let decoded = fields::objects(body, |fields| op(Body::new(fields)))?;
    let mut ops = Vec::with_capacity(raw.len());
    for (op, value) in decoded.into_iter().zip(values) {
        // An empty operation is skipped.
        ops.extend(op.map(|op| match op {
            Op::Kv(op) => Op::Kv(KvOp { value, ..op }),
            Op::Catalog(_) => op,
        }));
    }
    Ok(ops)
}

/// Parses an operation. Returns `None` if the object has no operation type.
fn op(fields: Body<'_, schema::Op>) -> Option<Op> {
    let on_key = fields.kv().read(kv_op).map(Op::Kv);
    let on_node = fields.node().read(|op| catalog_op(op.operation(), Record::Node(node(op).into())));
    let on_service = fields.service().read(|op| catalog_op(op.operation(), Record::Service(service(op).into())));
    let on_check = fields.check().read(|op| catalog_op(op.operation(), Record::Check(check(op).into())));

    let mut given = [on_key, on_node, on_service, on_check].into_iter().flatten();
    let op = given.next();
    if given.next().is_some() {
        fields.refuse("an operation has several types: give KV, Node, Service and Check an object each".to_owned());
    }
    op
}

fn catalog_op(fields: Body<'_, schema::CatalogOperation>, record: Record) -> Op {
    Op::Catalog(CatalogOp { verb: CatalogVerb::named(&fields.verb()), record })
}

fn node(op: Body<'_, schema::NodeOperation>) -> Node {
    let node = op.node().read(|fields| {
        fields.ignore(&["Datacenter", "Locality", "CreateIndex"]);
        Node {
            id: fields.id(),
            name: fields.node(),
            address: fields.address(),
            tagged_addresses: fields.tagged_addresses(),
            meta: fields.meta(),
            modify_index: Index(fields.modify_index()),
            ..Node::default()
        }
    });
    node.unwrap_or_default()
}

fn service(op: Body<'_, schema::ServiceOperation>) -> Service {
    let service =
        op.service().read(|fields| Service { modify_index: Index(fields.modify_index()), ..catalog::service(fields) });
    Service { node: op.node(), ..service.unwrap_or_default() }
}

fn check(op: Body<'_, schema::CheckOperation>) -> Check {
    let check =
        op.check().read(|fields| Check { modify_index: Index(fields.modify_index()), ..catalog::check(fields) });
    check.unwrap_or_default()
}

fn kv_op(fields: Body<'_, schema::KeyOperation>) -> KvOp {
    // `value_of` has decoded these two fields, so they only have to become known.
    fields.value();
    fields.ignore(&["TTL"]);
    let verb = Verb::named(&fields.verb());
    if verb == Verb::DeleteTree && !fields.has("Key") {
        fields.refuse(r#"delete-tree needs a Key: give the prefix to delete, or "" to delete all keys"#.to_owned());
    }
    let op = KvOp {
        verb,
        key: fields.key().into(),
        value: Bytes::new(),
        flags: fields.flags(),
        index: Index(fields.index()),
        session: fields.session(),
    };
    if op.index != Index(0) && matches!(op.verb, Verb::Set | Verb::Delete | Verb::DeleteTree) {
        let remedy = "use cas, delete-cas or check-index, or remove the Index";
        fields.refuse(format!("set, delete and delete-tree would ignore the Index: {remedy}"));
    }
    op
}

/// Decodes the value that an operation stores. An absent value is empty.
fn value_of(op: &Value) -> Result<Bytes, String> {
    let kv = match op {
        Value::Null => return Err("unexpected raw op type: <nil>".to_owned()),
        Value::Object(op) => field(op, "kv"),
        other => return Err(format!("unexpected raw op type: {}", fields::go_type(other))),
    };
    let value = match kv {
        None | Some(Value::Null) => None,
        Some(Value::Object(kv)) if field(kv, "ttl").is_some_and(is_set) => {
            return Err(NO_TTL.to_owned());
        }
        Some(Value::Object(kv)) => field(kv, "value"),
        Some(other) => return Err(format!("unexpected raw KV type: {}", fields::go_type(other))),
    };
    match value {
        None | Some(Value::Null) => Ok(Bytes::new()),
        Some(Value::String(text)) => {
            decoded(text).map_err(|at| format!("failed to decode value: illegal base64 data at input byte {at}"))
        }
        Some(other) => Err(format!("unexpected value type: {}", fields::go_type(other))),
    }
}

fn field<'m>(map: &'m Map<String, Value>, name: &str) -> Option<&'m Value> {
    fields::entry(map, name).map(|(_, value)| value)
}

/// A base64 engine that follows Go's rules: padding is required, and trailing bits are ignored.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// Decodes base64, ignoring line breaks. On failure, returns the offset that Go would report.
fn decoded(text: &str) -> Result<Bytes, usize> {
    let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let decoded = if text.bytes().any(|byte| is_break(&byte)) {
        BASE64.decode(text.bytes().filter(|byte| !is_break(byte)).collect::<Vec<u8>>())
    } else {
        BASE64.decode(text)
    };
    decoded.map(Bytes::from).map_err(|_| fault(text.as_bytes()))
}

/// Returns the offset at which Go's base64 decoder fails on `text`.
fn fault(text: &[u8]) -> usize {
    let mut chars = text.iter().enumerate().filter(|(_, byte)| !matches!(byte, b'\r' | b'\n'));
    // The number of characters already read in the current group of four.
    let mut before = 0;
    while let Some((at, character)) = chars.next() {
        match character {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/' => before = (before + 1) % 4,
            b'=' if before >= 2 => {
                if before == 2 {
                    match chars.next() {
                        None => return text.len(),
                        Some((_, b'=')) => {}
                        Some(_) => return at,
                    }
                }
                return chars.next().map_or(text.len(), |(at, _)| at);
            }
            _ => return at,
        }
    }
    text.len() - before
}

/// Returns the response to a transaction, with status 409 if it failed.
pub(crate) fn outcome(outcome: &Outcome, datacenter: &str, target: Target<'_>) -> HttpResponse {
    let failed = !outcome.faults.is_empty();
    let meta = outcome.read.as_ref().map(response::MetaJson::from);
    let body = TxnOutcomeJson {
        results: (!failed)
            .then(|| outcome.results.iter().map(|result| TxnResultJson::new(result, datacenter)).collect()),
        errors: failed.then(|| outcome.faults.iter().map(TxnErrorJson::from).collect()),
        index: meta.as_ref().map(|meta| meta.index),
        last_contact: meta.as_ref().map(|meta| meta.last_contact),
        known_leader: meta.as_ref().map(|meta| meta.known_leader),
    };
    let mut response = response::json(&body, target);
    if failed {
        *response.status_mut() = StatusCode::CONFLICT;
    }
    if let Some(meta) = &outcome.read {
        response::set_contact(&mut response, meta);
    }
    response
}

impl<'o> TxnResultJson<'o> {
    fn new(result: &'o OpResult, datacenter: &'o str) -> Self {
        let mut json = Self { kv: None, node: None, service: None, check: None };
        match result {
            OpResult::Kv { entry, .. } => json.kv = Some(EntryJson::new(entry)),
            OpResult::Catalog(Record::Node(node)) => json.node = Some(Box::new(NodeJson::new(node, datacenter))),
            OpResult::Catalog(Record::Service(service)) => json.service = Some(Box::new((&**service).into())),
            OpResult::Catalog(Record::Check(check)) => json.check = Some(Box::new((&**check).into())),
        }
        json
    }
}

impl<'o> From<&'o OpError> for TxnErrorJson<'o> {
    fn from(fault: &'o OpError) -> Self {
        Self { op_index: fault.op, what: &fault.what }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn base64_error_offsets_match_go() {
        let cases = [
            ("not base64!", 3),
            ("A", 0),
            ("AB", 0),
            ("ABC", 0),
            ("ABCDE", 4),
            ("=", 0),
            ("A=", 1),
            ("AB=", 3),
            ("AB=C", 2),
            ("AB==C", 4),
            ("ABC=D", 4),
            ("ABC==", 4),
            ("AB-_", 2),
            ("\u{e4}", 0),
        ];
        for (text, at) in cases {
            assert_eq!(decoded(text), Err(at), "{text}");
        }
        for (text, value) in
            [("", &b""[..]), ("dg==", b"v"), ("d\r\ng=\n=", b"v"), ("dh==", b"v"), ("//79", b"\xff\xfe\xfd")]
        {
            assert_eq!(decoded(text), Ok(Bytes::from_static(value)), "{text}");
        }
    }

    #[test]
    fn transaction_without_brackets_is_told_to_add_them() {
        for body in [json!({"KV": {"Verb": "get", "Key": "a"}}), json!({}), json!("x"), json!(null)] {
            assert_eq!(ops(&body).unwrap_err(), NOT_A_LIST, "{body}");
        }
        let (_, example) = NOT_A_LIST.split_once("as in ").unwrap();
        assert_eq!(ops(&serde_json::from_str(example).unwrap()).unwrap().len(), 1);
    }

    #[test]
    fn invalid_transactions_are_reported_in_consuls_wording() {
        let cases = [
            (json!([5]), "unexpected raw op type: float64"),
            (json!([null]), "unexpected raw op type: <nil>"),
            (json!([{"KV": []}]), "unexpected raw KV type: []interface {}"),
            (json!([{"kv": {"VALUE": {}}}]), "unexpected value type: map[string]interface {}"),
            (json!([{"KV": {"Value": "!"}}]), "failed to decode value: illegal base64 data at input byte 0"),
            (
                json!([{"KV": {"Key": "a"}}, {"KV": {"Key": 5, "Index": -1, "Flags": "x"}}]),
                "3 error(s) decoding:\n\n* '[1].KV.Flags' expected type 'uint64', got unconvertible type 'string'\n\
                 * '[1].KV.Key' expected type 'string', got unconvertible type 'float64'\n\
                 * cannot parse '[1].KV.Index', -1.000000 overflows uint",
            ),
        ];
        for (body, why) in cases {
            assert_eq!(ops(&body), Err(why.to_owned()), "{body}");
        }
    }

    #[test]
    fn operations_are_decoded_and_empty_ones_skipped() {
        let body = json!([{}, {"KV": null}, {"kv": {"verb": "cas", "KEY": "k", "Value": "dg==", "Flags": u64::MAX,
            "index": 7, "Session": "s", "Bogus": 0}}, {"KV": {"Verb": "bogus"}}]);
        let cas = KvOp {
            verb: Verb::Cas,
            key: "k".into(),
            value: "v".into(),
            flags: u64::MAX,
            index: Index(7),
            session: "s".into(),
        };
        let bogus = KvOp {
            verb: Verb::Unknown("bogus".into()),
            key: Bytes::new(),
            value: Bytes::new(),
            flags: 0,
            index: Index(0),
            session: String::new(),
        };
        assert_eq!(ops(&body), Ok(vec![cas.into(), bogus.into()]));
    }

    #[test]
    fn catalog_operations_are_decoded() {
        let body = json!([
            {"Node": {"Verb": "cas", "Node": {"Node": "n", "ID": "1", "Meta": {"a": "b"}, "ModifyIndex": 7}}},
            {"service": {"verb": "set", "node": "n", "service": {"id": "w1", "service": "web", "port": 80}}},
            {"Check": {"Verb": "delete-cas", "Check": {"Node": "n", "CheckID": "c", "ModifyIndex": 8}}},
            {"Node": {"Verb": "lock"}},
        ]);
        let op = |verb: &str, record| Op::Catalog(CatalogOp { verb: CatalogVerb::named(verb), record });
        let text = str::to_owned;
        let meta = [(text("a"), text("b"))].into();
        let node = Node { name: text("n"), id: text("1"), meta, modify_index: Index(7), ..Node::default() };
        let service = Service { node: text("n"), id: text("w1"), name: text("web"), port: 80, ..Service::default() };
        let check = Check { node: text("n"), id: text("c"), modify_index: Index(8), ..Check::default() };
        let expected = vec![
            op("cas", Record::Node(node.into())),
            op("set", Record::Service(service.into())),
            op("delete-cas", Record::Check(check.into())),
            op("lock", Record::Node(Node::default().into())),
        ];
        assert_eq!(ops(&body), Ok(expected));
        let unknown = json!([{"KV": null, "Session": {"Verb": "delete"}}]);
        assert_eq!(
            ops(&unknown),
            Err("json: unknown field \"Session\" in [0]: remove it, or correct its name".to_owned())
        );
    }

    proptest! {
        #[test]
        fn base64_round_trips_any_value(value: Vec<u8>) {
            prop_assert_eq!(decoded(&BASE64.encode(&value)), Ok(Bytes::from(value)));
        }

        #[test]
        fn base64_error_offset_is_within_the_input(text in "[A-D=\\r\\n!]{0,9}") {
            if let Err(at) = decoded(&text) {
                prop_assert!(at <= text.len());
            }
        }
    }
}
