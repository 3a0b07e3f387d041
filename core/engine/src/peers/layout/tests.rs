//! Messages and commands are what released agents read and write.

use lictor_samples::{assert_same, each_variant, read as samples_in};

use super::*;
use crate::rpc::Envelope;
use crate::store::Command;
use crate::wire::{Frame, HEADER_BYTES, decode_body, encode_frame};

const FRAMES_7: &str = include_str!("../../../samples/frames-7.txt");
const FRAMES_8: &str = include_str!("../../../samples/frames-8.txt");
const COMMANDS_2: &str = include_str!("../../../samples/commands-2.txt");
const COMMANDS_8: &str = include_str!("../../../samples/commands-8.txt");

/// Returns a value as one version has it, and whether anything was left out; `None` if it is one that this version does not know.
fn in_version<T: Layout>(value: &T, version: Protocol) -> Option<(Vec<u8>, bool)> {
    let mut out = Writer::new(Vec::new(), version);
    value.write(&mut out);
    let Written { bytes, lacks, is_broken } = out.finish();
    (!is_broken).then_some((bytes, lacks.is_some()))
}

#[test]
fn messages_are_those_of_version_7() {
    let known = each_variant::<Envelope>().into_iter();
    let bodies = known.filter_map(|(name, envelope)| Some((name, in_version(&envelope, Protocol::V7)?.0)));
    let frames = samples_in(FRAMES_7);
    let samples = frames.iter().map(|(name, frame)| {
        let digits = frame[HEADER_BYTES..].iter().map(|byte| format!("{byte:02x}"));
        format!("{name} {}\n", digits.collect::<String>())
    });
    assert_same("version 7 of messages", &samples.collect::<String>(), bodies);
}

#[test]
fn frames_are_those_of_their_versions() {
    let (mut base, mut later) = (samples_in(FRAMES_7), Vec::new());
    for (name, envelope) in each_variant::<Envelope>() {
        let frame = encode_frame(&Envelope { reads: Protocol::NEWEST, ..envelope.clone() });
        let (header, body) = frame.split_first_chunk::<HEADER_BYTES>().expect("a header");
        let Ok(Frame::Envelope(decoded)) = decode_body(header, body) else { panic!("{name} does not come back") };
        assert_eq!(decoded, envelope, "{name}");
        if u16::from_le_bytes([header[4], header[5]]) > Protocol::V7.0 {
            later.push((name, frame.to_vec()));
        } else {
            let sample = base.iter().position(|(sample, _)| *sample == name).expect("a sample");
            assert_eq!(base.swap_remove(sample).1, frame, "{name}");
        }
    }
    assert_same("version 8 of frames", FRAMES_8, later);
}

#[test]
fn commands_are_those_of_their_versions() {
    let commands = each_variant::<Command>();
    let base = commands.iter().filter_map(|(name, command)| {
        let (bytes, _) = in_version(command, Protocol::V7)?;
        Some((name.clone(), bytes))
    });
    assert_same("version 2 of the log", COMMANDS_2, base);
    let mut later = Vec::new();
    for (name, command) in commands {
        let (bytes, needed) = command.encode();
        assert_eq!(Command::version_of(&bytes), needed);
        assert_eq!(Command::decode(&bytes, needed), Ok(command), "{name}");
        if needed > Protocol::V7 {
            assert_eq!(Command::decode(&bytes, Protocol::V7), Err(Invalid), "{name} is not for an earlier build");
            later.push((name, bytes.to_vec()));
        }
    }
    assert_same("version 8 of the log", COMMANDS_8, later);
}

#[test]
fn reply_leaves_out_what_its_receiver_does_not_know() {
    let mut left_out = 0;
    for (name, envelope) in each_variant::<Envelope>() {
        let frame = encode_frame(&envelope);
        let version = Protocol(u16::from_le_bytes([frame[4], frame[5]]));
        match in_version(&envelope, Protocol::V7) {
            Some((_, true)) if envelope.body.is_reply() => {
                assert_eq!(version, Protocol::V7, "{name}");
                left_out += 1;
            }
            Some((_, false)) => assert_eq!(version, Protocol::V7, "{name}"),
            _ => assert_eq!(version, Protocol::V8, "{name} would be another message without it"),
        }
    }
    assert!(left_out > 0);
}

#[test]
fn claimed_length_takes_no_memory() {
    let mut out = Writer::new(Vec::new(), Protocol::V7);
    u64::MAX.write(&mut out);
    let Written { mut bytes, .. } = out.finish();
    bytes.extend([0; 8]);
    assert_eq!(read::<Vec<u64>>(&bytes, Protocol::V7), Err(Invalid));
    assert_eq!(read::<String>(&bytes, Protocol::V7), Err(Invalid));
}
