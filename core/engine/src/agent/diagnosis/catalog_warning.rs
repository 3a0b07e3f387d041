//! Decides when a client agent gossips that it cannot update the catalog.
//!
//! Each change of tags is broadcast to the whole pool, and one cause can affect thousands of agents. An agent therefore
//! waits for a random time, and stays silent if enough others have already spoken.

use crate::api::Error;
use crate::gossip::{Gossip, Member, Status};
use crate::peers::server_info::ServerInfo;
use crate::rng::Rng;
use crate::services::registrations::is_transient;
use crate::status::{Kind, NAMED_AGENTS, advertises};
use crate::time::{Duration, Instant};

/// The shortest delay, and the time for which a problem must be gone before it is forgotten.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The length of one slot of the delay. A tag reaches most members in this time.
const SLOT: Duration = Duration::from_secs(2);

/// The state of a client agent's warning.
#[derive(Debug, Default)]
pub(in crate::agent) struct CatalogWarning {
    /// Whether the servers have refused a request for a reason that lies with this agent.
    has_own_refusal: bool,
    /// The last time at which the problem existed.
    last_seen: Instant,
    /// The end of the delay, or `None` if there is no problem.
    due: Option<Instant>,
    is_shown: bool,
}

impl CatalogWarning {
    /// Records an error of anti-entropy. The servers themselves report the causes that affect the whole cluster.
    pub(in crate::agent) fn note_error(&mut self, error: &Error) {
        let is_shared = is_transient(error)
            || error.is_over_quota()
            || matches!(error, Error::DatacenterUnreachable(_) | Error::DatacenterSilent(_));
        self.has_own_refusal |= !is_shared;
    }

    /// Returns whether a current refusal lies with this agent. `is_refused` is whether any refusal is current.
    pub(in crate::agent) const fn observe_refusal(&mut self, is_refused: bool) -> bool {
        self.has_own_refusal &= is_refused;
        self.has_own_refusal
    }

    /// Returns whether the agent should gossip the warning now. Only agents with the same problem silence each other.
    pub(in crate::agent) fn poll(
        &mut self,
        now: Instant,
        problem: Option<Kind>,
        gossip: &Gossip,
        datacenter: &str,
        rng: &mut Rng,
    ) -> bool {
        let Some(kind) = problem else {
            // Each change of a check clears its refusal until the servers have refused it again.
            if now.since(self.last_seen) >= SETTLING_TIME {
                self.due = None;
                self.is_shown = false;
            }
            return self.is_shown;
        };

        self.last_seen = now;
        let due = *self.due.get_or_insert_with(|| now + draw_delay(gossip.live(), rng));
        if !self.is_shown && due <= now {
            let is_named = |member: &&Member| {
                member.status() == Status::Alive
                    && advertises(&member.tags, kind)
                    && ServerInfo::of(member, datacenter).is_none()
            };
            self.is_shown = gossip.members().filter(is_named).count() < NAMED_AGENTS;
            self.due = None;
        }
        self.is_shown
    }
}

/// Draws a delay in which each slot is twice as likely as the one before. If all members have the problem, the few in the
/// early slots silence the rest. The longest delay grows only with the logarithm of the pool's size.
fn draw_delay(members: usize, rng: &mut Rng) -> Duration {
    let slot = (rng.below(members.max(1) as u64) + 1).ilog2();
    SETTLING_TIME + SLOT * slot + rng.duration(Duration::ZERO, SLOT)
}
