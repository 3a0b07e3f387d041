//! Checks that `lictor status` tells the truth about the problems that the drivers have found.
//!
//! | rule | guarantee |
//! |---|---|
//! | `status/own-problems` | After an inspection, an agent reports exactly the problems that the inspection shows. |
//! | `status/problems-spread` | After the faults, every agent shows exactly the current problems of every member. |
//! | `status/warnings-end` | After the faults, no agent reports a blocked port, lost packets, or a catalog problem without a refusal. |
//!
//! A member whose gossip tags are full may omit problems, but never shows one that it does not have.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::gossip::{self, Member};
use lictor_core::io::Input;
use lictor_core::status::{Inspection, Kind, Level, Observations, Validity};
use lictor_core::time::Duration;

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::tally::exempts;

pub(crate) const DAY: Duration = Duration::from_hours(24);

/// The size up to which a member's tags have space for one more problem, even if that needs a new tag.
const SPACIOUS_TAG_BYTES: usize = 512 - 16;

type Problems = BTreeSet<(Kind, Level)>;

/// The checker of the reported problems.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// The problems in the last inspection of each host's current process.
    expected: BTreeMap<usize, Problems>,
    /// Whether the current step has an inspection.
    is_inspected: bool,
}

/// Returns each kind of problem that a driver can find, with its level if it exists. Certificates must be long-lived.
fn assess(found: &Inspection) -> [(Kind, Option<Level>); 10] {
    use Level::{Failing, Warning};
    let expiry = |validity: Option<Validity>| match validity?.not_after {
        end if end <= found.time_of_day + DAY * 7 => Some(Failing),
        end if end <= found.time_of_day + DAY * 30 => Some(Warning),
        _ => None,
    };
    [
        (Kind::CertificateExpiry, expiry(found.certificate)),
        (Kind::HttpsExpiry, expiry(found.https_certificate)),
        (Kind::CaExpiry, expiry(found.ca)),
        (Kind::CertificateRefused, found.is_refused.then_some(Failing)),
        (Kind::PeerRefused, found.refuses_peer.then_some(Failing)),
        (Kind::AutoEncrypt, found.unrenewed.map(|left| if left.is_zero() { Failing } else { Warning })),
        (Kind::Audit, found.is_audit_failing.then_some(Failing)),
        (Kind::AuditRotation, found.is_audit_rotation_failing.then_some(Warning)),
        (Kind::AuditLoss, (found.lost_audit_records > 0).then_some(Warning)),
        (Kind::Inodes, found.disk.filter(|disk| disk.free_inodes * 20 < disk.inodes).map(|_| Warning)),
    ]
}

/// Keeps the problems that come from inspections.
fn inspected(all: impl Iterator<Item = (Kind, Level)>) -> Problems {
    let kinds = assess(&Inspection::default()).map(|(kind, _)| kind);
    all.filter(|(kind, _)| kinds.contains(kind)).collect()
}

/// Returns the problems that `lictor status` shows for a member.
fn shown_for(member: &Member, time_of_day: Duration) -> Problems {
    let mut observations = Observations::new(time_of_day);
    observations.add_member(member.name.as_str(), member.status() == gossip::Status::Alive, &member.tags);
    inspected(observations.warnings().into_iter().map(|warning| (warning.kind, warning.level)))
}

fn has_full_tags(member: &Member) -> bool {
    member.tags.iter().map(|(key, value)| key.len() + value.len() + 4).sum::<usize>() > SPACIOUS_TAG_BYTES
}

impl Checker for Status {
    fn handle_start(&mut self, _: &mut World, host: usize) -> CheckOutcome {
        self.expected.insert(host, Problems::new());
        Ok(())
    }

    fn handle_inputs(&mut self, _: &mut World, host: usize, inputs: &[Input]) -> CheckOutcome {
        for input in inputs {
            if let Input::Inspection(found) = input {
                let problems = assess(found).into_iter().filter_map(|(kind, level)| Some((kind, level?)));
                self.expected.insert(host, problems.collect());
                self.is_inspected = true;
            }
        }
        Ok(())
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let Some(agent) = world.agent(host).filter(|_| std::mem::take(&mut self.is_inspected)) else { return Ok(()) };
        let expected = &self.expected[&host];
        let found = inspected(agent.conditions().iter().map(|condition| (condition.kind, condition.level)));
        require!(
            found == *expected,
            "status/own-problems",
            [Host(host)],
            "{} reports the problems {found:?}, but its inspection shows {expected:?}",
            name(host)
        );
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        const RULE: &str = "status/problems-spread";
        let none = Problems::new();
        for (host, agent) in world.agents() {
            let outdated = agent.conditions().iter().find(|condition| match condition.kind {
                Kind::GossipPort | Kind::ServerPort | Kind::LargePackets | Kind::HiddenServices => true,
                Kind::CatalogSync => agent.local().sync_failure().is_none(),
                _ => false,
            });
            require!(
                outdated.is_none(),
                "status/warnings-end",
                [Host(host)],
                "{} still reports {outdated:?}",
                name(host)
            );

            for member in agent.gossip().members() {
                let running = world.agents().find(|(_, other)| *other.gossip().name() == member.name);
                let expected = running.and_then(|(other, _)| self.expected.get(&other)).unwrap_or(&none);
                let shown = shown_for(member, world.hosts[host].time_of_day(world.now()));
                require!(
                    shown == *expected || exempts(RULE, shown.is_subset(expected) && has_full_tags(member)),
                    RULE,
                    [Host(host), Subject::name(&member.name)],
                    "{} shows the problems {shown:?} for {}, which has {expected:?}",
                    name(host),
                    member.name
                );
            }
        }
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_register().max(world.time_to_see_all() * 3)
    }
}
