//! Checks how a command's output is divided into the lines that the user sees.

use lictor_core::exec::coordinator::Lines;
use lictor_core::rng::Rng;

use crate::harness::{CheckOutcome, RngExt as _};

/// The maximum length of a displayed line.
const MAX_LINE_BYTES: usize = 16 << 10;

/// Checks that only longer lines are split, wherever the chunks of the output end.
pub(super) fn splitting(rng: &mut Rng) -> CheckOutcome {
    let mut output = Vec::new();
    for _ in 0..rng.below(5) {
        let near_limit = MAX_LINE_BYTES * rng.between(1, 2) as usize + rng.below(3) as usize - 1;
        let length = *rng.pick(&[0, 1, 40, near_limit]);
        output.extend((0..length).map(|at| b'a' + (at % 23) as u8));
        output.push(b'\n');
    }
    if rng.one_in(3) {
        output.pop();
    }

    let mut expected: Vec<&[u8]> = Vec::new();
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\n").unwrap_or(line) {
            [] => expected.push(&[]),
            line => expected.extend(line.chunks(MAX_LINE_BYTES)),
        }
    }

    let mut lines = Lines::default();
    let mut shown = Vec::new();
    let mut rest = &output[..];
    while !rest.is_empty() {
        let (chunk, more) = rest.split_at(rest.len().min(*rng.pick(&[1, 30, 10_000, 40_000])));
        lines.push("n1", chunk, |line| shown.push(line.to_vec()));
        rest = more;
    }
    shown.extend(lines.finish("n1"));

    let lengths: Vec<usize> = shown.iter().map(Vec::len).collect();
    require!(shown == expected, "exec/lines", "{} bytes are shown as lines of the lengths {lengths:?}", output.len());
    Ok(())
}
