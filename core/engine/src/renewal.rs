//! The rules by which an enrolled agent renews its credentials.
//!
//! The driver shows the [`Schedule`] its [`Symptoms`] about once a second. When a renewal is due, the driver asks the
//! servers, takes the parts of the answer that [`Adoption`] names, and reports the [`Outcome`]. The agent receives its
//! tokens and gossip keys as an [`Update`].

use std::net::{IpAddr, SocketAddr};

use crate::api::agent::{Member, MemberStatus};
use crate::api::enrollment::{LIFETIME, PROVISIONAL_LIFETIME};
use crate::auto_encrypt::{SIGNATURES_PER_SECOND, backoff, rotate_randomly, server_address, servers};
use crate::config::Config;
use crate::discovery::lookup_command;
use crate::enrollment::limits::MAX_SERVERS;
use crate::identity::NotReady;
#[doc(no_inline)]
pub use crate::io::Update;
use crate::peers::keyring;
pub use crate::peers::pool_view::LiveServer;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// Returns the keyring files that a new identity makes obsolete. A directory that is shared with Consul keeps Consul's.
#[must_use]
pub const fn keyring_files(is_shared: bool) -> &'static [&'static str; 2] {
    keyring::files(is_shared)
}

/// The file that binds a client agent to its cluster. A new identity may be from a rebuilt cluster.
pub const CLUSTER_FILE: &str = "agent/cluster";

/// The number of server addresses up to which a machine also remembers former servers.
const REMEMBERED_SERVERS: usize = 8;

/// The first pause after a renewal that has not solved a problem.
const FIRST_PAUSE: Duration = Duration::from_millis(500);

/// The longest pause while no server answers.
const LONGEST_RETRY: Duration = Duration::from_secs(10);

/// The longest pause while the servers answer, but a problem remains.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

/// How long gossip may take to find the servers before the agent suspects its keyring.
const GOSSIP_GRACE: Duration = Duration::from_secs(2);

/// How long an agent that starts is not ready while it does not know whether the cluster accepts it.
const FIRST_RENEWAL_WAIT: Duration = Duration::from_secs(10);

/// The shortest time between two enrollments of a running agent.
const REENROLLMENT_INTERVAL: Duration = Duration::from_hours(1);

/// The number of generations in one CA rotation.
const ROTATION_STEPS: u64 = 3;

/// The observations that can make a renewal due early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symptoms {
    /// The highest generation that a server advertises.
    pub generation: u64,
    /// The number of members in the LAN pool.
    pub members: usize,
    /// Whether the wall clock has passed the [renewal time](is_overdue), for example during a suspension.
    pub is_overdue: bool,
    /// Whether a peer has refused the current certificate.
    pub is_refused: bool,
    /// Whether the servers do not know the agent token or the DNS token.
    pub lacks_token: bool,
    /// Whether this server lacks the key of an authority.
    pub lacks_ca_key: bool,
    /// Whether gossip shows [too few servers](Reach::is_cut_off).
    pub is_cut_off: bool,
    /// Whether this is a server that trusts several authorities, so that a rotation depends on its report.
    pub is_rotating: bool,
}

/// The result of asking the servers once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The leader has granted the renewal, and the machine has stored the result.
    Confirmed {
        /// The certificate's lifetime.
        lifetime: Duration,
        /// The generation of the authorities.
        generation: u64,
        /// Whether the answer has made the report in the request obsolete.
        must_report: bool,
    },
    /// A server has answered without a leader.
    Provisional,
    /// No server has answered, or the answer could not be stored.
    Failed,
    /// There is [evidence](Evidence) that the machine must enroll again.
    Refused,
}

/// A sign that a machine must enroll again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The leader has answered, through a verified server, that it does not know the machine.
    UnknownMachine,
    /// The cluster's own gossip is a whole rotation ahead, and at least as many known hosts present another CA as a
    /// trusted one.
    MissedRotation,
    /// A majority of the known hosts presents another CA, and no host a trusted one. The cluster was probably rebuilt,
    /// but nothing authenticates this.
    OtherCaMajority,
    /// More hosts present another CA than a trusted one. The servers may only be down, and an address may have been
    /// reused.
    OtherCa,
}

impl Evidence {
    /// Returns whether an outage cannot explain the evidence.
    #[must_use]
    pub const fn is_conclusive(self) -> bool {
        matches!(self, Self::UnknownMachine | Self::MissedRotation)
    }

    /// Returns the outcome for the schedule. Refused machines back off, so that they leave a rebuilt cluster's entrance
    /// to the machines that enroll. A server that [needs a stopgap](Held::needs_stopgap) does not back off for another
    /// CA, because an election may be waiting for its certificate.
    #[must_use]
    pub fn outcome(self, is_server: bool, held: Held) -> Outcome {
        let is_urgent = is_server && held.needs_stopgap() && self != Self::UnknownMachine;
        if is_urgent { Outcome::Failed } else { Outcome::Refused }
    }
}

/// The servers that an attempt to renew has met without reaching a leader. A server that has missed a rotation shares
/// the machine's outdated CA, so one server with a trusted CA does not show that the machine's identity is still good.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of other hosts that the machine knows as servers, including the silent ones.
    pub known: usize,
    /// The number of other hosts that have proved a trusted CA.
    pub trusted_ca: usize,
    /// The number of known hosts that have presented another CA.
    pub other_ca: usize,
    /// Whether an address that only the join token names has presented another CA.
    pub has_other_ca_elsewhere: bool,
    /// The number of generations by which gossip is ahead of the machine.
    pub generations_behind: u64,
}

impl Tally {
    /// Returns the sign that the machine must enroll again, if there is one.
    #[must_use]
    pub const fn evidence(self) -> Option<Evidence> {
        let is_rotation_ahead = self.generations_behind >= ROTATION_STEPS;
        if is_rotation_ahead && self.other_ca > 0 && self.other_ca >= self.trusted_ca {
            Some(Evidence::MissedRotation)
        } else if self.trusted_ca == 0 && self.other_ca * 2 > self.known {
            Some(Evidence::OtherCaMajority)
        } else if self.other_ca > self.trusted_ca || (self.has_other_ca_elsewhere && self.trusted_ca == 0) {
            Some(Evidence::OtherCa)
        } else {
            None
        }
    }
}

/// The result of an agent's latest renewal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LastRenewal {
    /// The first renewal is still in progress.
    #[default]
    Pending,
    /// The leader has granted the renewal.
    Granted,
    /// No leader has answered, or the answer could not be stored.
    Unconfirmed,
    /// The cluster does not know the machine, or its servers present another CA.
    Refused(Evidence),
}

impl LastRenewal {
    /// Returns the state after another renewal. Only a leader's answer replaces a conclusive refusal.
    #[must_use]
    pub const fn followed_by(self, next: Self) -> Self {
        let is_from_leader = matches!(next, Self::Granted | Self::Refused(Evidence::UnknownMachine));
        if self.is_conclusive_refusal() && !is_from_leader { self } else { next }
    }

    /// Returns whether a server may sign its own certificate, as a [stopgap](Held::needs_stopgap) or as a provisional
    /// grant from its own store. Only a leader's refusal forbids that, because the other evidence can be forged.
    #[must_use]
    pub const fn allows_self_signing(self) -> bool {
        !matches!(self, Self::Refused(Evidence::UnknownMachine))
    }

    /// Returns whether there is any sign that the agent must enroll again.
    #[must_use]
    pub const fn is_refusal(self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns whether the agent must certainly enroll again.
    #[must_use]
    pub const fn is_conclusive_refusal(self) -> bool {
        matches!(self, Self::Refused(evidence) if evidence.is_conclusive())
    }

    /// Checks whether an enrolled agent is ready. `in_cluster` is the readiness by the rules for all agents.
    ///
    /// # Errors
    /// Fails if the agent must certainly enroll again, and briefly during its first renewal.
    pub fn readiness(self, in_cluster: Result<(), NotReady>, uptime: Duration) -> Result<(), NotReady> {
        if self.is_conclusive_refusal() {
            return Err(NotReady::MustEnroll);
        }
        in_cluster?;
        if self == Self::Pending && uptime < FIRST_RENEWAL_WAIT { Err(NotReady::FirstRenewal) } else { Ok(()) }
    }
}

/// The facts that decide whether an agent may replace its identity without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reenrollment {
    /// The reason to replace the identity.
    pub evidence: Evidence,
    /// Whether the join token pins one of the machine's authorities, and so belongs to the same cluster.
    pub trusts_pin: bool,
    /// Whether the machine is a server with a raft log.
    pub has_log: bool,
    /// The certificate's remaining validity.
    pub time_left: Duration,
    /// The time since the running agent has last enrolled again, if it has.
    pub since_last: Option<Duration>,
}

impl Reenrollment {
    /// Checks that the agent may use its join token.
    ///
    /// # Errors
    /// Fails if the join token may take a raft log or a working identity to another cluster, or if the agent has
    /// enrolled again within the last hour.
    pub fn check(self) -> Result<(), Objection> {
        if self.since_last.is_some_and(|elapsed| elapsed < REENROLLMENT_INTERVAL) {
            Err(Objection::TooSoon)
        } else if self.trusts_pin {
            Ok(())
        } else if self.has_log {
            Err(Objection::HasLog)
        } else if matches!(self.evidence, Evidence::OtherCa) && !self.time_left.is_zero() {
            Err(Objection::MayBeOutage)
        } else {
            Ok(())
        }
    }
}

/// The reason why an agent does not use its join token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// Servers that keep a former cluster's log could form a second quorum.
    #[error(
        "the join token pins a CA that this server does not trust, and the server has a raft log. To join the token's \
         cluster, stop the agent and run `lictor enroll`, which sets the log aside. Otherwise remove the join token"
    )]
    HasLog,
    /// An outage and a leftover join token must not move a machine to another cluster.
    #[error(
        "the join token pins a CA that this agent does not trust, and the agent's own servers may only be down. To \
         join the token's cluster, stop the agent and run `lictor enroll`. Otherwise remove the join token"
    )]
    MayBeOutage,
    /// Two machines with one name that cannot gossip would replace each other until the join token is used up.
    #[error(
        "this agent has already enrolled again within the last hour, and waits for that hour to end. Check whether \
         another machine has the same node name"
    )]
    TooSoon,
}

/// The time of an enrolled agent's next renewal.
#[derive(Clone, Debug)]
pub struct Schedule {
    due: Instant,
    /// The generation of the last confirmed renewal.
    held: u64,
    /// The highest generation that has made a renewal due.
    announced: u64,
    /// The number of renewals since the last confirmed one.
    failures: u32,
    /// The number of renewals that symptoms have caused since the agent last had none.
    early: u32,
    /// The number of consecutive renewals that have made their own report obsolete.
    reports: u32,
    /// Whether a symptom has already moved `due`.
    is_advanced: bool,
    cut_off_since: Option<Instant>,
}

impl Schedule {
    /// Creates the schedule of an agent that starts with credentials of `generation`. A renewal is due at once, because
    /// the agent may have missed a change, and its addresses may be new.
    #[must_use]
    pub const fn new(now: Instant, generation: u64) -> Self {
        Self {
            due: now,
            held: generation,
            announced: generation,
            failures: 0,
            early: 0,
            reports: 0,
            is_advanced: false,
            cut_off_since: None,
        }
    }

    /// Returns the time of the next renewal.
    #[must_use]
    pub const fn due(&self) -> Instant {
        self.due
    }

    /// Advances the next renewal if the symptoms call for that. Symptoms that outlast a renewal cause a growing pause,
    /// because the fault may be another agent's.
    pub fn observe(&mut self, now: Instant, symptoms: &Symptoms, rng: &mut Rng) {
        self.cut_off_since = symptoms.is_cut_off.then(|| self.cut_off_since.unwrap_or(now));
        if symptoms.generation > self.announced {
            self.announced = symptoms.generation;
            self.early = 0;
            self.due = self.due.min(now + spread(symptoms.members, rng));
            self.is_advanced = true;
        }

        // A delayed report without the new CA's key can overwrite a complete one, and the server cannot notice that.
        if symptoms.is_rotating {
            self.due = self.due.min(now + LONGEST_PAUSE);
        }

        let is_behind = symptoms.generation > self.held;
        let lacks_secret = symptoms.lacks_token || symptoms.lacks_ca_key || self.suspects_keyring(now);
        let has_bad_certificate = symptoms.is_overdue || symptoms.is_refused;
        if !(is_behind || lacks_secret || has_bad_certificate) {
            self.early = 0;
        } else if !self.is_advanced {
            let pause = jittered(&mut self.early, LONGEST_PAUSE, rng);
            self.due = self.due.min(now + pause + spread(symptoms.members, rng));
            self.is_advanced = true;
        }
    }

    /// Returns whether the agent has been cut off for so long that it may have missed a gossip key rotation.
    #[must_use]
    pub fn suspects_keyring(&self, now: Instant) -> bool {
        self.cut_off_since.is_some_and(|since| since + GOSSIP_GRACE <= now)
    }

    /// Records the outcome of a renewal, and schedules the next one. A certificate is renewed after a third to a half
    /// of its lifetime, so a machine can be off for half of the lifetime without an expiry.
    pub fn finish(&mut self, now: Instant, outcome: Outcome, rng: &mut Rng) {
        // Symptoms do not shorten the pause of a machine that only an operator can help.
        self.is_advanced = outcome == Outcome::Refused;
        let pause = match outcome {
            Outcome::Confirmed { lifetime, generation, must_report } => {
                self.failures = 0;
                self.held = generation;
                self.announced = generation.max(self.announced);
                if must_report {
                    self.report_pause(rng)
                } else {
                    self.reports = 0;
                    rng.duration(lifetime / 3, lifetime / 2).max(Duration::from_secs(1))
                }
            }
            Outcome::Failed => jittered(&mut self.failures, LONGEST_RETRY, rng),
            Outcome::Provisional | Outcome::Refused => jittered(&mut self.failures, LONGEST_PAUSE, rng),
        };
        self.due = now + pause;
    }

    /// Returns the pause before a renewal that only reports. The first is zero, because a rotation waits for it.
    fn report_pause(&mut self, rng: &mut Rng) -> Duration {
        let pause = jittered(&mut self.reports, LONGEST_PAUSE, rng);
        if self.reports == 1 { Duration::ZERO } else { pause }
    }
}

/// Returns a random delay that keeps two renewals of every member within one server's signing rate.
fn spread(members: usize, rng: &mut Rng) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    rng.duration(Duration::ZERO, Duration::from_secs(2) / SIGNATURES_PER_SECOND * members.max(1))
}

/// Returns the pause between a new machine's attempts to enroll, and counts the attempt.
pub fn enrollment_pause(attempts: &mut u32, rng: &mut Rng) -> Duration {
    jittered(attempts, LONGEST_RETRY, rng)
}

fn jittered(attempts: &mut u32, longest: Duration, rng: &mut Rng) -> Duration {
    let pause = backoff(attempts, FIRST_PAUSE, longest);
    rng.duration(pause / 2, pause)
}

/// Returns whether a certificate with this remaining validity should have been renewed an hour ago.
#[must_use]
pub fn is_overdue(time_left: Duration) -> bool {
    time_left + Duration::from_hours(1) < LIFETIME / 2
}

/// The credentials that a machine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// The generation of the authorities.
    pub generation: u64,
    /// The certificate's remaining validity.
    pub time_left: Duration,
    /// Whether a peer has refused the certificate.
    pub is_refused: bool,
}

impl Held {
    /// Returns whether even a provisional certificate is better than this one. A server that gets none signs its own:
    /// until a leader exists, a restarted server's store may lack every record, and an election needs certificates.
    #[must_use]
    pub fn needs_stopgap(&self) -> bool {
        self.time_left < PROVISIONAL_LIFETIME / 2
    }

    /// Returns whether to take a provisional answer of `generation` at once, because each further server may wait for
    /// a leader too. Otherwise the machine asks on, because the answering server may be the only one without a leader.
    #[must_use]
    pub fn settles_for(&self, generation: u64, is_cut_off: bool) -> bool {
        self.needs_stopgap() || is_cut_off || generation > self.generation
    }
}

/// The credentials that a server offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The generation of the authorities.
    pub generation: u64,
    /// The certificate's lifetime.
    pub lifetime: Duration,
    /// Whether the leader has granted the renewal.
    pub is_confirmed: bool,
}

/// The parts of an [`Offer`] that a machine takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Adoption {
    /// Whether to replace the certificate.
    pub certificate: bool,
    /// Whether to replace the trusted authorities and their generation.
    pub authorities: bool,
    /// Whether to replace the tokens and the rest of the record.
    pub tokens: bool,
}

impl Adoption {
    /// Decides what to take. An offer without a leader may come from an outdated store, so it never takes the machine
    /// back to an earlier generation, and never replaces a working certificate with a shorter one.
    #[must_use]
    pub fn new(held: Held, offer: Offer) -> Self {
        if offer.is_confirmed {
            return Self { certificate: true, authorities: true, tokens: true };
        }
        let is_newer = offer.generation > held.generation;
        let is_better = held.is_refused || held.time_left < offer.lifetime / 2;
        Self { certificate: is_newer || is_better, authorities: is_newer, tokens: false }
    }
}

/// The servers that an agent sees in gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The number of live servers, including this agent.
    pub live: usize,
    /// The number of voters in this server's raft configuration, or `None` on a client agent.
    pub voters: Option<usize>,
}

impl Reach {
    /// Returns whether a client agent sees no server, or a server sees no majority. A new server needs one other.
    #[must_use]
    pub const fn is_cut_off(self) -> bool {
        match self.voters {
            None => self.live == 0,
            Some(0) => self.live <= 1,
            Some(voters) => self.live * 2 <= voters,
        }
    }

    /// Returns whether to take the keyring of a server that sees `live` servers. Keyrings have no version, so the side
    /// with more servers prevails. A connected agent keeps its keyring, which a `keyring` command may be changing.
    #[must_use]
    pub const fn yields_to(self, live: usize) -> bool {
        let is_new_server = matches!(self.voters, Some(0));
        self.is_cut_off() && (live > self.live || is_new_server)
    }
}

/// The sources from which an agent learns where to renew.
#[derive(Clone, Copy, Debug)]
pub struct KnownServers<'a> {
    /// The members of the LAN pool, including the failed ones and those that were saved before the restart.
    pub members: &'a [Member],
    /// The addresses in the credentials.
    pub stored: &'a [SocketAddr],
    /// The addresses of this server.
    pub own: &'a [SocketAddr],
    /// Whether the agent is [cut off](Reach::is_cut_off).
    pub is_cut_off: bool,
}

impl KnownServers<'_> {
    /// Returns the other servers as `host:port`, in the order in which to ask them: the live ones, the other known
    /// ones, and then `retry_join`. An agent that is cut off prefers none, because its live servers share its keyring.
    #[must_use]
    pub fn addresses(&self, config: &Config, rng: &mut Rng) -> Vec<String> {
        let mut found = servers(self.members, &config.datacenter, rng);
        let remaining = self.members.iter().filter(|member| member.status != MemberStatus::Left);
        let absent = remaining.filter_map(|member| server_address(member, &config.datacenter));
        for address in absent.chain(self.stored.iter().copied()) {
            if !found.contains(&address) {
                found.push(address);
            }
        }
        found.retain(|address| !self.own.contains(address));
        if self.is_cut_off {
            rotate_randomly(&mut found, rng);
        }

        let own = config.gossip.address;
        let plain = config.gossip.retry_join.iter().filter(|entry| lookup_command(entry).is_none());
        let joins = plain.map(|entry| with_port(entry, own.port())).filter(|entry| *entry != own.to_string());
        found.iter().map(ToString::to_string).chain(joins).collect()
    }
}

fn with_port(entry: &str, port: u16) -> String {
    match entry.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, port).to_string(),
        Err(_) if entry.contains(':') => entry.to_owned(),
        Err(_) => format!("{entry}:{port}"),
    }
}

/// Returns the server addresses to store. Some `former` ones stay, because a server may be down only for a while.
#[must_use]
pub fn remembered_servers(current: &[SocketAddr], former: &[SocketAddr]) -> Vec<SocketAddr> {
    let gone = former.iter().filter(|address| !current.contains(address));
    current.iter().chain(gone).copied().take(REMEMBERED_SERVERS.max(current.len())).collect()
}

/// Returns the addresses to store if `stored` lacks one of the `live` ones. An agent that leaves forgets the members,
/// so its next start depends on these addresses, and its next renewal may be days away.
///
/// The first stored address stays first. It is that of the last server that has passed on a leader's grant, whereas any
/// holder of the gossip key can forge the `live` ones.
#[must_use]
pub fn updated_servers(live: impl Iterator<Item = SocketAddr>, stored: &[SocketAddr]) -> Option<Vec<SocketAddr>> {
    let granter = stored.first().copied();
    let others = live.filter(|address| Some(*address) != granter).take(MAX_SERVERS);
    let current: Vec<_> = granter.into_iter().chain(others).collect();
    current.iter().any(|address| !stored.contains(address)).then(|| remembered_servers(&current, stored))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    const fn confirmed(generation: u64, must_report: bool) -> Outcome {
        Outcome::Confirmed { lifetime: LIFETIME, generation, must_report }
    }

    fn renewed() -> (Schedule, Rng) {
        let mut rng = Rng::seeded(1);
        let mut schedule = Schedule::new(Instant::ZERO, 1);
        assert_eq!(schedule.due(), Instant::ZERO);
        schedule.finish(Instant::ZERO, confirmed(1, false), &mut rng);
        (schedule, rng)
    }

    #[test]
    fn healthy_agent_renews_between_a_third_and_a_half() {
        let (mut schedule, mut rng) = renewed();
        schedule.observe(Instant::ZERO, &Symptoms { generation: 1, ..Symptoms::default() }, &mut rng);
        assert!((Instant::ZERO + LIFETIME / 3..=Instant::ZERO + LIFETIME / 2).contains(&schedule.due()));
        assert!(!is_overdue(LIFETIME / 2) && is_overdue(LIFETIME / 3));
    }

    #[test]
    fn new_generation_is_fetched_and_reported_at_once() {
        let (mut schedule, mut rng) = renewed();
        let now = Instant::ZERO + SECOND;
        schedule.observe(now, &Symptoms { generation: 2, members: 5, ..Symptoms::default() }, &mut rng);
        assert!(schedule.due() < now + SECOND);
        schedule.finish(now, confirmed(2, true), &mut rng);
        assert_eq!(schedule.due(), now);
        schedule.finish(now, confirmed(2, true), &mut rng);
        assert!(schedule.due() > now, "a report that never settles must not cause a busy loop");
    }

    #[test]
    fn lasting_symptom_causes_few_renewals() {
        let healthy = Symptoms::default();
        for symptoms in [
            Symptoms { generation: 2, ..healthy },
            Symptoms { is_overdue: true, ..healthy },
            Symptoms { is_refused: true, ..healthy },
            Symptoms { lacks_token: true, ..healthy },
            Symptoms { lacks_ca_key: true, ..healthy },
            Symptoms { is_cut_off: true, ..healthy },
        ] {
            let (mut schedule, mut rng) = renewed();
            let mut renewals = 0;
            for now in (0..3600).map(|second| Instant::ZERO + SECOND * second) {
                schedule.observe(now, &symptoms, &mut rng);
                if schedule.due() <= now {
                    schedule.finish(now, confirmed(1, false), &mut rng);
                    renewals += 1;
                }
            }
            assert!((60..130).contains(&renewals), "{renewals} renewals for {symptoms:?}");
        }
    }

    #[test]
    fn server_repeats_its_report_every_minute_of_a_rotation() {
        let (mut schedule, mut rng) = renewed();
        let mut renewals = 0;
        for second in 0..7200 {
            let now = Instant::ZERO + SECOND * second;
            schedule.observe(now, &Symptoms { is_rotating: second < 3600, ..Symptoms::default() }, &mut rng);
            if schedule.due() <= now {
                schedule.finish(now, confirmed(1, false), &mut rng);
                renewals += 1;
            }
        }
        assert!((55..=60).contains(&renewals), "{renewals} renewals");
    }

    #[test]
    fn unknown_pin_moves_neither_a_log_nor_a_working_identity() {
        use Evidence::{MissedRotation, OtherCa, OtherCaMajority, UnknownMachine};
        let client = |evidence| Reenrollment {
            evidence,
            trusts_pin: false,
            has_log: false,
            time_left: LIFETIME,
            since_last: None,
        };
        for evidence in [UnknownMachine, MissedRotation, OtherCaMajority, OtherCa] {
            let expired = Reenrollment { time_left: Duration::ZERO, ..client(evidence) };
            assert_eq!(expired.check(), Ok(()));
            assert_eq!(Reenrollment { has_log: true, ..expired }.check(), Err(Objection::HasLog));
            assert_eq!(Reenrollment { has_log: true, trusts_pin: true, ..client(evidence) }.check(), Ok(()));
        }
        assert_eq!(client(UnknownMachine).check(), Ok(()));
        assert_eq!(client(MissedRotation).check(), Ok(()));
        assert_eq!(client(OtherCaMajority).check(), Ok(()));
        assert_eq!(client(OtherCa).check(), Err(Objection::MayBeOutage));
    }

    #[test]
    fn running_agent_enrolls_again_once_an_hour() {
        let check = |since_last| {
            let evidence = Evidence::UnknownMachine;
            Reenrollment { evidence, trusts_pin: true, has_log: false, time_left: LIFETIME, since_last }.check()
        };
        assert_eq!(check(None), Ok(()));
        assert_eq!(check(Some(Duration::from_mins(59))), Err(Objection::TooSoon));
        assert_eq!(check(Some(Duration::from_hours(1))), Ok(()));
    }

    #[test]
    fn stale_server_hides_no_rotation_and_an_outage_shows_none() {
        let evidence = |trusted_ca, other_ca, generations_behind| {
            Tally { known: 3, trusted_ca, other_ca, generations_behind, has_other_ca_elsewhere: false }.evidence()
        };
        assert_eq!(evidence(1, 1, 3), Some(Evidence::MissedRotation));
        assert_eq!(evidence(1, 2, 0), Some(Evidence::OtherCa));
        assert_eq!(evidence(1, 1, 2), None);
        assert_eq!(evidence(0, 0, 3), None);
        assert_eq!(evidence(2, 1, 3), None, "one forged server must not outvote two verified ones");
    }

    #[test]
    fn silent_hosts_count_against_a_rebuilt_cluster() {
        let evidence =
            |known, trusted_ca, other_ca| Tally { known, trusted_ca, other_ca, ..Tally::default() }.evidence();
        assert_eq!(evidence(1, 0, 1), Some(Evidence::OtherCaMajority));
        assert_eq!(evidence(3, 0, 2), Some(Evidence::OtherCaMajority));
        assert_eq!(evidence(2, 0, 1), Some(Evidence::OtherCa));
        assert_eq!(evidence(3, 1, 2), Some(Evidence::OtherCa));

        let elsewhere = Tally { has_other_ca_elsewhere: true, ..Tally::default() };
        assert_eq!(elsewhere.evidence(), Some(Evidence::OtherCa));
        assert_eq!(Tally { known: 1, trusted_ca: 1, ..elsewhere }.evidence(), None);
    }

    #[test]
    fn only_conclusive_evidence_makes_a_working_agent_unready() {
        use LastRenewal::{Granted, Pending, Refused, Unconfirmed};
        for refused in [Evidence::UnknownMachine, Evidence::MissedRotation].map(Refused) {
            assert_eq!(refused.followed_by(Unconfirmed).readiness(Ok(()), SECOND), Err(NotReady::MustEnroll));
            assert_eq!(refused.followed_by(Granted).readiness(Ok(()), SECOND), Ok(()));
        }
        for suspected in [Evidence::OtherCaMajority, Evidence::OtherCa].map(Refused) {
            assert_eq!(suspected.readiness(Ok(()), SECOND), Ok(()));
            assert_eq!(suspected.readiness(Err(NotReady::NoServers), SECOND), Err(NotReady::NoServers));
            assert_eq!(suspected.followed_by(Unconfirmed), Unconfirmed);
        }
        assert_eq!(Unconfirmed.readiness(Ok(()), SECOND), Ok(()));
        assert_eq!(Pending.readiness(Ok(()), SECOND), Err(NotReady::FirstRenewal));
        assert_eq!(Pending.readiness(Ok(()), FIRST_RENEWAL_WAIT), Ok(()));
    }

    #[test]
    fn refused_machine_backs_off_unless_it_is_a_server_without_a_certificate() {
        let renewals_per_hour = |evidence: Evidence, is_server, time_left| {
            let outcome = evidence.outcome(is_server, Held { generation: 1, time_left, is_refused: false });
            let (mut schedule, mut rng) = renewed();
            let mut renewals = 0;
            for now in (0..3600).map(|second| Instant::ZERO + SECOND * second) {
                schedule.observe(now, &Symptoms { is_cut_off: true, ..Symptoms::default() }, &mut rng);
                if schedule.due() <= now {
                    schedule.finish(now, outcome, &mut rng);
                    renewals += 1;
                }
            }
            renewals
        };
        for evidence in [Evidence::MissedRotation, Evidence::OtherCaMajority, Evidence::OtherCa] {
            assert!(renewals_per_hour(evidence, false, Duration::ZERO) < 130);
            assert!(renewals_per_hour(evidence, true, LIFETIME) < 130);
            assert!(renewals_per_hour(evidence, true, Duration::ZERO) > 350);
        }
        assert!(renewals_per_hour(Evidence::UnknownMachine, true, Duration::ZERO) < 130);
    }

    #[test]
    fn server_that_a_leader_has_refused_signs_nothing_until_a_grant() {
        use LastRenewal::{Granted, Refused, Unconfirmed};
        let missed = Refused(Evidence::MissedRotation);
        assert!(missed.allows_self_signing());

        let unknown = missed.followed_by(Refused(Evidence::UnknownMachine));
        for next in [Unconfirmed, missed, Refused(Evidence::OtherCa)] {
            assert!(!unknown.followed_by(next).allows_self_signing());
        }
        assert!(unknown.followed_by(Granted).allows_self_signing());
    }

    #[test]
    fn only_a_new_server_changes_the_stored_addresses() {
        let address = |host| SocketAddr::from(([10, 0, 0, host], 8300));
        let stored = [1, 2].map(address);
        assert_eq!(updated_servers([2].map(address).into_iter(), &stored), None);
        assert_eq!(updated_servers([2, 3].map(address).into_iter(), &stored), Some([1, 2, 3].map(address).into()));

        let many = updated_servers((1..100).map(address), &stored).unwrap();
        assert_eq!(updated_servers((1..100).map(address), &many), None);
    }

    #[test]
    fn forged_servers_do_not_displace_the_last_granter() {
        let address = |host| SocketAddr::from(([10, 0, 0, host], 8300));
        let mut stored = remembered_servers(&[2, 1].map(address), &[1, 3].map(address));
        for forged in [100..150, 150..200] {
            stored = updated_servers(forged.map(address), &stored).unwrap();
            assert_eq!((stored[0], stored.len()), (address(2), 1 + MAX_SERVERS));
        }
    }

    #[test]
    fn offer_without_a_leader_takes_nothing_away() {
        let held = Held { generation: 2, time_left: LIFETIME / 2, is_refused: false };
        let expired = Held { time_left: Duration::ZERO, ..held };
        let taken = |held, generation| {
            let offer = Offer { generation, lifetime: PROVISIONAL_LIFETIME, is_confirmed: false };
            let Adoption { certificate, authorities, tokens } = Adoption::new(held, offer);
            [certificate, authorities, tokens]
        };
        assert_eq!(taken(held, 2), [false, false, false]);
        assert_eq!(taken(expired, 1), [true, false, false]);
        assert_eq!(taken(held, 3), [true, true, false]);
    }

    #[test]
    fn retry_join_follows_the_stored_servers() {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let mut config = Config::new(crate::id::PeerId::default(), "a", address("10.0.0.1:8300"));
        config.gossip.address = address("10.0.0.1:8301");
        config.gossip.retry_join = ["10.0.0.1", "::3", "name", "name:1", "exec=true"].map(str::to_owned).into();
        let stored = [config.address, address("10.0.0.2:8300")];
        let known = KnownServers { members: &[], stored: &stored, own: &stored[..1], is_cut_off: false };
        assert_eq!(
            known.addresses(&config, &mut Rng::seeded(1)),
            ["10.0.0.2:8300", "[::3]:8301", "name:8301", "name:1"]
        );
    }

    #[test]
    fn only_the_smaller_side_takes_a_keyring() {
        let server = |live, voters| Reach { live, voters: Some(voters) };
        assert!(server(1, 3).yields_to(2) && server(2, 5).yields_to(3) && server(1, 0).yields_to(1));
        assert!(!server(1, 3).yields_to(1) && !server(2, 3).yields_to(3) && !server(1, 1).yields_to(2));
        assert!(Reach { live: 0, voters: None }.yields_to(1) && !Reach { live: 1, voters: None }.yields_to(3));
    }
}
