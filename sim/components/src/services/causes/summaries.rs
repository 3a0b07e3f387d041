//! Generates a check that fails for a known reason, and verifies that the check's summary states that reason.

use lictor_core::api::catalog::Check;
use lictor_core::api::health::{CRITICAL, SERF_CHECK_ID};
use lictor_core::causes::summary;
use lictor_core::rng::Rng;

use crate::harness::{CheckOutcome, RngExt as _};

/// The maximum length of a summary in bytes, excluding the ellipsis.
const SUMMARY_BYTES: usize = 160;

pub(crate) fn check(rng: &mut Rng) -> CheckOutcome {
    let mut check = Check { name: "Disk".to_owned(), status: CRITICAL.to_owned(), ..Check::default() };
    let length = *rng.pick(&[8, 60, 153, 154, 155, 159, 160, 161, 300]);
    let reason = "r".repeat(length - 4) + *rng.pick(&["éé", "ré", "rrrr"]);
    let (before, after) = (*rng.pick(&["", "\n  \n\t"]), *rng.pick(&["", " \nmore: lines"]));
    let (start, body) = *rng.pick(&[("disk", ""), ("HTTP GET", " Output: a: body")]);
    check.output = format!("{before}{start}: {reason}{body}{after}");
    let mut expected = match rng.below(10) {
        0 => {
            SERF_CHECK_ID.clone_into(&mut check.id);
            "the node is not responding".to_owned()
        }
        1 => {
            "_node_maintenance".clone_into(&mut check.id);
            check.notes = format!("{before}{reason}{after}");
            reason
        }
        2 => {
            "_service_maintenance:web".clone_into(&mut check.id);
            (*rng.pick(&["", "Maintenance mode is enabled, but no reason was provided."])).clone_into(&mut check.notes);
            "no reason was given".to_owned()
        }
        3 => {
            before.clone_into(&mut check.output);
            "Disk has no output".to_owned()
        }
        _ => format!("{start}: {reason}"),
    };
    if expected.len() > SUMMARY_BYTES {
        while expected.len() > SUMMARY_BYTES {
            expected.pop();
        }
        expected.push('…');
    }
    let actual = summary(&check);
    require!(actual == expected, "causes/summary", "the summary of {check:?} is {actual:?}, expected {expected:?}");
    Ok(())
}
