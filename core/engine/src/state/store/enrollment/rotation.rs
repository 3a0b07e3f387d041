//! Replaces the certificate authority in three steps. Each step needs all members to have completed the previous one,
//! so that any two members always accept each other's certificates.

use std::sync::Arc;

use uuid::Uuid;

use super::Table;
use crate::api::agent::MemberStatus;
use crate::api::enrollment::{Authority, JoinToken, Obstacle, Phase, Refusal, Report, Role, Step};
use crate::time::Duration;

impl Table {
    /// Checks that `step` follows from the current state, which the caller has read at `generation`.
    pub(crate) fn check_step(&self, step: &Step, generation: u64) -> Result<(), Refusal> {
        let authorities = self.authorities();
        let is_next = matches!(
            (authorities.phase(), step),
            (Phase::Stable | Phase::Trusting, Step::Begin(_))
                | (Phase::Trusting, Step::Issue)
                | (Phase::Issuing, Step::Retire)
        );
        if !is_next || generation != authorities.generation {
            return Err(Refusal::OutOfStep(authorities.generation));
        }
        if matches!(step, Step::Begin(next) if *next == authorities.current) {
            return Err(Refusal::Invalid("the new CA is the current one: generate another".to_owned()));
        }
        Ok(())
    }

    /// Takes a step, and returns the accessors of the agent tokens to delete.
    pub(super) fn rotate(&mut self, step: Step, generation: u64) -> Result<Vec<Uuid>, Refusal> {
        self.check_step(&step, generation)?;

        let authorities = Arc::make_mut(&mut self.authorities);
        authorities.generation = generation.saturating_add(1);
        match step {
            Step::Begin(next) => authorities.next = Some(next),
            Step::Issue => {
                let next = authorities.next.take().expect("this phase has a next authority");
                authorities.previous = Some(std::mem::replace(&mut authorities.current, next));
            }
            Step::Retire => {
                authorities.previous = None;
                let current = authorities.current.fingerprint();
                self.delete_tokens(|token| token.pin != current);
                return Ok(self.delete_machines(|machine| machine.report.issuer != current));
            }
        }
        Ok(Vec::new())
    }

    /// Returns whether `new` takes back progress that `recorded` has confirmed. Such a report was delayed, and would
    /// stall a rotation or make its end delete the machine.
    pub(super) fn is_setback(&self, recorded: &Report, new: &Report) -> bool {
        let trusted: Vec<_> = self.authorities.trusted().map(Authority::fingerprint).collect();
        let has_trust = |report: &Report| {
            report.trusted.len() == trusted.len() && trusted.iter().all(|it| report.trusted.contains(it))
        };
        let has_certificate = |report: &Report| report.issuer == self.authorities.current.fingerprint();

        let loses_trust = has_trust(recorded) && !has_trust(new);
        let loses_certificate = has_certificate(recorded) && !has_certificate(new);
        loses_trust || loses_certificate
    }

    /// Returns the obstacles that these members of the LAN pool present to the next step.
    pub(crate) fn obstacles<'a>(&self, members: impl Iterator<Item = (&'a str, MemberStatus)>) -> Vec<Obstacle> {
        let phase = self.authorities.phase();
        let current = self.authorities.current.fingerprint();
        let next = self.authorities.next.as_ref().map(Authority::fingerprint);

        let obstacle = |(name, status): (&str, MemberStatus)| {
            let Some(machine) = self.machine(name) else { return Some(Obstacle::NotEnrolled(name.to_owned())) };
            let report = &machine.report;
            let is_behind = match next {
                Some(next) => !report.trusted.contains(&next),
                None if phase == Phase::Issuing => report.issuer != current,
                None => report.trusted.iter().any(|trusted| *trusted != current),
            };
            let lacks_key = machine.role == Role::Server && next.is_some_and(|next| !report.keys.contains(&next));

            let obstacle = match status {
                MemberStatus::Failed if is_behind || lacks_key || phase == Phase::Stable => Obstacle::Failed,
                _ if is_behind => Obstacle::Behind,
                _ if lacks_key => Obstacle::LacksKey,
                _ => return None,
            };
            Some(obstacle(name.to_owned()))
        };
        members.filter(|(_, status)| *status != MemberStatus::Left).filter_map(obstacle).collect()
    }

    /// Returns the usable join tokens that the current rotation, or else the next one, deletes when it ends.
    pub(crate) fn endangered_tokens(&self, now: Duration) -> Vec<JoinToken> {
        let outgoing = self.authorities.previous.as_ref().unwrap_or(&self.authorities.current).fingerprint();
        self.unexpired_tokens(now).filter(|token| token.pin == outgoing && token.uses_left > 0).cloned().collect()
    }
}
