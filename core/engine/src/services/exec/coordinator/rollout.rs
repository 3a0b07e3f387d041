//! Rollout: starts the command on some nodes at a time, and stops when it fails on too many.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;

use super::options::{Canary, Options};
use crate::time::Instant;

/// Limit for the names of nodes in one event. With everything else that the event carries, they have to fit into the
/// 512 bytes of Consul's events.
const NAMES_BYTES: usize = 200;

/// Progress of a rollout.
#[derive(Debug)]
pub(super) struct Rollout {
    waiting: VecDeque<String>,
    /// Nodes that were started and have not ended, with the time when they were started.
    running: BTreeMap<String, Instant>,
    /// Nodes that were counted as failed because they were silent, and whose command may still be running.
    given_up: BTreeSet<String>,
    /// Limit of nodes that run the command at a time.
    parallel: usize,
    /// Number of canaries that still have to succeed before the other nodes start.
    canaries: usize,
    /// Number of canaries that have not been started.
    canaries_waiting: usize,
    /// Number of further failures that do not stop the rollout.
    tolerated_failures: usize,
    stopped: bool,
    max_name_bytes: usize,
}

impl Rollout {
    pub(super) fn new(nodes: impl IntoIterator<Item = String>, options: &Options) -> Self {
        let waiting: VecDeque<String> = nodes.into_iter().collect();
        let canaries = options.canary.map_or(0, |canary: Canary| canary.of(waiting.len()));
        Self {
            parallel: options.max_parallel.or(options.wait_healthy.map(|_| 1)).unwrap_or(usize::MAX),
            canaries,
            canaries_waiting: canaries,
            waiting,
            running: BTreeMap::new(),
            given_up: BTreeSet::new(),
            tolerated_failures: options.max_failures,
            stopped: false,
            max_name_bytes: NAMES_BYTES.saturating_sub(options.service.len() + options.tag.len()),
        }
    }

    /// Returns the nodes to start now, as many as fit into one event. Call this until it returns none.
    pub(super) fn next_batch(&mut self, now: Instant) -> Vec<String> {
        if self.stopped {
            return Vec::new();
        }
        let free = self.parallel.saturating_sub(self.running.len());
        let allowed = if self.canaries > 0 { free.min(self.canaries_waiting) } else { free };
        let (mut names, mut bytes) = (Vec::new(), 0);
        while names.len() < allowed {
            let Some(name) = self.waiting.front() else { break };
            bytes += quoted(name).len() + 1;
            if bytes > self.max_name_bytes && !names.is_empty() {
                break;
            }
            names.extend(self.waiting.pop_front());
        }
        self.canaries_waiting = self.canaries_waiting.saturating_sub(names.len());
        self.running.extend(names.iter().map(|name| (name.clone(), now)));
        names
    }

    /// Records that the event for these nodes was fired at `now`. The nodes could not respond before that.
    pub(super) fn handle_fired(&mut self, names: &[String], now: Instant) {
        for name in names {
            if let Some(started_at) = self.running.get_mut(name) {
                *started_at = now;
            }
        }
    }

    /// Returns the running nodes with the time when they were started.
    pub(super) fn running(&self) -> impl Iterator<Item = (&String, Instant)> {
        self.running.iter().map(|(name, started_at)| (name, *started_at))
    }

    /// Counts a silent node as failed and frees its slot. Returns whether that stops the rollout.
    pub(super) fn give_up(&mut self, name: &str) -> bool {
        let stops = self.handle_end(name, false);
        self.given_up.insert(name.to_owned());
        stops
    }

    /// Records that a node is running the command. If it was given up, it occupies a slot again and the job waits for it.
    pub(super) fn handle_activity(&mut self, name: &str, now: Instant) {
        if self.given_up.contains(name) {
            self.running.entry(name.to_owned()).or_insert(now);
        }
    }

    /// Takes the end of the command on a node. Returns whether that stops the rollout.
    pub(super) fn handle_end(&mut self, name: &str, success: bool) -> bool {
        let is_counted = self.given_up.remove(name);
        if self.running.remove(name).is_none() || is_counted {
            return false;
        }
        if success {
            self.canaries = self.canaries.saturating_sub(1);
            return false;
        }
        // While canaries are left, only canaries run.
        if self.canaries == 0 && self.tolerated_failures > 0 {
            self.tolerated_failures -= 1;
            return false;
        }
        let stops_others = !self.stopped && !self.waiting.is_empty();
        self.stopped = true;
        stops_others
    }

    /// Returns whether no node is running and no further one will start.
    pub(super) fn is_over(&self) -> bool {
        self.running.is_empty() && (self.stopped || self.waiting.is_empty())
    }

    /// Returns the nodes that have not been started.
    pub(super) fn not_started(&self) -> Vec<String> {
        self.waiting.iter().cloned().collect()
    }
}

/// Returns a regular expression that matches exactly these names.
pub(super) fn exactly(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| quoted(name)).collect();
    match &names[..] {
        [name] => format!("^{name}$"),
        names => format!("^({})$", names.join("|")),
    }
}

fn quoted(name: &str) -> String {
    let mut quoted = String::with_capacity(name.len());
    for sign in name.chars() {
        if "\\.+*?()|[]{}^$".contains(sign) {
            quoted.push('\\');
        }
        let _ = quoted.write_char(sign);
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
    fn rollout_keeps_to_its_limit_and_stops_on_failure() {
        let mut rollout = rollout(5, Some(2), None);
        assert_eq!(rollout.next_batch(Instant::ZERO), ["node-000", "node-001"]);
        assert!(rollout.next_batch(Instant::ZERO).is_empty());
        assert!(!rollout.handle_end("node-001", true));
        assert_eq!(rollout.next_batch(Instant::ZERO), ["node-002"]);
        assert!(!rollout.handle_end("node-001", false), "it has ended already");
        assert!(rollout.handle_end("node-000", false), "a failure stops");
        assert!(rollout.next_batch(Instant::ZERO).is_empty() && !rollout.is_over());
        rollout.handle_end("node-002", true);
        assert!(rollout.is_over());
        assert_eq!(rollout.not_started(), ["node-003", "node-004"]);
    }

    #[test]
    fn failures_are_tolerated_up_to_the_budget_except_on_canaries() {
        let options =
            Options { wait_healthy: Some(crate::time::Duration::from_secs(1)), max_failures: 1, ..Options::default() };
        let mut rollout = Rollout::new(names(4), &options);
        assert_eq!(rollout.next_batch(Instant::ZERO), ["node-000"], "a health gate takes one node at a time");
        assert!(!rollout.handle_end("node-000", false));
        assert_eq!(rollout.next_batch(Instant::ZERO), ["node-001"]);
        assert!(rollout.handle_end("node-001", false) && rollout.is_over());
        let mut rollout = Rollout::new(names(4), &Options { canary: Some(Canary::Nodes(1)), ..options });
        rollout.next_batch(Instant::ZERO);
        assert!(rollout.handle_end("node-000", false));
    }

    #[test]
    fn canaries_go_first() {
        let mut rollout = rollout(5, Some(3), Some(Canary::Percent(40)));
        assert_eq!(rollout.next_batch(Instant::ZERO).len(), 2);
        rollout.handle_end("node-000", true);
        assert!(rollout.next_batch(Instant::ZERO).is_empty(), "one is still at work");
        rollout.handle_end("node-001", true);
        assert_eq!(rollout.next_batch(Instant::ZERO).len(), 3);
    }

    #[test]
    fn event_names_as_many_nodes_as_fit() {
        let mut rollout = rollout(100, None, None);
        let (mut started_at, mut events) = (Vec::new(), 0);
        loop {
            let names = rollout.next_batch(Instant::ZERO);
            if names.is_empty() {
                break;
            }
            assert!(exactly(&names).len() <= NAMES_BYTES + 4);
            started_at.extend(names);
            events += 1;
        }
        assert_eq!(started_at, names(100));
        assert_eq!(events, 5);
    }

    #[test]
    fn long_name_has_an_event_of_its_own() {
        let long = "x".repeat(500);
        let mut rollout = Rollout::new([long.clone(), "y".to_owned()], &Options::default());
        assert_eq!(rollout.next_batch(Instant::ZERO), [long]);
        assert_eq!(rollout.next_batch(Instant::ZERO), ["y"]);
    }

    proptest! {
        #[test]
        fn expression_matches_exactly_the_names(names in prop::collection::vec("[ -~]{1,12}", 1..5), other in "[ -~]{1,12}") {
            let expression = pattern::compile(&exactly(&names)).unwrap();
            for name in &names {
                prop_assert!(expression.is_match(name.as_bytes()));
            }
            prop_assert_eq!(expression.is_match(other.as_bytes()), names.contains(&other));
        }
    }
}
