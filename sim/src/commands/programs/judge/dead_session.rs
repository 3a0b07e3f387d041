//! The rule `dead-session`: a copy must replace a session after being told that it is gone. Otherwise, the copy can never
//! hold a lock again, which goes unnoticed while another copy works.

use std::collections::BTreeSet;
use std::time::Duration;

use lictor_core::id::SessionId;

use super::facts::Facts;
use super::rule::{Event, Rule, RuleName, Verdict};
use crate::programs::exchange::{Kind, Meaning};
use crate::programs::text::{copy_name, seconds, session_name};

/// The number of rejected requests that a violation needs.
const REJECTIONS: u32 = 4;

/// How long the rule waits for a copy to use its ended session again.
const USE_WAIT: Duration = Duration::from_secs(16);

/// The state of a process since its last attempt to create a session. Times are on its `awake` clock.
#[derive(Clone, Debug, Default)]
struct State {
    /// The rejected session, the time of the first rejection, and the number of rejections.
    rejected: Option<(SessionId, Duration, u32)>,
    /// The time of the loss, or of the last rejection.
    suspected_at: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct DeadSession {
    patience: Duration,
    copies: Vec<State>,
}

impl DeadSession {
    pub(super) fn new(copies: usize, patience: Duration) -> Self {
        Self { patience, copies: vec![State::default(); copies] }
    }
}

impl Rule for DeadSession {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, _: &mut BTreeSet<String>) -> Result<(), Verdict> {
        // A copy with another session can still work, even if a leftover thread renews the old one.
        let has_session = |copy| facts.sessions_of(copy).next().is_some();
        match event {
            Event::Started(copy) => self.copies[copy] = State::default(),
            Event::Request(request) if request.kind == Kind::Session => self.copies[request.copy] = State::default(),
            Event::SessionLost(copy) if !has_session(copy) => {
                self.copies[copy].suspected_at = Some(facts.copies[copy].awake);
            }
            Event::Answer(request, answer, _) if answer.meaning == Meaning::NoSession && !has_session(request.copy) => {
                let (Some(id), Kind::Acquire | Kind::Renew) = (request.session, request.kind) else { return Ok(()) };
                let (state, awake) = (&mut self.copies[request.copy], facts.copies[request.copy].awake);
                let (_, first, earlier) = state.rejected.filter(|(old, ..)| *old == id).unwrap_or((id, awake, 0));
                *state = State { rejected: Some((id, first, earlier + 1)), suspected_at: Some(awake) };
                if earlier + 1 >= REJECTIONS && awake > first + self.patience {
                    let (name, session, late) = (copy_name(request.copy), session_name(id), seconds(awake - first));
                    let text = format!("{name} still used {session} {late} after it was told that the session is gone");
                    return Err(RuleName::DeadSession.violated(Some(request.copy), None, text));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn is_settled(&self, facts: &Facts) -> bool {
        !facts.running().any(|copy| facts.copies[copy].is_recent(self.copies[copy].suspected_at, USE_WAIT))
    }
}
