//! Tests the path from an inspection through gossip tags to warnings.

use super::*;
use crate::api::operator::Writes;
use crate::backup::{Clocks, Schedule};
use crate::gossip::{Identity, Tags};
use crate::time::{Duration, Instant};

fn day(number: u64) -> Duration {
    Duration::from_hours(24 * (20_000 + number))
}

fn expiring(lifetime: u64, today: u64) -> Inspection {
    let certificate = Some(Validity::new(day(0), day(lifetime)));
    Inspection { time_of_day: day(today), certificate, ..Inspection::default() }
}

/// Returns the tags of a member whose other tags leave `space` bytes.
fn tags(inspection: &Inspection, space: usize) -> Tags {
    let tags = [("x".to_owned(), "x".repeat(507 - space))].into();
    let mut identity = Identity { name: "a".to_owned(), address: "10.0.0.1:1".parse().unwrap(), tags };
    let mut conditions = inspection.conditions();
    conditions.sort();
    advertise(&conditions, &mut identity);
    identity.check().unwrap();
    identity.tags
}

fn texts(seen: &Observations) -> Vec<String> {
    seen.warnings().into_iter().map(|warning| warning.text).collect()
}

#[test]
fn expiry_warns_early_and_fails_late_also_for_short_lifetimes() {
    let (warning, failing) = (Some(Level::Warning), Some(Level::Failing));
    for (lifetime, today, level) in [
        (365, 334, None),
        (365, 335, warning),
        (365, 358, failing),
        (365, 400, failing),
        (10, 8, warning),
        (10, 9, failing),
    ] {
        assert_eq!(expiring(lifetime, today).conditions().pop().map(|it| it.level), level, "{today} of {lifetime}");
    }
}

#[test]
fn live_agents_with_the_same_problem_share_a_warning() {
    let mut seen = Observations::new(day(345));
    for name in ["a", "b", "c", "d", "dead"] {
        seen.add_member(name, name != "dead", &tags(&expiring(365, 345), 100));
    }
    assert_eq!(
        texts(&seen),
        ["The TLS certificate of a, b, c and 1 more expires in 20 days. Replace cert_file and reload."]
    );
    assert_eq!(headline(&seen.warnings()), None);
    seen.add_member("e", true, &tags(&expiring(300, 345), 100));
    assert!(texts(&seen)[0].contains("of e has expired") && headline(&seen.warnings()).is_some());
}

#[test]
fn full_tags_lose_details_before_failures() {
    let inspection = Inspection { is_audit_failing: true, ..expiring(365, 345) };
    for (space, tag) in [(100, Some("U,c1759536000")), (20, Some("U,c")), (16, Some("U")), (0, None)] {
        assert_eq!(tags(&inspection, space).get("lictor_warn").map(String::as_str), tag);
    }
    let odd = [("lictor_warn".to_owned(), ",X1,é,c-1".to_owned())].into();
    assert_eq!(Condition::of_tags(&odd).count(), 1);
}

#[test]
fn known_cause_replaces_only_that_agents_gossip() {
    let mut seen = Observations::default();
    for name in ["a", "b"] {
        seen.add_member(name, true, &tags(&Inspection { is_audit_failing: true, ..Inspection::default() }, 100));
    }
    seen.add_statistics("a", &[("audit".to_owned(), [("failure".to_owned(), "full".to_owned())].into())].into());
    let other = "The audit log is failing on b. Run `lictor status` there for details.";
    assert_eq!(texts(&seen), ["This agent's audit log is failing: full", other]);
}

#[test]
fn overdue_backup_degrades_only_while_a_live_server_has_a_schedule() {
    let tags = [(crate::backup::TAG.to_owned(), format!("3600000,{},", day(0).as_millis()))].into();
    for is_alive in [false, true] {
        let mut seen = Observations::new(day(1));
        seen.add_member("s1", is_alive, &tags);
        assert_eq!(headline(&seen.warnings()).is_some(), is_alive);
    }
}

#[test]
fn backup_is_not_overdue_if_a_wrong_clock_has_dated_it_or_measures_its_age() {
    let saved = (crate::backup::TAG.to_owned(), format!("3600000,{},", day(0).as_millis()));
    let unused = (crate::backup::TAG.to_owned(), "3600000,,".to_owned());
    let late = ("lictor_warn".to_owned(), "8-86400".to_owned());
    for (wrong, is_overdue) in [("saver", false), ("queried", false), ("follower", true), ("client", true)] {
        let mut seen = Observations::new(day(1));
        for (name, report) in
            [("saver", Some(&saved)), ("follower", Some(&unused)), ("queried", None), ("client", None)]
        {
            let tags = report.into_iter().chain((name == wrong).then_some(&late)).cloned().collect();
            seen.add_member(name, true, &tags);
        }
        seen.add_statistics("queried", &[].into());

        let texts = texts(&seen).join("\n");
        assert!(texts.contains(&format!("The clock of {wrong} is 24 hours behind")), "{texts}");
        assert_eq!(texts.contains("backup.directory"), is_overdue, "{texts}");
    }
}

#[test]
fn hanging_first_listing_of_backups_fails_until_it_returns() {
    let at = |seconds| Clocks::new(Instant::ZERO + Duration::from_secs(seconds), day(0));
    let mut schedule = Schedule::new("dc1", Duration::from_hours(1), 2, Instant::ZERO);
    schedule.begin_operation(at(0));
    assert_eq!(schedule.poll_report(at(59)).unwrap().failure, None);
    assert!(schedule.poll_report(at(60)).unwrap().failure.is_some());
    schedule.end_operation();
    assert_eq!(schedule.poll_report(at(61)).unwrap().failure, None);
}

#[test]
fn verdict_does_not_claim_working_writes_at_the_quota() {
    for (stored, is_refused) in [(900, false), (990, true)] {
        let mut seen = Observations::default();
        seen.add_storage(stored, 1000);
        let verdict = Verdict::new(3, 0, Writes::Working, 1, None, &seen.warnings());
        assert_eq!(verdict.refuses_keys, is_refused);
        assert_eq!(verdict.is_healthy, !is_refused);
        assert_eq!(verdict.consequence.starts_with("Writes work"), !is_refused);
    }
}

#[test]
fn ten_refused_agents_are_named_without_degrading_the_datacenter() {
    let mut seen = Observations::default();
    for name in 'a'..='l' {
        seen.add_member(&name.to_string(), true, &[("lictor_warn".to_owned(), "s".to_owned())].into());
    }
    assert!(texts(&seen)[0].contains("of at least a, b, c, d, e, f, g, h, i, j and 2 more."));
    assert!(Verdict::new(3, 0, Writes::Working, 1, None, &seen.warnings()).is_healthy);
}

#[test]
fn only_a_conclusive_refusal_to_renew_an_enrollment_is_failing() {
    for (inspection, is_failing) in [
        (Inspection { must_enroll: true, ..Inspection::default() }, true),
        (Inspection { meets_other_ca: true, ..Inspection::default() }, false),
    ] {
        let mut seen = Observations::new(day(0));
        seen.add_member("s1", true, &tags(&inspection, 100));
        assert_eq!(headline(&seen.warnings()).is_some(), is_failing);
        assert!(texts(&seen)[0].contains("must enroll again"), "{:?}", texts(&seen));
    }
}
