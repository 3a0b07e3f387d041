//! The leader's timers for sessions with a TTL.
//!
//! As in Consul, a session expires if it is not renewed for twice its TTL, so that the client gives up before the
//! servers do. A renewal only moves an in-memory deadline and writes nothing to the log. A new leader therefore
//! restarts every session's timer once it can serve renewals. That is when it has applied the first entry of its term,
//! or all earlier entries if full disks keep that entry from committing.
//!
//! After a bootstrap from a snapshot, a client cannot renew its session until its agent is back. The timer of such a
//! session starts when the agent joins, or at the latest when the leader would give up on the agent's node.

use std::collections::{BTreeMap, BTreeSet};

use super::reconcile::MISSING_FOR;
use crate::api::health::SERF_CHECK_ID;
use crate::api::session::Session;
use crate::case::same_name;
use crate::id::SessionId;
use crate::state::store::{Command, Store};
use crate::time::{Deadlines, Duration, Instant};

/// The retry interval for destroying an expired session, in case the log has no space.
const RETRY: Duration = Duration::from_secs(1);

/// The expiry deadlines of sessions.
#[derive(Debug, Default)]
pub(super) struct SessionTimers {
    /// Whether the timers of all sessions have been started.
    armed: bool,
    deadlines: Deadlines<SessionId>,
    /// The sessions that have expired but are not destroyed yet. They cannot be renewed.
    expired: BTreeSet<SessionId>,
    /// The sessions that wait for their agents, each with its node and its TTL.
    awaiting: BTreeMap<SessionId, (String, Duration)>,
}

impl SessionTimers {
    /// Restarts the timers of all sessions. Call this in two cases:
    ///
    /// - A new leader has applied all entries from earlier terms.
    /// - The whole store has been replaced.
    pub(super) fn arm(&mut self, now: Instant, store: &Store) {
        *self = Self { armed: true, ..Self::default() };
        for session in store.sessions() {
            self.set(now, session);
        }
    }

    /// Postpones the timers of the sessions from a bootstrap whose agents have not joined yet.
    pub(super) fn await_agents(&mut self, now: Instant, store: &Store, has_joined: impl Fn(&str) -> bool) {
        for session in store.sessions().filter(|session| store.is_from_bootstrap(session.create_index)) {
            if let Some(ttl) = session.ttl.duration()
                && let Some(node) = store.node(&session.node).filter(|node| !has_joined(&node.name))
                && store.check(&node.name, SERF_CHECK_ID).is_some()
            {
                self.deadlines.set(session.id, now + MISSING_FOR + ttl * 2);
                self.awaiting.insert(session.id, (node.name.clone(), ttl));
            }
        }
    }

    /// Starts the timers that have waited for this gossip member.
    pub(super) fn note_member(&mut self, now: Instant, name: &str) {
        for (id, (_, ttl)) in self.awaiting.extract_if(.., |_, (node, _)| same_name(node, name)) {
            self.deadlines.set(id, now + ttl * 2);
        }
    }

    /// Returns `true` until [`arm`](Self::arm) has started the session timers.
    pub(super) fn is_unarmed(&self) -> bool {
        !self.armed
    }

    /// Starts a session's timer if the session was created, or stops the timer if the session was destroyed.
    pub(super) fn note(&mut self, now: Instant, store: &Store, id: SessionId) {
        if !self.armed {
            return;
        }
        match store.session(id) {
            Some(session) => self.set(now, session),
            None => {
                self.deadlines.clear(&id);
                self.expired.remove(&id);
                self.awaiting.remove(&id);
            }
        }
    }

    /// Renews a session. Returns `false` if the session has already expired.
    pub(super) fn renew(&mut self, now: Instant, session: &Session) -> bool {
        if self.expired.contains(&session.id) {
            return false;
        }
        if self.armed {
            self.set(now, session);
        }
        true
    }

    fn set(&mut self, now: Instant, session: &Session) {
        self.awaiting.remove(&session.id);
        if let Some(ttl) = session.ttl.duration() {
            self.deadlines.set(session.id, now + ttl * 2);
        }
    }

    /// Returns when the next session expires.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    /// Returns the command that destroys the next expired session, if there is one.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        let id = self.deadlines.pop_due(now)?;
        self.deadlines.set(id, now + RETRY);
        self.expired.insert(id);
        self.awaiting.remove(&id);
        Some(Command::DestroySession { id, expired: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::catalog::{Check, Node, Registration};
    use crate::api::session::Ttl;
    use uuid::Uuid;

    const A: SessionId = SessionId(Uuid::from_u128(1));

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn store() -> Store {
        let mut store = Store::default();
        let node = Node { name: "n".to_owned(), address: "x".to_owned(), ..Node::default() };
        let registration = Box::new(Registration { node, ..Registration::default() });
        store.apply(store.index().next(), Command::Register(registration)).response.unwrap();
        let ttl = Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 };
        for session in
            [Session { id: A, ttl, ..Session::plain() }, Session { id: SessionId(Uuid::max()), ..Session::plain() }]
        {
            store.apply(store.index().next(), Command::CreateSession(Box::new(session))).response.unwrap();
        }
        store
    }

    #[test]
    fn session_from_a_bootstrap_waits_for_its_agent() {
        let mut saved = store();
        let node = Node::clone(saved.node("n").unwrap());
        let check = Check { id: SERF_CHECK_ID.to_owned(), status: "passing".to_owned(), ..Check::default() };
        let registration = Box::new(Registration { node, service: None, checks: vec![check] });
        saved.apply(saved.index().next(), Command::Register(registration)).response.unwrap();
        let store = Store::bootstrapped(Uuid::max(), saved.clone(), saved.index()).unwrap();
        let mut timers = SessionTimers::default();
        for (store, has_joined, expiry) in [(&saved, false, 20), (&store, true, 20), (&store, false, 140)] {
            timers.arm(at(0), store);
            timers.await_agents(at(0), store, |_| has_joined);
            assert_eq!(timers.poll_timeout(), Some(at(expiry)));
        }
        timers.note_member(at(30), "other");
        timers.note_member(at(50), "n");
        timers.note_member(at(60), "n");
        assert_eq!(timers.poll_timeout(), Some(at(70)));
    }

    #[test]
    fn awaited_agent_is_recognized_in_any_case() {
        let mut timers = SessionTimers::default();
        timers.awaiting.insert(A, ("Ärger".to_owned(), Duration::from_secs(10)));
        timers.note_member(at(5), "ärger");
        assert_eq!(timers.poll_timeout(), Some(at(25)));
    }

    #[test]
    fn session_expires_after_twice_its_ttl_unless_renewed() {
        let (mut timers, mut store) = (SessionTimers::default(), store());
        timers.note(at(1), &store, A);
        assert_eq!(timers.poll_timeout(), None, "nothing is timed before all is known");
        timers.arm(at(2), &store);
        assert_eq!(timers.poll_timeout(), Some(at(22)), "one without a TTL has no end");
        assert!(timers.renew(at(20), &store.session(A).unwrap().clone()));
        assert_eq!(timers.poll_command(at(39)), None);
        let destroy = Command::DestroySession { id: A, expired: true };
        assert_eq!(timers.poll_command(at(40)), Some(destroy.clone()));
        assert!(!timers.renew(at(40), &store.session(A).unwrap().clone()), "it is too late");
        assert_eq!(timers.poll_command(at(41)), Some(destroy.clone()), "it is tried again until it is done");
        store.apply(store.index().next(), destroy);
        timers.note(at(41), &store, A);
        assert_eq!(timers.poll_timeout(), None);
    }
}
