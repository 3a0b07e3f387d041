//! Reads and writes plans. `lictor-sim` parses the fields and faults that both programs have.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use lictor_core::duration;
use lictor_sim::shared::{self, Node, is_optional, read_document};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use super::fault::read_duration;
use super::{Driver, Fault, MAX_CLIENT_AGENTS, Plan, Scenario, Workload};
use crate::user_config::Overrides;

/// The fields that `lictor-sim` reads for this program.
const SHARED_FIELDS: [&str; 11] = [
    "seed",
    "servers",
    "client_agents",
    "zones",
    "zone_rtt",
    "raft_multiplier",
    "clients",
    "keys",
    "duration",
    "recovery",
    "max_outage",
];

/// The fields that this program reads itself.
const OWN_FIELDS: [&str; 6] = ["comment", "scenario", "workloads", "driver", "settings", "faults"];

/// The maximum number of key clients. More would use up the connections of an agent with few open files.
pub(super) const MAX_CLIENTS: usize = 8;

/// How long the fault phase continues after the last fault, if the plan sets no duration.
const MARGIN: Duration = Duration::from_secs(2);

pub(super) const DEFAULT_RECOVERY: Duration = Duration::from_secs(2);

/// The fields that every saved plan has. A plan with all of them is *complete*, and any other is hand-written.
const SAVED_FIELDS: [&str; 9] = [
    "/seed",
    "/servers",
    "/client_agents",
    "/clients",
    "/keys",
    "/duration",
    "/recovery",
    "/workloads",
    "/driver/stall_ppm",
];

/// A plan as its file describes it.
pub(crate) struct PlanFile {
    pub(crate) plan: Plan,
    /// The faults that must strike. A complete plan has none.
    pub(crate) required: Vec<RequiredFault>,
}

/// A fault of a hand-written plan that is not optional.
#[derive(Clone, Debug)]
pub(crate) struct RequiredFault {
    /// The fault's index in [`Plan::faults`].
    pub(crate) number: usize,
    /// The fault's place in the file and its name, as in `faults[1] (stop)`.
    pub(crate) label: String,
}

impl PlanFile {
    /// Reads a plan file. The error names the file, and the place in it.
    pub(crate) fn load(path: &Path) -> Result<Self, String> {
        Self::from_json(&read_document(path)?).map_err(|why| format!("{} is not a valid plan: {why}", path.display()))
    }

    fn from_json(document: &Value) -> Result<Self, String> {
        let root = Node::root(document);
        let outline = read_outline(&root)?;
        let scenario = match root.get("scenario") {
            Some(node) => node.string("the name of a scenario")?.parse().map_err(|why: String| node.error(why))?,
            None => "kv".parse::<Scenario>()?,
        };
        let mut driver = root.get("driver").map(|node| read_driver(&node)).transpose()?.unwrap_or_default();
        driver.acl |= scenario.has_acl;
        let workloads = match root.get("workloads") {
            Some(node) => BTreeSet::<Workload>::deserialize(node.value).map_err(|why| node.error(why))?,
            None => scenario.workloads().iter().copied().collect(),
        };
        let time =
            |key| root.get(key).filter(|node| !node.value.is_null()).map(|node| read_duration(&node)).transpose();

        let mut plan = Plan {
            seed: outline.seed,
            servers: outline.servers(),
            client_agents: outline.hosts.len() - outline.servers(),
            zones: outline.zones.clone(),
            raft_multiplier: root.get("raft_multiplier").map(|_| outline.raft_multiplier),
            clients: outline.clients.len(),
            keys: outline.keys,
            duration: Duration::from_millis(outline.fault_ms),
            recovery: time("recovery")?.unwrap_or(DEFAULT_RECOVERY),
            max_outage: time("max_outage")?,
            workloads,
            driver,
            settings: root.get("settings").map(|node| read_settings(&node)).transpose()?.unwrap_or_default(),
            faults: Vec::new(),
        };
        let has_duration = root.get("duration").is_some();
        let is_complete = SAVED_FIELDS.iter().all(|field| document.pointer(field).is_some());
        let mut faults = Vec::new();
        for entry in root.get("faults").map(|list| list.items("a list of faults")).transpose()?.unwrap_or_default() {
            let fault = Fault::read(&entry, &outline)?;
            if !has_duration {
                plan.duration = plan.duration.max(fault.at + fault.length + MARGIN);
            } else if fault.at >= plan.duration {
                let at = duration::format(fault.at);
                let end = duration::format(plan.duration);
                return Err(entry.error(format!(
                    "the fault can never fire: it starts at {at}, but all faults end at {end}. Start it earlier, or \
                     increase `duration`"
                )));
            }
            let is_required = !is_optional(&entry)? && !is_complete;
            let label = is_required.then(|| format!("faults[{}] ({})", faults.len(), fault.kind.key()));
            faults.push((fault, label));
        }

        faults.sort_by_key(|(fault, _)| fault.at);
        let mut required = Vec::new();
        for (number, (fault, label)) in faults.into_iter().enumerate() {
            plan.faults.push(fault);
            required.extend(label.map(|label| RequiredFault { number, label }));
        }
        Ok(Self { plan, required })
    }
}

impl Plan {
    pub(crate) fn from_json(document: &Value) -> Result<Self, String> {
        PlanFile::from_json(document).map(|file| file.plan)
    }

    /// Returns the plan's fields besides the faults, in their order in a file.
    fn fields(&self) -> Vec<(&'static str, Value)> {
        let mut fields = vec![
            ("seed", json!(self.seed)),
            ("servers", json!(self.servers)),
            ("client_agents", json!(self.client_agents)),
            ("raft_multiplier", json!(self.raft_multiplier)),
            ("clients", json!(self.clients)),
            ("keys", json!(self.keys)),
            ("duration", json!(duration::format(self.duration))),
            ("recovery", json!(duration::format(self.recovery))),
            ("max_outage", json!(self.max_outage.map(duration::format))),
            ("workloads", json!(self.workloads)),
            ("driver", json!(self.driver)),
            ("settings", json!((!self.settings.is_empty()).then_some(&self.settings))),
        ];
        fields.splice(3..3, self.zones.fields());
        fields.retain(|(_, value)| !value.is_null());
        fields
    }

    /// Returns the text of a plan file, with one line per field and per fault.
    pub(crate) fn to_text(&self) -> String {
        let fields: String = self.fields().iter().map(|(key, value)| format!("  \"{key}\": {value},\n")).collect();
        let faults: Vec<String> = self.faults.iter().map(|fault| format!("\n    {fault}")).collect();
        format!("{{\n{fields}  \"faults\": [{}\n  ]\n}}\n", faults.join(","))
    }

    pub(crate) fn to_json(&self) -> Value {
        serde_json::from_str(&self.to_text()).expect("a plan's text should be JSON")
    }
}

/// Refuses the fields that this program lacks, and lets `lictor-sim` read the shared ones.
fn read_outline(root: &Node<'_>) -> Result<lictor_sim::Plan, String> {
    let mut shared = Map::new();
    for (key, node) in root.fields()? {
        if SHARED_FIELDS.contains(&key) {
            shared.insert(key.to_owned(), node.value.clone());
        } else if !OWN_FIELDS.contains(&key) {
            let unknown = root.unknown_key(key, &[&SHARED_FIELDS[..], &OWN_FIELDS].concat());
            return Err(format!("{unknown} (lictor-madsim has only some of the fields of lictor-sim)"));
        }
    }
    for (key, most) in [("clients", MAX_CLIENTS), ("client_agents", MAX_CLIENT_AGENTS)] {
        root.get(key).map(|node| node.integer(0, most as i128)).transpose()?;
    }
    Value::Object(shared).to_string().parse()
}

fn read_settings(node: &Node<'_>) -> Result<Overrides, String> {
    let mut settings = Overrides::default();
    for (name, field) in node.fields()? {
        settings.insert(name, field.value.clone()).map_err(|why| node.error(why))?;
    }
    Ok(settings)
}

fn read_driver(node: &Node<'_>) -> Result<Driver, String> {
    const RANGES: [(&str, i64, i64); 7] = [
        ("open_files", 384, 1 << 20),
        ("memory_mib", 128, 1 << 20),
        ("latency_us", 1, 10_000),
        ("window_kib", 16, 4_096),
        ("sync_us", 1, 50_000),
        ("stall_ppm", 0, 200_000),
        ("give_up_ppm", 0, 200_000),
    ];
    let settings = shared::read_settings(&json!(Driver::default()), node, &RANGES)?;
    Driver::deserialize(settings).map_err(|why| node.error(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(plan: &Value) -> String {
        Plan::from_json(plan).unwrap_err()
    }

    #[test]
    fn drawn_plan_reads_back_unchanged() {
        for seed in 0..200 {
            let plan = Plan::draw(seed, Scenario::MIXED, None);
            assert_eq!(Plan::from_json(&plan.to_json()).as_ref(), Ok(&plan), "{}", plan.to_text());
        }
    }

    #[test]
    fn missing_fields_and_faults_are_refused_by_name() {
        for (plan, expected) in [
            (json!({ "datacenters": 2 }), "unknown key `datacenters`"),
            (json!({ "scenario": "wan" }), "no scenario \"wan\""),
            (json!({ "faults": [{ "drift": "leader" }] }), "faults[0]: lictor-madsim lacks the fault `drift`"),
            (json!({ "faults": [{ "wipe": "n1" }] }), "lacks the fault `wipe`"),
            (json!({ "faults": [{ "at": "1s", "clock": "n1" }] }), "lacks the fault `clock`: it has crash, "),
            (json!({ "faults": [{ "at": "1s" }] }), "names no fault: add one of crash, "),
            (json!({ "faults": [{ "weather": { "duplicate": "5%" } }] }), "lacks the field `duplicate` of `weather`"),
            (json!({ "faults": [{ "crash": "n1" }, { "stop": "n4" }] }), "faults[1].stop: there is no host `n4`"),
            (json!({ "faults": [{ "reload": "n1", "for": "1s" }] }), "unknown key `for`"),
            (json!({ "duration": "5s", "faults": [{ "at": "5s", "stop": "n1" }] }), "can never fire"),
            (json!({ "driver": { "open_files": 10 } }), "driver.open_files: expected an integer from 384"),
            (json!({ "driver": { "htps": true } }), "driver: unknown key `htps`: did you mean `https`?"),
            (json!({ "driver": { "latency": "1s" } }), "driver.latency: expected a value from 1us to 10ms"),
            (json!({ "driver": { "latency": 5 } }), "driver.latency: expected a duration with a unit"),
            (json!({ "driver": { "memory": "1500KiB" } }), "driver.memory: expected a whole number of MiB"),
            (json!({ "driver": { "sync": "1ms", "sync_us": 5 } }), "another name for `sync_us`"),
            (json!({ "faults": [{ "stop": { "zone": "a" } }] }), "faults[0].stop: the plan has no zones"),
            (json!({ "faults": [{ "stop": "n1", "optional": 1 }] }), "faults[0].optional: expected true or false"),
            (json!({ "settings": { "log_file": "/var/log/a" } }), "`log_file` cannot be simulated"),
            (json!({ "settings": { "backup": { "directory": "/a" } } }), "`backup` cannot be simulated"),
            (json!({ "settings": { "a..b": 1 } }), "`a..b` is not the name of a setting"),
            (json!({ "workloads": ["exec"] }), "unknown variant `exec`"),
            (json!({ "clients": [{ "host": "n1" }] }), "clients: expected an integer"),
        ] {
            assert!(refusal(&plan).contains(expected), "{}", refusal(&plan));
        }
    }

    #[test]
    fn driver_accepts_units() {
        let driver = |fields: Value| Plan::from_json(&json!({ "driver": fields })).unwrap().driver;
        let expected = Driver {
            latency_us: 5_000,
            sync_us: 250,
            stall_ppm: 20_000,
            memory_mib: 2_048,
            window_kib: 1_024,
            ..Driver::default()
        };
        let short = json!({ "latency": "5ms", "sync": "250us", "stall": "2%", "memory": "2GiB", "window": "1MiB" });
        let full = json!({ "latency_us": "5ms", "sync_us": 250, "stall_ppm": "2%", "memory_mib": "2GiB", "window_kib": 1_024 });
        assert_eq!(driver(short), expected);
        assert_eq!(driver(full), expected);
    }

    #[test]
    fn zones_and_their_faults_read_back_unchanged() {
        let plan = Plan::from_json(&json!({
            "zones": { "eu-1": ["n1"], "eu-2": ["n2"], "us": ["n3"] },
            "zone_rtt": { "eu-1-eu-2": "2ms", "us-eu-1": "80ms", "eu-2-us": "90ms" },
            "faults": [
                { "power_cut": { "zone": "us" } },
                { "isolate": { "zone": "leader" } },
                { "partition": { "deaf": { "zone": "eu-1" } } },
                { "stop": { "zone": "follower" } },
                { "crash": "following_server" },
            ],
        }))
        .unwrap();
        assert_eq!(plan.zones.delay(2, 0), Duration::from_millis(40));
        assert_eq!(Plan::from_json(&plan.to_json()), Ok(plan));
    }

    #[test]
    fn only_a_hand_written_plan_requires_its_faults() {
        let faults = json!([{ "at": "5s", "stop": "n1" }, { "crash": "n2", "optional": true }]);
        let file = PlanFile::from_json(&json!({ "faults": faults })).unwrap();
        let required: Vec<_> = file.required.iter().map(|fault| (fault.number, fault.label.as_str())).collect();
        assert_eq!(required, [(1, "faults[0] (stop)")]);
        assert!(PlanFile::from_json(&file.plan.to_json()).unwrap().required.is_empty());
    }

    #[test]
    fn default_duration_covers_the_faults_as_in_the_other_simulator() {
        let document = json!({ "faults": [{ "at": "20s", "isolate": "leader", "for": "3s" }] });
        let other: lictor_sim::Plan = document.to_string().parse().unwrap();
        assert_eq!(Plan::from_json(&document).unwrap().duration, Duration::from_millis(other.fault_ms));
    }
}
