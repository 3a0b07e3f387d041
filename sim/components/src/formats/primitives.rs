//! Checks connection limits, log summaries, time types and encodings against simple models. The runtime uses these
//! building blocks alongside the agent.

use std::collections::BTreeMap;
use std::net::IpAddr;

use lictor_core::admission::{AddressLimit, Addresses, Repeated};
use lictor_core::id::{PeerId, SessionId, UuidError, parse_uuid};
use lictor_core::rng::Rng;
use lictor_core::time::{Deadlines, Duration, Instant};
use lictor_core::{duration, wire};

use crate::harness::cluster::{TICK, millis};
use crate::harness::{CheckOutcome, RngExt as _};

/// Opens and closes connections from a few addresses, while the limit per address changes.
pub(super) fn connections(rng: &mut Rng) -> CheckOutcome {
    let all = rng.between(1, 12) as usize;
    let draw = |rng: &mut Rng| rng.one_in(2).then(|| rng.below(6) as usize);
    let mut setting = draw(rng);
    let (port, shared) = (Addresses::new(all, None), AddressLimit::new(setting));
    let mut open = Vec::new();
    for _ in 0..200 {
        let address = IpAddr::from([192, 0, 2, rng.below(2) as u8]);
        match rng.below(20) {
            0 => {
                setting = draw(rng);
                shared.set(setting);
            }
            1..8 if !open.is_empty() => drop(open.swap_remove(rng.below(open.len() as u64) as usize)),
            _ => {
                let (port, limit) = (port.within(&shared), setting.unwrap_or((all * 3).div_ceil(4)));
                let (count, place) = (open.iter().filter(|(from, _)| *from == address).count(), port.enter(address));
                let found = (port.limit(), place.is_some());
                same!(
                    "admission/per-address",
                    found,
                    (limit, count < limit),
                    "the limit and verdict with {count} open"
                );
                open.extend(place.map(|place| (address, place)));
            }
        }
    }
    Ok(())
}

/// Checks the logging of an event that repeats at random times. The first occurrence must be logged immediately, and
/// later ones must be summarized every ten seconds.
pub(super) fn summaries(rng: &mut Rng) -> CheckOutcome {
    let period = Duration::from_secs(10);
    let (mut events, mut now) = (Repeated::default(), Instant::ZERO);
    let (mut last_line, mut unreported) = (None::<Instant>, 0);
    for _ in 0..200 {
        now = now + *rng.pick(&[Duration::ZERO, TICK, period / 2, period - TICK, period]);
        let is_over = last_line.is_some_and(|at| now.since(at) >= period);
        let summary = (is_over && unreported > 0).then_some(unreported);
        same!("admission/summary", events.rest(now), summary, "the summary at {now}");
        if is_over {
            (last_line, unreported) = (summary.map(|_| now), 0);
        }
        for _ in 0..rng.below(3) {
            same!("admission/summary", events.note(now), last_line.is_none(), "whether an event at {now} is logged");
            unreported += u64::from(last_line.is_some());
            last_line.get_or_insert(now);
        }
        same!("admission/summary", events.due(), last_line.map(|at| at + period), "the time of the next summary");
    }
    Ok(())
}

/// Tests the time types against simple models: a plain map for `Deadlines`, and integer arithmetic for `Instant`.
pub(super) fn time(rng: &mut Rng) -> CheckOutcome {
    let (mut deadlines, mut model) = (Deadlines::default(), BTreeMap::new());
    for _ in 0..100 {
        let (key, at) = (rng.below(4), Instant::from_millis(rng.below(5)));
        let first = model.iter().map(|(key, at)| (*at, *key)).min();
        let found = (deadlines.next(), deadlines.get(&key), deadlines.len(), deadlines.is_empty());
        let expected = (first.map(|(at, _)| at), model.get(&key).copied(), model.len(), model.is_empty());
        same!("time/deadlines", found, expected, "the state of {model:?}");
        match rng.below(4) {
            0 => {
                deadlines.clear(&key);
                model.remove(&key);
            }
            1 => {
                let due = first.filter(|(due, _)| *due <= at).map(|(_, key)| key);
                same!("time/deadlines", deadlines.pop_due(at), due, "the due key of {model:?} at {at}");
                model.retain(|key, _| Some(*key) != due);
            }
            _ => {
                deadlines.set(key, at);
                model.insert(key, at);
            }
        }
        let (seconds, micros) = (rng.below(3), rng.below(1_000_000));
        let instant = Instant::from_nanos(seconds * 1_000_000_000 + micros * 1_000 + rng.below(1_000));
        same!("time/format", instant.to_string(), format!("{seconds}.{micros:06}s"), "the text of an instant");
        let (span, nanos) = (rng.below(2_000_000_000), instant.as_nanos());
        let moved = [instant + Duration::from_nanos(span), instant - Duration::from_nanos(span)].map(Instant::as_nanos);
        same!("time/arithmetic", moved, [nanos + span, nanos.saturating_sub(span)], "{instant} moved by {span} ns");
    }
    let texts = [Instant::NEVER.to_string(), duration::format(Duration::ZERO), duration::format(millis(90_500))];
    same!("time/format", texts, ["never", "0s", "1m30.5s"], "the texts of special times");
    Ok(())
}

/// Tests the decoding of IDs and values, with both valid and corrupt input. Also tests the random ID generator.
pub(super) fn encodings(rng: &mut Rng) -> CheckOutcome {
    for _ in 0..20 {
        let (id, hyphens) = (rng.uuid(), rng.below(7) as usize);
        let (is_damaged, missing) = (rng.one_in(4), usize::from(rng.one_in(8)));
        let mut text = format!("{}0000", id.simple())[..36 - hyphens - missing].to_owned();
        if is_damaged {
            text.replace_range(3..4, "z");
        }
        for _ in 0..hyphens {
            text.insert(rng.below(30) as usize, '-');
        }
        let expected = match hyphens {
            _ if missing > 0 => Err(UuidError::Length),
            5.. => Err(UuidError::Hyphens(hyphens)),
            1 | 3 => Err(UuidError::HalfByte),
            _ if is_damaged => Err(UuidError::Digit(b'z')),
            4 => Ok(id),
            _ => Ok(uuid::Uuid::nil()),
        };
        same!("ids/parse", parse_uuid(&text), expected, "the UUID {text:?}");
        same!("ids/parse", SessionId::parse(&text), expected.ok().map(SessionId), "the session ID {text:?}");
        let number = rng.below(0x1_0000);
        let texts = [PeerId(id).to_string(), format!("{:?}", PeerId::numbered(number)), SessionId(id).to_string()];
        same!("ids/format", texts, [id.to_string(), format!("n{number}"), id.to_string()], "the texts of IDs");

        let value = (rng.u64() >> rng.below(64), text);
        let encoded = wire::encode(&value);
        let longer = [&encoded[..], &[0]].concat();
        let decoded = [&encoded[..], &encoded[..encoded.len() - 1], &longer[..]].map(|bytes| wire::decode(bytes).ok());
        same!("codec/exact", decoded, [Some(value.clone()), None, None], "an intact, a short and a long encoding");
        let prefix = wire::decode_prefix(&longer).ok();
        same!("codec/exact", prefix, Some((value.clone(), wire::size(&value))), "a value and its size");
    }
    let (seed, mut entropy) = (rng.u64(), [0; 32]);
    let first = |entropy| Rng::seeded_with_entropy(seed, entropy).u64();
    same!("rng/entropy", first(entropy), Rng::seeded(seed).u64(), "the first number without entropy");
    let mut firsts = vec![first(entropy)];
    let at = rng.below(32) as usize;
    for bit in 0..8 {
        entropy[at] = 1 << bit;
        same!("rng/entropy", firsts.contains(&first(entropy)), false, "whether different entropy repeats a stream");
        firsts.push(first(entropy));
    }
    same!("rng/clone", rng.clone().u64(), rng.u64(), "the next number of a clone");
    Ok(())
}
