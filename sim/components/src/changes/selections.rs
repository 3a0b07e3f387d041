//! Checks the limits on a stream's selectors, and the rejection of malformed cursors.

use bytes::Bytes;
use lictor_core::api::changes::{InvalidSelection, Position, Selection};
use lictor_core::rng::Rng;

use crate::harness::CheckOutcome;

const MAX_SELECTORS: usize = 50_000;
const MAX_BYTES: usize = 2 << 20;

pub(super) fn check(rng: &mut Rng) -> CheckOutcome {
    let (excess, long) = (rng.below(2) as usize, Bytes::from(vec![b'k'; MAX_BYTES]));
    let too = |error: InvalidSelection| (excess > 0).then_some(error);
    let name = |text: &'static str| vec![Bytes::from(text)];
    let web = || vec!["web".to_owned()];
    let mut cases = vec![
        (Vec::new(), Vec::new(), Vec::new(), Some(InvalidSelection::Empty)),
        (name(""), name("a"), web(), Some(InvalidSelection::EmptyName)),
        (name("a"), name("a"), vec![String::new()], Some(InvalidSelection::EmptyName)),
        (Vec::new(), name(""), Vec::new(), None),
        (vec![long.slice(4 - excess..)], name("a"), web(), too(InvalidSelection::TooLarge(MAX_BYTES + 1))),
    ];
    if rng.one_in(2) {
        let keys = vec![Bytes::from("a"); MAX_SELECTORS - 2 + excess];
        cases.push((keys, name("b"), web(), too(InvalidSelection::TooMany(MAX_SELECTORS + 1))));
    }
    for (number, (keys, prefixes, services, expected)) in cases.into_iter().enumerate() {
        let found = Selection::new(keys, prefixes, &services).err();
        require!(
            found == expected,
            "changes/selector-limits",
            "the selection number {number} has the error {found:?} instead of {expected:?}"
        );
    }

    let (index, digest) = (rng.below(1 << 40), format!("{:016x}", rng.u64()));
    let short = &digest[1..];
    for (cursor, is_valid) in [
        (index.to_string(), true),
        (format!("{index}-{digest}-{digest}-{digest}"), true),
        (format!("{index}-{digest}-{digest}"), false),
        (format!("{index}-{digest}-{short}-{digest}"), false),
        (format!("x{index}-{digest}-{digest}-{digest}"), false),
    ] {
        let found = cursor.parse::<Position>().ok().map(|position| (position.index().0, position.to_string()));
        require!(
            found == is_valid.then(|| (index, cursor.clone())),
            "changes/cursor-syntax",
            "the cursor {cursor:?} was parsed as {found:?}"
        );
    }
    Ok(())
}
