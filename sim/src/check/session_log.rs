//! Checks the timing of sessions and lock delays in the committed log. No session may expire too early, even across
//! leader changes and restores, and no lock may be acquired before its lock delay ends.

mod owners;
mod promises;

use std::collections::BTreeMap;

use lictor_core::api::{Request, Response, session};
use lictor_core::id::{CallId, Index, SessionId, Term};
use lictor_core::time::{Duration, Instant};

use super::lock::delay_is_over;
use super::model::{Model, SessionEvent};
use super::session::End;
use super::{CheckOutcome, Checker};
use crate::world::event_log::Kind;
use crate::world::kernel::{Answer, OpenCall, World, log_event};
use owners::Owners;
pub(super) use promises::Promises;

/// The time for which a renewal from another datacenter may still be on its way to the leader.
const LATE_RENEWAL: Duration = Duration::from_secs(30);

/// A checker that follows the committed changes to sessions and locks.
#[derive(Debug, Default)]
pub(crate) struct SessionLog {
    /// The time at which a term's leader began to serve renewals, if it did so before its first entry was committed.
    /// Only full disks cause this.
    serving_since: BTreeMap<Term, Instant>,
    owners: Owners,
}

impl SessionLog {
    /// Records when a leader begins to serve renewals without having applied an entry of its term.
    fn observe_leader(&mut self, world: &World, host: usize) {
        let Some(agent) = world.agent(host).filter(|agent| agent.raft().confirmed_round().is_some()) else { return };
        let term = agent.raft_status().term;
        if agent.raft().applied().term < term {
            self.serving_since.entry(term).or_insert(world.now());
        }
    }

    fn follow(&self, world: &mut World) -> CheckOutcome {
        if !world.record.model.has_session_events() {
            return Ok(());
        }
        for (index, event) in world.record.model.take_session_events() {
            if world.records(Kind::Session.level())
                && let Some(text) = describe(&world.record.model, index, &event)
            {
                log_event!(world, Kind::Session, "at index {index}, {text}");
            }
            if let SessionEvent::Ended(id, End::Destroyed, _) = &event {
                self.owners.check_destroyed(world, *id)?;
            }
            let counts = &mut world.stats.sessions;
            let record = &world.record;
            let here = &world.hosts[0].config.datacenter;
            let mut promises = record.shared.lock::<Promises>();
            let at = record.committed_at(index);
            match event {
                SessionEvent::Created(id) => {
                    if let Some(created) = record.model.sessions.record(id) {
                        promises.begin(here, id, created.session.ttl.duration().unwrap_or_default(), at);
                    }
                    counts.created += 1;
                }
                SessionEvent::Ended(id, why, (term, first_entry)) => {
                    let serving_since = self.serving_since.get(&term).copied();
                    let term_start = serving_since.unwrap_or_else(|| record.committed_at(first_entry));
                    promises.get(here, id).map_or(Ok(()), |promise| promise.end(at, why, term_start))?;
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
            let was_held = |key: &[u8]| {
                let earlier = model.versions(key).iter().rfind(|version| version.index < index);
                earlier.and_then(|version| version.row.as_ref()?.holder) == Some(*id)
            };
            let delays = model.delays_at(index).filter(|(key, delay)| delay.since == index && was_held(key));
            let delays = delays
                .map(|(key, delay)| format!("; a lock delay of {:?} begins for key {:?}", delay.length, text(key)));
            format!("session {id} {how}{}", delays.collect::<String>())
        }
        SessionEvent::Locked(..) => return None,
        SessionEvent::Freed(key, _) => format!("the lock delay for key {:?} ends", text(key)),
    })
}

impl Checker for SessionLog {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.owners.handle_start(&world.hosts[host].config);
        self.follow(world)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.observe_leader(world, host);
        self.owners.observe_rivals(world);
        self.follow(world)
    }

    fn handle_request(&mut self, world: &mut World, _: usize, request: &Request) -> CheckOutcome {
        Owners::handle_request(world, request);
        Ok(())
    }

    fn handle_call(&mut self, world: &mut World, _: CallId, call: &OpenCall) -> CheckOutcome {
        follow_renewal(world, call, false)
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        self.owners.handle_answer(world, call, answer);
        follow_renewal(world, call, matches!(answer, Answer::Reply(Ok(Response::Renewed(_)))))
    }
}

/// Records the start or the end of a call, if the call renews a session.
fn follow_renewal(world: &World, call: &OpenCall, has_succeeded: bool) -> CheckOutcome {
    let Request::Session(session::Request::Renew { id }) = &call.call.request else { return Ok(()) };
    let datacenter = call.call.datacenter.as_ref().unwrap_or(&world.hosts[0].config.datacenter);
    let mut promises = world.record.shared.lock::<Promises>();
    let Some(promise) = SessionId::parse(id).and_then(|id| promises.get(datacenter, id)) else { return Ok(()) };
    let is_local = *datacenter == world.hosts[0].config.datacenter && call.remote.is_none();
    promise.restarted = promise.restarted.max(world.now() + if is_local { Duration::ZERO } else { LATE_RENEWAL });
    if has_succeeded { promise.renew(call.invoked) } else { Ok(()) }
}
