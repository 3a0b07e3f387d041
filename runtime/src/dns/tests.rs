//! Tests the parsing of arbitrary DNS messages, and the encoding and truncation of responses.

use std::collections::BTreeSet;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record as WireRecord, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use lictor_core::api::catalog::{Node, Service};
use lictor_core::api::health::Instance;
use lictor_core::api::{Read, ReadMeta, Response};
use lictor_core::dns::{Answer, Data, Lookup, Record, is_valid};
use lictor_core::rng::Rng;
use rustix::time::{ClockId, clock_gettime};

use super::message::{Reply, Request, Transport};
use super::*;

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn refusal(bytes: &[u8]) -> Option<ResponseCode> {
    let refused = Request::parse(bytes).expect_err("the message is not a valid query");
    refused.map(|bytes| Message::from_vec(&bytes).unwrap().metadata.response_code)
}

#[test]
fn labels_are_looked_up_and_answered_as_they_are() {
    for (label, expected) in
        [("stage=live", "stage=live"), ("a b:c\\", "a b:c\\"), ("größe", "größe"), ("a.b", "a\u{fffd}b")]
    {
        let name = Name::from_labels([label, "web", "service", "consul"].map(str::as_bytes)).unwrap();
        let mut message = Message::new(7, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(name.clone(), RecordType::A));
        let request = Request::parse(&message.to_vec().unwrap()).unwrap();
        let asked = request.question([127, 0, 0, 1].into(), 0).name;
        assert_eq!(asked, format!("{expected}.web.service.consul"));

        let answers = vec![Record { name: asked, ttl: 0, data: Data::A([10, 0, 0, 1].into()) }];
        let answer = Answer { answers, ..Answer::default() };
        let response = parsed(&request.answered(&answer, &Options::default(), Soa::default(), Transport::Udp));
        assert_eq!(response.answers[0].name, name);
    }
}

#[test]
fn invalid_query_is_rejected_or_dropped() {
    let whole = question("web.service.consul.", RecordType::A).to_vec().unwrap();
    assert!(Request::parse(&whole).is_ok());
    assert_eq!(refusal(&whole[..11]), None, "it has no header");
    assert_eq!(refusal(&whole[..20]), Some(ResponseCode::FormErr));
    let mut response = whole.clone();
    response[2] |= 0x80;
    assert_eq!(refusal(&response), None, "a response is not answered");
    let mut update = whole.clone();
    update[2] |= 5 << 3;
    assert_eq!(refusal(&update), Some(ResponseCode::NotImp));
    let mut two = question("a.consul.", RecordType::A);
    two.add_query(two.queries[0].clone());
    assert_eq!(refusal(&two.to_vec().unwrap()), Some(ResponseCode::FormErr));
    let mut chaos = question("version.bind.", RecordType::TXT);
    chaos.queries[0].query_class = DNSClass::CH;
    assert_eq!(refusal(&chaos.to_vec().unwrap()), Some(ResponseCode::Refused));
    // This name is a compression pointer to itself.
    let mut looping = whole[..12].to_vec();
    looping.extend([0xc0, 12, 0, 1, 0, 1]);
    assert_eq!(refusal(&looping), Some(ResponseCode::FormErr));
}

#[test]
fn agent_recognizes_its_own_address_as_a_recursor() {
    let serves = |own: &str, address: &str| serves(own.parse().unwrap(), address.parse().unwrap());
    assert!(serves("127.0.71.1:8600", "127.0.71.1:8600"));
    assert!(serves("0.0.0.0:8600", "127.0.71.1:8600") && serves("[::]:8600", "127.0.71.1:8600"));
    assert!(!serves("127.0.71.1:8600", "127.0.71.2:8600") && !serves("0.0.0.0:8600", "127.0.71.1:53"));
    assert!(!serves("0.0.0.0:53", "192.0.2.1:53"), "the address belongs to another host");
}

#[test]
fn corrupted_queries_do_not_panic() {
    let whole = question("_web._tcp.service.dc1.consul.", RecordType::SRV).to_vec().unwrap();
    let mut rng = Rng::seeded(3);
    for _ in 0..20_000 {
        let mut bytes = whole.clone();
        for _ in 0..=rng.below(4) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] = rng.below(256) as u8;
        }
        bytes.truncate(rng.below(whole.len() as u64 + 1) as usize);
        if let Ok(request) = Request::parse(&bytes) {
            let _ = dns::look_up(&dns::Options::default(), request.question([127, 0, 0, 1].into(), 0));
        }
    }
}

#[test]
fn long_txt_record_is_encoded_in_full() {
    let request = Request::parse(&question("n1.node.consul.", RecordType::TXT).to_vec().unwrap()).unwrap();
    let text = "x".repeat(300);
    let record = Record { name: "n1.node.consul".into(), ttl: 0, data: Data::Txt(text.clone()) };
    let answer = Answer { answers: vec![record], ..Answer::default() };
    let bytes = request.answered(&answer, &Options::default(), Soa::default(), Transport::Udp);
    let answer = Message::from_vec(&bytes).unwrap();
    assert_eq!(answer.answers[0].data.to_string(), text);
}

/// Encodes these answer and additional records for a UDP query without EDNS, and returns the parsed response.
fn plainly_answered(name: &str, kind: RecordType, answers: Vec<Record>, additionals: Vec<Record>) -> Message {
    let request = Request::parse(&question(name, kind).to_vec().unwrap()).unwrap();
    let answer = Answer { answers, additionals, ..Answer::default() };
    parsed(&request.answered(&answer, &Options::default(), Soa::default(), Transport::Udp))
}

#[test]
fn omitted_txt_records_set_the_tc_flag() {
    let text = |length: usize| Record { name: "n1.node.consul".into(), ttl: 0, data: Data::Txt("x".repeat(length)) };
    for (lengths, written, is_cut) in
        [(vec![500], 0, true), (vec![200, 200, 200], 2, true), (vec![9; 12], 12, false), (vec![300], 1, false)]
    {
        let texts = lengths.iter().map(|length| text(*length)).collect();
        let answer = plainly_answered("n1.node.consul.", RecordType::TXT, texts, Vec::new());
        assert_eq!((answer.answers.len(), answer.metadata.truncation), (written, is_cut), "{lengths:?}");
    }
}

#[test]
fn aliases_are_sent_with_their_addresses() {
    let record = |name: &str, data| Record { name: name.into(), ttl: 0, data };
    let alias = |name: &str, other: &str| record(name, Data::Cname(other.into()));
    let hosts = |name: &str| (0..5).map(|n| record(name, Data::A([10, 0, 0, n].into()))).collect::<Vec<_>>();
    let chain = [vec![alias("a.consul", "b.example"), alias("b.example", "c.example")], hosts("c.example")].concat();
    let answer = plainly_answered("a.consul.", RecordType::A, chain, Vec::new());
    assert_eq!((answer.answers.len(), answer.metadata.truncation), (5, false), "names do not count as hosts");

    let srv = record("web.service.consul", Data::Srv { weight: 1, port: 80, target: "n1.node.dc1.consul".into() });
    let behind = [vec![alias("n1.node.dc1.consul", "b.example")], hosts("b.example")].concat();
    let answer = plainly_answered("web.service.consul.", RecordType::SRV, vec![srv], behind);
    assert_eq!((answer.answers.len(), answer.additionals.len()), (1, 6));

    let long = ["long".repeat(15).as_str(); 4].join(".");
    let chain =
        vec![alias("a.consul", &long), alias(&long, "b.example"), record("b.example", Data::Txt("x".repeat(250)))];
    let answer = plainly_answered("a.consul.", RecordType::A, chain, Vec::new());
    assert!(answer.metadata.truncation, "a name without an address is of no use");
}

#[test]
fn unsupported_edns_version_returns_badvers() {
    let mut asked = question("web.service.consul.", RecordType::A);
    let mut edns = Edns::new();
    edns.set_version(1);
    edns.set_dnssec_ok(true);
    asked.set_edns(edns.clone());
    let bytes = Request::parse(&asked.to_vec().unwrap()).unwrap_err().unwrap();
    let refusal = parsed(&bytes);
    // `BADVERS` and `BADSIG` share the code 16, so compare the number.
    assert_eq!((u16::from(refusal.metadata.response_code), refusal.version()), (16, 0));
    assert_eq!(refusal.queries, asked.queries);
    edns.set_version(0);
    asked.set_edns(edns);
    let request = Request::parse(&asked.to_vec().unwrap()).unwrap();
    let answer = parsed(&request.answered(&Answer::default(), &Options::default(), Soa::default(), Transport::Udp));
    assert!(answer.edns.unwrap().flags().dnssec_ok);
}

#[test]
fn recursor_response_is_classified_as_answer_or_failure() {
    let asked = question("a.example.", RecordType::A);
    let request = Request::parse(&asked.to_vec().unwrap()).unwrap();
    let reply = |code, change: fn(&mut Message)| {
        let mut reply = Message::response(7, OpCode::Query);
        reply.queries.clone_from(&asked.queries);
        reply.metadata.response_code = code;
        change(&mut reply);
        request.reply_in(&reply.to_vec().unwrap())
    };
    let whole = Some(Reply::Answer { is_cut: false });
    assert_eq!(reply(ResponseCode::NoError, |_| {}), whole);
    assert_eq!(reply(ResponseCode::NXDomain, |_| {}), whole);
    for code in [ResponseCode::ServFail, ResponseCode::Refused, ResponseCode::FormErr, ResponseCode::NotImp] {
        assert_eq!(reply(code, |_| {}), Some(Reply::Failure(code)));
        assert_eq!(
            reply(code, |reply| reply.queries.clear()),
            Some(Reply::Failure(code)),
            "an error reply needs no question section"
        );
    }
    assert_eq!(reply(ResponseCode::NoError, |reply| reply.queries.clear()), None);
    assert_eq!(reply(ResponseCode::NoError, |reply| reply.metadata.id = 8), None);
    assert_eq!(reply(ResponseCode::ServFail, |reply| reply.queries[0].query_type = RecordType::AAAA), None);
    assert_eq!(request.reply_in(&asked.to_vec().unwrap()), None, "an echoed query is not a reply");
    // This truncated response ends in the middle of a record.
    let mut cut = Message::response(7, OpCode::Query);
    cut.queries.clone_from(&asked.queries);
    cut.metadata.truncation = true;
    let mut cut = cut.to_vec().unwrap();
    cut[7] = 1;
    cut.extend([0xc0, 12, 0]);
    assert_eq!(request.reply_in(&cut), Some(Reply::Answer { is_cut: true }));
}

/// Encodes a response with `count` SRV records. Returns the number of answer records, the number of additional records,
/// the size in bytes and the TC flag.
fn answered(count: u8, edns: Option<u16>, transport: Transport) -> (usize, usize, usize, bool) {
    let mut asked = question("web.service.consul.", RecordType::SRV);
    if let Some(size) = edns {
        let mut edns = Edns::new();
        edns.set_max_payload(size);
        asked.set_edns(edns);
    }
    let request = Request::parse(&asked.to_vec().unwrap()).unwrap();
    let target = |number: u8| format!("n{number}.node.dc1.consul");
    let record = |name: String, data| Record { name, ttl: 0, data };
    let answer = Answer {
        answers: (0..count)
            .map(|n| record("web.service.consul".into(), Data::Srv { weight: 1, port: 80, target: target(n) }))
            .collect(),
        additionals: (0..count).map(|n| record(target(n), Data::A([10, 0, 0, n].into()))).collect(),
        ..Answer::default()
    };
    let options = Options { marks_truncated: true, ..Options::default() };
    let bytes = request.answered(&answer, &options, Soa::default(), transport);
    let answer = Message::from_vec(&bytes).unwrap();
    assert_eq!((answer.metadata.id, answer.metadata.response_code), (7, ResponseCode::NoError));
    (answer.answers.len(), answer.additionals.len(), bytes.len(), answer.metadata.truncation)
}

#[test]
fn responses_are_truncated_to_the_client_limit() {
    assert_eq!(answered(2, None, Transport::Udp).0, 2);
    let (answers, additionals, length, truncated) = answered(200, None, Transport::Udp);
    assert!((answers, additionals) == (3, 3) && length <= 512 && truncated, "{answers} {additionals} {length}");
    let (answers, additionals, length, truncated) = answered(200, Some(1232), Transport::Udp);
    assert!(answers > 10 && answers == additionals && length <= 1232 && truncated, "{answers} {additionals} {length}");
    let (answers, _, length, _) = answered(255, Some(u16::MAX), Transport::Udp);
    assert!(answers > 100 && (4097..=8192).contains(&length), "UDP responses are capped at 8192 bytes: {length}");
    let (answers, additionals, _, truncated) = answered(200, None, Transport::Tcp);
    assert_eq!((answers, additionals, truncated), (200, 200, false));
}

/// Parses a message and asserts that no bytes follow its last record.
fn parsed(bytes: &[u8]) -> Message {
    let mut decoder = BinDecoder::new(bytes);
    let message = Message::read(&mut decoder).unwrap();
    assert!(decoder.is_empty(), "the message has trailing bytes");
    message
}

/// Converts a decoded record to the engine's `Record`.
fn record_of(record: &WireRecord) -> Record {
    let text = |name: &Name| name.to_ascii().trim_end_matches('.').to_owned();
    let data = match &record.data {
        RData::A(address) => Data::A(address.0),
        RData::AAAA(address) => Data::Aaaa(address.0),
        RData::CNAME(name) => Data::Cname(text(&name.0)),
        RData::PTR(name) => Data::Ptr(text(&name.0)),
        RData::NS(name) => Data::Ns(text(&name.0)),
        RData::SRV(srv) => Data::Srv { weight: srv.weight, port: srv.port, target: text(&srv.target) },
        RData::TXT(parts) => Data::Txt(parts.txt_data.iter().map(|part| String::from_utf8_lossy(part)).collect()),
        RData::SOA(soa) => {
            let name = text(&record.name);
            assert_eq!((text(&soa.mname), text(&soa.rname)), (format!("ns.{name}"), format!("hostmaster.{name}")));
            Data::Soa(soa.serial)
        }
        other => panic!("{other}"),
    };
    Record { name: text(&record.name), ttl: record.ttl, data }
}

fn random_name(rng: &mut Rng) -> String {
    let labels = ["a", "b-1", "node", "dc1", "consul", "_tcp", "example", "com", &"long".repeat(15), "no label"];
    let most = if rng.one_in(8) { 10 } else { 9 };
    (0..=rng.below(5)).map(|_| labels[rng.below(most) as usize]).collect::<Vec<_>>().join(".")
}

#[test]
fn random_answers_include_every_record_that_fits() {
    const ASKED: &str = "web.service.consul";
    let mut rng = Rng::seeded(5);
    let mut cut = 0;
    for _ in 0..600 {
        let count = if rng.one_in(50) { 3_000 } else { rng.below(80) };
        let mut record = |_| {
            let data = match rng.below(8) {
                0 => Data::A(rng.bytes::<4>().into()),
                1 => Data::Aaaa(rng.bytes::<16>().into()),
                2 => Data::Cname(random_name(&mut rng)),
                3 => Data::Ptr(random_name(&mut rng)),
                4 => Data::Ns(random_name(&mut rng)),
                5 => Data::Txt("t".repeat(rng.below(600) as usize + 1)),
                6 => Data::Soa(7),
                _ => Data::Srv { weight: 2, port: rng.below(1000) as u16, target: random_name(&mut rng) },
            };
            let name = if rng.one_in(3) { random_name(&mut rng) } else { ASKED.to_owned() };
            Record { name, ttl: 9, data }
        };
        let answers: Vec<Record> = (0..count).map(&mut record).collect();
        let hosts: BTreeSet<String> = answers.iter().filter_map(|record| record.target().map(str::to_owned)).collect();
        let additionals: Vec<Record> = hosts
            .iter()
            .map(|name| Record { name: name.clone(), ttl: 3, data: Data::A([10, 0, 0, 1].into()) })
            .collect();
        let mut asked = question("web.service.consul.", RecordType::ANY);
        let payload = 512 + rng.below(4_000) as u16;
        if rng.one_in(2) {
            let mut edns = Edns::new();
            edns.set_max_payload(payload);
            asked.set_edns(edns);
        }
        let request = Request::parse(&asked.to_vec().unwrap()).unwrap();
        let transport = if rng.one_in(2) { Transport::Tcp } else { Transport::Udp };
        let options =
            Options { udp_answers: 20, marks_truncated: true, writes_out_names: rng.one_in(4), ..Options::default() };
        let answer = Answer { answers: answers.clone(), additionals: additionals.clone(), ..Answer::default() };
        let bytes = request.answered(&answer, &options, Soa::default(), transport);
        let message = parsed(&bytes);

        let most_bytes = match (transport, asked.edns.is_some()) {
            (Transport::Tcp, _) => 65_535,
            (Transport::Udp, true) => usize::from(payload).min(8192),
            (Transport::Udp, false) => 512,
        };
        assert!(bytes.len() <= most_bytes);
        assert_eq!(message.edns.is_some(), asked.edns.is_some());
        let can_be = |record: &&Record| {
            let target = if let Data::Ptr(name) = &record.data { Some(name.as_str()) } else { record.target() };
            is_valid(&record.name) && target.is_none_or(is_valid)
        };
        let possible: Vec<&Record> = answers.iter().filter(can_be).collect();
        let got: Vec<Record> = message.answers.iter().map(record_of).collect();
        assert!(got.iter().eq(possible.iter().take(got.len()).copied()), "the records keep their order");
        let targets: BTreeSet<&str> = got.iter().filter_map(Record::target).collect();
        let addresses: BTreeSet<Record> = message.additionals.iter().map(record_of).collect();
        let expected = additionals.iter().filter(|record| targets.contains(&*record.name)).cloned().collect();
        assert_eq!((addresses.len(), addresses), (message.additionals.len(), expected), "each host has its address");
        assert_eq!(message.metadata.truncation, got.len() < possible.len());
        let hosts = got
            .iter()
            .filter(|record| matches!(record.data, Data::A(_) | Data::Aaaa(_) | Data::Srv { .. } | Data::Ns(_)));
        if got.len() < possible.len() && !(most_bytes == 512 && hosts.count() == 20) {
            cut += 1;
            // Assert that the next record and its address did not fit. Together they take at most three names of 255
            // bytes, a TXT string and the fixed fields.
            let text = if let Data::Txt(text) = &possible[got.len()].data { text.len() + 3 } else { 0 };
            assert!(bytes.len() + 3 * 255 + 60 + text > most_bytes, "{} of {most_bytes}", bytes.len());
        }
    }
    assert!(cut > 30, "{cut}");
}

#[test]
fn name_validation_agrees_with_hickory() {
    let mut rng = Rng::seeded(8);
    for _ in 0..20_000 {
        let letters: Vec<u8> = (0..rng.below(8)).map(|_| b"ab1-_*. ./,"[rng.below(11) as usize]).collect();
        let name = String::from_utf8(letters).unwrap();
        let is_name = !name.is_empty() && Name::from_ascii(format!("{name}.")).is_ok();
        assert_eq!(is_valid(&name), is_name, "{name:?}");
    }
}

/// Returns the time needed to answer a query for a service with `count` instances. Measures thread CPU time, so
/// concurrent tests do not affect the result.
fn cost(count: u32, transport: Transport) -> Duration {
    let options = Options::default();
    let instance = |number: u32| {
        let address = std::net::Ipv4Addr::from_bits(0x0a00_0000 + number).to_string();
        let node = Node { name: format!("n{number}"), address, ..Node::default() };
        let service = Service { name: "web".into(), port: 80, ..Service::default() };
        Instance { node: Arc::new(node), service: Arc::new(service), checks: Vec::new() }
    };
    let instances: Vec<Instance> = (0..count).map(instance).collect();
    let mut asked = question("web.service.consul.", RecordType::SRV);
    asked.set_edns(Edns::new());
    let request = Request::parse(&asked.to_vec().unwrap()).unwrap();
    let now = || {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    };
    let once = |seed| {
        let value = instances.clone();
        let start = now();
        let Lookup::Ask(query) = dns::look_up(&options.names, request.question([10, 0, 0, 9].into(), 0)) else {
            panic!()
        };
        let reply = Ok(Response::HealthOf(Read { meta: ReadMeta::default(), value }));
        let query = query.up_to(request.most_records(&options, transport));
        let Lookup::Answer(answer) = query.answer(&options.names, reply, &mut Rng::seeded(seed)) else { panic!() };
        assert!(parsed(&request.answered(&answer, &options, Soa::default(), transport)).answers.len() > 5);
        now() - start
    };
    (0..5).map(once).min().unwrap()
}

#[test]
fn answer_cost_is_linear_in_the_number_of_instances() {
    for transport in [Transport::Tcp, Transport::Udp] {
        let (small, large) = (cost(500, transport), cost(16_000, transport));
        // With 32 times as many instances, a quadratic algorithm would cost about 1,000 times as much.
        assert!(large < small * 150, "{transport:?}: {small:?} and {large:?}");
    }
}
