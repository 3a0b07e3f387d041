//! Keeps the last voter from leaving while live non-voters, its *heirs*, would remain without a leader.
//!
//! A voter is the last one if all other voters have announced their leave. As the leader, it promotes a caught-up heir,
//! and leaves once that promotion is committed. Gossip cannot take back an announcement, so this wait precedes all
//! steps of the leave, and a server whose wait times out runs on unchanged.
//!
//! Voters that leave together each count on the others at first. The leader therefore listens for their announcements
//! before it decides. A server that turns out to be the last after its own announcement still promotes an heir, but can
//! no longer stay. Without heirs, nothing here affects a leave.

use std::collections::BTreeSet;

use crate::agent::context::Context;
use crate::agent::raft_view::RaftView;
use crate::api::Error;
use crate::gossip::Status;
use crate::id::{Index, PeerId};
use crate::peers::server_info::ServerInfo;
use crate::time::{Duration, Instant};

/// The time in which an heir must become a voter. Supervisors commonly kill a process ten seconds after a signal.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(7);

/// How long a leader with heirs listens for the announcements of other voters.
const LISTEN_FOR: Duration = Duration::from_secs(1);

/// The answer to the question whether a server may begin to leave.
#[derive(Debug)]
pub(super) enum Decision {
    Leave,
    WaitUntil(Instant),
    Stay(Error),
}

/// A leaving server's search for a successor.
#[derive(Debug)]
pub(super) struct Succession {
    began: Instant,
    /// The commit index at that time, which a successor must have reached.
    commit: Index,
    /// The servers that have been live non-voters since then, and are not leaving.
    heirs: BTreeSet<PeerId>,
    /// Whether this server has been the last voter since then.
    was_last: bool,
    /// The caught-up heirs, while this leader must promote one.
    pub(super) candidates: Vec<PeerId>,
    /// The staying voter to which this leader should hand over, if there are heirs.
    pub(super) next_leader: Option<PeerId>,
}

impl Succession {
    pub(super) const fn new(now: Instant, raft: &RaftView<'_>) -> Self {
        Self {
            began: now,
            commit: raft.commit,
            heirs: BTreeSet::new(),
            was_last: false,
            candidates: Vec::new(),
            next_leader: None,
        }
    }

    pub(super) fn has_heirs(&self) -> bool {
        !self.heirs.is_empty()
    }

    /// Updates the search from raft and from the pool's `servers`, and decides whether the leave may begin.
    pub(super) fn decide(&mut self, cx: &Context, raft: &RaftView<'_>, servers: &[ServerInfo]) -> Decision {
        let members = raft.members;
        let has_status = |id: PeerId, status| servers.iter().any(|server| server.id == id && server.status == status);
        // A renamed server is also listed as left under its former name.
        let stays = |id: &PeerId| {
            has_status(*id, Status::Alive) || !has_status(*id, Status::Leaving) && !has_status(*id, Status::Left)
        };
        let is_live =
            |id: &PeerId| has_status(*id, Status::Alive) || raft.has_replied(*id, cx.config.raft.election_timeout);

        // An heir that fails during the wait still counts, because the operator has relied on it.
        self.heirs.extend(members.others(cx.config.id).filter(|id| !members.is_voter(*id)).filter(is_live));
        self.heirs.retain(stays);
        self.candidates.clear();
        self.next_leader = None;
        if self.heirs.is_empty() || !members.is_voter(cx.config.id) {
            return Decision::Leave;
        }

        let staying: Vec<PeerId> = members.voters().filter(|id| *id != cx.config.id).filter(stays).collect();
        self.choose_followers(cx, raft, &staying);
        self.was_last |= staying.is_empty();
        if !self.was_last {
            let end = self.began + LISTEN_FOR;
            return if raft.is_leader() && cx.now < end { Decision::WaitUntil(end) } else { Decision::Leave };
        }

        let give_up = self.began + PROMOTION_TIMEOUT;
        if !staying.is_empty() && raft.members_index <= raft.commit {
            Decision::Leave
        } else if cx.now < give_up {
            Decision::WaitUntil(give_up)
        } else {
            Decision::Stay(self.refusal(servers))
        }
    }

    /// Chooses the next leader among the `staying` voters, or the candidates for a promotion if no voter stays.
    fn choose_followers(&mut self, cx: &Context, raft: &RaftView<'_>, staying: &[PeerId]) {
        let progress = |id: &PeerId| {
            let progress = raft.responsive_follower(*id, cx.config.raft.election_timeout)?;
            (!progress.is_on_probation()).then_some((*id, progress))
        };
        let best = staying.iter().filter_map(progress).max_by_key(|(_, it)| (it.able, it.matched()));
        self.next_leader = best.map(|(id, _)| id);

        if staying.is_empty() {
            // The promotion of an heir that has just died would end the quorum, so only a new reply counts.
            let heirs = self.heirs.iter().filter(|id| raft.members.is_member(**id)).filter_map(progress);
            let caught_up = heirs.filter(|(_, it)| it.heard > self.began && it.matched() >= self.commit);
            self.candidates = caught_up.map(|(id, _)| id).collect();
        }
    }

    fn refusal(&self, servers: &[ServerInfo]) -> Error {
        let name = |id: &PeerId| {
            servers.iter().find(|server| server.id == *id).map_or_else(|| id.to_string(), |it| it.name.to_string())
        };
        let names: Vec<String> = self.heirs.iter().map(name).collect();
        Error::Invalid(format!(
            "this server is the last voter, and no non-voter ({}) has caught up to replace it: try again when `lictor \
             ready` succeeds on one of them, or let them leave first",
            names.join(", ")
        ))
    }
}
