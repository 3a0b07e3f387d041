//! Tests of enrolled machines over months. They are too long for the simulator's scenarios, which run the other tests.

mod fleet;

use lictor_core::renewal::Outcome;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_test_require::require_full_size;

use crate::harness::{CheckOutcome, RngExt as _};
use fleet::Fleet;

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

/// The longest outage. A certificate has at least three and a half days left when its renewal becomes due.
const LONGEST_OUTAGE: Duration = Duration::from_hours(3 * 24);

/// Runs a year with an outage or a jump of a wall clock about every week, and a CA rotation about every quarter.
fn run_year(seed: u64, servers: usize) -> CheckOutcome {
    let rng = &mut Rng::seeded(seed);
    let mut fleet = Fleet::found(rng, servers, 2)?;
    let hosts = servers + 2;
    let end = fleet.now() + DAY * 365;
    let mut rotated_at = Instant::ZERO;

    while fleet.now() < end {
        fleet.pass(rng.duration(DAY, DAY * 10), rng)?;
        if fleet.now() > rotated_at + DAY * 80 {
            fleet.rotate(rng)?;
            rotated_at = fleet.now();
        }

        let one = rng.below(hosts as u64) as usize;
        let stopped = match rng.below(4) {
            0 => one..one + 1,
            1 => 0..servers / 2 + 1,
            2 => 0..hosts,
            _ => {
                fleet.set_wall_clock_ahead(one, DAY * 4_000);
                fleet.pass(DAY, rng)?;
                fleet.set_wall_clock_ahead(one, Duration::ZERO);
                continue;
            }
        };
        stopped.clone().for_each(|host| fleet.stop(host));
        fleet.pass(*rng.pick(&[Duration::ZERO, HOUR, DAY, LONGEST_OUTAGE]), rng)?;
        stopped.for_each(|host| fleet.start(host, rng));
        fleet.settle(rng)?;
    }

    // Each machine needs at least 52 certificates, and a healthy schedule asks for one about every three days.
    let renewals = fleet.renewals / hosts;
    require!((100..400).contains(&renewals), "enrollment/renewal-rate", "each machine has renewed {renewals} times");
    Ok(())
}

#[test]
fn year_passes_without_an_expiry() {
    assert_eq!(run_year(1, 1), Ok(()));
}

#[test]
fn year_with_three_servers_passes_without_an_expiry() {
    if require_full_size("simulates hundreds of elections") {
        assert_eq!(run_year(2, 3), Ok(()));
    }
}

#[test]
fn machine_must_enroll_again_after_ninety_days() -> CheckOutcome {
    let rng = &mut Rng::seeded(3);
    let mut fleet = Fleet::found(rng, 1, 2)?;
    let [early, late] = [1, 2];
    fleet.stop(early);
    fleet.stop(late);

    fleet.pass(DAY * 30, rng)?;
    fleet.set_wall_clock_ahead(0, DAY * 4_000);
    fleet.pass(DAY * 60 - HOUR * 2, rng)?;
    assert!(matches!(fleet.renew(early, rng)?, Outcome::Confirmed { .. }), "an expired certificate can be renewed");

    fleet.pass(HOUR * 4, rng)?;
    assert_eq!(fleet.renew(late, rng)?, Outcome::Refused);
    assert!(!fleet.has_valid_agent_token(late)? && fleet.has_valid_agent_token(early)?);

    fleet.enroll(late, rng)?;
    assert!(matches!(fleet.renew(late, rng)?, Outcome::Confirmed { .. }));
    assert!(fleet.has_valid_agent_token(late)?);
    Ok(())
}
