//! Tests the decoders with messages and commands recorded from earlier releases. Some samples are corrupted first.

use std::sync::LazyLock;

use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::store::Command;
use lictor_core::wire::{self, Content, HEADER_BYTES, Malformed};
use serde_json::Value;

use crate::harness::{CheckOutcome, RngExt as _};

/// The names and the bytes of recorded samples.
type Samples = LazyLock<Vec<(&'static str, Vec<u8>)>>;

static FRAMES: Samples = LazyLock::new(|| {
    parse(&[
        include_str!("../../samples/frames-7.txt"),
        include_str!("../../samples/frames-8.txt"),
        include_str!("../../samples/frames-9.txt"),
        include_str!("../../samples/frames-10.txt"),
    ])
});

static COMMANDS: Samples = LazyLock::new(|| {
    parse(&[
        include_str!("../../samples/commands-2.txt"),
        include_str!("../../samples/commands-8.txt"),
        include_str!("../../samples/commands-9.txt"),
        include_str!("../../samples/commands-10.txt"),
    ])
});

fn parse(files: &[&'static str]) -> Vec<(&'static str, Vec<u8>)> {
    let lines = files.iter().flat_map(|file| file.lines()).filter(|line| !line.starts_with('#'));
    let byte = |hex: &str, at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("samples are hexadecimal");
    let bytes = |hex: &str| (0..hex.len()).step_by(2).map(|at| byte(hex, at)).collect();
    lines.filter_map(|line| line.rsplit_once(' ')).map(|(name, hex)| (name, bytes(hex))).collect()
}

fn decode(frame: &[u8]) -> Result<Content, Malformed> {
    let (header, body) = frame.split_first_chunk::<HEADER_BYTES>().ok_or(Malformed::Magic)?;
    wire::decode_content(header, body.get(..wire::body_length(header)?).ok_or(Malformed::Body)?)
}

/// Decodes a frame, and re-encodes its message in the newest protocol version.
fn recode(frame: &[u8]) -> Result<Vec<u8>, Malformed> {
    let Content::Packet(packet) = decode(frame)? else { return Err(Malformed::Body) };
    Ok(wire::encode_packet(&Envelope { reads: Protocol::NEWEST, ..packet.into_envelope() }.into()).to_vec())
}

/// Builds a valid frame around `body`. Copies the first eight bytes from `header`, and computes the length and checksum
/// from `body`.
fn seal(header: &[u8], body: &[u8]) -> Vec<u8> {
    [&header[..8], &(body.len() as u32).to_le_bytes(), &crc32c::crc32c(body).to_le_bytes(), body].concat()
}

/// Decodes one random frame or command.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let (name, sample) = rng.pick(&FRAMES);
    let (mut frame, body) = (sample.clone(), &sample[HEADER_BYTES..]);
    let at = rng.below(body.len() as u64) as usize;
    let expected = match rng.below(24) {
        0 => {
            frame[at % 4] ^= 1;
            Malformed::Magic
        }
        1 => {
            let version = *rng.pick(&[0, 6, Protocol::NEWEST.0 + 1, 0x107]);
            frame[4..6].copy_from_slice(&version.to_le_bytes());
            Malformed::Version(version)
        }
        2 => {
            // A length at the limit is accepted, and only the missing bytes fail.
            let length = wire::MAX_BODY_BYTES + at % 2;
            frame[8..12].copy_from_slice(&(length as u32).to_le_bytes());
            if length > wire::MAX_BODY_BYTES { Malformed::TooLong(length) } else { Malformed::Body }
        }
        3 => {
            frame[HEADER_BYTES + at] ^= 1;
            Malformed::Checksum
        }
        4 => {
            frame[6] = 2;
            Malformed::Body
        }
        5 | 6 => {
            frame = if rng.one_in(3) { seal(sample, &[body, &[0]].concat()) } else { seal(sample, &body[..at]) };
            Malformed::Body
        }
        7 => return check_gossip(body),
        18 | 19 => return check_versions(rng, name, sample),
        8..11 => return check_command(rng),
        11..18 => {
            frame[HEADER_BYTES + at] = *rng.pick(&[0, 1, 2, 8, 99, 251, 252, 253, 255]);
            return check_altered(name, &seal(sample, &frame[HEADER_BYTES..]));
        }
        _ => {
            exercised!("formats/frames: intact");
            let found = recode(sample);
            require!(found.as_ref() == Ok(sample), "frames/round-trip", "{name} is encoded again as {found:?}");
            return Ok(());
        }
    };
    exercised!("formats/frames: rejected");
    let found = decode(&frame);
    require!(found == Err(expected), "frames/rejected", "a damaged {name} gave {found:?}, expected {expected:?}");
    Ok(())
}

/// Checks the encoding of a message for random protocol versions of the sender and the receiver. Only a reply may be
/// downgraded to the receiver's older version.
fn check_versions(rng: &mut Rng, name: &str, sample: &[u8]) -> CheckOutcome {
    let Ok(Content::Packet(packet)) = decode(sample) else {
        return Err(violation!("frames/round-trip", "cannot decode {name}"));
    };
    let [knows, reads] = [(); 2].map(|()| rng.between(7, 10) as u8);
    let is_reply = matches!(packet.envelope().body, Body::ForwardReply { .. });
    let frame = wire::encode_packet(
        &Envelope { knows: Protocol(knows.into()), reads: Protocol(reads.into()), ..packet.into_envelope() }.into(),
    );
    let is_downgraded = is_reply && reads < sample[4] && frame[4] == reads;
    require!(
        matches!(decode(&frame), Ok(Content::Packet(read)) if read.envelope().knows.0 == u16::from(knows))
            && frame[7] == if knows == 7 { 0 } else { knows }
            && (is_downgraded || frame[..7] == sample[..7] && frame[8..] == sample[8..]),
        "frames/versions",
        "an agent of version {knows} encodes {name} for version {reads} as {frame:?}"
    );
    Ok(())
}

fn check_gossip(packet: &[u8]) -> CheckOutcome {
    let frame = wire::gossip_frame(packet);
    require!(
        frame == seal(b"LCTR\x07\0\x01\0", packet) && decode(&frame) == Ok(Content::Gossip(packet.to_vec().into())),
        "frames/round-trip",
        "the gossip packet {packet:?} is encoded as {frame:?}"
    );
    Ok(())
}

/// Checks the decoding of a frame in which one byte was altered. The frame must either be rejected as malformed, or
/// yield a message that survives an encode-decode round trip.
fn check_altered(name: &str, frame: &[u8]) -> CheckOutcome {
    let first = match recode(frame) {
        Err(Malformed::Body) => return Ok(()),
        first => first,
    };
    exercised!("formats/frames: altered but valid");
    let second = first.clone().and_then(|frame| recode(&frame));
    require!(first.is_ok() && first == second, "frames/round-trip", "an altered {name}: {first:?}, {second:?}");
    Ok(())
}

/// Returns whether `value` has all the fields of `part`, with the same values.
fn includes(value: &Value, part: &Value) -> bool {
    match (value, part) {
        (Value::Object(value), Value::Object(part)) => {
            part.iter().all(|(name, part)| value.get(name).is_some_and(|value| includes(value, part)))
        }
        (Value::Array(value), Value::Array(part)) => {
            value.len() == part.len() && value.iter().zip(part).all(|(value, part)| includes(value, part))
        }
        _ => value == part,
    }
}

fn check_command(rng: &mut Rng) -> CheckOutcome {
    let (name, sample) = rng.pick(&COMMANDS);
    exercised!("formats/frames: commands");
    let command = Command::decode(sample, Protocol::NEWEST)
        .map_err(|why| violation!("frames/round-trip", "cannot decode the command {name}: {why}"))?;
    let ((bytes, needed), knows) = (command.encode(), Protocol(rng.between(7, 10) as u16));
    require!(
        bytes == *sample
            && Command::version_of(sample) == needed
            && Command::decode(sample, knows).is_ok() == (knows >= needed)
            && Command::decode(&sample[..sample.len() - 1], Protocol::NEWEST).is_err(),
        "frames/round-trip",
        "the command {name} needs protocol {needed}, is encoded again as {bytes:?}, and was read with protocol {knows}"
    );
    let is_kept = match (&command, command.clone().upgraded()) {
        (Command::RegisterV1(old), Command::Register(new)) => {
            includes(&serde_json::json!(new), &serde_json::json!(old))
        }
        (Command::RegisterV1(_), _) => false,
        (_, upgraded) => upgraded.encode().0 == bytes,
    };
    require!(is_kept, "frames/upgrade", "the conversion of the command {name} to its current form changed it");
    Ok(())
}
