//! Tests that the encoding of messages and commands stays compatible with released agents.

use std::collections::BTreeSet;

use lictor_samples::{assert_same, each_variant};

use super::*;
use crate::peers::rpc::Envelope;
use crate::peers::wire::{Content, HEADER_BYTES, decode_content, encode_packet};
use crate::state::store::Command;

const FRAMES_7: &str = include_str!("../../../samples/frames-7.txt");
const FRAMES_8: &str = include_str!("../../../samples/frames-8.txt");
const FRAMES_9: &str = include_str!("../../../samples/frames-9.txt");
const FRAMES_10: &str = include_str!("../../../samples/frames-10.txt");
const FRAMES_11: &str = include_str!("../../../samples/frames-11.txt");
const FRAMES_12: &str = include_str!("../../../samples/frames-12.txt");
const FRAMES_13: &str = include_str!("../../../samples/frames-13.txt");
const FRAMES_14: &str = include_str!("../../../samples/frames-14.txt");
const FRAMES_15: &str = include_str!("../../../samples/frames-15.txt");
const COMMANDS_15: &str = include_str!("../../../samples/commands-15.txt");
const COMMANDS_14: &str = include_str!("../../../samples/commands-14.txt");
const COMMANDS_13: &str = include_str!("../../../samples/commands-13.txt");
const COMMANDS_12: &str = include_str!("../../../samples/commands-12.txt");
const COMMANDS_11: &str = include_str!("../../../samples/commands-11.txt");
const COMMANDS_10: &str = include_str!("../../../samples/commands-10.txt");
const COMMANDS_9: &str = include_str!("../../../samples/commands-9.txt");
const COMMANDS_2: &str = include_str!("../../../samples/commands-2.txt");
const COMMANDS_8: &str = include_str!("../../../samples/commands-8.txt");

/// Encodes `value` in `version`, and returns the bytes and whether any field was omitted. Returns `None` if the version
/// cannot represent the value.
fn in_version<T: Layout>(value: &T, version: Protocol) -> Option<(Vec<u8>, bool)> {
    let mut out = Writer::new(Vec::new(), version);
    value.write(&mut out);
    let Written { bytes, lacks, is_broken } = out.finish();
    (!is_broken).then_some((bytes, lacks.is_some()))
}

/// Returns a sample of each variant that `version` supports. Fields from later versions are reset to their defaults.
fn known_in<T: Layout + serde::de::DeserializeOwned>(version: Protocol) -> impl Iterator<Item = (String, T)> {
    let mut seen = BTreeSet::new();
    each_variant::<T>().into_iter().filter_map(move |(mut name, value)| {
        let known = read(&in_version(&value, version)?.0, version).unwrap_or_else(|_| panic!("{name} fails to decode"));
        // The variants nested in a health report belong to fields that protocol 10 added, so older versions have only
        // one sample.
        if let Some(at) = name.find("/Ok/Health/").filter(|_| version < Protocol::V10) {
            name.truncate(at + "/Ok/Health".len());
        }
        // The purpose of a read of changes is a field of protocol 11.
        if let Some((read, "Stream" | "Copy" | "AdmittedCopy")) = name.rsplit_once('/')
            && version < Protocol::V11
        {
            name.truncate(read.len());
        }
        if !seen.insert(name.clone()) {
            return None;
        }
        Some((name, known))
    })
}

#[test]
fn frames_match_the_samples_of_each_version() {
    for (version, samples) in [
        (Protocol::V7, FRAMES_7),
        (Protocol::V8, FRAMES_8),
        (Protocol::V9, FRAMES_9),
        (Protocol::V10, FRAMES_10),
        (Protocol::V11, FRAMES_11),
        (Protocol::V12, FRAMES_12),
        (Protocol::V13, FRAMES_13),
        (Protocol::V14, FRAMES_14),
        (Protocol::V15, FRAMES_15),
    ] {
        let frames = known_in::<Envelope>(version).filter_map(|(name, envelope)| {
            let frame = encode_packet(&Envelope { reads: version, ..envelope.clone() }.into());
            let (header, body) = frame.split_first_chunk::<HEADER_BYTES>().expect("a header");
            assert_eq!(decode_content(header, body), Ok(Content::Packet(envelope.into())), "{name}");
            (u16::from_le_bytes([header[4], header[5]]) == version.0).then(|| (name, frame.to_vec()))
        });
        assert_same(&format!("version {version} of frames"), samples, frames);
    }
}

#[test]
fn annotations_of_log_entries_keep_their_encoding() {
    use crate::peers::link::WriteId;
    use crate::state::store::results::Annotation;

    let id = WriteId { writer: 7, number: 6, oldest: 5 };
    let expiry = (Annotation::Expire(crate::id::Index(9)), &[2, 9][..]);
    for (annotation, bytes) in [expiry, (Annotation::Write(id), &[0, 7, 6, 5]), (Annotation::Settle(id), &[1, 7, 6, 5])]
    {
        let entry = annotation.prepend_to(&Command::NOTHING.encode().0);
        assert_eq!(entry, [&[14, 11, 200], bytes, &[6, 0]].concat());
        assert_eq!(Annotation::split(&entry), Some((annotation, &[6, 0][..])));
        assert_eq!(Command::decode(&entry, Protocol::V11), Ok(Command::NOTHING));
        assert!(Command::decode(&entry, Protocol::V10).is_err());
    }
}

#[test]
fn packets_match_their_samples() {
    assert_packets_match(Protocol::V11, include_str!("../../../samples/packets-11.txt"));
    assert_packets_match(Protocol::V13, include_str!("../../../samples/packets-13.txt"));
    assert_packets_match(Protocol::V14, include_str!("../../../samples/packets-14.txt"));
}

/// Compares the packets whose header needs exactly `version` with their samples.
fn assert_packets_match(version: Protocol, samples: &str) {
    use crate::peers::packet::{Header, Packet};

    let (_, envelope) = each_variant::<Envelope>().remove(0);
    let headers = each_variant::<Header>().into_iter().filter(|(_, header)| header.needed() == version);
    let frames = headers.map(|(name, header)| {
        let mut packet = Packet { envelope: envelope.clone(), header: Some(Box::new(header)), source: None };
        let frame = encode_packet(&packet);
        // The sample claims an older version, which no sender of packets has.
        packet.envelope.knows = version;
        let (header, body) = frame.split_first_chunk().expect("a header");
        assert_eq!(decode_content(header, body), Ok(Content::Packet(packet)), "{name}");
        (name, frame.to_vec())
    });
    assert_same(&format!("version {version} of packets"), samples, frames);
}

#[test]
fn signals_of_version_13_keep_their_encoding() {
    use crate::peers::link::{Reach, Signal};
    use crate::peers::wire::encode;

    assert_eq!(encode(&Signal::CheckReport)[..], [4]);
    assert_eq!(encode(&Signal::ReachQuery)[..], [5]);
    for (number, reach) in (0..).zip([Reach::Nobody, Reach::Clients, Reach::Servers]) {
        assert_eq!(encode(&Signal::Reach(reach))[..], [6, number]);
    }
    assert_eq!(encode(&Signal::ServiceQuery { node: "n".into(), version: 2 })[..], [7, 1, b'n', 2]);
    assert_eq!(encode(&Signal::ServiceCount { count: 3, version: 2 })[..], [8, 3, 2]);
}

#[test]
fn signals_of_version_15_keep_their_encoding() {
    use crate::peers::link::{ClockExchange, ClockQuery, ClockReading, Signal};
    use crate::peers::wire::encode;

    let query = ClockQuery { run_id: 2, sent: 3 };
    let reading = ClockReading { time_ms: 4, error_ms: -1, is_confirmed: true };
    let exchange = ClockExchange { query: Some(query), answer: Some((query, reading)) };
    assert_eq!(encode(&Signal::Clock(exchange))[..], [13, 1, 2, 3, 1, 2, 3, 8, 1, 1]);
}

#[test]
fn signals_of_version_14_keep_their_encoding() {
    use crate::peers::link::{Sender, Signal};
    use crate::peers::wire::encode;

    let sender = Sender { id: crate::id::PeerId::numbered(1), address: ([10, 0, 0, 1], 1).into() };
    assert_eq!(encode(&Signal::OwnWrite(sender))[..], [&[10], &encode(&sender)[..]].concat());
    assert_eq!(encode(&Signal::RemovalQuery(vec!["n".into()]))[..], [11, 1, 1, b'n']);
    assert_eq!(encode(&Signal::Removed(vec!["n".into()]))[..], [12, 1, 1, b'n']);
}

#[test]
fn packet_carries_messages_of_the_newest_version() {
    use crate::peers::packet::{Header, Packet};

    let (_, header) = each_variant::<Header>().remove(0);
    let mut count = 0;
    for (name, sample) in each_variant::<Envelope>() {
        let Some((bytes, _)) = in_version(&sample, Protocol::NEWEST) else { continue };
        let Ok(envelope) = read::<Envelope>(&bytes, Protocol::NEWEST) else { continue };
        if needed(&envelope) <= Protocol::V11 {
            continue;
        }
        count += 1;

        let envelope = Envelope { knows: Protocol::NEWEST, reads: Protocol::NEWEST, ..envelope };
        let packet = Packet { envelope, header: Some(Box::new(header.clone())), source: None };
        let frame = encode_packet(&packet);
        let (prefix, body) = frame.split_first_chunk().expect("a header");
        let Ok(Content::Packet(decoded)) = decode_content(prefix, body) else { panic!("{name} fails to decode") };
        assert_eq!(decoded.envelope.body, packet.envelope.body, "{name}");
    }
    assert!(count > 0);
}

#[test]
fn commands_match_the_samples_of_each_version() {
    for (version, samples) in [
        (Protocol::V7, COMMANDS_2),
        (Protocol::V8, COMMANDS_8),
        (Protocol::V9, COMMANDS_9),
        (Protocol::V10, COMMANDS_10),
        (Protocol::V11, COMMANDS_11),
        (Protocol::V12, COMMANDS_12),
        (Protocol::V13, COMMANDS_13),
        (Protocol::V14, COMMANDS_14),
        (Protocol::V15, COMMANDS_15),
    ] {
        let commands = known_in::<Command>(version).filter_map(|(name, command)| {
            let (bytes, needed) = command.encode();
            assert_eq!(Command::version_of(&bytes), needed);
            assert_eq!(Command::decode(&bytes, needed), Ok(command), "{name}");
            if needed > Protocol::V7 {
                assert_eq!(
                    Command::decode(&bytes, Protocol(needed.0 - 1)),
                    Err(Invalid),
                    "{name} must not decode in an earlier protocol"
                );
            }
            (needed == version).then(|| (name, bytes.to_vec()))
        });
        assert_same(&format!("version {version} of commands"), samples, commands.chain(special_entries(version)));
    }
}

/// Returns the log entries that need exactly `version`, and that [`each_variant`] cannot generate.
fn special_entries(version: Protocol) -> Vec<(String, Vec<u8>)> {
    use crate::peers::link::WriteId;
    use crate::state::store::results::Annotation;
    use crate::state::store::{grace_entry, with_epoch};

    let nothing = Command::NOTHING.encode().0;
    let annotated = Annotation::Write(WriteId { writer: 7, number: 6, oldest: 5 }).prepend_to(&nothing);
    let upgrade = Command::Upgrade { to: version };
    let entries = [
        ("Activation", upgrade.encode().0, upgrade),
        ("BeginsEpoch", with_epoch(0x0102, &nothing), Command::NOTHING),
        ("BeginsEpoch/Annotated", with_epoch(0x0102, &annotated), Command::NOTHING),
        ("EndsGrace", grace_entry(false), Command::NOTHING),
        ("KeepsGrace", grace_entry(true), Command::NOTHING),
        ("BeginsEpoch/KeepsGrace", with_epoch(0x0102, &grace_entry(true)), Command::NOTHING),
    ];

    let mut samples = Vec::new();
    for (name, entry, command) in entries {
        if version >= Protocol::V10 && Command::version_of(&entry) == version {
            assert_eq!(Command::decode(&entry, version), Ok(command), "{name}");
            assert_eq!(Command::decode(&entry, Protocol(version.0 - 1)), Err(Invalid), "{name}");
            samples.push((name.to_owned(), entry.to_vec()));
        }
    }
    samples
}

/// Covers the values with a hand-written layout, which [`each_variant`] cannot generate, and the encoding of replies in
/// chunks and snapshots.
#[test]
fn wrapped_requests_and_stored_replies_match_their_samples() {
    use crate::api::caveat::Caveat;
    use crate::api::{Error, Read, Response, cached, node_page, prepared, refined};

    let requests = || each_variant::<Request>().into_iter().map(|(_, request)| request);
    let execution = requests().find(|it| matches!(it, Request::Prepared(prepared::Request::Execute { .. }))).unwrap();
    let listing = requests().find(node_page::has_pages).unwrap();
    let mut samples = Vec::new();
    for (name, request, version) in [
        ("Request/Ties", refined::Request::with_ties(execution), Protocol::V12),
        ("Request/Page", refined::Request::page(listing, "after".to_owned()), Protocol::V13),
    ] {
        let request = Request::from(request);
        let (bytes, _) = in_version(&request, version).unwrap();
        assert_eq!(read(&bytes, version), Ok(request), "{name}");
        samples.push((name.to_owned(), bytes));
    }

    let (service, dns_ttl, datacenter) = Default::default();
    let executed =
        Read::new(prepared::ExecutedQuery { service, instances: Vec::new(), dns_ttl, datacenter, failovers: 1 });
    let wrapped = [
        ("Ok/Ties", Response::Cached(cached::Answer::with_ties(executed.clone(), vec![1]))),
        ("Ok/FailoverFailed", Caveat::FailoverFailed(Error::NoAnswer).attach(Response::Executed(executed))),
        ("Ok/Unfiltered", Caveat::Unfiltered.attach(Response::ServiceNames(Read::new([].into())))),
    ];
    let generated = known_in::<Reply>(Protocol::V13).filter(|(_, reply)| needed(reply) >= Protocol::V12);
    for (name, reply) in generated.chain(wrapped.map(|(name, response)| (name.to_owned(), Ok(response)))) {
        samples.push((format!("Reply/{name}"), encode_reply(&reply).to_vec()));
    }
    assert_same("version 13 of calls", include_str!("../../../samples/calls-13.txt"), samples);
}

#[test]
fn reply_omits_fields_that_the_receiver_does_not_support() {
    let mut left_out = 0;
    for (name, envelope) in each_variant::<Envelope>() {
        let frame = encode_packet(&envelope.clone().into());
        let version = Protocol(u16::from_le_bytes([frame[4], frame[5]]));
        match in_version(&envelope, Protocol::V7) {
            Some((_, true)) if envelope.body.is_reply() => {
                assert_eq!(version, Protocol::V7, "{name}");
                left_out += 1;
            }
            Some((_, false)) => assert_eq!(version, Protocol::V7, "{name}"),
            _ => assert_eq!(version, needed(&envelope), "{name} must use the protocol version it requires"),
        }
    }
    assert!(left_out > 0);
}

#[test]
fn declared_length_is_not_preallocated() {
    let mut out = Writer::new(Vec::new(), Protocol::V7);
    u64::MAX.write(&mut out);
    let Written { mut bytes, .. } = out.finish();
    bytes.extend([0; 8]);
    assert_eq!(read::<Vec<u64>>(&bytes, Protocol::V7), Err(Invalid));
    assert_eq!(read::<String>(&bytes, Protocol::V7), Err(Invalid));
}

#[test]
fn reply_in_chunks_keeps_its_caveat() {
    use crate::api::caveat::Caveat;
    use crate::api::{Error, Read, Response, cached, prepared};

    let (service, dns_ttl, datacenter) = Default::default();
    let empty =
        Read::new(prepared::ExecutedQuery { service, instances: Vec::new(), dns_ttl, datacenter, failovers: 1 });
    let responses = [
        (Response::Cached(cached::Answer::with_ties(empty.clone(), vec![1])), Protocol::V12),
        (Caveat::FailoverFailed(Error::NoAnswer).attach(Response::Executed(empty)), Protocol::V13),
        (Caveat::Unfiltered.attach(Response::ServiceNames(Read::new([].into()))), Protocol::V13),
    ];
    for (response, version) in responses {
        assert_eq!(needed(&response), version);
        let reply = Ok(response);
        assert_eq!(super::decode_reply(&super::encode_reply(&reply)), Some(reply));
    }
}

#[test]
fn filtered_read_has_a_fixed_layout_and_cannot_be_nested() {
    use crate::api::filter::Criteria;
    use crate::api::{ReadOptions, coordinate, refined};

    let criteria =
        Criteria { expression: "e".into(), tags: vec!["t".into()], node: Some("n".into()), ..Criteria::default() };
    let wrap = |request: Request| Request::from(refined::Request::new(request).with_filter(criteria.clone()));
    let inner = Request::from(coordinate::Request::Nodes { read: ReadOptions::default() });
    let (inner_bytes, _) = in_version(&inner, Protocol::V10).unwrap();
    let header = b"\x0f\x01e\x01\x01t\x01\x01n\x00";

    let (bytes, _) = in_version(&wrap(inner.clone()), Protocol::V10).unwrap();
    assert_eq!(bytes, [&header[..], &inner_bytes].concat());
    assert_eq!(read(&bytes, Protocol::V10), Ok(wrap(inner.clone())));
    assert_eq!(read::<Request>(&bytes, Protocol::V9), Err(Invalid));
    assert_eq!(read::<Request>(&[&header[..], &bytes].concat(), Protocol::V10), Err(Invalid));
    assert_eq!(in_version(&wrap(wrap(inner)), Protocol::V10), None);
}
