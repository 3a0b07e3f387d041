//! Tests that generated plans send every kind of input that the production driver sends.

use std::collections::BTreeSet;
use std::fs;
use std::mem::{Discriminant, discriminant};
use std::path::Path;
use std::sync::{Arc, Mutex};

use lictor_core::io::Input;
use lictor_sim::{CheckOutcome, Checker, Phase, Plan, Simulation, World};
use lictor_tests::require_full_size;

/// Where to look for the less common inputs: the kind, a scenario, and a text in the JSON of the promising plans.
const SOURCES: [(&str, &str, &str); 24] = [
    ("Backlog", "mixed", "\"crowd\""),
    ("Drain", "mixed", "\"graceful_restart\""),
    ("Discovered", "mixed", "\"discovers\":true"),
    ("Inspection", "mixed", "\"machines\""),
    ("Quota", "mixed", "\"memory_mib\""),
    ("ReconnectTimeout", "mixed", "\"reconnect_timeout_ms\":5000"),
    ("ServerName", "mixed", "\"server_names\""),
    ("Backups", "backups", ""),
    ("Handshake", "handshakes", ""),
    ("CheckSettings", "checks", "\"default_timeout_ms\""),
    ("CheckDone", "checks", ""),
    ("Child", "exec", ""),
    ("Credentials", "enrollment", ""),
    ("Fetched", "login", ""),
    ("FileRead", "acl-admin", ""),
    ("Wan", "wan", ""),
    ("DiskSpace", "operations", "\"copy_on_write\":true"),
    ("ReadDone", "kv", "\"offload_rows\":1"),
    ("InvalidFrame", "kv", "\"damage_ppm\":500"),
    ("Disconnected", "kv", "\"crash\""),
    ("Unreachable", "kv", "\"partition\""),
    ("Hangup", "kv", "\"pause\""),
    ("Files", "kv", "\"deleted_files\""),
    ("TimeOfDay", "kv", ""),
];

/// The maximum number of plans that run for one kind.
const ATTEMPTS: usize = 30;

/// A checker that records the kinds of input. It ends the run at the wanted kind, or when the faults end.
#[derive(Debug)]
struct Recorder {
    wanted: &'static str,
    seen: Arc<Mutex<BTreeSet<String>>>,
    /// The variants of this run, so that each is formatted only once.
    variants: Vec<Discriminant<Input>>,
}

impl Checker for Recorder {
    fn handle_inputs(&mut self, world: &mut World, _: usize, inputs: &[Input]) -> CheckOutcome {
        let mut seen = self.seen.lock().expect("the lock is not poisoned");
        for input in inputs {
            let variant = discriminant(input);
            if !self.variants.contains(&variant) {
                self.variants.push(variant);
                seen.insert(first_word(&format!("{input:?}")));
            }
        }
        if seen.contains(self.wanted) || world.phase() != Phase::Faults { Err("done".to_owned()) } else { Ok(()) }
    }
}

fn first_word(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Returns the variants of `Input` that the Rust files at `path` mention.
fn kinds_in(path: &Path) -> BTreeSet<String> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flat_map(|entry| kinds_in(&entry.expect("the folder is readable").path())).collect();
    }
    let source = fs::read_to_string(path).unwrap_or_default();
    let paths = source.split(|c: char| !c.is_ascii_alphanumeric() && c != ':');
    let variants = paths.filter_map(|path| {
        let mut parts = path.split("::").skip_while(|part| *part != "Input");
        parts.nth(1).filter(|name| name.starts_with(char::is_uppercase))
    });
    variants.map(str::to_owned).collect()
}

/// Returns the plans whose first datacenter mentions `text`. If `text` is part of a fault, early faults come first.
fn promising_plans(scenario: &str, text: &str) -> Vec<Plan> {
    let mentions = |plan: &Plan| serde_json::json!(Plan { wan: None, ..plan.clone() }).to_string().contains(text);
    let mut plans: Vec<_> = (0..5_000).map(|seed| Plan::draw(seed, scenario)).filter(mentions).take(ATTEMPTS).collect();
    plans.sort_by_cached_key(|plan| {
        plan.faults.iter().find(|it| it.fault.to_json().to_string().contains(text)).map(|it| it.at_ms)
    });
    plans
}

#[test]
fn seeds_send_every_kind_of_input_that_the_runtime_sends() {
    if !require_full_size("searches the seeds of many scenarios for rare inputs") {
        return;
    }
    let expected = kinds_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../runtime/src"));
    let seen = Arc::new(Mutex::new(BTreeSet::<String>::new()));
    for (wanted, scenario, text) in SOURCES {
        assert!(expected.contains(wanted), "the runtime's source no longer mentions the input {wanted}");
        let is_missing = || !seen.lock().unwrap().contains(wanted);
        let plans = if is_missing() { promising_plans(scenario, text) } else { Vec::new() };
        for plan in plans.into_iter().take_while(|_| is_missing()) {
            let recorder = Recorder { wanted, seen: Arc::clone(&seen), variants: Vec::new() };
            drop(Simulation::new(plan).checker(recorder).run());
        }
    }

    let missing: Vec<_> = expected.difference(&seen.lock().unwrap()).cloned().collect();
    assert!(missing.is_empty(), "no seed sends the inputs {missing:?}: simulate them, and add them to `SOURCES`");
}
