//! The rules `stale-view` and `lost-view`, which compare what each copy believes with the data that the test changes.
//!
//! Only a view that was taken after a deadline can violate a rule, so a slow `--view` command causes no false alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::items::{Content, Health, Item, Shown, find, has_word};
use super::rule::{Event, RuleName, Verdict, retry_limit};
use super::settings::Settings;
use crate::programs::exchange::{Answer, INDEX_JUMP, Meaning, Request, Scope};
use crate::programs::text::{copy_name, printable, quote, seconds};

/// How long an item must be missing to count as lost. A file that is being rewritten is briefly empty.
const PERSISTENCE: Duration = Duration::from_secs(1);

/// How long after its first request a restarted copy may still show the view of its previous process.
const WARM_UP: Duration = Duration::from_secs(3);

/// The number of characters of a view that a message shows.
const EXCERPT: usize = 200;

const FAILING_NOTE: &str = "The view shows instances whose health check fails. That suits a monitor, but not a load \
                            balancer: pass --view-healthy to make it a violation of `stale-view`.";

/// One observation of what a copy believes.
#[derive(Clone, Debug)]
pub(in crate::programs) struct Sample {
    /// The view, or the reason why the `--view` command gave none.
    pub(in crate::programs) text: Result<String, String>,
    /// The start time of the `--view` command. `None` for a line of output, which stays valid until the next line.
    pub(in crate::programs) taken: Option<Duration>,
}

/// The state of one copy. Items are identified by their position in [`Facts::items`].
#[derive(Clone, Debug, Default)]
struct State {
    sample: Option<Sample>,
    shown: Vec<Shown>,
    /// The last time at which the copy was not running or not ready.
    absent_at: Duration,
    /// The index and time of the first response that contained the last change of each item.
    told: BTreeMap<usize, (u64, Duration)>,
    /// The items that the view must keep, each with the time since which it has been missing.
    established: BTreeMap<usize, Option<Duration>>,
    /// The index of each key's last change that the view lagged behind, and whether the view has caught up with it.
    followed: BTreeMap<usize, (u64, bool)>,
    /// The time since which the view has been wrong.
    wrong_since: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Views {
    settings: Settings,
    copies: Vec<State>,
    /// For each service that the program has read, whether all reads asked for healthy instances only.
    filters: BTreeMap<String, bool>,
    /// The keys whose last value came from the program and not from the test.
    overwritten: BTreeSet<usize>,
    /// Whether only lock holders showed any item before the first fault. `None` until a copy shows one.
    only_holders: Option<bool>,
}

impl Views {
    pub(super) fn new(copies: usize, settings: &Settings) -> Self {
        let copies = vec![State::default(); if settings.has_view { copies } else { 0 }];
        Self {
            settings: settings.clone(),
            copies,
            filters: BTreeMap::new(),
            overwritten: BTreeSet::new(),
            only_holders: None,
        }
    }

    /// Stores a copy's view. Returns a description if the view has different items than before.
    pub(super) fn handle_sample(&mut self, facts: &Facts, copy: usize, sample: Sample) -> Option<String> {
        let state = &mut self.copies[copy];
        let shown = find(sample.text.as_deref().unwrap_or_default(), &facts.items);
        let description = (shown != state.shown).then(|| {
            let names = facts.items.iter().zip(&shown).filter_map(|(item, shown)| match shown {
                Shown::Absent => None,
                Shown::Present => Some(item.to_string()),
                Shown::Outdated => Some(format!("an old value of {}", quote(item.name.as_bytes()))),
            });
            match (&sample.text, names.collect::<Vec<_>>().join(", ")) {
                (Err(why), _) => format!("has no view: {why}"),
                (_, names) if names.is_empty() => "shows none of the test's data".to_owned(),
                (_, names) => format!("shows {names}"),
            }
        });
        if shown.contains(&Shown::Present) && (facts.faults == 0 || self.only_holders.is_none()) {
            *self.only_holders.get_or_insert(true) &= facts.is_holder(copy) || facts.copies[copy].acted_at.is_some();
        }
        state.shown = shown;
        state.sample = Some(sample);
        description
    }

    /// Searches the views again after the items have changed.
    pub(super) fn refresh(&mut self, facts: &Facts) {
        for state in &mut self.copies {
            state.shown = find(state.text().unwrap_or_default(), &facts.items);
        }
    }

    pub(super) fn observe(&mut self, facts: &Facts, event: Event<'_>) {
        match event {
            _ if self.copies.is_empty() => {}
            Event::Started(copy) if !facts.is_job => {
                self.copies[copy] = State { shown: find("", &facts.items), ..State::default() };
            }
            Event::Answer(request, answer, _) => self.handle_answer(facts, request, answer),
            Event::Changed { key, value, .. } => {
                for (number, item) in facts.items.iter().enumerate().filter(|(_, item)| *key == item.name) {
                    match &item.content {
                        Content::Values(own) if value.is_none_or(|it| *it != own[0]) => self.overwritten.insert(number),
                        _ => self.overwritten.remove(&number),
                    };
                }
            }
            _ => {}
        }
    }

    fn handle_answer(&mut self, facts: &Facts, request: &Request, answer: &Answer) {
        let state = &mut self.copies[request.copy];
        if answer.meaning == Meaning::Transient {
            // The copy may need the failed request to complete its view.
            state.told.clear();
        }
        for (number, item) in facts.items.iter().enumerate().filter(|(_, item)| item.is_read_by(request)) {
            if let Scope::Service { is_healthy_only, .. } = request.scope {
                *self.filters.entry(item.name.clone()).or_insert(true) &= is_healthy_only;
            }
            let is_told = state.told.get(&number).is_some_and(|(index, _)| *index > item.index);
            if let Some(index) = answer.index.filter(|index| !is_told && *index < INDEX_JUMP) {
                state.told.insert(number, (index, facts.now));
            }
        }
    }

    /// Returns whether only the leader of this program has a view. It may drop that view whenever it steps down.
    pub(super) fn is_leader_only(&self, facts: &Facts) -> bool {
        self.only_holders == Some(true) && !facts.is_job
    }

    fn is_expected(&self, facts: &Facts, copy: usize) -> bool {
        facts.is_job || facts.copies[copy].is_running && (facts.is_holder(copy) || !self.is_leader_only(facts))
    }

    fn may_show_failing(&self, item: &Item) -> bool {
        !self.settings.is_view_healthy && self.filters.get(&item.name) != Some(&true)
    }

    /// Returns the first item about which a copy is wrong.
    fn mistake(&self, facts: &Facts, copy: usize) -> Option<usize> {
        let is_exempt = |number: usize, item: &Item| {
            self.overwritten.contains(&number) || item.health() == Some(Health::Failing) && self.may_show_failing(item)
        };
        let mut items = facts.items.iter().zip(&self.copies[copy].shown).enumerate();
        items.position(|(number, (item, shown))| {
            (*shown == Shown::Present) != item.is_live() && !is_exempt(number, item)
        })
    }

    /// Returns a copy whose view is not up to date, and the item that it is wrong about.
    pub(super) fn laggard(&self, facts: &Facts) -> Option<(usize, usize)> {
        let mut copies = (0..self.copies.len()).filter(|copy| self.is_expected(facts, *copy));
        copies.find_map(|copy| Some((copy, self.mistake(facts, copy)?)))
    }

    /// Returns a copy and a key for which the view contains all values at once, and so could never be wrong.
    pub(super) fn blind_spot<'f>(&self, facts: &'f Facts) -> Option<(usize, &'f Item)> {
        self.copies.iter().enumerate().find_map(|(copy, state)| {
            let (view, mut keys) = (state.text()?, facts.items.iter().filter(|item| item.health().is_none()));
            Some((copy, keys.find(|key| key.values().iter().all(|value| has_word(view, value)))?))
        })
    }

    /// Describes a copy's mistake about an item. `when` is inserted after the first clause.
    pub(super) fn describe(&self, facts: &Facts, (copy, number): (usize, usize), when: &str) -> String {
        let (name, item) = (copy_name(copy), &facts.items[number]);
        let problem = match item.health() {
            Some(Health::Removed) => "still showed the removed instance",
            Some(Health::Failing) => "still showed the failing instance",
            None if facts.items.iter().filter(|it| it.values() == item.values()).count() > 1 => {
                "lacked the value of one of several keys that equal"
            }
            _ => "lacked",
        };
        match self.copies[copy].sample.as_ref().map(|sample| &sample.text) {
            Some(Ok(view)) => {
                format!(
                    "the view of {name} {problem} {item} {when}. The view was `{}`",
                    printable(view.trim(), EXCERPT)
                )
            }
            Some(Err(why)) => format!("{name} had no view {when}: {why}"),
            None if self.settings.view_line.is_some() => format!("no line of {name} matched --view-line {when}"),
            None => format!("{name} had no view {when}"),
        }
    }

    /// Returns whether a copy's view has just dropped an item, and should be sampled again soon.
    pub(super) fn is_suspect(&self, facts: &Facts, copy: usize) -> bool {
        self.copies[copy].established.values().flatten().any(|since| facts.now < *since + PERSISTENCE * 2)
    }

    /// Returns the violations of both rules.
    pub(super) fn check(&mut self, facts: &Facts, notes: &mut BTreeSet<String>) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        for copy in 0..self.copies.len() {
            let process = &facts.copies[copy];
            let is_up = self.is_expected(facts, copy) && (facts.is_job || process.is_ready());
            if facts.ready_at.is_none() || !is_up || process.is_paused {
                self.copies[copy].absent_at = facts.now;
                self.copies[copy].established.values_mut().for_each(|since| *since = None);
                continue;
            }
            self.add_notes(facts, &self.copies[copy], notes);
            verdicts.extend(self.check_lost(facts, copy).filter(|_| !self.is_leader_only(facts)));
            verdicts.extend(self.check_stale(facts, copy));
        }
        verdicts
    }

    fn add_notes(&self, facts: &Facts, state: &State, notes: &mut BTreeSet<String>) {
        let shown =
            || facts.items.iter().zip(&state.shown).filter(|(_, it)| **it == Shown::Present).map(|(item, _)| item);
        for item in shown() {
            // A view with a newer instance also reflects the failure, unless the program ignores health checks.
            let is_newer =
                |it: &Item| it.name == item.name && it.index > item.index && it.health() == Some(Health::Passing);
            match &item.content {
                Content::Instance(_, Health::Failing) if self.may_show_failing(item) && shown().any(is_newer) => {
                    notes.insert(FAILING_NOTE.to_owned());
                }
                Content::Values(values) if facts.ready_at == Some(facts.now) => {
                    let others = facts.items.iter().map(Item::values).filter(|others| others != values);
                    let is_ambiguous = |value: &&String| {
                        **value != values[0] && has_word(state.text().unwrap_or_default(), value)
                            || others.clone().flatten().any(|other| has_word(other, value))
                    };
                    notes.extend(values.iter().find(is_ambiguous).map(|value| {
                        let (key, value) = (quote(item.name.as_bytes()), quote(value.as_bytes()));
                        format!("The value {value} of {key} also occurs elsewhere in the view, which can hide a bug.")
                    }));
                }
                _ => {}
            }
        }
    }

    fn check_lost(&mut self, facts: &Facts, copy: usize) -> Option<Verdict> {
        let (state, process) = (&mut self.copies[copy], &facts.copies[copy]);
        let (taken, has_view) = (state.taken(facts), state.text().is_some());
        // During a fault, a stale read may take back a new instance.
        let is_steady = (facts.faults == 0 || facts.calm_since.is_some())
            && (facts.is_job || process.starts == 1 || !process.is_recent(process.first_request, WARM_UP));
        for (number, (item, shown)) in facts.items.iter().zip(&state.shown).enumerate() {
            let has_followed = state.followed.get(&number).filter(|(index, _)| *index == item.index).map(|it| it.1);
            match (shown, has_followed) {
                (Shown::Outdated, None) => drop(state.followed.insert(number, (item.index, false))),
                (Shown::Present, Some(false)) if is_steady => drop(state.followed.insert(number, (item.index, true))),
                _ => {}
            }
            let has_reverted = *shown == Shown::Outdated && has_followed == Some(true) && facts.calm_since.is_none();
            if item.health().is_some_and(|health| health != Health::Passing) || self.overwritten.contains(&number) {
                state.established.remove(&number);
            } else if let Some(since) = state.established.get_mut(&number) {
                *since = (has_view && (*shown == Shown::Absent || has_reverted)).then(|| since.unwrap_or(facts.now));
            } else if is_steady && *shown == Shown::Present {
                state.established.insert(number, None);
            }
        }
        let (number, _) =
            state.established.iter().find(|(_, since)| since.is_some_and(|at| taken >= at + PERSISTENCE))?;
        let item = &facts.items[*number];
        let what = match item.content {
            Content::Instance(..) => format!("{item}, which had stayed healthy"),
            Content::Values(_) => format!("the value of {}, which was never deleted", quote(item.name.as_bytes())),
        };
        let view = printable(state.text()?.trim(), EXCERPT);
        let text = format!("the view of {} dropped {what}. The view was `{view}`", copy_name(copy));
        Some(RuleName::LostView.violated(Some(copy), None, text))
    }

    fn check_stale(&mut self, facts: &Facts, copy: usize) -> Option<Verdict> {
        let mistake = self.mistake(facts, copy);
        let state = &mut self.copies[copy];
        state.wrong_since = mistake.map(|_| state.wrong_since.unwrap_or(facts.now));
        let (number, since) = (mistake?, facts.quiet_since()?.max(state.absent_at).max(state.wrong_since?));
        let deadline = match state.told.get(&number).filter(|(index, _)| *index > facts.items[number].index) {
            Some((_, told_at)) => since.max(*told_at) + self.settings.patience,
            None => since + retry_limit(facts, self.settings.patience),
        };
        (state.taken(facts) > deadline).then(|| {
            let when = format!("after {} without faults or changes", seconds(facts.now - since));
            RuleName::StaleView.violated(Some(copy), None, self.describe(facts, (copy, number), &when))
        })
    }
}

impl State {
    fn text(&self) -> Option<&str> {
        self.sample.as_ref()?.text.as_deref().ok()
    }

    /// Returns the latest time at which the copy certainly had this view.
    fn taken(&self, facts: &Facts) -> Duration {
        self.sample.as_ref().and_then(|sample| sample.taken).unwrap_or(facts.now)
    }
}
