//! Reads the plan of a test from JSON. docs/reference/plans.md describes the format.

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::{Map, Value};

use super::plan::{Action, Fault, MAX_COPIES, MAX_DELAY, MAX_DURATION, MAX_SERVERS, Plan, Target, name_of};
use crate::programs::exchange::Kind;
use crate::programs::text::{printable, read_file};

/// The maximum number of plans in a folder.
const MAX_PLANS: usize = 1_000;

/// The maximum length of a plan excerpt in an error message, in characters.
const SHOWN: usize = 40;

const PLAN_KEYS: [&str; 7] = ["seed", "servers", "copies", "client_agents", "duration", "faults", "comment"];
const FAULT_KEYS: [&str; 6] = ["at", "on", "after", "by", "for", "comment"];

/// The cluster size from the command-line options. A field is `None` if its option was not given.
#[derive(Clone, Copy, Debug)]
pub(in crate::programs) struct Size {
    pub(in crate::programs) servers: Option<u32>,
    pub(in crate::programs) copies: Option<usize>,
}

impl Size {
    pub(super) const DEFAULT_SERVERS: u32 = 3;
    pub(super) const DEFAULT_COPIES: usize = 2;
}

impl Plan {
    /// Reads a plan file, or all `.json` files in a folder. The options in `size` take precedence over the files.
    pub(in crate::programs) fn load(path: &Path, size: Size) -> Result<Vec<Self>, String> {
        let mut files = vec![path.to_owned()];
        if path.is_dir() {
            let entries = std::fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
            files = entries.map_err(|why| format!("cannot read {}: {why}", path.display()))?;
            let is_hidden =
                |file: &Path| file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
            files.retain(|file| file.extension().is_some_and(|it| it.eq_ignore_ascii_case("json")) && !is_hidden(file));
            files.sort();
        }
        if !(1..=MAX_PLANS).contains(&files.len()) {
            return Err(format!("{} has {} .json files: expected 1 to {MAX_PLANS} plans", path.display(), files.len()));
        }
        let load = |file: &Path| match Self::parse(&read_file(file, "a plan")?, size) {
            Ok(plan) => Ok(Self { file: Some(file.to_owned()), ..plan }),
            Err(why) => Err(format!("{} is not a valid fault plan: {why}", file.display())),
        };
        files.iter().map(|file| load(file)).collect()
    }

    pub(super) fn parse(text: &str, size: Size) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the file is empty: write a JSON object, such as `{}` for no faults".to_owned());
        }
        let value: Value = serde_json::from_str(text).map_err(|why| format!("invalid JSON: {why}"))?;
        let fields = value.as_object().ok_or("expected a JSON object")?;
        if fields.contains_key("scenario") {
            return Err("this plan has a `scenario`, so it is for testing Lictor itself: pass it to \
                        `lictor-sim run --plan`"
                .to_owned());
        }
        if let Some(key) = fields.keys().find(|key| !PLAN_KEYS.contains(&key.as_str())) {
            return Err(format!("unknown key `{}`: expected one of {}", printable(key, SHOWN), PLAN_KEYS.join(", ")));
        }
        let servers = integer(fields, "servers", 1, MAX_SERVERS.into())?.map(|servers| servers as u32);
        let agents = integer(fields, "client_agents", 0, MAX_COPIES as u64)?.filter(|agents| *agents > 0);
        let copies = integer(fields, "copies", 1, MAX_COPIES as u64)?.or(agents).map(|copies| copies as usize);
        let mut plan = Self {
            seed: integer(fields, "seed", 0, u64::MAX)?.unwrap_or_default(),
            servers: size.servers.or(servers).unwrap_or(Size::DEFAULT_SERVERS),
            copies: size.copies.or(copies).unwrap_or(Size::DEFAULT_COPIES),
            duration: duration(fields, "duration")?.unwrap_or_default(),
            faults: Vec::new(),
            fault_limit: None,
            file: None,
        };
        let faults =
            fields.get("faults").map(|faults| faults.as_array().ok_or("faults: expected a list")).transpose()?;
        for (number, fault) in faults.into_iter().flatten().enumerate() {
            let fault = plan.fault(fault).map_err(|why| format!("faults[{number}]: {why}"))?;
            plan.faults.push(fault);
        }
        Ok(plan)
    }

    fn fault(&self, value: &Value) -> Result<Fault, String> {
        let fields = value.as_object().ok_or(r#"expected a fault such as { "pause": "holder" }"#)?;
        let mut actions = Vec::new();
        for (key, target) in fields.iter().filter(|(key, _)| !FAULT_KEYS.contains(&key.as_str())) {
            let action = named::<Action>(key, "fault")
                .map_err(|why| format!("{why}. A fault can also have these fields: {}", FAULT_KEYS.join(", ")))?;
            actions.push((action, target));
        }
        let [(action, target)] = actions[..] else {
            return Err(format!("a fault must have exactly one of these keys: {}", names::<Action>()));
        };
        let on = fields.get("on").map(|on| named::<Kind>(on.as_str().unwrap_or_default(), "trigger")).transpose()?;
        let fault = Fault {
            action,
            target: self.target(action, target).map_err(|why| format!("{}: {why}", name_of(&action)))?,
            on: on.or((action == Action::DropReply).then_some(Kind::Write)),
            at: duration(fields, "at")?,
            after: duration(fields, "after")?.unwrap_or_default(),
            length: duration(fields, "for")?,
            delay: duration(fields, "by")?,
        };
        self.check(&fault).map(|()| fault)
    }

    /// Rejects a fault that can never fire or has no effect.
    fn check(&self, fault: &Fault) -> Result<(), String> {
        let has_length = !matches!(fault.action, Action::Invalidate | Action::DropReply | Action::IndexBackwards);
        let latest = self.faults.iter().filter_map(|earlier| earlier.at).max();
        let why = match *fault {
            Fault { length: Some(_), .. } if !has_length => "this fault has no duration: remove `for`",
            Fault { length: Some(Duration::ZERO), action, .. } if action != Action::Kill => {
                "`for` must be longer than 0s"
            }
            Fault { delay: Some(_), action, .. } if action != Action::Latency => {
                "only `latency` has a delay: remove `by`"
            }
            Fault { delay: Some(delay), .. } if !(Duration::from_millis(1)..=MAX_DELAY).contains(&delay) => {
                "`by` must be from 1ms to 1m"
            }
            Fault { at: Some(at), .. } if latest.is_some_and(|latest| at < latest) => {
                "this fault's `at` is earlier than the `at` of a previous fault: list the faults in chronological \
                 order"
            }
            Fault { target: Target::Waiter, on: Some(Kind::Acquire), .. } => {
                "this fault can never fire, because a copy that acquires a lock is no longer a `waiter`: use `any`"
            }
            Fault { target: Target::Follower, .. } if self.servers == 1 => {
                "this fault can never fire, because there is only one server"
            }
            Fault { action: Action::DropReply, target: Target::All, .. } => {
                "only one reply can be dropped: use the target `any`"
            }
            _ => return Ok(()),
        };
        Err(why.to_owned())
    }

    fn target(&self, action: Action, value: &Value) -> Result<Target, String> {
        let (hosts, copies) = (u64::from(self.servers) + self.copies as u64, self.copies);
        let (mut targets, mut expected): (Vec<Target>, _) = match action.is_for_host() {
            true => (
                [Target::Leader, Target::Follower].into_iter().chain((1..=hosts).map(Target::Host)).collect(),
                format!(r#""leader", "follower", or "n1" to "n{hosts}""#),
            ),
            false => (
                [Target::Holder, Target::Waiter, Target::Any, Target::All]
                    .into_iter()
                    .chain((0..copies).map(Target::Copy))
                    .collect(),
                format!(r#""holder", "waiter", "any", "all", or "copy 1" to "copy {copies}""#),
            ),
        };
        // `serve` records the agent.
        if action == Action::Latency {
            targets.extend((1..=hosts).map(Target::Host));
            expected += &format!(r#", or the agents "n1" to "n{hosts}""#);
        }
        let found = targets.into_iter().find(|target| value.as_str() == Some(&target.to_string()));
        found.ok_or_else(|| format!("there is no target {}: expected {expected}", shown(value)))
    }
}

fn shown(value: &Value) -> String {
    printable(&value.to_string(), SHOWN)
}

fn names<T: ValueEnum>() -> String {
    T::value_variants().iter().map(name_of).collect::<Vec<_>>().join(", ")
}

/// Parses the name of an enum value. The error lists the valid names.
pub(in crate::programs) fn named<T: ValueEnum>(name: &str, noun: &str) -> Result<T, String> {
    T::from_str(&name.replace('_', "-"), false)
        .map_err(|_| format!("unknown {noun} `{}`: expected one of {}", printable(name, SHOWN), names::<T>()))
}

fn integer(fields: &Map<String, Value>, key: &str, low: u64, high: u64) -> Result<Option<u64>, String> {
    let read = |value: &Value| {
        let number = value.as_u64().filter(|number| (low..=high).contains(number));
        number.ok_or_else(|| format!("{key}: expected an integer from {low} to {high}, not {}", shown(value)))
    };
    fields.get(key).map(read).transpose()
}

fn duration(fields: &Map<String, Value>, key: &str) -> Result<Option<Duration>, String> {
    let read = |value: &Value| {
        let duration = value.as_str().and_then(|text| humantime::parse_duration(text).ok());
        duration.filter(|duration| *duration <= MAX_DURATION).ok_or_else(|| {
            format!(r#"{key}: expected a duration of at most 24h, such as "2s" or "150ms", not {}"#, shown(value))
        })
    };
    fields.get(key).map(read).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNSET: Size = Size { servers: None, copies: None };

    #[test]
    fn generated_plans_round_trip_through_json() {
        for seed in 0..30 {
            let drawn = Plan::draw(seed, UNSET, Action::value_variants(), Duration::from_secs(45));
            let plan = Plan { fault_limit: None, duration: Duration::from_millis(1_500), ..drawn };
            assert_eq!(Plan::parse(&plan.to_json("copies"), UNSET), Ok(plan));
        }
    }

    #[test]
    fn everything_has_a_default_and_options_take_precedence() {
        let plan = Plan::parse("{}", UNSET).unwrap();
        assert_eq!((plan.servers, plan.copies, plan.faults.len()), (3, 2, 0));
        let plan =
            Plan::parse(r#"{"servers": 5, "client_agents": 4}"#, Size { servers: Some(1), copies: None }).unwrap();
        assert_eq!((plan.servers, plan.copies), (1, 4));
    }

    #[test]
    fn invalid_faults_are_rejected_with_their_path() {
        for (fault, error) in [
            (r#"{"puase": "holder"}"#, "unknown fault `puase`"),
            (r#"{"pause": "holder", "kill": "any"}"#, "exactly one"),
            (r#"{"pause": "copy 3"}"#, r#""copy 1" to "copy 2""#),
            (r#"{"crash": "n6"}"#, r#""n1" to "n5""#),
            (r#"{"pause": "waiter", "on": "acquire"}"#, "can never fire"),
            (r#"{"pause": "any", "on": "lock"}"#, "unknown trigger `lock`"),
            (r#"{"pause": "any", "for": 5}"#, "for: expected a duration"),
            (r#"{"pause": "any", "for": "0s"}"#, "longer than 0s"),
            (r#"{"invalidate": "any", "for": "1s"}"#, "has no duration"),
            (r#"{"pause": "any", "by": "1s"}"#, "only `latency` has a delay"),
            (r#"{"latency": "all", "by": "0s"}"#, "from 1ms to 1m"),
            (r#"{"latency": "n4", "by": "2m"}"#, "from 1ms to 1m"),
        ] {
            let text = Plan::parse(&format!(r#"{{"faults": [{fault}]}}"#), UNSET).unwrap_err();
            assert!(text.starts_with("faults[0]: ") && text.contains(error), "{text}");
        }
    }
}
