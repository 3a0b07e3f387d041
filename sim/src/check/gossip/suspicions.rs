//! Checks that each suspicion has an accuser, and ends in a verdict exactly when its timeout says.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Member, Name, Options, State};
use lictor_core::id::Incarnation;
use lictor_core::time::{Duration, Instant};

use super::probes::Ping;
use super::step::{Change, Claim, Step};
use crate::check::CheckOutcome;
use crate::require;

/// The tolerance for rounding errors.
const ROUNDING: Duration = Duration::from_millis(1);

/// The suspicions of one agent.
#[derive(Debug, Default)]
pub(super) struct Suspicions(BTreeMap<Name, Suspicion>);

#[derive(Debug)]
struct Suspicion {
    incarnation: Incarnation,
    begun: Instant,
    live: RangeInclusive<usize>,
    /// The accusers that the agent may have counted.
    possible: BTreeSet<Name>,
    /// The accusers that the agent must have counted.
    certain: BTreeSet<Name>,
    /// The last time at which the agent told the suspect.
    told: Instant,
}

/// Returns Lifeguard's suspicion timeout.
fn timeout(options: &Options, live: usize, accusers: usize) -> Duration {
    let least = (options.probe_interval * options.suspicion_mult).mul_f64((live as f64).log10().max(1.0));
    let enough = options.suspicion_mult.saturating_sub(1) as usize;
    if live <= enough || accusers.max(1) >= enough {
        return least;
    }
    let unconfirmed = 1.0 - (accusers.max(1) as f64).log(enough as f64);
    least + (least * options.suspicion_max_mult.saturating_sub(1)).mul_f64(unconfirmed)
}

impl Suspicion {
    fn add_accusers(&mut self, step: &Step<'_>, name: &Name, failed_probe: Option<&Ping>) {
        for claim in step.claims_about(name).filter(|claim| claim.incarnation == self.incarnation) {
            if claim.state == State::Suspect || claim.state == State::Dead && claim.is_record {
                self.possible.insert(claim.from.clone());
                self.certain.extend((claim.is_accepted && !claim.is_record).then(|| claim.from.clone()));
            }
        }
        if let Some(ping) = failed_probe.filter(|it| it.target == *name && it.incarnations.contains(&self.incarnation))
        {
            self.possible.insert(step.me().clone());
            self.certain.extend((ping.incarnations.start() == ping.incarnations.end()).then(|| step.me().clone()));
        }
        if self.possible.len() == 1 {
            self.certain.clone_from(&self.possible);
        }
    }

    fn earliest_end(&self, options: &Options) -> Instant {
        self.begun + timeout(options, *self.live.start(), self.possible.len()) - ROUNDING
    }

    fn check_timer(&mut self, step: &Step<'_>, member: &Member) -> CheckOutcome {
        let name = &member.name;
        let earliest = self.earliest_end(step.options);
        let latest = self.begun + timeout(step.options, *self.live.end(), self.certain.len()) + ROUNDING;
        let deadline =
            step.gossip.suspicion(name.as_str()).map_or(Instant::NEVER, lictor_core::gossip::Suspicion::deadline);
        require!(
            (earliest..=latest).contains(&deadline) && step.now <= latest,
            "gossip/suspicion-timeout",
            [Host(step.host), Subject::name(name)],
            "{} has suspected {name} for {:?} with a timeout of {:?}, but the accusers {:?} justify {:?} to {:?}",
            step.me(),
            step.now.since(self.begun),
            deadline.since(self.begun),
            self.possible,
            earliest.since(self.begun),
            latest.since(self.begun)
        );

        if step.sent_to(member.address).any(|it| matches!(it, Message::Suspect { name: about, .. } if about == name)) {
            self.told = step.now;
        }
        let least = timeout(step.options, *self.live.start(), usize::MAX);
        require!(
            step.now + least / 5 < deadline || deadline < self.told + least / 2,
            "gossip/suspect-warned",
            [Host(step.host), Subject::name(name)],
            "{} is about to declare {name} dead, but has not warned it",
            step.me()
        );
        Ok(())
    }
}

impl Suspicions {
    pub(super) fn check(&mut self, step: &Step<'_>, failed_probe: Option<&Ping>) -> CheckOutcome {
        for (name, suspicion) in &mut self.0 {
            suspicion.add_accusers(step, name, failed_probe);
        }
        for change in step.others.iter().filter(|it| it.has_new_state()) {
            let former = self.0.remove(&change.new.name);
            match change.new.state {
                State::Suspect => self.begin(step, change.new, failed_probe)?,
                State::Dead => check_verdict(step, *change, former.as_ref())?,
                State::Alive | State::Left => {}
            }
        }
        for (name, suspicion) in &mut self.0 {
            step.other(name).map_or(Ok(()), |it| suspicion.check_timer(step, it.new))?;
        }
        Ok(())
    }

    fn begin(&mut self, step: &Step<'_>, member: &Member, failed_probe: Option<&Ping>) -> CheckOutcome {
        let mut suspicion = Suspicion {
            incarnation: member.incarnation,
            begun: step.now,
            live: step.live.clone(),
            possible: BTreeSet::new(),
            certain: BTreeSet::new(),
            told: step.now,
        };
        suspicion.add_accusers(step, &member.name, failed_probe);
        if suspicion.possible.len() > 1 {
            // An accusation may have arrived before the member was known.
            suspicion.certain.clear();
        }
        require!(
            !suspicion.possible.is_empty(),
            "gossip/suspicion-has-cause",
            [Host(step.host), Subject::name(&member.name)],
            "{} suspects {} at incarnation {}, without an accusation or a failed probe of that incarnation",
            step.me(),
            member.name,
            member.incarnation
        );
        self.0.insert(member.name.clone(), suspicion);
        Ok(())
    }
}

/// Checks that a member is declared dead only after its suspicion timeout, or by another member's verdict.
fn check_verdict(step: &Step<'_>, Change { old, new }: Change<'_>, suspicion: Option<&Suspicion>) -> CheckOutcome {
    let expired = suspicion.filter(|it| step.now >= it.earliest_end(step.options));
    // A push/pull counts only for a member that was gone already.
    let was_gone = old.is_none_or(|old| !old.state.is_live())
        || expired.is_some()
        || step.claims_about(&new.name).any(|it| it.state == State::Left || it.state == State::Dead && !it.is_record);
    let is_verdict = |claim: &Claim<'_>| claim.state == State::Dead && claim.incarnation == new.incarnation;
    require!(
        expired.is_some_and(|it| it.incarnation == new.incarnation)
            || was_gone && step.claims_about(&new.name).any(is_verdict),
        "gossip/no-early-verdict",
        [Host(step.host), Subject::name(&new.name)],
        "{} declared {} dead after suspecting it for only {:?}",
        step.me(),
        new.name,
        suspicion.map_or(Duration::ZERO, |it| step.now.since(it.begun))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_shrinks_with_confirmations_and_in_small_pools() {
        let cases = [(5, 1), (5, 2), (5, 3), (4, 1), (3, 1), (200, 3)];
        let seconds = cases.map(|(live, accusers)| timeout(&Options::default(), live, accusers).as_secs());
        assert_eq!(seconds, [24, 11, 4, 24, 4, 9]);
    }
}
