//! Checks which servers a client agent asks, when it asks them, and how many certificates a server signs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use lictor_core::api::agent::{Member, MemberStatus};
use lictor_core::auto_encrypt::{self, Schedule, SigningRate};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};

const SECOND: Duration = Duration::from_secs(1);

/// Checks the rate limit for signing certificates against a model. The model is a token bucket with a capacity of 50
/// and a refill rate of 50 per second.
pub(super) fn check_rate(rng: &mut Rng) -> CheckOutcome {
    let cost = SECOND / 50;
    let (mut rate, mut now, mut credit) = (SigningRate::default(), Instant::ZERO, SECOND);
    for _ in 0..1_000 {
        let wait = match rng.below(200) {
            0 => rng.duration(Duration::ZERO, SECOND * 3),
            1..20 => cost.saturating_sub(credit + Duration::from_nanos(rng.below(2))),
            20..40 => rng.duration(Duration::ZERO, cost),
            _ => Duration::ZERO,
        };
        (now, credit) = (now + wait, (credit + wait).min(SECOND));
        let found = rate.admit(now);
        require!(found.is_ok() == (credit >= cost), "certificates/rate", "the credit {credit:?} led to {found:?}");
        credit = credit.checked_sub(cost).unwrap_or(credit);
    }
    Ok(())
}

/// Checks the delay before each certificate request. The test uses a random sequence of outcomes: success, failure, or
/// no known server.
pub(super) fn check_schedule(rng: &mut Rng) -> CheckOutcome {
    let (first_retry, first_search) = (Duration::from_millis(250), Duration::from_millis(20));
    let (mut schedule, mut retry, mut search) = (Schedule::default(), first_retry, first_search);
    for _ in 0..40 {
        let event = *rng.pick(&["success", "failure", "search"]);
        for _ in 0..*rng.pick(&[1, 3, 10, 40]) {
            let (delay, allowed);
            if event == "success" {
                let lifetime = SECOND * *rng.pick(&[0, 1, 5, 72 * 3_600]);
                delay = schedule.after_success(lifetime, rng);
                allowed = (lifetime * 60 / 100).max(SECOND)..=(lifetime * 90 / 100).max(SECOND);
                (retry, search) = (first_retry, first_search);
            } else if event == "failure" {
                (delay, allowed) = (schedule.after_failure(rng), retry / 2..=retry);
                (retry, search) = ((retry * 2).min(SECOND * 10), first_search);
            } else {
                (delay, allowed) = (schedule.without_servers(), search..=search);
                search = (search * 2).min(SECOND);
            }
            let rule = "certificates/schedule";
            require!(allowed.contains(&delay), rule, "the delay after a {event} is {delay:?}, not in {allowed:?}");
        }
    }
    // Agents that start together must not renew or retry together.
    let renewals: BTreeSet<Duration> = (0..8).map(|_| Schedule::default().after_success(SECOND * 60, rng)).collect();
    let retries: BTreeSet<Duration> = (0..8).map(|_| Schedule::default().after_failure(rng)).collect();
    require!(renewals.len().min(retries.len()) > 1, "certificates/schedule", "no jitter: {renewals:?}, {retries:?}");
    Ok(())
}

/// Checks which servers a client agent asks for a certificate. The list must contain all live servers of the agent's
/// datacenter, and no others. Every listed server must have a chance of being asked first.
pub(super) fn check_servers(rng: &mut Rng) -> CheckOutcome {
    let (mut members, mut expected) = (Vec::new(), Vec::new());
    for number in 0..rng.below(5) as u8 {
        let (address, flaw) = (IpAddr::from([10, 0, 0, number]), rng.below(10));
        let tags = [
            ("role", if flaw == 0 { "node" } else { "consul" }),
            ("dc", if flaw == 1 { "dc2" } else { "dc1" }),
            ("port", if flaw == 2 { "none" } else { "8300" }),
        ];
        let tags = BTreeMap::from(tags.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let gone = *rng.pick(&[MemberStatus::Leaving, MemberStatus::Left, MemberStatus::Failed]);
        let status = if flaw == 3 { gone } else { MemberStatus::Alive };
        members.push(Member { name: format!("n{number}"), address, port: 8301, tags, status });
        expected.extend((flaw > 3).then_some(SocketAddr::new(address, 8300)));
    }
    let (rule, mut firsts) = ("certificates/servers", BTreeSet::new());
    for _ in 0..200 {
        let mut found = auto_encrypt::servers(&members, "dc1", rng);
        firsts.extend(found.first().copied());
        found.sort();
        require!(found == expected, rule, "among {members:?}, expected {expected:?}, but got {found:?}");
        if firsts.len() == expected.len() {
            return Ok(());
        }
    }
    Err(violation!(rule, "only {firsts:?} of {expected:?} are ever asked first"))
}
