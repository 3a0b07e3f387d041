//! Derives the next action and the messages of `rotate-ca` from the state that the servers report.

use lictor_client::endpoints::enrollment::RotationStep;
use lictor_client::types::{EnrollmentState, Machine, RotationObstacle};

use crate::format::short_fingerprint;
use crate::line::one_line;

/// The maximum number of members in a message about waiting.
const MAX_NAMES: usize = 20;

/// The action that a state calls for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Take(RotationStep),
    /// The listed members have not confirmed the last step.
    Wait(String),
    /// The operator must act. The text is the command's error.
    Stop(String),
    Done,
}

/// The goal of one run of the command.
#[derive(Debug)]
pub(super) struct Progress {
    /// The fingerprint of the CA to replace, or `None` if it is retired and only some members still trust it.
    old: Option<String>,
    is_resumed: bool,
    force: bool,
}

impl Progress {
    /// Continues the rotation that is in progress in `state`, or else plans a new one.
    pub(super) fn new(state: &EnrollmentState, force: bool) -> Self {
        let authorities = &state.authorities;
        let is_rotating = authorities.next.is_some() || authorities.previous.is_some();
        let is_finishing = !is_rotating && trusting_retired(state).next().is_some();
        let old = authorities.previous.as_ref().unwrap_or(&authorities.current);
        Self { old: (!is_finishing).then(|| old.fingerprint.clone()), is_resumed: is_rotating || is_finishing, force }
    }

    pub(super) const fn is_resumed(&self) -> bool {
        self.is_resumed
    }

    pub(super) fn old_authority(&self) -> Option<&str> {
        self.old.as_deref()
    }

    /// Returns whether the cluster has stopped trusting the old CA. Another operator may have begun the next rotation
    /// since then, which this run must not drive.
    fn has_retired(&self, state: &EnrollmentState) -> bool {
        let authorities = &state.authorities;
        let mut trusted = std::iter::once(&authorities.current).chain(&authorities.previous);
        self.old.as_ref().is_none_or(|old| trusted.all(|authority| authority.fingerprint != *old))
    }

    pub(super) fn next(&self, state: &EnrollmentState) -> Next {
        if self.has_retired(state) {
            let names: Vec<&str> = trusting_retired(state).map(|machine| machine.node.as_str()).collect();
            return if names.is_empty() { Next::Done } else { Next::Wait(list(names)) };
        }

        let step = match (&state.authorities.next, &state.authorities.previous) {
            (Some(_), _) => RotationStep::Issue,
            (None, Some(_)) => RotationStep::Retire,
            (None, None) => RotationStep::Begin,
        };
        let (lasting, passing): (Vec<_>, Vec<_>) = state.obstacles.iter().partition(|obstacle| obstacle.can_be_forced);
        if !passing.is_empty() {
            return Next::Wait(list(passing.iter().map(|obstacle| obstacle.name.as_str()).collect()));
        }

        // Other datacenters and members that are not enrolled need the new CA, which exists only after the first step.
        let blocks = |obstacle: &&RotationObstacle| step != RotationStep::Begin || obstacle.kind == "failed";
        let blocking: Vec<_> = lasting.into_iter().filter(blocks).collect();
        if self.force || blocking.is_empty() { Next::Take(step) } else { Next::Stop(stopped(state, &blocking)) }
    }

    /// Describes the step that the members are carrying out, if the rotation has begun.
    pub(super) fn step_line(&self, state: &EnrollmentState) -> Option<String> {
        if self.has_retired(state) {
            return Some("Step 3 of 3: the members stop trusting the old CA.".to_owned());
        }
        if let Some(next) = &state.authorities.next {
            return Some(format!(
                "Step 1 of 3: the members trust the new CA {}.",
                short_fingerprint(&next.fingerprint)
            ));
        }
        let is_issuing = state.authorities.previous.is_some();
        is_issuing.then(|| "Step 2 of 3: the members get certificates from the new CA.".to_owned())
    }

    /// Returns a line for each join token and each absent machine that the rest of the rotation invalidates.
    pub(super) fn losses(&self, state: &EnrollmentState) -> Vec<String> {
        let Some(old) = &self.old else { return Vec::new() };
        let tokens = state
            .endangered_tokens
            .iter()
            .map(|token| format!("The {} join token {} becomes invalid when the rotation ends.", token.role, token.id));
        let absent = state.machines.iter().filter(|machine| machine.status != "alive" && machine.issuer == *old);
        let machines = absent.map(|Machine { node, status, .. }| {
            format!("The machine {node} ({status}) must enroll again unless it returns before the rotation ends.")
        });
        tokens.chain(machines).collect()
    }
}

/// Returns whether the next CA's key seems lost: all live servers trust that CA, so they have renewed, but none has
/// obtained its key.
pub(super) fn is_key_missing(state: &EnrollmentState) -> bool {
    let Some(next) = &state.authorities.next else { return false };
    let mut servers = live(state).filter(|machine| machine.role == "server");
    servers.all(|server| server.trusted.contains(&next.fingerprint) && !server.keys.contains(&next.fingerprint))
}

fn live(state: &EnrollmentState) -> impl Iterator<Item = &Machine> {
    state.machines.iter().filter(|machine| machine.status == "alive")
}

/// Returns the live machines that still trust a CA which the cluster has dropped.
fn trusting_retired(state: &EnrollmentState) -> impl Iterator<Item = &Machine> {
    let authorities = &state.authorities;
    let is_known = |fingerprint: &String| {
        let mut known = std::iter::once(&authorities.current).chain(&authorities.next).chain(&authorities.previous);
        known.any(|authority| authority.fingerprint == *fingerprint)
    };
    live(state).filter(move |machine| !machine.trusted.iter().all(is_known))
}

fn list(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    names.dedup();
    match names.split_at_checked(MAX_NAMES) {
        Some((first, others)) if !others.is_empty() => format!("{} and {} more", first.join(", "), others.len()),
        _ => names.join(", "),
    }
}

/// Returns the error for obstacles that waiting does not remove.
fn stopped(state: &EnrollmentState, obstacles: &[&RotationObstacle]) -> String {
    let authorities = &state.authorities;
    let new = authorities.next.as_ref().or_else(|| authorities.previous.as_ref().map(|_| &authorities.current));
    let outcome = if new.is_some() { "has stopped" } else { "has not begun" };

    let mut lines = vec![format!("Error rotating the CA: the rotation {outcome}, because it would lock agents out:")];
    lines.extend(obstacles.iter().map(|obstacle| format!("  {}", one_line(&obstacle.text))));
    if let Some(new) = new.filter(|_| obstacles.iter().any(|obstacle| obstacle.kind != "failed")) {
        let name = short_fingerprint(&new.fingerprint);
        lines.push(format!("The new CA is identity/ca-{name}.pem in each server's data directory, beside its key."));
    }
    lines.push("Then repeat the command. With -force, the rotation continues without these agents.".to_owned());
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a state with the CAs `current`, `next` and `previous`, each of which may be empty.
    fn state([current, next, previous]: [&str; 3], machines: &Value, obstacles: &[(&str, &str)]) -> EnrollmentState {
        let authority = |name: &str| (!name.is_empty()).then(|| json!({ "Fingerprint": name }));
        let obstacle = |(kind, name): &(&str, &str)| {
            let can_be_forced = !matches!(*kind, "behind" | "lacks-key");
            json!({ "Kind": kind, "Name": name, "CanBeForced": can_be_forced, "Text": name })
        };
        let state = json!({
            "Current": authority(current), "Next": authority(next), "Previous": authority(previous),
            "Machines": machines, "Obstacles": obstacles.iter().map(obstacle).collect::<Vec<_>>(),
        });
        serde_json::from_value(state).unwrap()
    }

    fn first_action(state: &EnrollmentState, force: bool) -> Next {
        Progress::new(state, force).next(state)
    }

    #[test]
    fn repeated_command_continues_each_phase() {
        let trusting = |trusted: &[&str]| json!([{ "Node": "n1", "Status": "alive", "Trusted": trusted }]);
        for (authorities, machines, expected) in [
            (["a", "", ""], trusting(&["a"]), Next::Take(RotationStep::Begin)),
            (["a", "b", ""], trusting(&["a", "b"]), Next::Take(RotationStep::Issue)),
            (["b", "", "a"], trusting(&["b", "a"]), Next::Take(RotationStep::Retire)),
            (["b", "", ""], trusting(&["b", "a"]), Next::Wait("n1".to_owned())),
        ] {
            assert_eq!(first_action(&state(authorities, &machines, &[]), false), expected);
        }
    }

    #[test]
    fn run_ends_with_its_own_rotation() {
        let progress = Progress::new(&state(["a", "", ""], &json!([]), &[]), false);
        assert_eq!(progress.next(&state(["b", "", ""], &json!([]), &[])), Next::Done);
        assert_eq!(progress.next(&state(["b", "c", ""], &json!([]), &[])), Next::Done);
    }

    #[test]
    fn force_never_skips_a_live_member() {
        let obstacles = [("behind", "n2"), ("failed", "n3"), ("behind", "n1"), ("lacks-key", "n2")];
        let state = state(["a", "b", ""], &json!([]), &obstacles);
        assert_eq!(first_action(&state, true), Next::Wait("n1, n2".to_owned()));
    }

    #[test]
    fn failed_member_stops_the_first_step_and_a_datacenter_the_second() {
        let failed = state(["a", "", ""], &json!([]), &[("failed", "n1")]);
        assert!(matches!(first_action(&failed, false), Next::Stop(why) if why.contains("has not begun")));
        assert_eq!(first_action(&failed, true), Next::Take(RotationStep::Begin));

        let remote = |authorities| state(authorities, &json!([]), &[("datacenter", "dc2")]);
        assert_eq!(first_action(&remote(["a", "", ""]), false), Next::Take(RotationStep::Begin));
        assert!(matches!(first_action(&remote(["a", "b", ""]), false), Next::Stop(why) if why.contains("ca-b.pem")));
    }

    #[test]
    fn key_is_missing_only_if_no_live_server_can_hold_it() {
        let is_missing = |status: &str, trusted: &[&str], keys: &[&str]| {
            let without_key = json!({ "Role": "server", "Status": "alive", "Trusted": ["a", "b"], "Keys": ["a"] });
            let other = json!({ "Role": "server", "Status": status, "Trusted": trusted, "Keys": keys });
            is_key_missing(&state(["a", "b", ""], &json!([without_key, other]), &[]))
        };
        assert!(is_missing("failed", &["a", "b"], &["a", "b"]));
        assert!(!is_missing("alive", &["a", "b"], &["a", "b"]));
        assert!(!is_missing("alive", &["a"], &["a"]), "the server has not reported yet");
    }
}
