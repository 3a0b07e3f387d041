//! Reads plans from JSON. docs/reference/plans.md describes the format.
//!
//! A *complete* plan sets `complete`, or has every required field in its serde form. It is read unchanged, so that a
//! saved plan always reproduces the same trace. Any other plan is *hand-written*: its fields override the defaults, and
//! a fault that can never fire is an error.
//!
//! | file | subject |
//! |---|---|
//! | `node.rs` | JSON values with their path in the file, and error messages about them |
//! | `overlay.rs` | merging fields with their defaults |
//! | `faults.rs` | the short form of faults |
//! | `zones.rs` | the zones, and the latency between them |
//! | `saved.rs` | complete plans in the spelling of hand-written ones |
//! | `legacy.rs` | the names of releases before 0.5.0 |
//! | `template.rs` | one file with different seeds |

pub(crate) mod faults;
mod legacy;
pub(crate) mod node;
pub(crate) mod overlay;
mod saved;
pub(crate) mod template;
#[cfg(test)]
mod tests;
mod zones;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use lictor_core::text_file;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::plans::scenario::{self, Outline};
use crate::traffic::guest::GuestFault;
use crate::traffic::workload;
use crate::world::fault::ScheduledFault;
use crate::world::kernel::plan::{
    ACCESS_KEY, ClientPlan, DatacenterPlan, EXACT_FAULTS, HostPlan, LimitsPlan, MAX_HOSTS, MAX_OUTAGE, NetworkPlan,
    Plan, PoolPlan, ScenarioName, SnapshotPlan, WITH_ACCESS_CONTROL, WanPlan,
};
use crate::world::kernel::zones::{ZONE_RTT, ZONES, Zones};
use node::{Document, Node, duration, suggest};
use overlay::Overlay;

/// The maximum size of a plan file, in bytes.
const MAX_BYTES: u64 = 16 << 20;

/// How long the fault phase continues after the last fault has ended, if the plan sets no duration.
const MARGIN_MS: u64 = 2_000;

/// The fields that a complete plan must have. A plan that lacks one of them is treated as hand-written.
const REQUIRED: [&str; 10] =
    ["seed", "scenario", "raft_multiplier", "hosts", "network", "clients", "keys", "trouble_ms", "calm_ms", "troubles"];

/// The optional fields of a complete plan, other than the workloads.
const OPTIONAL: [&str; 10] =
    ["snapshots", "pool", "limits", "rare_choices", "datacenter", "wan", MAX_OUTAGE, EXACT_FAULTS, ZONES, ZONE_RTT];

/// The field that marks a plan as complete.
const COMPLETE: &str = "complete";

/// The fields that the serde form of a plan lacks.
const SHORT: [&str; 8] =
    ["servers", "client_agents", "datacenters", "duration", "recovery", "faults", "comment", COMPLETE];

/// The JSON form of a complete [`Plan`].
#[derive(Deserialize)]
#[serde(remote = "Plan")]
struct Complete {
    seed: u64,
    scenario: ScenarioName,
    raft_multiplier: u32,
    hosts: Vec<HostPlan>,
    network: NetworkPlan,
    /// [`add_zones`] reads this field.
    #[serde(skip)]
    zones: Zones,
    clients: Vec<ClientPlan>,
    keys: usize,
    #[serde(rename = "trouble_ms")]
    fault_ms: u64,
    #[serde(rename = "calm_ms")]
    liveness_ms: u64,
    #[serde(default)]
    snapshots: Option<SnapshotPlan>,
    #[serde(default)]
    pool: Option<PoolPlan>,
    #[serde(default)]
    limits: Option<LimitsPlan>,
    #[serde(default)]
    rare_choices: bool,
    #[serde(rename = "troubles")]
    faults: Vec<ScheduledFault>,
    #[serde(default)]
    exact_faults: bool,
    #[serde(default, deserialize_with = "deserialize_max_outage")]
    max_outage: Option<Duration>,
    #[serde(default)]
    datacenter: Option<DatacenterPlan>,
    #[serde(default)]
    wan: Option<Box<WanPlan>>,
    #[serde(flatten)]
    workloads: BTreeMap<String, Value>,
}

fn deserialize_max_outage<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
    const DAY_NANOS: i64 = 86_400_000_000_000;

    let Some(value) = Option::<Value>::deserialize(deserializer)? else { return Ok(None) };
    match value.as_str().and_then(lictor_core::duration::parse_nanos) {
        Some(nanos @ 1..=DAY_NANOS) => Ok(Some(Duration::from_nanos(nanos.unsigned_abs()))),
        _ => Err(D::Error::custom(format!(
            "{MAX_OUTAGE}: expected a duration above zero and up to 24h, such as \"5s\", but found {value}"
        ))),
    }
}

/// Reads a complete or a hand-written plan.
impl<'de> Deserialize<'de> for Plan {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Document(mut value) = Document::deserialize(deserializer)?;
        legacy::normalize(&mut value);
        read(&Node::root(&value)).map_err(D::Error::custom)
    }
}

/// Reads a complete or a hand-written plan, and [checks](Plan::check) it. A byte-order mark is ignored.
///
/// ```
/// use lictor_sim::Plan;
///
/// let plan: Plan = r#"{ "servers": 5, "faults": [{ "at": "2s", "crash": "leader", "for": "5s" }] }"#.parse()?;
/// assert_eq!((plan.servers(), plan.faults[0].at_ms), (5, 2_000));
/// # Ok::<(), String>(())
/// ```
impl FromStr for Plan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut value = parse_document(text)?;
        legacy::normalize(&mut value);
        let root = Node::root(&value);
        let plan = read(&root)?;
        check_keys(&root, true)?;
        plan.check()?;
        Ok(plan)
    }
}

impl Plan {
    /// Reads a plan from a UTF-8 or UTF-16 file, and parses it like [`str::parse`].
    ///
    /// # Errors
    /// Fails if the file cannot be read or the plan is invalid. The error names the file and the location of the
    /// problem.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, String> {
        let path = path.as_ref();
        read_file(path)?.parse().map_err(|why| format!("{} is not a valid plan: {why}", path.display()))
    }

    /// Returns a warning for each fault that will be skipped because it starts after the fault phase, and for each
    /// protocol version that is raised to the floor.
    ///
    /// In a hand-written plan, such a fault is an error. In a complete plan, it is only a warning, so that saved
    /// plans keep running.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (datacenter, plan) in datacenters(self).into_iter().enumerate() {
            let prefix = datacenter.checked_sub(1).map_or_default(|other| format!("wan.others[{other}]."));
            for (number, fault) in plan.faults.iter().enumerate().filter(|(_, fault)| fault.at_ms > plan.fault_ms) {
                warnings.push(format!("{prefix}faults[{number}]: {}", too_late(fault.at_ms, plan, "duration")));
            }
            warnings.extend(legacy::raised_protocols(plan).map(|note| format!("{prefix}{note}")));
        }
        warnings
    }
}

/// Parses the JSON of a plan, and ignores a byte-order mark.
fn parse_document(text: &str) -> Result<Value, String> {
    let text = lictor_core::text_file::str_without_bom(text);
    if text.trim().is_empty() {
        return Err("the plan is empty: write a JSON object, such as `{}` to use the defaults".to_owned());
    }
    let Document(value) = serde_json::from_str(text).map_err(|why| format!("invalid JSON: {why}"))?;
    Ok(value)
}

/// Reads the JSON of a plan file, without interpreting its fields.
///
/// # Errors
/// Fails if the file cannot be read or is not JSON. The error names the file.
pub fn read_document(path: &Path) -> Result<Value, String> {
    parse_document(&read_file(path)?).map_err(|why| format!("{} is not a valid plan: {why}", path.display()))
}

fn read_file(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let text = match File::open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes)) {
        Ok(size) if size as u64 > MAX_BYTES => {
            Err(format!("the file is larger than {} MiB, the limit for a plan", MAX_BYTES >> 20))
        }
        Ok(_) => text_file::decode(&bytes),
        Err(why) => Err(why.to_string()),
    };
    text.map_err(|why| format!("cannot read {}: {why}", path.display()))
}

/// Returns the plans of all datacenters.
fn datacenters(plan: &Plan) -> Vec<&Plan> {
    [plan].into_iter().chain(plan.wan.iter().flat_map(|wan| &wan.others)).collect()
}

fn datacenter_mut(plan: &mut Plan, number: usize) -> &mut Plan {
    match number.checked_sub(1) {
        None => plan,
        Some(other) => &mut plan.wan.as_mut().expect("the plan should have this datacenter").others[other],
    }
}

fn workload_keys() -> impl Iterator<Item = &'static str> {
    workload::kinds().map(|kind| kind.key).chain([ACCESS_KEY])
}

fn read(root: &Node<'_>) -> Result<Plan, String> {
    match root.get(COMPLETE) {
        Some(node) if !node.value.is_boolean() => Err(node.expected("true or false")),
        Some(node) if node.value.as_bool() == Some(true) => saved::read(root),
        _ => read_fields(root),
    }
}

/// Reads a plan that is hand-written, or complete in its serde form.
fn read_fields(root: &Node<'_>) -> Result<Plan, String> {
    let fields = root.object()?;
    if fields.get("copies").is_some_and(Value::is_number) {
        return Err("this plan sets `copies`, so it is for testing your own program: pass the plan to \
             `lictor-sim test --plan`"
            .to_owned());
    }
    if let Some(bound) = root.get(MAX_OUTAGE).filter(|bound| !bound.value.is_null()) {
        bound.nanos()?;
    }
    if let Some(node) = root.get(EXACT_FAULTS).filter(|node| !node.value.is_boolean()) {
        return Err(node.expected("true or false"));
    }
    let is_complete = REQUIRED.iter().all(|key| fields.contains_key(*key));
    // A complete plan may fail to parse here because it contains short forms. The code below expands them, or reports
    // the error with its path.
    if is_complete
        && !SHORT.iter().any(|key| fields.contains_key(*key))
        && let Ok(mut plan) = Complete::deserialize(root.value)
    {
        add_zones(root, &mut plan)?;
        return Ok(plan);
    }
    check_keys(root, is_complete)?;
    let outline = read_outline(root, is_complete)?;
    let document = Overlay::new(&outline).plan(root, is_complete)?;
    let mut plan = Complete::deserialize(&document).map_err(|why| node::with_suggestion(&why.to_string()))?;
    add_zones(root, &mut plan)?;
    check(&plan)?;
    add_faults(root, &mut plan, is_complete)?;
    Ok(plan)
}

/// Reads the zones, whose fields serde has taken for the settings of workloads.
fn add_zones(root: &Node<'_>, plan: &mut Plan) -> Result<(), String> {
    plan.workloads.remove(ZONES);
    plan.workloads.remove(ZONE_RTT);
    plan.zones = zones::read(root, plan.hosts.len())?;
    Ok(())
}

/// Rejects unknown top-level keys. In a complete plan, an unknown key is tolerated if its value is `null`. This keeps
/// plans from earlier releases valid.
fn check_keys(root: &Node<'_>, is_complete: bool) -> Result<(), String> {
    let fields = || SHORT.into_iter().chain(REQUIRED).chain(OPTIONAL).filter(|key| !legacy::KEYS.contains(key));
    let known: Vec<&str> = fields().chain(workload_keys()).collect();
    let is_known = |key: &str| known.contains(&key) || legacy::KEYS.contains(&key);
    match root.object()?.iter().find(|(key, value)| !(is_complete && value.is_null() || is_known(key))) {
        Some((key, _)) if matches!(key.as_str(), "acl" | "acls") => Err(format!(
            "unknown key `{key}`: to enable ACLs, add `+acl` to the scenario, as in \"scenario\": \"kv+acl\""
        )),
        Some((key, _)) => {
            let (fields, workloads) = known.split_at(fields().count());
            let all =
                || format!("expected one of {}, or one of the workloads {}", fields.join(", "), workloads.join(", "));
            Err(format!("unknown key `{}`: {}", node::short(key), node::nearest(key, &known).unwrap_or_else(all)))
        }
        None => Ok(()),
    }
}

/// Checks the plans of all datacenters.
fn check(plan: &Plan) -> Result<(), String> {
    for (number, plan) in datacenters(plan).into_iter().enumerate() {
        let prefix = number.checked_sub(1).map_or_default(|other| format!("wan.others[{other}]: "));
        plan.check().map_err(|why| prefix + &node::with_suggestion(&why))?;
    }
    Ok(())
}

/// Reads the plan's basic fields, such as the scenario, the seed and the number of servers. The defaults of all other
/// fields depend on these values.
fn read_outline(root: &Node<'_>, is_complete: bool) -> Result<Outline, String> {
    let count = |key: &str, low: usize, high: usize| {
        root.get(key).map(|node| node.integer(low as i128, high as i128).map(|count| count as usize)).transpose()
    };
    let others = root.value["wan"]["others"].as_array().map(|others| others.len() + 1);
    let datacenters = count("datacenters", 1, MAX_HOSTS)?;
    let mut outline = Outline::of(match root.get("scenario") {
        Some(node) => read_scenario(&node)?,
        None if datacenters.or(others).is_some_and(|count| count > 1) => "wan".parse()?,
        None => scenario::DEFAULT.parse()?,
    });
    if let Some(node) = root.get("seed") {
        outline.seed = node.integer(0, u64::MAX.into())? as u64;
    }
    if let Some(multiplier) = count("raft_multiplier", 1, 10)? {
        outline.raft_multiplier = multiplier as u32;
    }
    let (servers, client_agents) = (count("servers", 1, 7)?, count("client_agents", 0, MAX_HOSTS - 7)?);
    outline.servers = servers.unwrap_or(outline.servers);
    outline.client_agents = client_agents.unwrap_or(outline.client_agents);
    if let Some(hosts) = root.value["hosts"].as_array() {
        let clients = hosts.iter().filter(|host| host["client"] == true).count();
        (outline.servers, outline.client_agents) = (hosts.len() - clients, clients);
        if !(1..=7).contains(&outline.servers) || hosts.len() > MAX_HOSTS {
            return Err(format!("hosts: the list must have 1 to 7 servers and at most {MAX_HOSTS} hosts in total"));
        }
        if servers.is_some_and(|count| count != outline.servers) || client_agents.is_some_and(|count| count != clients)
        {
            return Err(format!(
                "hosts: the list contradicts `servers` or `client_agents`. List exactly as many hosts as those \
                 keys specify. To configure only some hosts, use an object instead of a list, such as {}",
                json!({ "hosts": { "n1": { "drift": "1%" } } })
            ));
        }
    }
    if root.value["clients"].is_number() {
        outline.clients = count("clients", 0, 1_000)?.unwrap_or_default();
    }
    let listed = if is_complete { others.or(Some(1)) } else { others };
    if let Some((count, listed)) = datacenters.zip(listed).filter(|(count, listed)| count != listed) {
        return Err(format!(
            "datacenters: the value is {count}, but must be {listed}, one more than the number of entries in \
             `wan.others`"
        ));
    }
    if is_complete {
        // A complete plan specifies its workloads and datacenters, so it needs no defaults for them.
        outline.datacenters = 1;
        return Ok(outline);
    }
    outline.datacenters = datacenters.or(others).unwrap_or(outline.datacenters);
    let supported = outline.supported_datacenters();
    if !supported.contains(&outline.datacenters) {
        let supported: Vec<String> = supported.iter().map(ToString::to_string).collect();
        return Err(format!(
            "datacenters: the scenario `{}` requires a datacenter count of {}, not {}. For 2 to 4 datacenters, you can \
             use the scenario `wan` and add workloads to it, as in \"lockers\": {{}}",
            outline.scenario,
            supported.join(" or "),
            outline.datacenters
        ));
    }
    outline.workloads = workload_keys().filter(|key| !root.value[*key].is_null()).collect();
    Ok(outline)
}

fn read_scenario(node: &Node<'_>) -> Result<ScenarioName, String> {
    let text = node.string("the name of a scenario, such as \"locks\"")?;
    let name = text.strip_suffix(WITH_ACCESS_CONTROL).unwrap_or(text);
    let known: Vec<&str> = scenario::all().map(|scenario| scenario.name).collect();
    if !known.contains(&name) {
        let hint = match name.split_once('+') {
            Some((base, _)) if known.contains(&base) => format!("the only suffix is `+acl`, as in `{base}+acl`"),
            _ => suggest(name, &known),
        };
        return Err(node.error(format!("unknown scenario `{}`: {hint}", node::short(name))));
    }
    text.parse().map_err(|why: String| node.error(why))
}

/// Adds the faults to the plans of their datacenters. If the plan sets no duration, extends the fault phase to cover
/// all faults. The faults of a hand-written plan are exact.
fn add_faults(root: &Node<'_>, plan: &mut Plan, is_complete: bool) -> Result<(), String> {
    let mut entries = Vec::new();
    for list in ["troubles", "faults"].into_iter().filter_map(|key| root.get(key)) {
        for node in list.items("a list of faults")? {
            let mut entry = faults::read(&node, plan, faults::Origin::HandWritten)?;
            let is_required = !faults::is_optional(&node)? && !is_complete;
            if let faults::Entry::Fault { fault, .. } = &mut entry {
                fault.required_as = is_required.then(|| node.path.clone());
            }
            entries.push((node.path, entry));
        }
    }
    // The JSON path, datacenter, start time and end time of each fault.
    let mut times: Vec<(String, usize, u64, u64)> = Vec::new();
    // Skip the guest and WAN faults of a complete plan, because generated faults of these kinds can start too late.
    if !is_complete {
        for (number, fault) in GuestFault::of(plan)?.iter().enumerate() {
            times.push((format!("guests.faults[{number}]"), 0, fault.at_ms, fault.at_ms + fault.ms));
        }
        for (number, cut) in plan.wan.iter().flat_map(|wan| &wan.cuts).enumerate() {
            let path = format!("wan.cuts[{number}]");
            crate::world::fault::effect::of_wan_cut(cut, datacenters(plan).len())
                .map_err(|why| format!("{path}: {why}"))?;
            times.push((path, 0, cut.at_ms, cut.at_ms + cut.ms));
        }
    }
    for (path, entry) in entries {
        match entry {
            faults::Entry::Fault { datacenter, fault } => {
                times.push((path, datacenter, fault.at_ms, faults::end_ms(&fault)));
                datacenter_mut(plan, datacenter).faults.push(fault);
            }
            faults::Entry::Cuts(cuts) => {
                times.extend(cuts.first().map(|cut| (path, 0, cut.at_ms, cut.at_ms + cut.ms)));
                plan.wan.as_mut().expect("a plan with several datacenters should have a WAN").cuts.extend(cuts);
            }
        }
    }
    let given = ["duration", "trouble_ms"].into_iter().find(|key| root.get(key).is_some());
    let needed = times.iter().map(|(.., end)| end + MARGIN_MS).max().filter(|_| given.is_none()).unwrap_or(0);
    for number in 0..datacenters(plan).len() {
        let plan = datacenter_mut(plan, number);
        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan.fault_ms = plan.fault_ms.max(needed);
        if !is_complete && !times.is_empty() && root.get(EXACT_FAULTS).is_none() {
            plan.exact_faults = true;
        }
    }
    let plans = datacenters(plan);
    match times.iter().find(|(_, datacenter, at_ms, _)| *at_ms >= plans[*datacenter].fault_ms) {
        Some((path, datacenter, at_ms, _)) => {
            Err(format!("{path}: {}", too_late(*at_ms, plans[*datacenter], given.unwrap_or("duration"))))
        }
        None => Ok(()),
    }
}

/// Returns the error message for a fault that is scheduled after the end of the fault phase. `key` names the plan field
/// that sets the phase's length.
fn too_late(at_ms: u64, plan: &Plan, key: &str) -> String {
    format!(
        "the fault can never fire: it starts at {}, but all faults end at {}. Start it earlier, or increase `{key}`",
        duration(at_ms),
        duration(plan.fault_ms)
    )
}

/// Returns the fields of a JSON object. Panics if `value` is not an object, so pass only values that the simulator
/// built itself.
fn fields_of(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        other => unreachable!("{other} should be an object"),
    }
}
