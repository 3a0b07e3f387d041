//! Members, and the rules for merging claims about them.
//!
//! Claims arrive over many paths and in any order, and may be duplicated or lost. Members that have received the same
//! claims must still reach the same state. The record of a member therefore consists of three independent parts, and
//! the value of each part can only increase:
//!
//! - The **state** and its incarnation. The higher incarnation wins. Within an incarnation, the order is alive <
//!   suspect < dead < left (SWIM, section 4.2). Only the member itself raises its incarnation, so it can override any
//!   claim.
//! - The **profile** (address and tags) of the highest incarnation received.
//! - The **intent** with the latest Lamport time, which is either to leave or to stay. The intent distinguishes leaving
//!   from failing. It applies only up to its own incarnation, so a member that returns is not considered to be leaving.
//!
//! Merging takes the maximum of each part, and the maximum of a set does not depend on the order of its elements.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use lictor_base::case::without_case;
use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::time::{Duration, Instant};

/// The maximum length of a member's name, in bytes.
pub const MAX_NAME_BYTES: usize = 128;
/// The maximum total size of a member's tags, in bytes. Each key and each value counts as its length plus two.
pub const MAX_TAG_BYTES: usize = 512;

/// The tag that holds an agent's ID, which stays the same across restarts and address changes.
pub const ID_TAG: &str = "id";

/// A member's name. A name is unique in its pool, and is cheap to clone. Comparisons ignore case, because the catalog
/// would treat names that differ only in case as one node.
#[derive(Clone)]
pub struct Name {
    text: Arc<str>,
    /// The lowercase name, if it differs from `text`.
    lower: Option<Arc<str>>,
}

impl Name {
    /// Returns the name in its original case.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the lowercase name, which is used for comparisons.
    fn key(&self) -> &str {
        self.lower.as_ref().unwrap_or(&self.text)
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

impl From<&str> for Name {
    fn from(name: &str) -> Self {
        let lower = match without_case(name) {
            Cow::Owned(lower) => Some(lower.into()),
            Cow::Borrowed(_) => None,
        };
        Self { text: name.into(), lower }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

/// The key-value pairs that a member publishes about itself.
pub type Tags = BTreeMap<String, String>;

/// The identity with which an agent joins a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name, unique in the pool.
    pub name: String,
    /// The address for datagrams and streams.
    pub address: SocketAddr,
    /// The tags, such as the agent's role and ports.
    pub tags: Tags,
}

/// The error returned for an invalid identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadIdentity {
    /// The name is empty or too long.
    #[error("a member's name is {0} bytes long, but must be 1 to {MAX_NAME_BYTES} bytes long")]
    Name(usize),
    /// The tags are too large to include in the gossip messages that announce the member. The field is their size in
    /// bytes.
    #[error("a member's tags take {0} bytes, but the limit is {MAX_TAG_BYTES} bytes: shorten or remove some tags")]
    Tags(usize),
}

/// Checks that tags are short enough to be sent.
pub(super) fn check_tags(tags: &Tags) -> Result<(), BadIdentity> {
    let bytes = tag_bytes(tags);
    if bytes > MAX_TAG_BYTES { Err(BadIdentity::Tags(bytes)) } else { Ok(()) }
}

/// Returns the size of `tags`, as counted against [`MAX_TAG_BYTES`].
pub(super) fn tag_bytes(tags: &Tags) -> usize {
    tags.iter().map(|(key, value)| key.len() + value.len() + 4).sum()
}

impl Identity {
    /// Checks that other members would accept this identity.
    ///
    /// # Errors
    /// Fails if the name is empty or too long, or if the tags are too long.
    pub fn check(&self) -> Result<(), BadIdentity> {
        if self.name.is_empty() || self.name.len() > MAX_NAME_BYTES {
            return Err(BadIdentity::Name(self.name.len()));
        }
        check_tags(&self.tags)
    }
}

/// The state of a member in failure detection. Within one incarnation, a later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// The member answers probes.
    Alive,
    /// The member did not answer a probe, and may still refute the suspicion.
    Suspect,
    /// The member did not refute the suspicion in time.
    Dead,
    /// The member has announced that it has left.
    Left,
}

impl State {
    /// Returns whether the member counts as live. A suspected member is live until it is declared dead.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// The status of a member, as reported to users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The member is live.
    Alive,
    /// The member is live, and has announced that it is leaving.
    Leaving,
    /// The member has left, or was forced to leave.
    Left,
    /// The member has stopped responding without leaving.
    Failed,
}

impl Status {
    /// Returns whether the member is live.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Leaving)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alive => "alive",
            Self::Leaving => "leaving",
            Self::Left => "left",
            Self::Failed => "failed",
        })
    }
}

/// The kind of an intent. Either the member itself or an operator announces the intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IntentKind {
    /// The member is staying in the pool.
    Stay,
    /// The member is leaving. For a member that has already failed, this intent means that the member will not return.
    Leave,
    /// Like [`Leave`](Self::Leave), but the member is also removed from the member list as soon as it is no longer
    /// live.
    Forget,
}

impl IntentKind {
    /// Returns whether this is an intent to leave, with or without removal.
    #[must_use]
    pub const fn is_leave(self) -> bool {
        matches!(self, Self::Leave | Self::Forget)
    }
}

/// An announcement that a member will leave or stay. Intents are totally ordered, and a greater intent overrides a
/// lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Intent {
    /// The Lamport time of the announcement.
    pub time: LamportTime,
    /// Whether the member will stay, leave or be removed.
    pub kind: IntentKind,
    /// The member's incarnation. The intent does not apply to higher incarnations.
    pub incarnation: Incarnation,
}

/// The address and the tags of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The address for datagrams and streams.
    pub address: SocketAddr,
    /// The tags.
    pub tags: Arc<Tags>,
}

/// A claim about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The member's incarnation.
    pub incarnation: Incarnation,
    /// The claimed state.
    pub state: State,
    /// The member's `Profile` as of this incarnation, or `None` if the claim's sender does not know it.
    pub profile: Option<Profile>,
}

/// The parts of a member's record that changed when a gossip claim was merged into it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// Whether the claim changed the member's state or incarnation. If so, the claim should be rebroadcast.
    pub state: bool,
    /// Whether the address or the tags changed.
    pub profile: bool,
}

/// A member of the pool, as seen by the local member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The name.
    pub name: Name,
    /// The address for datagrams and streams.
    pub address: SocketAddr,
    /// The tags.
    pub tags: Arc<Tags>,
    /// The incarnation that `state` refers to.
    pub incarnation: Incarnation,
    /// The state in failure detection.
    pub state: State,
    /// The local time at which this member last became live or stopped being live. Initially, the time at which the
    /// member was first seen.
    pub since: Instant,
    /// How long the member had already been in its state at the time `since`. This is nonzero only for a member that
    /// had failed or left before it was first seen.
    pub aged: Duration,
    profile_incarnation: Incarnation,
    intent: Option<Intent>,
}

impl Member {
    /// Creates a member from the first claim about it.
    #[must_use]
    pub fn new(name: Name, profile: Profile, incarnation: Incarnation, state: State, since: Instant) -> Self {
        let Profile { address, tags } = profile;
        let (aged, profile_incarnation) = (Duration::ZERO, incarnation);
        Self { name, address, tags, incarnation, state, since, aged, profile_incarnation, intent: None }
    }

    /// Returns the member's age. For a live member, this is how long it has been live. For any other member, this is
    /// how long ago it failed or left.
    #[must_use]
    pub fn age(&self, now: Instant) -> Duration {
        self.aged.saturating_add(now.since(self.since))
    }

    /// Overwrites the local member's state, incarnation and tags. Bypasses the merge rules that apply to gossip
    /// updates.
    pub(super) fn set_own_state(&mut self, incarnation: Incarnation, state: State, tags: Arc<Tags>) {
        (self.incarnation, self.profile_incarnation) = (incarnation, incarnation);
        (self.state, self.tags) = (state, tags);
    }

    /// Returns the status that is reported to users.
    #[must_use]
    pub fn status(&self) -> Status {
        match (self.state, self.is_leaving()) {
            (State::Alive | State::Suspect, false) => Status::Alive,
            (State::Alive | State::Suspect, true) => Status::Leaving,
            (State::Dead, false) => Status::Failed,
            (State::Dead, true) | (State::Left, _) => Status::Left,
        }
    }

    fn is_leaving(&self) -> bool {
        self.intent.is_some_and(|intent| intent.kind.is_leave() && intent.incarnation >= self.incarnation)
    }

    /// Returns whether the member has left and an operator has requested its removal.
    pub(super) fn is_to_be_removed(&self) -> bool {
        self.status() == Status::Left
            && self
                .intent
                .is_some_and(|intent| intent.kind == IntentKind::Forget && intent.incarnation >= self.incarnation)
    }

    /// Returns the latest intent.
    #[must_use]
    pub const fn intent(&self) -> Option<Intent> {
        self.intent
    }

    /// Returns the member's address and tags.
    #[must_use]
    pub fn profile(&self) -> Profile {
        Profile { address: self.address, tags: Arc::clone(&self.tags) }
    }

    /// Returns whether a claim gives a different address for this live member. Either two machines use the same name,
    /// or the member has moved and the pool has not noticed yet. The known address is kept until the member fails.
    ///
    /// A claim with the same agent ID and a different incarnation is not a conflict. It describes another run of the
    /// same agent, and the later run wins.
    #[must_use]
    pub fn conflicts_with(&self, claim: &Claim) -> bool {
        self.state.is_live()
            && claim.state.is_live()
            && claim.profile.as_ref().is_some_and(|profile| {
                let one_is_later =
                    claim.incarnation != self.profile_incarnation && have_same_id(&profile.tags, &self.tags);
                profile.address != self.address && !one_is_later
            })
    }

    /// Returns whether a claim has the same agent ID as this member. Such a claim describes another run of the same
    /// agent.
    pub(super) fn is_same_agent(&self, claim: &Claim) -> bool {
        claim.profile.as_ref().is_some_and(|profile| have_same_id(&profile.tags, &self.tags))
    }

    /// Merges a claim by adopting the parts of it that are newer.
    pub fn merge(&mut self, claim: &Claim) -> Merged {
        let mut merged = Merged::default();
        if let Some(profile) = &claim.profile
            // A live member keeps its address: see `conflicts_with`.
            && (profile.address == self.address || !self.state.is_live() || have_same_id(&profile.tags, &self.tags))
            && (claim.incarnation, &profile.tags, &profile.address)
                > (self.profile_incarnation, &self.tags, &self.address)
        {
            merged.profile = (&profile.tags, profile.address) != (&self.tags, self.address);
            self.profile_incarnation = claim.incarnation;
            self.tags = Arc::clone(&profile.tags);
            self.address = profile.address;
        }
        if (claim.incarnation, claim.state) > (self.incarnation, self.state) {
            merged.state = true;
            self.incarnation = claim.incarnation;
            self.state = claim.state;
        }
        merged
    }

    /// Stores a join or leave intent if it is newer than the member's current intent. Returns whether the intent was
    /// stored.
    pub fn merge_intent(&mut self, intent: Intent) -> bool {
        let newer = self.intent.is_none_or(|known| known < intent);
        if newer {
            self.intent = Some(intent);
        }
        newer
    }
}

/// Returns whether two sets of tags have the same non-empty ID, and so belong to runs of the same agent.
fn have_same_id(one: &Tags, other: &Tags) -> bool {
    one.get(ID_TAG).is_some_and(|id| !id.is_empty() && other.get(ID_TAG) == Some(id))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn profile(tag: u8) -> Profile {
        let tags = Tags::from([("role".to_owned(), tag.to_string())]);
        Profile { address: "127.0.0.1:8301".parse().unwrap(), tags: Arc::new(tags) }
    }

    fn member() -> Member {
        Member::new(Name::from("n1"), profile(0), Incarnation(0), State::Alive, Instant::ZERO)
    }

    fn states() -> impl Strategy<Value = State> {
        prop_oneof![Just(State::Alive), Just(State::Suspect), Just(State::Dead), Just(State::Left)]
    }

    #[derive(Clone, Debug)]
    enum Received {
        Claim(Claim),
        Intent(Intent),
    }

    /// Returns the address and tags of a test agent at `incarnation`. The agent restarts at a new address after
    /// incarnation 2.
    fn profile_of_run(tag: u8, incarnation: u64) -> Profile {
        let mut profile = profile(tag);
        Arc::make_mut(&mut profile.tags).insert(ID_TAG.to_owned(), "1".to_owned());
        if incarnation > 2 {
            profile.address = "127.0.0.2:8302".parse().unwrap();
        }
        profile
    }

    fn received() -> impl Strategy<Value = Received> {
        let claim = (0..5_u64, states(), prop::option::of(0..4_u8)).prop_map(|(incarnation, state, tag)| {
            let profile = tag.map(|tag| profile_of_run(tag, incarnation));
            Received::Claim(Claim { incarnation: Incarnation(incarnation), state, profile })
        });
        let intent = (1..5_u64, any::<bool>(), 0..5_u64).prop_map(|(time, leave, incarnation)| {
            Received::Intent(Intent {
                time: LamportTime(time),
                kind: if leave { IntentKind::Leave } else { IntentKind::Stay },
                incarnation: Incarnation(incarnation),
            })
        });
        prop_oneof![claim, intent]
    }

    fn merge_all(all: &[Received]) -> Member {
        let name = Name::from("n1");
        let mut member = Member::new(name, profile_of_run(0, 0), Incarnation(0), State::Alive, Instant::ZERO);
        for received in all {
            match received {
                Received::Claim(claim) => {
                    assert!(!member.conflicts_with(claim));
                    member.merge(claim);
                }
                Received::Intent(intent) => {
                    member.merge_intent(*intent);
                }
            }
        }
        member
    }

    proptest! {
        #[test]
        fn merges_in_any_order_agree(
            (all, shuffled) in prop::collection::vec(received(), 0..12)
                .prop_flat_map(|all| (Just(all.clone()), Just(all).prop_shuffle())),
            again in any::<prop::sample::Index>(),
        ) {
            let mut twice = shuffled;
            if !twice.is_empty() {
                twice.push(twice[again.index(twice.len())].clone());
            }
            prop_assert_eq!(merge_all(&all), merge_all(&twice));
        }
    }

    #[test]
    fn higher_incarnation_clears_worse_states() {
        let mut member = member();
        let claim = |incarnation, state| Claim { incarnation: Incarnation(incarnation), state, profile: None };
        assert!(member.merge(&claim(0, State::Suspect)).state);
        assert!(!member.merge(&claim(0, State::Alive)).state);
        assert!(member.merge(&claim(1, State::Alive)).state);
        assert!(!member.merge(&claim(0, State::Dead)).state);
        assert!(member.merge(&claim(1, State::Dead)).state);
        assert_eq!(member.status(), Status::Failed);
    }

    #[test]
    fn intent_to_leave_holds_until_the_member_returns() {
        let mut member = member();
        let claim = |incarnation, state| Claim { incarnation: Incarnation(incarnation), state, profile: None };
        let leave = Intent { time: LamportTime(3), kind: IntentKind::Leave, incarnation: Incarnation(0) };
        assert!(member.merge_intent(leave));
        assert_eq!(member.status(), Status::Leaving);
        member.merge(&claim(0, State::Dead));
        assert_eq!(member.status(), Status::Left);
        member.merge(&claim(1, State::Alive));
        assert_eq!(member.status(), Status::Alive, "the intent was about a lower incarnation");
        assert!(!member.merge_intent(Intent { time: LamportTime(2), kind: IntentKind::Stay, ..leave }));
    }

    #[test]
    fn only_dead_members_change_their_address() {
        let mut member = member();
        let elsewhere = Profile { address: "127.0.0.2:8301".parse().unwrap(), ..profile(0) };
        let claim = |incarnation, state| Claim {
            incarnation: Incarnation(incarnation),
            state,
            profile: Some(elsewhere.clone()),
        };
        assert!(member.conflicts_with(&claim(7, State::Alive)));
        member.merge(&Claim { incarnation: Incarnation(0), state: State::Dead, profile: None });
        assert!(!member.conflicts_with(&claim(1, State::Alive)));
        assert_eq!(member.merge(&claim(1, State::Alive)), Merged { state: true, profile: true });
        assert_eq!(member.address, elsewhere.address);
    }

    #[test]
    fn later_run_of_an_agent_overrides_the_earlier() {
        let claim = |incarnation, profile: &Profile| Claim {
            incarnation: Incarnation(incarnation),
            state: State::Alive,
            profile: Some(profile.clone()),
        };
        let (old, new) = (profile_of_run(0, 0), profile_of_run(0, 3));
        let mut member = Member::new(Name::from("n1"), old.clone(), Incarnation(2), State::Alive, Instant::ZERO);
        assert!(member.conflicts_with(&claim(2, &new)), "a copy of its data, perhaps");
        assert!(!member.conflicts_with(&claim(1, &new)), "an earlier run is no conflict");
        assert_eq!(member.merge(&claim(1, &new)), Merged::default());
        assert!(!member.conflicts_with(&claim(3, &new)));
        assert_eq!(member.merge(&claim(3, &new)), Merged { state: true, profile: true });
        assert_eq!(member.merge(&claim(2, &old)), Merged::default());
        assert_eq!(member.address, new.address);
    }

    #[test]
    fn too_long_names_and_tags_are_refused() {
        let identity = |name: &str, tag: usize| Identity {
            name: name.to_owned(),
            address: "127.0.0.1:1".parse().unwrap(),
            tags: Tags::from([("k".to_owned(), "v".repeat(tag))]),
        };
        assert_eq!(identity("n1", 507).check(), Ok(()));
        assert_eq!(identity("n1", 508).check(), Err(BadIdentity::Tags(513)));
        assert_eq!(identity("", 1).check(), Err(BadIdentity::Name(0)));
        assert_eq!(identity(&"n".repeat(129), 1).check(), Err(BadIdentity::Name(129)));
    }
}
