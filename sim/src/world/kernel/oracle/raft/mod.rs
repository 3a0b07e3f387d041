//! Checks raft's safety properties (thesis, figure 3.2) and the rules that they depend on. The checks run after every
//! step of every agent, and their cost is proportional to what changed:
//!
//! - *Election safety*: a term has at most one leader. A server votes at most once per term, even across crashes. A
//!   leader has the votes of a majority of the voters in its latest configuration.
//! - *Leader append-only*: a leader never truncates or rewrites its own log.
//! - *Log matching*: an entry's index and term determine its content and the entry before it.
//! - *Leader completeness*: a new leader has every entry that was committed in an earlier term. A delayed candidate may
//!   win after a later term has committed more entries, and does not need those entries.
//! - *State machine safety*: no two servers commit different entries at the same index, even across crashes.
//! - *Snapshots*: only committed entries are compacted, and every snapshot matches the committed log.
//! - *Durability*: a committed entry is always on the disks of a majority, in a log or a snapshot, even after a crash.
//!   A server acknowledges only entries that are on its disk.
//! - *Membership*: see [`members`].
//! - *Commitment*: a leader advances its commit index only to an entry of its own term (thesis 3.6.2).
//! - Terms and commit indexes never decrease.
//!
//! The watcher keeps a copy of each log, reduced to terms and checksums. It never relies on one agent's view of
//! another. It identifies servers by the numbers in their IDs, so a host that loses its disk restarts as a different
//! server.

mod founding;
pub(crate) mod members;
pub(crate) mod mirror;

use std::collections::BTreeMap;

use lictor_core::id::{Index, Term, WriteSeq};
use lictor_core::raft::{Configuration, MessageKind, Position, Status};
use lictor_core::rpc::{Body, Envelope};

use super::CheckOutcome;
use crate::world::event_log::name;
use crate::world::kernel::host::server_of;
use crate::world::stats::Members;
use crate::{require, violation};
use members::majority;
use mirror::{IndexedConfiguration, Server};
use mirror::{Mark, Persisted, ReadLog};

/// The raft safety checker, which tracks the state of all servers and the committed log.
#[derive(Debug)]
pub(crate) struct Watcher {
    servers: Vec<Server>,
    /// For each index, all entries that have ever appeared there. Each entry is paired with the term of the preceding
    /// entry.
    seen: Vec<Vec<(Mark, Term)>>,
    committed: Vec<Mark>,
    /// For each term, the length of the committed log after the term's last commit.
    committed_by_term: BTreeMap<Term, usize>,
    committed_configurations: Vec<IndexedConfiguration>,
    /// The configuration that an operator has forced on all servers.
    forced: Option<Configuration>,
    /// The log index of the last configuration that was committed before an operator forced a new one (see `forced`).
    forced_after: Index,
    leaders: BTreeMap<Term, usize>,
    /// The votes of each term, as a map from voter to candidate.
    votes: BTreeMap<Term, BTreeMap<usize, usize>>,
    /// The counts of committed membership changes.
    pub(crate) changes: Members,
    /// The number of times that a server compacted its log after taking a snapshot.
    pub(crate) compactions: u64,
    /// The number of times that a server replaced its log with another server's snapshot.
    pub(crate) installs: u64,
    /// The number of leaders elected.
    pub(crate) elections: u64,
    /// The number of leaders that took over with uncommitted entries.
    pub(crate) inherited: u64,
    /// The number of entries truncated from logs.
    pub(crate) cut_off: u64,
}

impl Watcher {
    pub(crate) fn new(servers: usize) -> Self {
        Self {
            servers: vec![Server::default(); servers],
            seen: Vec::new(),
            committed: Vec::new(),
            committed_by_term: BTreeMap::new(),
            committed_configurations: Vec::new(),
            forced: None,
            forced_after: Index(0),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            changes: Members::default(),
            compactions: 0,
            installs: 0,
            elections: 0,
            inherited: 0,
            cut_off: 0,
        }
    }

    /// Adds a server with an empty disk, and returns its number.
    pub(crate) fn join(&mut self) -> usize {
        self.servers.push(Server::default());
        self.servers.len() - 1
    }

    /// Forgets the observed state of a server. Directed tests use this method to restart a server with the same ID but
    /// a different disk.
    pub(crate) fn reset(&mut self, number: usize) {
        self.servers[number] = Server::default();
    }

    /// Records that a server has lost its disk, but will restart under the same ID.
    pub(crate) fn empty(&mut self, number: usize) {
        let server = &mut self.servers[number];
        let emptied_log: Vec<Mark> = server.log.iter().copied().take(server.durable.0 as usize).collect();
        let owed = emptied_log.iter().zip(&self.committed).take_while(|(own, committed)| own == committed).count();
        *server = Server { emptied_log, owed, ..Server::default() };
    }

    /// Records that a server has lost its disk and will never restart.
    pub(crate) fn lose(&mut self, number: usize) -> CheckOutcome {
        let server = &mut self.servers[number];
        (server.alive, server.leads, server.lost) = (false, false, true);
        self.last_committed_is_durable()
    }

    /// Records a configuration that the operator forces on all servers.
    pub(crate) fn force(&mut self, members: Configuration) {
        for (number, server) in self.servers.iter_mut().enumerate() {
            let is_listed = members.servers.keys().any(|id| server_of(*id) == number);
            server.forced_in = server.log.last().filter(|_| is_listed).map(|last| last.term);
        }
        self.forced = Some(members);
        self.forced_after = self.members_index();
    }

    /// Returns the highest committed index.
    pub(crate) fn commit(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Returns the highest end of a log that a server has truncated, or replaced with a snapshot.
    pub(crate) fn discarded_end(&self, number: usize) -> Position {
        self.servers[number].discarded_end
    }

    /// Records that a server has started from its disk. Returns the newly committed indexes.
    pub(crate) fn started(
        &mut self,
        number: usize,
        status: &Status,
        log: &(impl ReadLog + ?Sized),
    ) -> Result<std::ops::Range<u64>, String> {
        let server = &mut self.servers[number];
        assert!(!server.lost, "a server that lost its disk should never restart under the same ID");
        require!(
            status.term >= server.promised,
            "raft/promise-kept",
            [Server(number), Term(server.promised)],
            "{} forgot its term: it had voted or acknowledged entries in term {}, but restarted in term {}",
            name(number),
            server.promised,
            status.term
        );
        let persisted = std::mem::take(server);
        *server = Server {
            alive: true,
            emptied_log: persisted.emptied_log,
            owed: persisted.owed,
            forced_in: persisted.forced_in,
            promised: persisted.promised,
            durable: Index(persisted.log.len() as u64),
            log: persisted.log,
            discarded_end: persisted.discarded_end,
            configurations: persisted.configurations,
            base: persisted.base.min(log.base().index),
            ..Server::default()
        };
        let counts = (self.compactions, self.installs);
        let fresh = self.stepped(number, status, log)?;
        (self.compactions, self.installs) = counts;
        self.check_in_force(number, log)?;
        self.last_committed_is_durable()?;
        Ok(fresh)
    }

    /// Records that a server has stopped. `persisted` is the state that remains on its disk.
    pub(crate) fn stopped(&mut self, number: usize, persisted: &Persisted) -> CheckOutcome {
        self.remember(number, persisted)?;
        self.last_committed_is_durable()
    }

    /// Records that all servers have stopped simultaneously. `persisted` holds the state that remains on their disks.
    pub(crate) fn all_stopped(&mut self, persisted: &[(usize, Persisted)]) -> CheckOutcome {
        for (number, persisted) in persisted {
            self.remember(*number, persisted)?;
        }
        self.last_committed_is_durable()
    }

    fn remember(&mut self, number: usize, persisted: &Persisted) -> CheckOutcome {
        let server = &mut self.servers[number];
        server.alive = false;
        server.leads = false;
        server.writes.clear();
        require!(
            server.is_preserved_by(persisted),
            "raft/promise-durable",
            [Server(number), Term(server.promised), Disk],
            "{} lost its term or vote in a crash: it had acknowledged term {} and {}, but its disk has term {} and {}",
            name(number),
            server.promised,
            server.voted.map_or_else(
                || "had not voted".to_owned(),
                |(term, vote)| format!("voted for {} in term {term}", name(vote))
            ),
            persisted.term,
            persisted.vote.map_or_else(|| "no vote".to_owned(), |vote| format!("a vote for {}", name(vote)))
        );
        self.check_base(number, persisted.base)?;
        let server = &mut self.servers[number];
        server.base = persisted.base.index;
        server.replace(&self.committed[..persisted.base.index.0 as usize], &self.committed_configurations);
        for entry in &persisted.entries {
            server.push(entry, Mark::of(entry));
        }
        server.durable = Index(server.log.len() as u64);
        Ok(())
    }

    /// Checks that a server would survive a power loss at this moment. All state that the server considers durable must
    /// be on disk.
    pub(crate) fn check_power_loss(&self, number: usize, persisted: &Persisted) -> CheckOutcome {
        self.check_base(number, persisted.base)?;
        let server = &self.servers[number];
        let (durable, base) = (server.durable.0, persisted.base.index.0);
        let is_on_disk = match durable.checked_sub(base + 1) {
            Some(place) => {
                persisted.entries.get(place as usize).map(Mark::of) == server.log.get(durable as usize - 1).copied()
            }
            None => true,
        };
        require!(
            is_on_disk && server.is_preserved_by(persisted),
            "raft/survives-power-loss",
            [Server(number), Disk, Snapshot],
            "{} considers its log durable up to index {durable} and its term {} durable, but after a power loss its \
             disk would hold only a snapshot up to {}, {} log entries and term {}",
            name(number),
            server.promised,
            persisted.base,
            persisted.entries.len(),
            persisted.term
        );
        Ok(())
    }

    /// Checks one step of an agent. Returns the newly committed indexes.
    pub(crate) fn stepped(
        &mut self,
        number: usize,
        status: &Status,
        log: &(impl ReadLog + ?Sized),
    ) -> Result<std::ops::Range<u64>, String> {
        let leads = status.role == "leader";
        let before = &self.servers[number];
        require!(
            status.term >= before.term,
            "raft/monotonic-term",
            [Server(number)],
            "the term of {} decreased from {} to {}",
            name(number),
            before.term,
            status.term
        );
        require!(
            status.commit >= before.commit,
            "raft/monotonic-commit",
            [Server(number)],
            "the commit index of {} decreased from {} to {}",
            name(number),
            before.commit,
            status.commit
        );
        let led_before = before.leads && before.term == status.term;
        let length_before = before.log.len();
        let members_before = before.in_force().map(|(at, _)| *at);
        if log.base().index != before.base {
            self.follow_base(number, log.base(), led_before)?;
            self.follow_log(number, status, log, led_before)?;
            self.check_in_force(number, log)?;
        } else {
            self.follow_log(number, status, log, led_before)?;
        }
        if self.servers[number].in_force().map(|(at, _)| *at) != members_before
            || log.members().is_some_and(|(at, _)| at != members_before.unwrap_or_default())
        {
            self.check_in_force(number, log)?;
        }
        if leads {
            self.check_leader(number, status.term, led_before)?;
        }
        let server = &mut self.servers[number];
        let (old_commit, commit) = (server.commit, status.commit);
        (server.term, server.leads, server.commit) = (status.term, leads, commit);
        require!(
            commit <= status.last.index && status.applied <= commit,
            "raft/applied-within-commit",
            [Server(number)],
            "{} has inconsistent indexes: applied {}, commit {commit}, last log index {}",
            name(number),
            status.applied,
            status.last.index
        );
        if commit == old_commit {
            return Ok(0..0);
        }
        if led_before {
            let by = self.servers[number].log[commit.0 as usize - 1].term;
            require!(
                by == status.term,
                "raft/commit-own-term",
                [Server(number), Term(status.term), Entry(commit)],
                "{}, the leader in term {}, committed entry {commit} from the earlier term {by} by counting replicas",
                name(number),
                status.term
            );
        }
        self.check_commit(number, old_commit, commit, length_before)
    }

    /// Checks that a snapshot ends at a committed entry. Both the index and the term must match.
    fn check_base(&self, number: usize, base: Position) -> CheckOutcome {
        let Some(at) = base.index.0.checked_sub(1) else { return Ok(()) };
        let agreed = self.committed.get(at as usize);
        require!(
            agreed.is_some_and(|mark| mark.term == base.term),
            "raft/snapshot-is-committed",
            [Server(number), Snapshot],
            "{} has a snapshot up to {base}, {}",
            name(number),
            match agreed {
                Some(mark) => format!("but the committed entry at that index is from term {}", mark.term),
                None => format!("but only {} entries are committed", self.committed.len()),
            }
        );
        Ok(())
    }

    /// Updates the checker's copy of a server's log after a compaction or a snapshot installation. `base` is the
    /// position just before the log's new first entry.
    fn follow_base(&mut self, number: usize, base: Position, led_before: bool) -> CheckOutcome {
        self.check_base(number, base)?;
        let server = &mut self.servers[number];
        let length = base.index.0 as usize;
        require!(
            base.index > server.base,
            "raft/monotonic-base",
            [Server(number), Snapshot],
            "the last compacted log entry of {} must advance, but it changed from {} to {base}",
            name(number),
            server.base
        );
        server.base = base.index;
        if server.log.get(length - 1) == self.committed.get(length - 1) {
            self.compactions += 1;
            server.durable = server.durable.max(base.index);
            return Ok(());
        }
        require!(
            !led_before,
            "raft/leader-keeps-log",
            [Server(number), Snapshot],
            "{} replaced its log with a snapshot up to {base} while it was the leader",
            name(number)
        );
        require!(
            server.commit < base.index,
            "raft/snapshot-is-newer",
            [Server(number), Snapshot],
            "{} had committed {} entries, but replaced them with a snapshot that is not newer (up to {base})",
            name(number),
            server.commit
        );
        self.installs += 1;
        self.cut_off += server.log.len().saturating_sub(length) as u64;
        server.note_discard();
        server.replace(&self.committed[..length], &self.committed_configurations);
        Ok(())
    }

    /// Checks the changes to a server's log, and applies them to this checker's copy of that log.
    fn follow_log(
        &mut self,
        number: usize,
        status: &Status,
        log: &(impl ReadLog + ?Sized),
        led_before: bool,
    ) -> CheckOutcome {
        let server = &mut self.servers[number];
        let (length, base) = (status.last.index.0 as usize, server.base.0 as usize);
        // If the terms at an index match, log matching implies that all earlier entries match. That property is checked
        // as entries are appended.
        let mut agreed = server.log.len().min(length);
        while agreed > base && log.entry(Index(agreed as u64)).is_none_or(|e| e.term != server.log[agreed - 1].term) {
            agreed -= 1;
        }
        if agreed < server.log.len() {
            require!(
                !led_before,
                "raft/leader-append-only",
                [Server(number)],
                "{} truncated its own log from {} to {agreed} entries while it was the leader",
                name(number),
                server.log.len()
            );
            self.cut_off += (server.log.len() - agreed) as u64;
            server.note_discard();
            server.cut(agreed);
        }
        for at in agreed..length {
            let Some(entry) = log.entry(Index(at as u64 + 1)) else {
                return Err(violation!(
                    "raft/contiguous-log",
                    [Server(number), Entry(Index(at as u64 + 1))],
                    "the log of {} is missing entry {}, although it ends at index {length}",
                    name(number),
                    at + 1
                ));
            };
            let mark = Mark::of(entry);
            let before = at.checked_sub(1).map_or(Term(0), |before| self.servers[number].log[before].term);
            require!(
                before <= mark.term,
                "raft/monotonic-log-terms",
                [Server(number), Entry(Index(at as u64 + 1))],
                "the terms in the log of {} decrease from {before} to {} at index {}",
                name(number),
                mark.term,
                at + 1
            );
            self.check_members(number, status, entry)?;
            self.servers[number].push(entry, mark);
            if self.seen.len() <= at {
                self.seen.resize(at + 1, Vec::new());
            }
            match self.seen[at].iter().find(|(other, _)| other.term == mark.term) {
                Some((other, other_before)) => require!(
                    *other == mark && *other_before == before,
                    "raft/log-matching",
                    [Server(number), Entry(Index(at as u64 + 1))],
                    "log matching: entry {} from term {} on {number} differs from an entry seen earlier with the same \
                     index and term",
                    at + 1,
                    mark.term,
                    number = name(number)
                ),
                None => self.seen[at].push((mark, before)),
            }
        }
        Ok(())
    }

    /// Returns the highest term that has had a leader.
    pub(crate) fn latest_term(&self) -> Term {
        self.leaders.last_key_value().map_or(Term(0), |(term, _)| *term)
    }

    /// Returns whether a server has been the leader in `term` or a later term.
    pub(crate) fn has_led_since(&self, server: usize, term: Term) -> bool {
        self.leaders.range(term..).any(|(_, leader)| *leader == server)
    }

    fn check_leader(&mut self, number: usize, term: Term, led_before: bool) -> CheckOutcome {
        if led_before {
            return Ok(());
        }
        match self.leaders.insert(term, number) {
            Some(other) if other != number => {
                return Err(violation!(
                    "raft/one-leader-per-term",
                    [Server(other), Server(number), Term(term)],
                    "{} and {} both became leader in term {term}",
                    name(other),
                    name(number)
                ));
            }
            Some(_) => {
                return Err(violation!(
                    "raft/term-led-once",
                    [Server(number), Term(term)],
                    "{} became leader in term {term} twice",
                    name(number)
                ));
            }
            None => self.elections += 1,
        }
        let Some((_, members)) = self.servers[number].in_force() else {
            return Err(violation!(
                "raft/members-known",
                [Server(number), Term(term)],
                "{} became leader in term {term} without having a raft configuration",
                name(number)
            ));
        };
        let given = self.votes.get(&term);
        let voted = |voter: &usize| given.is_some_and(|votes| votes.get(voter) == Some(&number));
        let votes = members::voters(members).filter(voted).count();
        let needed = majority(members.voter_count());
        // A sole voter does not request votes.
        require!(
            votes >= needed || members.voter_count() == 1 && members::voters(members).all(|voter| voter == number),
            "raft/elected-by-majority",
            [Server(number), Term(term)],
            "{} became leader in term {term} with {votes} votes but needed {needed} in the configuration {members}",
            name(number)
        );
        let log = &self.servers[number].log;
        self.inherited += u64::from(log.len() > self.committed.len() + 1);
        let count = self.committed_by_term.range(..=term).map(|(_, count)| *count).max().unwrap_or(0);
        if let Some(last) = self.committed[..count].last() {
            require!(
                log.get(count - 1) == Some(last),
                "raft/leader-completeness",
                [Server(number), Term(term), Entry(Index(count as u64))],
                "leader completeness: {} became leader in term {term} without the committed entry {count} from term {}",
                name(number),
                last.term
            );
        }
        Ok(())
    }

    fn check_commit(
        &mut self,
        number: usize,
        from: Index,
        to: Index,
        length_before: usize,
    ) -> Result<std::ops::Range<u64>, String> {
        let log = &self.servers[number].log;
        let (from, until) = (from.0 as usize, to.0 as usize);
        let same = log[from..until].iter().zip(self.committed.get(from..).unwrap_or_default());
        for (at, (mark, elsewhere)) in (from + 1..).zip(same) {
            require!(
                mark == elsewhere,
                "raft/state-machine-safety",
                [Server(number), Entry(Index(at as u64))],
                "state machine safety: {} committed entry {at} from term {}, but the entry already committed at that \
                 index is from term {}",
                name(number),
                mark.term,
                elsewhere.term
            );
        }
        let known = self.committed.len();
        let fresh = known as u64 + 1..to.0 + 1;
        if until > known {
            let fresh = log[known..until].to_vec();
            self.committed.extend(fresh);
            self.committed_by_term.insert(self.servers[number].term, until);
            self.members_committed(number, known, to);
            self.newly_committed_is_durable(number, length_before)?;
        }
        Ok(fresh)
    }

    /// Records the start of a disk write that covers the server's current log.
    pub(crate) fn writing(&mut self, number: usize, seq: WriteSeq) {
        let server = &mut self.servers[number];
        server.writes.push_back((seq, Index(server.log.len() as u64), server.term));
    }

    /// Limits what the writes up to `seq` cover to the log that ends at `end`.
    pub(crate) fn limit_writes(&mut self, number: usize, seq: WriteSeq, end: Index) {
        let done = self.servers[number].writes.iter_mut().take_while(|(write, ..)| *write <= seq);
        done.for_each(|(_, covers, _)| *covers = end.min(*covers));
    }

    /// Records that all of a server's writes up to `seq` are durable.
    pub(crate) fn wrote(&mut self, number: usize, seq: WriteSeq) {
        let server = &mut self.servers[number];
        while let Some((_, covers, term)) = server.writes.pop_front_if(|(write, ..)| *write <= seq) {
            server.durable = server.durable.max(covers);
            server.durable_term = server.durable_term.max(term);
        }
    }

    /// Checks a server's outgoing raft message against the rules for votes and acknowledgements. Called after the
    /// server has taken a step.
    pub(crate) fn sent(&mut self, number: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Raft(message) = &envelope.body else { return Ok(()) };
        match message.kind {
            MessageKind::VoteReply { granted: true } => self.voted(number, server_of(envelope.to), message.term),
            MessageKind::Vote { .. } => {
                require!(
                    message.term <= self.servers[number].durable_term,
                    "raft/durable-before-candidacy",
                    [Server(number), Term(message.term), Disk],
                    "{} asked for votes in term {} before that term was durable",
                    name(number),
                    message.term
                );
                self.voted(number, number, message.term)
            }
            MessageKind::Appended { matched } => {
                let server = &mut self.servers[number];
                server.promised = server.promised.max(message.term);
                // An acknowledgement for an earlier term is exempt, because the entries may have been truncated after
                // they became durable.
                require!(
                    matched <= server.durable || message.term < server.term,
                    "raft/durable-before-ack",
                    [Server(number), Entry(matched), Disk],
                    "{} acknowledged entries up to index {matched}, but they are durable only up to index {}",
                    name(number),
                    server.durable
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn voted(&mut self, voter: usize, candidate: usize, term: Term) -> CheckOutcome {
        let server = &mut self.servers[voter];
        require!(
            server.log.len() >= server.owed,
            "identity/emptied-server-does-not-vote",
            [Server(voter), Term(term), Disk],
            "{} voted in term {term} with {} of the {} committed entries that it had before its disk was emptied",
            name(voter),
            server.log.len(),
            server.owed
        );
        server.promised = server.promised.max(term);
        server.voted = server.voted.max(Some((term, candidate)));
        match self.votes.entry(term).or_default().insert(voter, candidate) {
            Some(other) if other != candidate => Err(violation!(
                "raft/one-vote-per-term",
                [Server(voter), Server(other), Server(candidate), Term(term)],
                "{} voted for both {} and {} in term {term}",
                name(voter),
                name(other),
                name(candidate)
            )),
            _ => Ok(()),
        }
    }

    /// Checks that all members are running and have identical logs at the end of a run.
    pub(crate) fn all_agree(&self) -> CheckOutcome {
        let Some(members) = self.members() else {
            return Err(violation!("raft/members-known", [], "no raft configuration has been committed"));
        };
        // An impostor may have been added as a server during the run, but must have been removed by now.
        let unknown_server = members.servers.keys().find(|id| server_of(**id) >= self.servers.len());
        require!(
            unknown_server.is_none(),
            "raft/members-are-servers",
            [],
            "{unknown_server:?} is in the raft configuration but is not a server of this cluster"
        );
        let mut all = members.servers.keys().map(|id| server_of(*id));
        let Some(first) = all.next() else {
            return Err(violation!("raft/members-known", [], "the raft configuration has no servers"));
        };
        let (one, whole) = (&self.servers[first], self.servers[first].log.len());
        for number in std::iter::once(first).chain(all) {
            let server = &self.servers[number];
            require!(
                server.alive,
                "raft/members-run",
                [Server(number)],
                "{} is in the raft configuration but is down",
                name(number)
            );
            require!(
                server.log == one.log && server.commit == one.commit,
                "raft/logs-converge",
                [Server(first), Server(number)],
                "the logs of {} and {} differ: they have {whole} and {} entries, with commit indexes {} and {}",
                name(first),
                name(number),
                server.log.len(),
                one.commit,
                server.commit
            );
        }
        Ok(())
    }

    /// Returns the running leader with the highest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leading = self.servers.iter().enumerate().filter(|(_, server)| server.alive && server.leads);
        leading.max_by_key(|(_, server)| server.term).map(|(number, _)| number)
    }
}

#[cfg(test)]
mod tests;
