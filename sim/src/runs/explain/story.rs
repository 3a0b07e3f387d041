//! Builds the *story* of a failure, which is a summary of the few relevant events.
//!
//! The story contains the events that the checker marked. It also contains the events that involve any object named in
//! the violation. For context, the story adds the latest leaders, the latest membership changes, and any faults that
//! are active or have just ended.
//!
//! The context is the last three elections, step-downs, membership changes and restarts, and the last four faults that
//! have ended. A lease has one line, which gives its end after the last renewal.
//!
//! The evidence for an outdated read is up to three calls: the write that it returned, the write that it missed, and an
//! earlier call that proves that the missed write had taken effect. The evidence against linearizability is a minimal
//! set of operations that no order explains.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use lictor_core::id::{Index, Term};
use lictor_core::time::Instant;

use crate::runs::run::Failure;
use crate::world::event_log::request::escape;
use crate::world::event_log::text::seconds;
use crate::world::event_log::{Event, Kind, LogChange, Part, Recording, Role};
use crate::world::violation::{Subject, Violation};

/// Maximum number of characters in an event's description.
pub(super) const WIDTH: usize = 200;

/// The maximum number of evidence events to show. These are earlier events that a checker has marked as relevant to the
/// violation.
const MAX_MARKED: usize = 20;

/// The maximum number of objects to trace in the failure summary. When a violation names a session, token or key, the
/// summary shows the calls that mention that object.
const MAX_NAMED: usize = 3;

/// Maximum number of extra lines to show from a violation's report. The latest lines are kept.
const MAX_LINES: usize = 40;

#[derive(Debug)]
pub(super) struct Story {
    /// A one-line description of the violation, or a statement that the run passed.
    pub(super) headline: String,
    /// The extra lines from the checker's report. Lines that would repeat a listed event are omitted.
    pub(super) details: Vec<String>,
    /// The explanation of why the violation occurred. It is set only if the violated rule relies on an assumption that
    /// the simulation plan breaks.
    pub(super) cause: Option<String>,
    /// The time at which the violation occurred. The checker may have detected the violation later.
    pub(super) moment: Option<Instant>,
    /// Whether the run stopped at `moment`, the time of the violation. If so, the final host states in the recording
    /// show the hosts at that time.
    pub(super) ends_at_moment: bool,
    /// Indexes of the relevant events in the recording.
    pub(super) events: BTreeSet<usize>,
    /// Indexes of the events that are evidence for the violation.
    pub(super) evidence: BTreeSet<usize>,
    /// Index of the event that is the violation itself.
    pub(super) violation: Option<usize>,
    /// The hosts involved in the violation.
    pub(super) suspects: Vec<usize>,
}

/// The events before a violation, and the datacenter in which the violation occurred, if known. The datacenter matters
/// because terms and log indexes are unique only within a datacenter.
#[derive(Clone, Copy)]
struct Past<'a> {
    events: &'a [Event],
    datacenter: Option<usize>,
}

impl Past<'_> {
    /// Returns the indexes of all events that match `is_wanted`.
    fn all(self, is_wanted: impl Fn(&Event) -> bool) -> impl DoubleEndedIterator<Item = usize> {
        let is_here =
            move |event: &Event| self.datacenter.zip(event.datacenter).is_none_or(|(here, there)| here == there);
        (0..self.events.len()).filter(move |place| is_here(&self.events[*place]) && is_wanted(&self.events[*place]))
    }

    /// Returns the indexes of the last `count` events that match `is_wanted`, newest first.
    fn last(self, count: usize, is_wanted: impl Fn(&Event) -> bool) -> Vec<usize> {
        self.all(is_wanted).rev().take(count).collect()
    }

    /// Returns the context events: recent leaders, membership changes, restarts and faults.
    fn setting(self, moment: Instant) -> Vec<usize> {
        let leaders = self.last(3, |event| matches!(event.kind, Kind::Role { role: Role::Leader, .. }));
        let since = leaders.last().map_or(Instant::ZERO, |first| self.events[*first].at);
        let has_changed = self.last(2, |event| event.kind == Kind::Members).len() > 1;
        let is_over = |event: &Event| matches!(event.kind, Kind::Fault { until } if until < moment);
        // Only the latest drift fault on each clock is active.
        let mut active_faults =
            self.last(usize::MAX, |event| matches!(event.kind, Kind::Fault { .. }) && !is_over(event));
        let mut drifting = BTreeSet::new();
        active_faults.retain(|place| {
            let Event { kind, datacenter, hosts, .. } = &self.events[*place];
            *kind != Kind::Fault { until: Instant::NEVER } || drifting.insert((datacenter, hosts))
        });
        [
            self.last(3, |event| event.kind == Kind::StepDown && event.at >= since),
            leaders,
            self.last(if has_changed { 3 } else { 0 }, |event| event.kind == Kind::Members),
            active_faults,
            self.last(4, is_over),
            self.last(3, |event| event.kind == Kind::Up && event.at > Instant::ZERO),
        ]
        .concat()
    }

    /// Returns the candidacies, votes and result of the election in a term.
    fn election(self, wanted: Term) -> Vec<usize> {
        self.last(8, |event| {
            matches!(event.kind, Kind::Vote { term } | Kind::Role { role: Role::Candidate | Role::Leader, term } if term == wanted)
        })
    }

    /// Returns the events about the log entry at `index`: its first commit, its truncations, and the moment at which it
    /// became durable on each host.
    fn entry(self, index: Index, suspects: &[usize]) -> Vec<usize> {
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

    /// Returns the first and last client events that mention a session, token or key.
    fn mentions(self, is_in: impl Fn(&str) -> bool) -> Vec<usize> {
        let told = |event: &Event| matches!(event.kind, Kind::Answer { .. } | Kind::Client) && is_in(&event.text);
        let first = self.all(told).next();
        let decided =
            self.last(3, |event| matches!(event.kind, Kind::Session | Kind::Lock { .. }) && is_in(&event.text));
        [
            Vec::from_iter(first.filter(|_| decided.is_empty())),
            self.last(1, |event| told(event) && event.text.contains("/v1/session/renew/")),
            self.last(2, told),
            decided,
        ]
        .concat()
    }

    /// Returns the events of one write: the call, the messages that carried the value, and the response. `number`
    /// identifies the written value.
    fn trace_write(self, number: u64) -> Vec<usize> {
        let value = format!("#{number}");
        let carries =
            |text: &str| text.split(&value).skip(1).any(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()));
        self.last(6, |event| carries(&event.text))
    }

    /// Returns the events that concern a term, an entry, a disk or a snapshot.
    fn in_raft(self, subject: &Subject, suspects: &[usize]) -> Vec<usize> {
        let at_suspect = |event: &Event| event.hosts.first() == suspects.first();
        match *subject {
            Subject::Term(term) => self.election(term),
            Subject::Entry(index) => self.entry(index, suspects),
            Subject::Applied(index) => {
                self.last(1, |event| concerns(event, LogChange::Committed, index) && at_suspect(event))
            }
            Subject::Duplicate(index) => {
                let first = |change| self.all(move |event| concerns(event, change, index)).next();
                [LogChange::Appended, LogChange::Committed].into_iter().filter_map(first).collect()
            }
            Subject::Disk => self.last(3, |event| event.kind == Kind::Disk && at_suspect(event)),
            Subject::Snapshot => self.last(2, |event| {
                event.kind == Kind::Snapshot && event.hosts.iter().any(|host| suspects.contains(host))
            }),
            _ => Vec::new(),
        }
    }

    /// Returns the indexes of the events that mention a session, token, key or write listed in `subjects`.
    fn named(self, subjects: &[Subject]) -> Vec<usize> {
        // A name appears quoted in bodies and responses, and at the end of the path in a URL.
        let mentions = |name: &str, route: &str| {
            let (quoted, path) = (format!("{name:?}"), format!("{route}{}", escape(name.as_bytes())));
            let ends_path = |rest: &str| rest.is_empty() || rest.starts_with(['?', ' ', '`']);
            self.mentions(|text| text.contains(&quoted) || text.split(&path).skip(1).any(ends_path))
        };
        let objects = subjects.iter().filter_map(|subject| match subject {
            Subject::Session(id) | Subject::Token(id) if !id.is_empty() => {
                Some(self.mentions(|text| text.contains(id)))
            }
            Subject::Key(key) => Some(mentions(key, "/v1/kv/")),
            Subject::Name(name) => Some(mentions(name, "/")),
            _ => None,
        });
        let writes = subjects.iter().flat_map(|subject| match subject {
            Subject::Write(number) => self.trace_write(*number),
            _ => Vec::new(),
        });
        objects.take(MAX_NAMED).flatten().chain(writes).collect()
    }

    /// Returns the leases that extend beyond `moment`.
    fn leases(self, moment: Instant) -> Vec<usize> {
        self.all(|event| matches!(event.kind, Kind::Lease { until } if until > moment)).collect()
    }

    /// Returns one event for each call in `subjects`: the call's answer, or the call's start if there was no answer.
    fn calls(self, subjects: &[Subject]) -> Vec<usize> {
        let of_call = |subject: &Subject| {
            let Subject::Call(call) = subject else { return None };
            self.last(1, |event| matches!(event.kind, Kind::Call { id } | Kind::Answer { id, .. } if id == *call)).pop()
        };
        subjects.iter().filter_map(of_call).collect()
    }
}

/// Inserts a violation's extra lines into the recording, as evidence events.
pub(super) fn insert_lines(recording: &mut Recording, violation: &Violation) {
    let mut lines: Vec<_> = violation.lines.iter().collect();
    lines.sort_by_key(|(at, _)| *at);
    for (at, text) in &lines[lines.len().saturating_sub(MAX_LINES)..] {
        let (at, datacenter, text) = (*at, violation.datacenter(), text.clone());
        let place = recording.events.partition_point(|event| event.at <= at);
        let event = Event { at, datacenter, hosts: Vec::new(), kind: Kind::Client, part: Part::Evidence, text };
        recording.events.insert(place, event);
    }
}

impl Story {
    pub(super) fn new(recording: &Recording, failure: Option<&Failure>) -> Self {
        let all = Past { events: &recording.events, datacenter: None };
        let Some(failure) = failure else {
            let end = recording.events.last().map_or(Instant::ZERO, |event| event.at);
            return Self {
                headline: format!("passed after {} s", seconds(end)),
                details: Vec::new(),
                cause: None,
                moment: None,
                ends_at_moment: true,
                events: BTreeSet::new(),
                evidence: BTreeSet::new(),
                violation: None,
                suspects: Vec::new(),
            };
        };
        let found = failure.violation();
        let violation = all.last(1, |event| event.part == Part::Violation).pop();
        let marked = violation.map(|place| &all.events[place]);
        // An unanswered call is a violation for as long as it stays open, so use the time of detection.
        let moment =
            marked.filter(|event| !matches!(event.kind, Kind::Call { .. })).map_or(failure.at, |event| event.at);
        let Violation { rule, subjects, text, lines: supplied, .. } = &found;
        let events = &all.events[..all.events.partition_point(|event| event.at <= moment)];
        let past = Past { events, datacenter: found.datacenter() };
        let mut lines = text.lines();
        let sentence = lines.next().unwrap_or_default();
        let mut suspects: Vec<usize> =
            marked.and_then(|event| event.hosts.first().copied()).into_iter().chain(found.hosts()).collect();
        suspects.dedup();
        suspects.truncate(2);
        let supplied = supplied.len().min(MAX_LINES);
        let mut evidence = all.last(MAX_MARKED + supplied, |event| event.part == Part::Evidence);
        if evidence.len() <= supplied {
            evidence.extend(past.named(subjects));
        }
        evidence.extend(past.calls(subjects));
        evidence.extend(subjects.iter().flat_map(|subject| past.in_raft(subject, &suspects)));
        evidence.extend(violation);
        // The kernel's raft checks do not mark events. Assume that the last action of the first suspected host is the
        // offending vote or election win.
        let is_last_action = |place: &usize| {
            past.events.get(*place).is_some_and(|event| event.at == moment && event.hosts.first() == suspects.first())
        };
        let weight = |place: &usize| (!matches!(past.events[*place].kind, Kind::Log { .. }), *place);
        let violation = violation.or_else(|| evidence.iter().copied().filter(is_last_action).max_by_key(weight));
        let repeated = |subject: &Subject| {
            let Subject::Duplicate(index) = subject else { return None };
            past.all(|event| concerns(event, LogChange::Committed, *index)).next()
        };
        let violation = violation.or_else(|| subjects.iter().find_map(repeated));
        // Skip lines about the calls and writes that the violation names, because such lines would repeat a marked
        // event.
        let is_about = |line: &str, subject: &Subject| match subject {
            Subject::Call(id) => line.starts_with(&format!("call {id} ")),
            Subject::Write(number) => line.starts_with(&format!("#{number} ")),
            _ => false,
        };
        let is_redundant = |line: &str| marked.is_some() && subjects.iter().any(|subject| is_about(line, subject));
        let rule = (rule != failure.found_by).then(|| format!("rule: {rule}"));
        let leases = if found.rule.starts_with("lease/") { past.leases(moment) } else { Vec::new() };
        Self {
            headline: format!("FAILED at {} s, found by {}: {sentence}", seconds(moment), failure.found_by),
            details: lines.map(str::trim).filter(|line| !is_redundant(line)).map(str::to_owned).chain(rule).collect(),
            cause: None,
            moment: Some(moment),
            ends_at_moment: moment == failure.at,
            events: past.setting(moment).into_iter().chain(leases).chain(evidence.iter().copied()).collect(),
            evidence: evidence.into_iter().collect(),
            violation,
            suspects,
        }
    }

    /// Formats the story for a terminal.
    pub(super) fn text(&self, recording: &Recording) -> String {
        let mut text = self.headline.clone();
        for line in &self.details {
            let _ = write!(text, "\n    {line}");
        }
        if let Some(cause) = &self.cause {
            let _ = write!(text, "\n    cause: {cause}");
        }
        for place in &self.events {
            let event = &recording.events[*place];
            let mark = if self.violation == Some(*place) { "  <- violation" } else { "" };
            let _ = write!(text, "\n{:>9}  {:<8} {}{mark}", seconds(event.at), event.kind.tag(), event.sentence(WIDTH));
        }
        if self.moment.is_some() && self.ends_at_moment && !recording.hosts.is_empty() {
            text += "\nserver states at the violation:";
            for host in recording.hosts.iter().filter(|host| host.is_server) {
                let [role, log] = host.describe();
                let _ = write!(text, "\n{}", format!("{:>9}  {role:<38} {log}", host.name()).trim_end());
            }
        }
        text
    }
}

/// Returns whether `event` is a log change of the kind `wanted` that covers the entry at `index`.
fn concerns(event: &Event, wanted: LogChange, index: Index) -> bool {
    matches!(event.kind, Kind::Log { change, first, last } if change == wanted && (first..=last).contains(&index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::event_log::text::hosts_in;

    fn story_lines(events: &[(u64, Kind, &str)], violation: Violation) -> Vec<String> {
        let event = |(ms, kind, text): &(u64, Kind, &str)| Event {
            at: Instant::from_millis(*ms),
            datacenter: None,
            hosts: hosts_in(text),
            kind: *kind,
            part: Part::None,
            text: (*text).to_owned(),
        };
        let mut recording = Recording { events: events.iter().map(event).collect(), hosts: Vec::new() };
        let at = recording.events.last().unwrap().at;
        insert_lines(&mut recording, &violation);
        let story = Story::new(&recording, Some(&Failure::new(at, "Record", violation)));
        story.text(&recording).lines().skip(2).map(|line| line[20..].to_owned()).collect()
    }

    #[test]
    fn violation_in_a_term_shows_only_the_votes_of_that_term() {
        let vote = |term| Kind::Vote { term: Term(term) };
        let events =
            [(1, vote(4), "n2 votes for n3"), (2, vote(5), "n2 votes for n1"), (3, vote(5), "n2 votes for n3")];
        let told = story_lines(
            &events,
            Violation::new("vote", "not term 4").about([Subject::Host(1), Subject::Term(Term(5))]),
        );
        assert_eq!(told, ["n2 votes for n1", "n2 votes for n3  <- violation"]);
    }

    #[test]
    fn supplied_lines_appear_among_the_events_of_a_key() {
        let events = [(1, Kind::Client, "put \"a\""), (2, Kind::Client, "put \"b\""), (5, Kind::Client, "get \"a\"")];
        let violation = Violation::new("counter", "it decreased").about([Subject::key("a")]);
        let told = story_lines(&events, violation.with_line(Instant::from_millis(3), "worker 1 writes 41"));
        assert_eq!(told, ["put \"a\"", "worker 1 writes 41", "get \"a\"  <- violation"]);
    }

    #[test]
    fn key_is_found_in_paths_but_not_as_a_prefix() {
        let lines = ["PUT /v1/kv/a?cas=1", "PUT /v1/kv/a/1", "GET /v1/kv/a -> []", "GET /v1/kv/b/a"];
        let events: Vec<_> = (1..).zip(lines).map(|(ms, line)| (ms, Kind::Client, line)).collect();
        let told = story_lines(&events, Violation::new("counter", "it decreased").about([Subject::key("a")]));
        assert_eq!(told, [lines[0], lines[2]]);
    }

    #[test]
    fn active_faults_are_shown_regardless_of_age() {
        let until = |ms| Kind::Fault { until: Instant::from_millis(ms) };
        let stays = Kind::Fault { until: Instant::NEVER };
        let mut events = vec![(1, until(99), "n1 is cut off"), (2, stays, "n2 is slow"), (3, stays, "n2 is quick")];
        events.extend((10..20).map(|ms| (ms, until(ms), "n3 crashes")));
        events.push((50, Kind::Disk, "n3 writes"));
        let told = story_lines(&events, Violation::new("any", "something is wrong"));
        assert_eq!(told, [["n1 is cut off", "n2 is quick"].as_slice(), &["n3 crashes"; 4]].concat());
    }
}
