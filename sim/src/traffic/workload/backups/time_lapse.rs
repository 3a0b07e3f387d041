//! Fast-forwards a backup schedule through days of simulated time. This tests delays that are too long for a normal
//! simulation run. The clocks jump either to a deadline of the schedule, or to one millisecond before it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use lictor_core::api::agent::{Member, MemberStatus};
use lictor_core::identity::{LOG_ID_TAG, LogId};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use lictor_core::view::View;

use super::model::{Checked, Now, TAG, file_name, foreign_files};
use crate::check::CheckOutcome;
use crate::world::kernel::rng::RngExt as _;

const STEPS: usize = 150;
const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns whether the server behind `view` would still be the leader if the clock jumped far ahead. This is the case
/// if that server is the only voter.
pub(super) fn is_possible(view: &View) -> bool {
    view.is_leading(Instant::from_millis(1 << 40))
}

/// Generates a timestamp for a snapshot file or a backup report. Many results lie at or just past `now + interval`,
/// which is the latest timestamp that the schedule accepts.
fn draw_time(rng: &mut Rng, now: Now, interval: Duration) -> Duration {
    let latest = now.wall + interval;
    let past = now.wall.saturating_sub(Duration::from_millis(rng.below(3 * interval.as_millis() as u64)));
    *rng.pick(&[latest, latest + MILLISECOND, latest + interval * 9, past, past, past])
}

/// Draws the log ID of a file or a report: the cluster's own, another cluster's, or none as in older releases.
fn draw_log_id(rng: &mut Rng, view: &View) -> Option<LogId> {
    let own = view.identity().log_id;
    *rng.pick(&[own, own, own, "0123456789abcdef".parse().ok(), None])
}

fn draw_member(rng: &mut Rng, view: &View, now: Now, interval: Duration, failed_at: Option<Duration>) -> Member {
    let time = match failed_at {
        Some(at) if rng.one_in(2) => at + MILLISECOND * u32::from(rng.one_in(2)),
        _ => draw_time(rng, now, interval),
    };
    let time = time.as_millis();
    let tag = match rng.below(8) {
        0 => format!("1000,{time}"),
        1 => format!("never,{time},"),
        2 => "1000,,no space".to_owned(),
        3 => format!("1000,{time},a cause, with a comma"),
        _ => format!("60000,{time},"),
    };
    let mut tags = BTreeMap::from([(TAG.to_owned(), tag)]);
    tags.extend(draw_log_id(rng, view).map(|id| (LOG_ID_TAG.to_owned(), id.to_string())));
    Member { name: "peer".to_owned(), address: Ipv4Addr::LOCALHOST.into(), port: 0, tags, status: MemberStatus::Alive }
}

/// Tests one backup schedule with random settings, random save failures and random status reports from other servers.
pub(super) fn run(rng: &mut Rng, view: &View) -> CheckOutcome {
    let datacenter = &view.config().datacenter;
    let (interval, retain) = (Duration::from_secs(*rng.pick(&[3, 30, 3_600, 3_600])), rng.below(5) as usize);
    let mut now = Now { local: Instant::from_millis(rng.below(9_000)), wall: Duration::from_secs(1_800_000_000) };
    let mut directory: BTreeSet<String> = foreign_files(datacenter);
    directory.extend(
        (0..rng.below(6)).map(|_| file_name(datacenter, draw_log_id(rng, view), draw_time(rng, now, interval))),
    );
    let mut schedule = Checked::start(datacenter, interval, retain, now, &directory);
    let failure_percent = *rng.pick(&[20, 60, 95]);
    for step in 0..STEPS {
        if schedule.needs_members(now, view)? {
            let member = rng.one_in(5).then(|| draw_member(rng, view, now, interval, schedule.failed_at()));
            schedule.handle_members(now, member.as_slice())?;
        }
        schedule.poll_save(now, view, &mut directory)?;
        if schedule.is_saving() && !rng.one_in(3) {
            let cause = rng.percent(failure_percent).then(|| format!("failure {}", step % 2));
            schedule.finish(now, cause, &mut directory)?;
        }
        schedule.poll_report(now)?;

        let mut waits = schedule.deadlines(now);
        // Stay at a deadline that is one millisecond away, so that both sides of the deadline are tested.
        let wait = if waits.contains(&MILLISECOND) {
            MILLISECOND
        } else {
            waits.push(Duration::from_millis(rng.between(1, 2_000)));
            rng.pick(&waits).saturating_sub(MILLISECOND * u32::from(rng.one_in(2)))
        };
        now = Now { local: now.local + wait, wall: now.wall + wait };
        match rng.below(150) {
            0 => now.wall = now.wall.saturating_sub(interval * 3),
            1 => now.wall += interval * 3,
            2 => schedule = Checked::start(datacenter, interval, retain, now, &directory),
            3 => schedule.handle_failure(now, "cannot delete a file"),
            _ => {}
        }
    }
    Ok(())
}
