//! Checks when keys expire. The model decides which keys have a TTL. This checker measures their lifetimes on the
//! simulator's clock, because the clock readings in the log come from the leader.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::{Error, Request, kv};
use lictor_core::id::{CallId, Index};
use lictor_core::store::{Command, expiry};
use lictor_core::time::{Duration, Instant};
use lictor_model::Step;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;

/// The longest TTL whose end a run waits for.
pub(crate) const LONGEST_TTL: Duration = Duration::from_secs(25);

/// The longest valid TTL.
pub(crate) const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// Returns the time limit for deleting a key with this TTL in a fault-free cluster. The limit allows for the leader's
/// drift margin and a slow clock.
pub(crate) fn time_to_expire(world: &World, ttl: Duration) -> Duration {
    ttl * 108 / 100 + Duration::from_secs(2) + world.election_time() * 2
}

/// The checker for the expiry of all workloads' keys.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// The last index whose changes were checked.
    checked: Index,
    /// The time at which a client first sent each key and value with a TTL.
    sent: BTreeMap<(Bytes, Bytes), Instant>,
    pending: BTreeMap<Bytes, Countdown>,
}

/// The countdown of an existing key.
#[derive(Debug)]
struct Countdown {
    length: Duration,
    /// The earliest time at which the countdown may have begun.
    earliest: Instant,
    committed: Instant,
}

impl Expiry {
    fn check_change(&mut self, now: Instant, step: &Step, key: &Bytes) -> CheckOutcome {
        let command = if let Some(Command::Expiry(command)) = &step.command { Some(&**command) } else { None };
        match (step.state.time_left(key).filter(|_| step.state.keys.contains_key(key)), command) {
            (None, _) => {
                if let (Some(Countdown { length, earliest, .. }), Some(expiry::Command::Advance { .. })) =
                    (self.pending.remove(key), command)
                {
                    require!(
                        now >= earliest + length,
                        "expiry/never-early",
                        [Entry(step.state.applied), Subject::key(key)],
                        "{} expired after only {:?} of its {length:?}",
                        key.escape_ascii(),
                        now.since(earliest)
                    );
                }
            }
            (Some(length), Some(_)) => {
                let sent = self.sent.get(&(key.clone(), step.state.keys[key].value.clone()));
                let earliest = sent.copied().unwrap_or_default();
                self.pending.insert(key.clone(), Countdown { length, earliest, committed: now });
            }
            (Some(length), None) if step.effect.is_restore => {
                self.pending.insert(key.clone(), Countdown { length, earliest: now, committed: now });
            }
            // The end of a session released the key's lock.
            (Some(_), None) => {}
        }
        Ok(())
    }
}

impl Checker for Expiry {
    fn handle_call(&mut self, _: &mut World, _: CallId, call: &OpenCall) -> CheckOutcome {
        if let Request::Kv(kv::Request::PutWithTtl(put)) = &call.call.request
            && !call.is_hostile
        {
            self.sent.entry((put.key.clone(), put.value.clone())).or_insert(call.invoked);
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, _: usize) -> CheckOutcome {
        let model = &world.record.model;
        for step in model.steps(std::mem::replace(&mut self.checked, model.applied()), model.applied()) {
            step.effect
                .keys
                .union(&step.effect.rewritten)
                .try_for_each(|key| self.check_change(world.now(), step, key))?;
        }
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        if let (
            Request::Kv(kv::Request::PutWithTtl(put)),
            Answer::Reply(reply @ (Ok(_) | Err(Error::BadDefinition(_)))),
        ) = (&call.call.request, answer)
        {
            let is_valid = (Duration::from_secs(1)..=Duration::from_millis(YEAR_MS)).contains(&put.ttl);
            require!(reply.is_ok() == is_valid, "expiry/ranges", [], "the TTL {:?} was misjudged", put.ttl);
        }
        Ok(())
    }

    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        for (key, Countdown { length, committed, .. }) in &self.pending {
            let bound = time_to_expire(world, *length);
            require!(
                world.now() < *committed + bound || exempts("expiry/timely", !world.is_calm_since(world.now() - bound)),
                "expiry/timely",
                [Subject::key(key)],
                "{} had {length:?} left, but still exists after {bound:?} without faults",
                key.escape_ascii()
            );
        }
        Ok(())
    }

    fn check_convergence(&mut self, _: &mut World) -> CheckOutcome {
        let left = self.pending.iter().find(|(_, countdown)| countdown.length <= LONGEST_TTL);
        require!(left.is_none(), "expiry/eventually", [], "a key has not expired: {left:?}");
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + time_to_expire(world, LONGEST_TTL)
    }
}
