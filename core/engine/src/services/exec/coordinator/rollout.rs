//! Rollouts, in which the coordinator starts the command on a few nodes at a time and stops if too many fail.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use super::options::{Canary, Options};
use crate::time::Instant;

/// The maximum total length of the node names in one event. The whole event, including these names, must fit within
/// Consul's limit of 512 bytes.
const NAMES_BYTES: usize = 200;

/// Returns the space that a job's other filters leave for the node names in one event.
pub(super) fn max_name_bytes(options: &Options) -> usize {
    NAMES_BYTES.saturating_sub(options.service.len() + options.tag.len())
}

/// The state of a rollout.
#[derive(Debug)]
pub(super) struct Rollout {
    waiting: VecDeque<String>,
    /// The members that have left. Such a target keeps waiting, because it may return before the rollout ends.
    departed: BTreeSet<String>,
    /// Whether a slot has been freed since `departed` was updated.
    are_departures_outdated: bool,
    /// The nodes that have started but not finished, with their start times.
    running: BTreeMap<String, Instant>,
    /// The nodes that timed out and were counted as failed. Their commands may still be running.
    timed_out: BTreeSet<String>,
    /// The nodes whose commands have succeeded, but that keep their slots until their health is confirmed.
    held: BTreeSet<String>,
    /// The nodes whose failures have been counted.
    failed: BTreeSet<String>,
    /// The maximum number of nodes that run the command concurrently.
    parallel: usize,
    /// The number of canaries that have yet to succeed. The other nodes start only when this number is zero.
    canaries: usize,
    /// The number of canaries that have not been started.
    canaries_waiting: usize,
    started_canaries: BTreeSet<String>,
    /// The number of additional failures that the rollout can still tolerate.
    tolerated_failures: usize,
    stopped: bool,
    max_name_bytes: usize,
}

impl Rollout {
    pub(super) fn new(nodes: impl IntoIterator<Item = String>, options: &Options) -> Self {
        let waiting: VecDeque<String> = nodes.into_iter().collect();
        let canaries = options.canary.map_or(0, |canary: Canary| canary.of(waiting.len()));
        Self {
            parallel: options.parallelism(),
            canaries,
            canaries_waiting: canaries,
            waiting,
            departed: BTreeSet::new(),
            are_departures_outdated: false,
            running: BTreeMap::new(),
            timed_out: BTreeSet::new(),
            held: BTreeSet::new(),
            failed: BTreeSet::new(),
            started_canaries: BTreeSet::new(),
            tolerated_failures: options.max_failures,
            stopped: false,
            max_name_bytes: max_name_bytes(options),
        }
    }

    /// Records for each of these members whether it has left.
    pub(super) fn update_departures<'a>(&mut self, members: impl Iterator<Item = (&'a str, bool)>) {
        self.are_departures_outdated = false;
        for (name, has_left) in members {
            if has_left {
                self.departed.insert(name.to_owned());
            } else {
                self.departed.remove(name);
            }
        }
    }

    pub(super) const fn departed(&self) -> &BTreeSet<String> {
        &self.departed
    }

    /// Returns whether a waiting node is still a member, or may have returned.
    fn has_candidate(&self) -> bool {
        !self.stopped && self.waiting.iter().any(|name| self.are_departures_outdated || !self.departed.contains(name))
    }

    /// Returns how many more nodes may run now.
    fn free_slots(&self) -> usize {
        let free = self.parallel.saturating_sub(self.running.len() + self.held.len());
        if self.canaries > 0 { free.min(self.canaries_waiting) } else { free }
    }

    pub(super) fn may_start_more(&self) -> bool {
        self.free_slots() > 0 && self.has_candidate()
    }

    /// Orders the waiting nodes by `rank`, and then by name.
    pub(super) fn prioritize<R: Ord>(&mut self, rank: impl Fn(&str) -> R) {
        self.waiting.make_contiguous().sort_by_cached_key(|name| (rank(name), name.clone()));
    }

    /// Starts waiting nodes until the slots are full or `admit` refuses a node. Returns one batch for each event.
    pub(super) fn next_batches(&mut self, now: Instant, mut admit: impl FnMut(&str) -> bool) -> Vec<Vec<String>> {
        std::iter::repeat_with(|| self.next_batch(now, &mut admit)).take_while(|batch| !batch.is_empty()).collect()
    }

    /// Starts at most as many nodes as fit in one event.
    fn next_batch(&mut self, now: Instant, mut admit: impl FnMut(&str) -> bool) -> Vec<String> {
        if self.stopped {
            return Vec::new();
        }
        let allowed = self.free_slots();
        let (mut names, mut bytes) = (Vec::new(), 0);
        while names.len() < allowed {
            let Some(place) = self.waiting.iter().position(|name| !self.departed.contains(name)) else { break };
            let name = &self.waiting[place];
            bytes += quoted(name).len() + 1;
            if (bytes > self.max_name_bytes && !names.is_empty()) || !admit(name) {
                break;
            }
            names.extend(self.waiting.remove(place));
        }
        self.started_canaries.extend(names.iter().take(self.canaries_waiting).cloned());
        self.canaries_waiting = self.canaries_waiting.saturating_sub(names.len());
        self.running.extend(names.iter().map(|name| (name.clone(), now)));
        names
    }

    /// Records that the job has just been announced to the nodes in `names`. Resets their start times to `now`, because
    /// they could not have responded before the announcement.
    pub(super) fn handle_fired(&mut self, names: &[String], now: Instant) {
        for name in names {
            if let Some(started_at) = self.running.get_mut(name) {
                *started_at = now;
            }
        }
    }

    /// Returns the running nodes with their start times.
    pub(super) fn running(&self) -> impl Iterator<Item = (&String, Instant)> {
        self.running.iter().map(|(name, started_at)| (name, *started_at))
    }

    /// Marks a timed-out node as failed and frees its slot. Returns whether this failure stops the rollout.
    pub(super) fn give_up(&mut self, name: &str) -> bool {
        let stops = self.handle_end(name, false);
        self.timed_out.insert(name.to_owned());
        stops
    }

    /// Records activity from a node. If the node had timed out, it counts as running again: it occupies a concurrency
    /// slot, and the job waits for it.
    pub(super) fn handle_activity(&mut self, name: &str, now: Instant) {
        if self.timed_out.contains(name) {
            self.running.entry(name.to_owned()).or_insert(now);
        }
    }

    /// Keeps the slot of a node whose command has ended, until [`handle_end`](Self::handle_end) or [`fail`](Self::fail).
    pub(super) fn hold(&mut self, name: &str) {
        self.running.remove(name);
        self.held.insert(name.to_owned());
    }

    /// Records that the command ended on a node. Returns whether this stops the rollout.
    pub(super) fn handle_end(&mut self, name: &str, success: bool) -> bool {
        let is_counted = self.timed_out.remove(name);
        let had_slot = self.running.remove(name).is_some() || self.held.remove(name);
        self.are_departures_outdated |= had_slot;
        if !had_slot || is_counted {
            return false;
        }
        if success {
            self.canaries = self.canaries.saturating_sub(1);
            return false;
        }
        self.fail(name)
    }

    /// Counts the failure of a node that is not running, at most once. Returns whether this stops the rollout.
    pub(super) fn fail(&mut self, name: &str) -> bool {
        self.held.remove(name);
        if !self.failed.insert(name.to_owned()) {
            return false;
        }
        if !self.started_canaries.contains(name) && self.tolerated_failures > 0 {
            self.tolerated_failures -= 1;
            return false;
        }
        let stops_others = !self.stopped && !self.waiting.is_empty();
        self.stopped = true;
        stops_others
    }

    /// Starts no more nodes.
    pub(super) const fn stop(&mut self) {
        self.stopped = true;
    }

    fn is_idle(&self) -> bool {
        self.running.is_empty() && self.held.is_empty()
    }

    /// Returns whether nodes are waiting to start although all slots are free.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_idle() && !self.is_over()
    }

    /// Returns whether no node is running and no more will start.
    pub(super) fn is_over(&self) -> bool {
        self.is_idle() && !self.has_candidate()
    }

    /// Returns the nodes that have not been started, and have not left.
    pub(super) fn not_started(&self) -> Vec<String> {
        self.waiting.iter().filter(|name| !self.departed.contains(*name)).cloned().collect()
    }

    /// Returns the nodes that left before their turn.
    pub(super) fn left(&self) -> Vec<String> {
        self.waiting.iter().filter(|name| self.departed.contains(*name)).cloned().collect()
    }
}

/// Returns a regular expression that matches exactly these names.
pub(super) fn exact_match_pattern(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| quoted(name)).collect();
    match &names[..] {
        [name] => format!("^{name}$"),
        names => format!("^({})$", names.join("|")),
    }
}

pub(super) fn quoted(name: &str) -> String {
    let mut quoted = String::with_capacity(name.len());
    for character in name.chars() {
        if "\\.+*?()|[]{}^$".contains(character) {
            quoted.push('\\');
        }
        let _ = quoted.write_char(character);
    }
    quoted
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rules::pattern;

    fn names(number: usize) -> Vec<String> {
        (0..number).map(|n| format!("node-{n:03}")).collect()
    }

    fn rollout(nodes: usize, max_parallel: Option<usize>, canary: Option<Canary>) -> Rollout {
        Rollout::new(names(nodes), &Options { max_parallel, canary, ..Options::default() })
    }

    #[test]
    fn rollout_respects_its_limit_and_stops_on_failure() {
        let mut rollout = rollout(5, Some(2), None);
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true), ["node-000", "node-001"]);
        assert!(rollout.next_batch(Instant::ZERO, |_| true).is_empty());
        assert!(!rollout.handle_end("node-001", true));
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true), ["node-002"]);
        assert!(!rollout.handle_end("node-001", false), "it has ended already");
        assert!(rollout.handle_end("node-000", false), "a failure stops");
        assert!(rollout.next_batch(Instant::ZERO, |_| true).is_empty() && !rollout.is_over());
        rollout.handle_end("node-002", true);
        assert!(rollout.is_over());
        assert_eq!(rollout.not_started(), ["node-003", "node-004"]);
    }

    #[test]
    fn failures_are_tolerated_up_to_the_budget_except_on_canaries() {
        let options =
            Options { wait_healthy: Some(crate::time::Duration::from_secs(1)), max_failures: 1, ..Options::default() };
        let mut rollout = Rollout::new(names(4), &options);
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true), ["node-000"], "a health gate takes one node at a time");
        assert!(!rollout.handle_end("node-000", false));
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true), ["node-001"]);
        assert!(rollout.handle_end("node-001", false) && rollout.is_over());
        let mut rollout = Rollout::new(names(4), &Options { canary: Some(Canary::Nodes(1)), ..options });
        rollout.next_batch(Instant::ZERO, |_| true);
        assert!(rollout.handle_end("node-000", false));
    }

    #[test]
    fn canaries_go_first() {
        let mut rollout = rollout(5, Some(3), Some(Canary::Percent(40)));
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true).len(), 2);
        rollout.handle_end("node-000", true);
        assert!(rollout.next_batch(Instant::ZERO, |_| true).is_empty(), "one is still at work");
        rollout.handle_end("node-001", true);
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true).len(), 3);
    }

    #[test]
    fn event_names_as_many_nodes_as_fit() {
        let mut rollout = rollout(100, None, None);
        let (mut started_at, mut events) = (Vec::new(), 0);
        loop {
            let names = rollout.next_batch(Instant::ZERO, |_| true);
            if names.is_empty() {
                break;
            }
            assert!(exact_match_pattern(&names).len() <= NAMES_BYTES + 4);
            started_at.extend(names);
            events += 1;
        }
        assert_eq!(started_at, names(100));
        assert_eq!(events, 5);
    }

    #[test]
    fn long_name_gets_a_separate_event() {
        let long = "x".repeat(500);
        let mut rollout = Rollout::new([long.clone(), "y".to_owned()], &Options::default());
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true), [long]);
        assert_eq!(rollout.next_batch(Instant::ZERO, |_| true), ["y"]);
    }

    proptest! {
        #[test]
        fn expression_matches_exactly_the_names(names in prop::collection::vec("[ -~]{1,12}", 1..5), other in "[ -~]{1,12}") {
            let expression = pattern::compile(&exact_match_pattern(&names)).unwrap();
            for name in &names {
                prop_assert!(expression.is_match(name.as_bytes()));
            }
            prop_assert_eq!(expression.is_match(other.as_bytes()), names.contains(&other));
        }
    }
}
