//! The story of a failure: the few events that matter.
//!
//! These are what the checker has marked, what the violation's sentence speaks of (a term, an entry, a session, a token), and the
//! setting: the last leaders and members, and the faults that are in force or were until shortly before.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use lictor_core::time::Instant;

use crate::event_log::text::{hosts_in, seconds};
use crate::event_log::{Event, Kind, LogChange, Part, Recording, Role};
use crate::run::Failure;

/// Most characters of an event's description in a story.
pub(super) const WIDTH: usize = 200;

/// Most events that a checker has marked. They come before the violation.
const MOST_MARKED: usize = 20;

/// The words before the index of an entry that repeats a write.
const AGAIN: &str = "again as entry ";

#[derive(Debug)]
pub(super) struct Story {
    /// The violation in one line, or that there is none.
    pub(super) headline: String,
    /// What the checker says beyond that, unless events say it.
    pub(super) details: Vec<String>,
    /// Time of the violation. A checker may have found it later.
    pub(super) moment: Option<Instant>,
    /// Whether the run ended at that time, so that the hosts are as they were then.
    pub(super) ends_at_moment: bool,
    /// Places of the events that matter, in the recording.
    pub(super) events: BTreeSet<usize>,
    /// Those of them that the violation rests on.
    pub(super) evidence: BTreeSet<usize>,
    /// Those of them that are the violation.
    pub(super) violation: Option<usize>,
    /// Hosts that the violation names.
    pub(super) suspects: Vec<usize>,
}

/// The events up to a violation, and the datacenter in which it is, if that is known. Terms and entries elsewhere are others.
#[derive(Clone, Copy)]
struct Past<'a> {
    events: &'a [Event],
    datacenter: Option<usize>,
}

impl Past<'_> {
    /// Returns the places of the events of a sort.
    fn all(self, is_wanted: impl Fn(&Event) -> bool) -> impl DoubleEndedIterator<Item = usize> {
        let is_here =
            move |event: &Event| self.datacenter.zip(event.datacenter).is_none_or(|(here, there)| here == there);
        (0..self.events.len()).filter(move |place| is_here(&self.events[*place]) && is_wanted(&self.events[*place]))
    }

    /// Returns the places of the last events of a sort, the latest first.
    fn last(self, count: usize, is_wanted: impl Fn(&Event) -> bool) -> Vec<usize> {
        self.all(is_wanted).rev().take(count).collect()
    }

    /// Returns who led, who was a member, and what was wrong with machines and the network.
    fn setting(self, moment: Instant) -> Vec<usize> {
        let leaders = self.last(3, |event| matches!(event.kind, Kind::Role { role: Role::Leader, .. }));
        let since = leaders.last().map_or(Instant::ZERO, |first| self.events[*first].at);
        let has_changed = self.last(2, |event| event.kind == Kind::Members).len() > 1;
        let is_over = |event: &Event| matches!(event.kind, Kind::Fault { until } if until < moment);
        // Of the drifts of one clock, only the last is in force.
        let mut in_force = self.last(usize::MAX, |event| matches!(event.kind, Kind::Fault { .. }) && !is_over(event));
        let mut drifting = BTreeSet::new();
        in_force.retain(|place| {
            let Event { kind, datacenter, hosts, .. } = &self.events[*place];
            *kind != Kind::Fault { until: Instant::NEVER } || drifting.insert((datacenter, hosts))
        });
        [
            self.last(3, |event| event.kind == Kind::StepDown && event.at >= since),
            leaders,
            self.last(if has_changed { 3 } else { 0 }, |event| event.kind == Kind::Members),
            in_force,
            self.last(4, is_over),
            self.last(3, |event| event.kind == Kind::Up && event.at > Instant::ZERO),
        ]
        .concat()
    }

    /// Returns who asked for votes in a term, and who gave them.
    fn election(self, number: u64) -> Vec<usize> {
        self.last(8, |event| {
            matches!(event.kind, Kind::Vote { term } | Kind::Role { role: Role::Candidate | Role::Leader, term } if term.0 == number)
        })
    }

    /// Returns what has become of an entry: who committed it first, who has it on disk, and who lost it.
    fn entry(self, index: u64, suspects: &[usize]) -> Vec<usize> {
        let is = |event: &Event, change| concerns(event, change, index);
        let mut places = self.last(2, |event| is(event, LogChange::Truncated));
        places.extend(self.all(|event| is(event, LogChange::Committed)).next());
        let mut hosts = BTreeSet::new();
        let durable = self.last(usize::MAX, |event| is(event, LogChange::Durable));
        places.extend(durable.into_iter().filter(|place| hosts.insert(self.events[*place].hosts.first())));
        for suspect in suspects {
            for change in [LogChange::Appended, LogChange::Committed] {
                places.extend(self.last(1, |event| is(event, change) && event.hosts.first() == Some(suspect)));
            }
        }
        places
    }

    /// Returns the first and the last things that clients did with a session, a token or a key.
    fn mentions(self, word: &str) -> Vec<usize> {
        let told =
            |event: &Event| matches!(event.kind, Kind::Answer { .. } | Kind::Client) && event.text.contains(word);
        let first = self.all(told).next();
        let decided = self.last(3, |event| event.kind == Kind::Session && event.text.contains(word));
        [
            Vec::from_iter(first.filter(|_| decided.is_empty())),
            self.last(1, |event| told(event) && event.text.contains("Renew")),
            self.last(2, told),
            decided,
        ]
        .concat()
    }

    /// Returns the call that writes the value with this number, the messages that carry it, and its answer.
    fn way_of_write(self, number: u64) -> Vec<usize> {
        self.last(6, |event| event.text.contains("put ") && numbers_after(&event.text, "= #").first() == Some(&number))
    }

    /// Returns what happened to the term, the entry or the snapshot that the sentence of a violation speaks of.
    fn in_raft(self, sentence: &str, suspects: &[usize]) -> Vec<usize> {
        let mut places = Vec::new();
        // In "entry 7 of term 3", the term says which entry is meant, and its election is beside the point.
        if let Some(term) = numbers_after(&sentence.replace("of term", ""), "term ").first() {
            places.extend(self.election(*term));
        }
        if let Some(index) = ["entry ", "entries up to "].iter().flat_map(|word| numbers_after(sentence, word)).next() {
            places.extend(self.entry(index, suspects));
        }
        if let Some(index) = numbers_after(sentence, "change of index ").first() {
            let commits = |event: &Event| concerns(event, LogChange::Committed, *index);
            places.extend(self.last(1, |event| commits(event) && event.hosts.first() == suspects.first()));
        }
        if let Some(index) = numbers_after(sentence, AGAIN).first() {
            let first = |change| self.all(move |event| concerns(event, change, *index)).next();
            places.extend([LogChange::Appended, LogChange::Committed].into_iter().filter_map(first));
        }
        if sentence.contains("disk") || sentence.contains("durab") {
            places.extend(self.last(3, |event| event.kind == Kind::Disk && event.hosts.first() == suspects.first()));
        }
        if sentence.contains("snapshot") || sentence.contains("store") {
            let is_suspect = |event: &Event| event.hosts.iter().any(|host| suspects.contains(host));
            places.extend(self.last(2, |event| event.kind == Kind::Snapshot && is_suspect(event)));
        }
        places
    }

    /// Returns what happened to the sessions, tokens, keys and writes that a violation names.
    fn named(self, what: &str) -> Vec<usize> {
        let sentence = what.lines().next().unwrap_or_default();
        let writes = numbers_after(sentence, "#").into_iter().flat_map(|write| self.way_of_write(write));
        let ids = what.split(|c: char| !c.is_ascii_hexdigit() && c != '-').filter(|word| word.len() == 36);
        let quoted = sentence.split('"').skip(1).step_by(2).map(|word| format!("\"{word}\""));
        let mut seen = BTreeSet::new();
        let words = ids.map(str::to_owned).chain(quoted).filter(|word| seen.insert(word.clone()));
        words.take(3).flat_map(|word| self.mentions(&word)).chain(writes).collect()
    }
}

impl Story {
    pub(super) fn new(recording: &Recording, failure: Option<&Failure>) -> Self {
        let all = Past { events: &recording.events, datacenter: None };
        let Some(failure) = failure else {
            let end = recording.events.last().map_or(Instant::ZERO, |event| event.at);
            return Self {
                headline: format!("passed, after {} s", seconds(end)),
                details: Vec::new(),
                moment: None,
                ends_at_moment: true,
                events: BTreeSet::new(),
                evidence: BTreeSet::new(),
                violation: None,
                suspects: Vec::new(),
            };
        };
        let violation = all.last(1, |event| event.part == Part::Violation).pop();
        let marked = violation.map(|place| &all.events[place]);
        // A call without an end is wrong for as long as it stays so.
        let moment =
            marked.filter(|event| !matches!(event.kind, Kind::Call { .. })).map_or(failure.at, |event| event.at);
        let named = failure
            .what
            .split_once(": ")
            .and_then(|(first, _)| first.strip_prefix("dc")?.parse::<usize>().ok()?.checked_sub(1));
        let past =
            Past { events: &all.events[..all.events.partition_point(|event| event.at <= moment)], datacenter: named };
        let mut lines = failure.what.lines();
        let sentence = lines.next().unwrap_or_default();
        let mut suspects = hosts_in(sentence);
        suspects.splice(..0, marked.and_then(|event| event.hosts.first().copied()));
        suspects.truncate(2);
        let mut evidence = all.last(MOST_MARKED, |event| event.part == Part::Evidence);
        if evidence.is_empty() {
            evidence = past.named(&failure.what);
        }
        evidence.extend(past.in_raft(sentence, &suspects));
        evidence.extend(violation);
        // A vote or a victory is not marked, as the record knows nothing of events. It is the last thing that a suspect did.
        let is_last_deed = |place: &usize| {
            past.events.get(*place).is_some_and(|event| event.at == moment && event.hosts.first() == suspects.first())
        };
        let weight = |place: &usize| (!matches!(past.events[*place].kind, Kind::Log { .. }), *place);
        let violation = violation.or_else(|| evidence.iter().copied().filter(is_last_deed).max_by_key(weight));
        let repeated = |index: &u64| past.all(|event| concerns(event, LogChange::Committed, *index)).next();
        let violation = violation.or_else(|| numbers_after(sentence, AGAIN).first().and_then(repeated));
        let is_told = |line: &str| marked.is_some() && (line.starts_with("call ") || line.starts_with('#'));
        Self {
            headline: format!("FAILED at {} s, found by {}: {sentence}", seconds(moment), failure.found_by),
            details: lines.map(str::trim).filter(|line| !is_told(line)).map(str::to_owned).collect(),
            moment: Some(moment),
            ends_at_moment: moment == failure.at,
            events: past.setting(moment).into_iter().chain(evidence.iter().copied()).collect(),
            evidence: evidence.into_iter().collect(),
            violation,
            suspects,
        }
    }

    /// Returns the story for a terminal.
    pub(super) fn text(&self, recording: &Recording) -> String {
        let mut text = self.headline.clone();
        for line in &self.details {
            let _ = write!(text, "\n    {line}");
        }
        for place in &self.events {
            let event = &recording.events[*place];
            let mark = if self.violation == Some(*place) { "  <- violation" } else { "" };
            let _ = write!(text, "\n{:>9}  {:<8} {}{mark}", seconds(event.at), event.kind.tag(), event.sentence(WIDTH));
        }
        if self.moment.is_some() && self.ends_at_moment && !recording.hosts.is_empty() {
            text += "\nservers then:";
            for host in recording.hosts.iter().filter(|host| host.is_server) {
                let [role, log] = host.describe();
                let _ = write!(text, "\n{}", format!("{:>9}  {role:<38} {log}", host.name()).trim_end());
            }
        }
        text
    }
}

/// Returns whether an event is this change of an entry.
fn concerns(event: &Event, wanted: LogChange, index: u64) -> bool {
    matches!(event.kind, Kind::Log { change, first, last } if change == wanted && (first.0..=last.0).contains(&index))
}

/// Returns the numbers that follow a word in a sentence.
fn numbers_after(sentence: &str, word: &str) -> Vec<u64> {
    let number = |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    sentence.split(word).skip(1).filter_map(number).collect()
}

#[cfg(test)]
mod tests {
    use lictor_core::id::Term;

    use super::*;

    fn tell(events: &[(u64, Kind, &str)], what: &str) -> Vec<String> {
        let event = |(ms, kind, text): &(u64, Kind, &str)| Event {
            at: Instant::from_millis(*ms),
            datacenter: None,
            hosts: hosts_in(text),
            kind: *kind,
            part: Part::None,
            text: (*text).to_owned(),
        };
        let recording = Recording { events: events.iter().map(event).collect(), hosts: Vec::new() };
        let at = recording.events.last().unwrap().at;
        let story = Story::new(&recording, Some(&Failure { at, found_by: "Record", what: what.to_owned() }));
        story.text(&recording).lines().skip(1).map(|line| line[20..].to_owned()).collect()
    }

    #[test]
    fn violation_in_a_term_shows_its_votes_and_no_others() {
        let vote = |term| Kind::Vote { term: Term(term) };
        let events =
            [(1, vote(4), "n2 votes for n3"), (2, vote(5), "n2 votes for n1"), (3, vote(5), "n2 votes for n3")];
        let told = tell(&events, "n2 voted for both n1 and n3 in term 5");
        assert_eq!(told, ["n2 votes for n1", "n2 votes for n3  <- violation"]);
    }

    #[test]
    fn faults_in_force_are_told_however_old() {
        let until = |ms| Kind::Fault { until: Instant::from_millis(ms) };
        let stays = Kind::Fault { until: Instant::NEVER };
        let mut events = vec![(1, until(99), "n1 is cut off"), (2, stays, "n2 is slow"), (3, stays, "n2 is quick")];
        events.extend((10..20).map(|ms| (ms, until(ms), "n3 crashes")));
        events.push((50, Kind::Disk, "n3 writes"));
        let told = tell(&events, "something is wrong");
        assert_eq!(told, [["n1 is cut off", "n2 is quick"].as_slice(), &["n3 crashes"; 4]].concat());
    }
}
