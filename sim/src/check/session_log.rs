//! Checks the timing of sessions and lock delays in the committed log. No session may expire too early or too late,
//! even across leader changes, and no lock may be acquired before its lock delay ends.

use lictor_core::id::Index;
use lictor_core::time::Duration;

use super::lock::delay_is_over;
use super::model::{Model, SessionEvent};
use super::session::End;
use super::{CheckOutcome, Checker};
use crate::event_log::Kind;
use crate::kernel::{World, log_event};

/// Extra time allowed for a session to expire, beyond the allowances for clock drift and leader changes.
const SLACK: Duration = Duration::from_secs(4);

/// A checker that follows the committed changes to sessions and locks.
#[derive(Debug, Default)]
pub(crate) struct SessionLog;

impl SessionLog {
    fn follow(world: &mut World) -> CheckOutcome {
        if !world.record.model.has_session_events() {
            return Ok(());
        }
        for (index, event) in world.record.model.take_session_events() {
            if world.records(Kind::Session.level())
                && let Some(text) = describe(&world.record.model, index, &event)
            {
                log_event!(world, Kind::Session, "at index {index}, {text}");
            }
            let (counts, record) = (&mut world.stats.sessions, &mut world.record);
            let at = record.committed_at(index);
            match event {
                SessionEvent::Created(id) => {
                    if let Some(created) = record.model.sessions.record(id) {
                        record.promises.created(&created.session, at);
                    }
                    counts.created += 1;
                }
                SessionEvent::Ended(id, why, term_start) => {
                    let term_start = record.committed_at(term_start);
                    record.promises.ended(id, at, why, term_start)?;
                    *(match why {
                        End::Destroyed => &mut counts.destroyed,
                        End::Expired => &mut counts.expired,
                        End::Invalidated => &mut counts.invalidated,
                    }) += 1;
                }
                SessionEvent::Locked(key, Some(delay)) | SessionEvent::Freed(key, delay) => {
                    counts.delays += 1;
                    delay_is_over(&key, at, record.committed_at(delay.since), delay.length)?;
                }
                SessionEvent::Locked(_, None) => {}
            }
        }
        Ok(())
    }
}

/// Describes a session event at `index` for the event log. Returns `None` for a lock acquisition, which the kernel
/// logs.
fn describe(model: &Model, index: Index, event: &SessionEvent) -> Option<String> {
    let text = String::from_utf8_lossy;
    Some(match event {
        SessionEvent::Created(id) => {
            let ttl = model.sessions.record(*id).and_then(|created| created.session.ttl.duration());
            format!(
                "session {id} is created {}",
                ttl.map_or("without a TTL".into(), |ttl| format!("with a TTL of {ttl:?}"))
            )
        }
        SessionEvent::Ended(id, why, _) => {
            let how = match why {
                End::Destroyed => "is destroyed",
                End::Expired => "expires",
                End::Invalidated => "is invalidated",
            };
            let delays = model.delays_at(index).filter(|(_, delay)| delay.since == index);
            let delays = delays
                .map(|(key, delay)| format!("; a lock delay of {:?} begins for key {:?}", delay.length, text(key)));
            format!("session {id} {how}{}", delays.collect::<String>())
        }
        SessionEvent::Locked(..) => return None,
        SessionEvent::Freed(key, _) => format!("the lock delay for key {:?} ends", text(key)),
    })
}

impl Checker for SessionLog {
    fn handle_start(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        Self::follow(world)
    }

    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        Self::follow(world)
    }

    /// Checks that unrenewed sessions expire on time once the faults have ended.
    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        // The sessions of remote execution jobs are renewed without the renewals being recorded.
        let Some(liveness) =
            world.record.liveness_since.filter(|_| !world.plan.has("exec") && !world.plan.has("rollouts"))
        else {
            return Ok(());
        };
        world.record.promises.none_outlives(world.now(), liveness + world.settling_time(), SLACK)
    }
}
