//! Checks that an agent merges the claims and intents that it receives, and refutes those about itself.

use lictor_core::case::same_name;
use lictor_core::gossip::member::{Intent, IntentKind, Profile};
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{ID_TAG, Member, Name, State, Status};
use lictor_core::io::PoolEvent;

use super::step::{Change, Claim, Step, rank};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

/// A rise of an incarnation or a Lamport time that is well within the bounded step.
const PLAUSIBLE_RISE: u64 = 10_000;

/// The tags that identify a cluster.
const LABEL_TAGS: [&str; 2] = ["dc_id", "log_id"];

/// The judge of one agent's member list.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// Whether the agent has seen its name at another address. The vote about the name defers refutations.
    has_rival: bool,
}

impl Claims {
    pub(super) fn check(&mut self, step: &Step<'_>) -> CheckOutcome {
        for change in step.others.iter().filter(|it| it.old != Some(it.new)) {
            check_change(step, *change)?;
            check_status(step, *change)?;
        }

        check_unseen(step)?;

        let is_elsewhere = |profile: &Profile| profile.address != step.own.new.address;
        self.has_rival |=
            step.claims_about(step.me()).any(|it| it.state.is_live() && it.profile.is_some_and(is_elsewhere));
        for claim in step.claims.iter().filter(|claim| claim.is_accepted) {
            if claim.name == step.me() {
                self.check_refuted(step, claim)?;
            } else {
                check_merged(step, claim)?;
            }
        }

        for received in step.traffic.received.iter().filter(|it| step.accepts(&it.message)) {
            match &received.message {
                Message::Intent { name, intent } => check_intent(step, name, *intent)?,
                Message::PushPull(state) => {
                    for record in state.members.iter().filter(|record| !may_be_foreign(step, &record.profile)) {
                        record.intent.map_or(Ok(()), |intent| check_intent(step, &record.name, intent))?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_refuted(&self, step: &Step<'_>, claim: &Claim<'_>) -> CheckOutcome {
        let own = step.own.new;
        let is_false = claim.state != State::Alive
            || claim.incarnation > own.incarnation
            // The agent's tags may have changed after it handled the claim.
            || !step.own.has_new_state() && claim.profile.is_some_and(|profile| profile.tags != own.tags);
        if !is_false || claim.incarnation.0 > own.incarnation.0 + PLAUSIBLE_RISE {
            return Ok(());
        }
        let may_wait = self.has_rival || step.world.hosts[step.host].is_stopping();
        require!(
            own.incarnation > claim.incarnation || exempts("gossip/claim-refuted", may_wait),
            "gossip/claim-refuted",
            [Host(step.host)],
            "{} stays at incarnation {} after it has received the false {claim:?}",
            own.name,
            own.incarnation
        );
        Ok(())
    }
}

/// Checks that an agent says nothing about the health of a member that it has only saved.
fn check_unseen(step: &Step<'_>) -> CheckOutcome {
    for name in step.gossip.unseen().map(|unseen| &unseen.member.name) {
        let report = step.traffic.sent.iter().find(|sent| match &sent.message {
            Message::Suspect { name: about, .. } | Message::Dead { name: about, .. } => about == name,
            Message::PushPull(state) => state.members.iter().any(|record| record.name == *name),
            _ => false,
        });
        require!(
            report.is_none(),
            "gossip/unseen-not-reported",
            [Host(step.host), Subject::name(name)],
            "{} has not seen {name} since its start, but sent {report:?}",
            step.me()
        );
    }
    Ok(())
}

/// Checks that a member's record only advances, and only as far as a claim says.
fn check_change(step: &Step<'_>, change: Change<'_>) -> CheckOutcome {
    let Change { old, new } = change;
    let has_new_profile = old.is_none_or(|old| old.profile() != new.profile());
    require!(
        old.is_none_or(|old| rank(old) <= rank(new) && old.intent() <= new.intent()),
        "gossip/newer-claim-wins",
        [Host(step.host), Subject::name(&new.name)],
        "{} replaced {old:?} with the older {new:?}",
        step.me()
    );

    // A forced leave turns the saved record of an unseen member into a record of its departure.
    let is_saved =
        step.before.unseen.iter().any(|it| it.member.name == new.name && it.member.profile() == new.profile());
    if is_saved && new.is_from_saved_list() && new.state == State::Left && new.intent().is_some() {
        return Ok(());
    }
    let has_new_profile = has_new_profile && !(is_saved && new.intent().is_some());

    // An implausible incarnation is lowered. The agent may reach the states `Suspect` and `Dead` by itself.
    let is_source = |claim: &Claim<'_>| claim.state == new.state && claim.incarnation >= new.incarnation;
    let needs_claim = change.has_new_state() && matches!(new.state, State::Alive | State::Left);
    require!(
        (!needs_claim || step.claims_about(&new.name).any(is_source))
            && (!has_new_profile || step.claims_about(&new.name).any(|claim| claim.profile == Some(&new.profile()))),
        "gossip/change-has-claim",
        [Host(step.host), Subject::name(&new.name)],
        "{} changed {old:?} to {new:?} without receiving such a claim",
        step.me()
    );
    Ok(())
}

/// Checks that a member counts as left if and only if it has announced that, and that the agent reports the change.
fn check_status(step: &Step<'_>, Change { old, new }: Change<'_>) -> CheckOutcome {
    let leaves = new.intent().is_some_and(|it| it.kind != IntentKind::Stay && it.incarnation >= new.incarnation);
    let status = match new.state {
        State::Dead if !leaves => Status::Failed,
        State::Dead | State::Left => Status::Left,
        _ if leaves => Status::Leaving,
        _ => Status::Alive,
    };
    require!(
        new.status() == status,
        "gossip/left-or-failed",
        [Host(step.host), Subject::name(&new.name)],
        "{} lists a member as {} instead of {status}: {new:?}",
        step.me(),
        new.status()
    );

    let is_known = old.is_some_and(|old| match status.is_live() {
        true => old.state.is_live() && old.profile() == new.profile(),
        false => old.status() == status,
    });
    let reports = |notice: &PoolEvent| match (notice, status) {
        (PoolEvent::Joined { name, .. } | PoolEvent::Updated { name, .. }, Status::Alive | Status::Leaving)
        | (PoolEvent::Failed { name, .. }, Status::Failed)
        | (PoolEvent::Left { name, .. }, Status::Left) => same_name(name, new.name.as_str()),
        _ => false,
    };
    require!(
        is_known || step.traffic.notices.iter().any(reports),
        "gossip/change-reported",
        [Host(step.host), Subject::name(&new.name)],
        "{} changed {old:?} to {new:?} without reporting it",
        step.me()
    );
    Ok(())
}

/// Returns whether a member may belong to another cluster than the agent.
fn may_be_foreign(step: &Step<'_>, profile: &Profile) -> bool {
    if LABEL_TAGS.iter().all(|tag| !profile.tags.contains_key(*tag)) {
        return step.gossip.counters().foreign > 0;
    }
    let is_shared = |own: &Member| {
        LABEL_TAGS.iter().any(|tag| own.tags.get(*tag).is_some_and(|id| profile.tags.get(*tag) == Some(id)))
    };
    !(is_shared(step.own.new) && step.own.old.is_some_and(is_shared))
}

/// Returns whether the agent may reject a claim, because it conflicts with another member or exceeds a limit.
fn may_reject(step: &Step<'_>, claim: &Claim<'_>, known: Option<Change<'_>>) -> bool {
    let old = known.and_then(|it| it.old);
    let tags = claim.profile.map(|profile| &profile.tags).or(old.map(|old| &old.tags));
    let id = tags.and_then(|tags| tags.get(ID_TAG));
    let mut members = step.gossip.members().chain(&step.before.members);
    let conflicts = |member: &Member| match member.name == *claim.name {
        true => claim.profile.is_some_and(|profile| profile.address != member.address),
        false => member.tags.get(ID_TAG) == id,
    };
    // A member that joined and was reaped within the step is in neither list, but may have held the ID meanwhile.
    let was_id_holder = |other: &Claim<'_>| {
        other.profile.is_some_and(|profile| profile.tags.get(ID_TAG) == id) && step.reaped.contains(other.name)
    };
    members.any(conflicts)
        || step.claims.iter().any(was_id_holder)
        || claim.profile.is_some_and(|profile| may_be_foreign(step, profile))
        || claim.incarnation.0 > old.map_or(0, |old| old.incarnation.0) + PLAUSIBLE_RISE
        || step.gossip.counters().members_refused > step.before.counters.members_refused
}

fn check_merged(step: &Step<'_>, claim: &Claim<'_>) -> CheckOutcome {
    let known = step.other(claim.name);
    let old = known.and_then(|it| it.old);
    if old.is_none() && !(claim.state.is_live() && claim.profile.is_some()) {
        return Ok(());
    }

    // A push/pull only raises a suspicion.
    let state = if claim.is_record && claim.state == State::Dead { State::Suspect } else { claim.state };
    let is_newest = old.is_none_or(|old| old.incarnation < claim.incarnation)
        && step.claims_about(claim.name).all(|it| it.incarnation < claim.incarnation || it.profile == claim.profile);
    let is_merged = known.is_some_and(|Change { new, .. }| {
        rank(new) >= (claim.incarnation, state) && (!is_newest || claim.profile.is_none_or(|it| it.tags == new.tags))
    });
    // The agent may have removed the member after it merged the claim.
    let is_reaped = step.reaped.contains(claim.name);
    require!(
        is_merged || exempts("gossip/claim-merged", is_reaped || may_reject(step, claim, known)),
        "gossip/claim-merged",
        [Host(step.host), Subject::name(claim.name)],
        "{} received {claim:?}, but lists {:?}",
        step.me(),
        known.map(|it| it.new)
    );
    Ok(())
}

/// Checks that an intent about another member is merged, and that a false intent about the agent is overridden.
fn check_intent(step: &Step<'_>, name: &Name, intent: Intent) -> CheckOutcome {
    let member = if name == step.me() {
        let is_false = intent.kind != IntentKind::Stay && !step.world.hosts[step.host].is_stopping();
        Some(step.own.new).filter(|own| is_false && intent.incarnation >= own.incarnation)
    } else {
        step.other(name).filter(|it| it.old.is_some()).map(|it| it.new)
    };
    let Some(member) = member.filter(|_| intent.time.0 <= step.before.clock.0 + PLAUSIBLE_RISE) else { return Ok(()) };
    require!(
        member.intent() >= Some(intent) && step.gossip.clock() >= intent.time,
        "gossip/intent-merged",
        [Host(step.host), Subject::name(name)],
        "{} received the intent {intent} about {name}, but has {:?} at the Lamport time {}",
        step.me(),
        member.intent(),
        step.gossip.clock()
    );
    Ok(())
}
