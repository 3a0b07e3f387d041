//! Checks the life cycle of remote execution jobs on one agent: admission, queueing, retries and termination.

use lictor_core::api::{Error, Response};
use lictor_core::config::Exec;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::runner::{Pool, QUIET_JOB, SECOND, STARTED, STORED, absent, enabled, found, path_of};
use crate::harness::cluster::{TICK, millis};
use crate::harness::{CheckOutcome, RngExt as _};

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(5);

/// Checks that a job is acknowledged only if it is readable, valid and not acknowledged yet.
pub(super) fn admission(rng: &mut Rng) -> CheckOutcome {
    let mut pool = Pool::new(rng, enabled());
    pool.announce("get job Stale")?;
    pool.reply(rng.pick(&[absent(), Err(Error::NoLeader)]).clone(), "get job Consistent")?;
    match rng.below(5) {
        0 => pool.reply(absent(), "no job")?,
        1 => pool.reply(Err(Error::NoLeader), "unread")?,
        2 => pool.reply(found(if rng.one_in(2) { "{}" } else { r#"{"Name": "restart"}"# }, 1, None), "malformed")?,
        case => {
            pool.reply(found(QUIET_JOB, 1, None), "get n1/ack Default")?;
            if case == 3 {
                pool.reply(found("", 1, None), "known")
            } else {
                pool.reply(Err(Error::NoLeader), "unread")
            }?;
        }
    }
    pool.announce("known")?;
    pool.expect_idle(0)
}

/// Checks that an agent queues exactly 256 jobs, and remembers exactly the last 256 jobs.
pub(super) fn capacity(rng: &mut Rng) -> CheckOutcome {
    Pool::new(rng, Exec::default()).announce("disabled")?;
    Pool::new(rng, Exec { jobs: 0, ..enabled() }).announce("limit 0")?;
    let slots = rng.between(1, 4);
    let (mut pool, limit) = (Pool::new(rng, Exec { jobs: slots as usize, ..enabled() }), slots + 256);
    for job in 1..=limit {
        pool.job = job;
        pool.announce("get job Stale")?;
    }
    let rejected = format!("limit {limit}");
    for (job, expected) in [(limit + 1, &*rejected), (limit + 1, &rejected), (slots, &rejected), (slots + 1, "known")] {
        pool.job = job;
        pool.announce(expected)?;
    }
    pool.expect_idle(limit as usize)
}

/// Checks that the oldest queued command starts as soon as a running command has exited.
pub(super) fn queue(rng: &mut Rng) -> CheckOutcome {
    let slots = rng.between(1, 3);
    let mut pool = Pool::new(rng, Exec { jobs: slots as usize, ..enabled() });
    for job in 1..=slots + 3 {
        pool.job = job;
        pool.offer(QUIET_JOB)?;
        pool.reply(STORED, if job <= slots { STARTED } else { "watch 0" })?;
    }
    pool.reply_to_watch(absent(), "session ended")?;
    pool.job = rng.between(1, slots);
    let next = format!("started, start job {}", slots + 1);
    if rng.one_in(2) {
        pool.exit(0, &format!("exit 0, {next}"))?;
    } else {
        pool.reply_to_watch(absent(), "session ended, discard, Terminate")?;
        pool.exit(0, &next)?;
    }
    pool.stop(&format!("{}leaving, cancel Watch", "Terminate, ".repeat(slots as usize)))
}

/// Fails the open write several times, and checks the backoff. Returns the time since the first failure.
fn fail_repeatedly(rng: &mut Rng, pool: &mut Pool, write: &str) -> Result<Duration, String> {
    let start = pool.now;
    for backoff in [250, 500, 1_000, 2_000, 4_000, 4_000].into_iter().take(rng.between(1, 6) as usize) {
        pool.reply(Err(Error::NoLeader), "")?;
        pool.after(millis(backoff), write)?;
    }
    Ok(pool.now.since(start))
}

/// Checks that writes are retried for 30 seconds, and that a rejected write ends the job immediately.
pub(super) fn failed_writes(rng: &mut Rng) -> CheckOutcome {
    let (mut pool, stage) = (Pool::new(rng, enabled()), rng.below(3) as usize);
    let write = ["put n1/ack 0", "put n1/out/00000 4096", "exit 3"][stage];
    pool.offer(QUIET_JOB)?;
    if stage > 0 {
        // A successful write resets the backoff and the timeout.
        fail_repeatedly(rng, &mut pool, "put n1/ack 0")?;
        pool.reply(STORED, STARTED)?;
        if stage == 1 { pool.write(5_000, write) } else { pool.exit(3, write) }?;
    }
    let remaining = SECOND * 30 - fail_repeatedly(rng, &mut pool, write)?;
    let (reply, event) = match rng.below(4) {
        0 => {
            pool.pass(remaining - TICK)?;
            return pool.reply(Err(Error::NoLeader), "");
        }
        1 => {
            pool.pass(remaining)?;
            (Err(Error::NoLeader), "unreachable")
        }
        2 => (Err(rng.pick(&[Error::PermissionDenied, Error::UnknownToken]).clone()), "denied"),
        _ => {
            let replies = [Ok(Response::Done(false)), Err(Error::MissingSession), Err(Error::MalformedSession)];
            (rng.pick(&replies).clone(), if stage == 0 { "too late" } else { "session ended" })
        }
    };
    pool.reply(reply, &format!("{event}, {}", ["", "cancel Watch, discard, Terminate", "cancel Watch"][stage]))?;
    if stage == 1 { end_abandoned(rng, &mut pool) } else { pool.expect_idle(0) }
}

/// Checks that an abandoned job ignores late inputs, kills its command on time, and writes nothing.
fn end_abandoned(rng: &mut Rng, pool: &mut Pool) -> CheckOutcome {
    pool.reply_to_watch(absent(), "")?;
    pool.reply(STORED, "")?;
    pool.write(5_000, "")?;
    if rng.one_in(2) {
        pool.after(GRACE, "Kill")?;
        pool.expect_idle(1)?;
    }
    pool.exit(0, "")?;
    pool.expect_idle(0)
}

/// Checks the pacing of the queries that detect the end of a job's session.
pub(super) fn session_watch(rng: &mut Rng) -> CheckOutcome {
    let mut pool = Pool::running(rng, Exec { output_bytes: 4_500, ..enabled() }, QUIET_JOB)?;
    for _ in 0..3 {
        let index = rng.below(5);
        if rng.one_in(3) {
            pool.reply_to_watch(Err(Error::NoLeader), "")?;
            pool.after(SECOND * 5, "watch 0")?;
        } else {
            pool.reply_to_watch(found("", index, Some(path_of(1).session())), "")?;
            pool.after(SECOND, &format!("watch {} for 300s", index.max(1)))?;
        }
    }
    pool.write(4_096, "put n1/out/00000 4096")?;
    let lost = rng.pick(&[absent(), found("", 9, None), found("", 9, Some(path_of(2).session()))]).clone();
    pool.reply_to_watch(lost, "session ended, discard, Terminate, cancel Work")?;
    end_abandoned(rng, &mut pool)
}

/// Checks that a command gets each signal once, even if its timeout expires while the agent is leaving.
pub(super) fn termination(rng: &mut Rng) -> CheckOutcome {
    let (timeout, mut pool) = (millis(rng.between(1, 8_000)), Pool::new(rng, enabled()));
    pool.offer(&QUIET_JOB.replace('}', &format!(r#", "Timeout": {}}}"#, timeout.as_nanos())))?;
    if rng.one_in(5) {
        pool.stop("leaving, cancel Work")?;
        return pool.expect_idle(0);
    }
    // The timeout counts from the start of the command.
    pool.pass(SECOND)?;
    pool.reply(STORED, STARTED)?;
    if rng.one_in(4) {
        pool.write(4_096, "put n1/out/00000 4096")?;
        pool.exit(0, "")?;
        pool.stop("")?;
        pool.reply(STORED, "exit 0")?;
        return pool.finish(0);
    }
    let times_out = rng.one_in(2);
    if times_out { pool.after(timeout, "Terminate") } else { pool.stop("Terminate") }?;
    pool.pass(SECOND)?;
    pool.stop("")?;
    pool.announce("disabled")?;
    if rng.one_in(2) {
        pool.after(GRACE - SECOND, "Kill")?;
    }
    pool.exit(7, if times_out { "failed, exit 124" } else { "exit 7" })?;
    pool.expect_idle(1)?;
    pool.finish(if times_out { 124 } else { 7 })
}
