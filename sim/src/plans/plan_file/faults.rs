//! Reads the faults of a hand-written plan, such as `{ "at": "2s", "crash": "leader", "for": "5s" }`.

use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use super::node::{Node, nearest, short, suggest, with_suggestion};
use super::overlay::{datacenter_number, host_name, resolve, scalar, spellings};
use super::{datacenters, fields_of};
use crate::world::fault::effect;
use crate::world::fault::network::Partition;
use crate::world::fault::spelling::{self, DURATIONS, ISOLATE, ISOLATION};
use crate::world::fault::{Kind, ScheduledFault, Target, kinds};
use crate::world::kernel::plan::{Cut, Plan, Zone};

/// The default start time of a fault, used if the `at` field is missing. The cluster has elected its first leader by
/// then.
const DEFAULT_AT_MS: u64 = 2_000;

/// The longest time that repeated blows add to the default duration of a plan.
const MAX_SERIES_MS: u64 = 600_000;

/// The keys that every fault may have.
const COMMON: [&str; 6] = ["at", "at_ms", "for", "in", "comment", "optional"];

const ROLES: [&str; 3] = ["leader", "follower", "following_server"];

/// The partition shapes that take no hosts.
const PLAIN_CUTS: [&str; 2] = ["ring", "clients"];

/// The partition shapes that take hosts.
const HOST_CUTS: [&str; 6] = ["halves", "one_way", "alone", "mute", "deaf", "bridge"];

/// An entry in a plan's list of faults.
pub(super) enum Entry {
    /// A fault within a datacenter.
    Fault { datacenter: usize, fault: ScheduledFault },
    /// The WAN outages that isolate a datacenter.
    Cuts(Vec<Cut>),
}

/// The kind of plan that lists a fault.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    HandWritten,
    /// A complete plan, which has a list for each datacenter.
    Saved {
        datacenter: usize,
    },
}

/// Reads a fault. Accepts both the short form and the serde form, `{ "at_ms": …, "fault": { … } }`.
pub(super) fn read(entry: &Node<'_>, plan: &Plan, origin: Origin) -> Result<Entry, String> {
    if !entry.value.is_object() {
        return Err(entry.expected(r#"a fault, such as {"at": "2s", "crash": "leader"}"#));
    }
    let plans = datacenters(plan);
    let mut fields = entry.fields()?;
    let wrapper = entry.get("fault").filter(|wrapper| wrapper.value.is_object());
    if let Some(wrapper) = &wrapper {
        fields.retain(|(key, _)| *key != "fault");
        fields.extend(wrapper.fields()?);
    }
    let (key, subject) = take_kind(entry, &mut fields)?;
    let kind = kinds().find(|kind| kind.key == key).unwrap_or(&Partition::KIND);
    let mut reader = Reader {
        kind,
        sizes: plans.iter().map(|plan| plan.hosts.len()).collect(),
        datacenter: match origin {
            Origin::Saved { datacenter } if datacenter > 0 => Some(datacenter),
            _ => None,
        },
        settings: settings_of(&build(kind, 0, &Map::new())?),
        given: Vec::new(),
    };
    if let Some(node) = entry.get("in") {
        reader.datacenter = Some(reader.datacenter_of(&node)?);
    }
    let at_ms = read_start(entry)?;
    let isolated = subject.value.as_str().filter(|text| key == ISOLATE && text.starts_with("dc"));
    if isolated.is_none() {
        reader.subject(&subject)?;
    }
    for (key, node) in fields.iter().filter(|(key, _)| *key == "for" || !COMMON.contains(key)) {
        reader.field(entry, key, node)?;
    }
    let never = |why: String| entry.error(format!("the fault can never fire: {why}"));
    let fault = build(kind, at_ms, &reader.settings).map_err(|why| entry.error(why))?;
    if isolated.is_some() {
        let (isolated, ms) = (reader.datacenter_of(&subject)?, end_ms(&fault) - at_ms);
        let others = (0..plans.len()).filter(|other| *other != isolated);
        let links = others.flat_map(|other| [(isolated, other), (other, isolated)]);
        let cuts: Vec<Cut> = links.map(|(from, to)| Cut { at_ms, ms, from, to }).collect();
        let first = cuts.first().ok_or_else(|| never("the plan has only one datacenter".to_owned()))?;
        effect::of_wan_cut(first, plans.len()).map_err(|why| entry.error(why))?;
        return Ok(Entry::Cuts(cuts));
    }
    let datacenter = reader.datacenter.unwrap_or(0);
    fault.check_zone(&plans[datacenter].zones).map_err(|why| entry.error(why))?;
    effect::check_needs(kind, plans[datacenter]).map_err(|why| entry.error(why))?;
    // The simulator can generate and save faults that have no effect.
    if wrapper.is_none() && origin == Origin::HandWritten {
        effect::check(kind, &reader.settings, plans[datacenter]).map_err(never)?;
    }
    Ok(Entry::Fault { datacenter, fault })
}

/// Reads one fault of a hand-written plan that has a single datacenter.
///
/// # Errors
/// Fails if the entry is invalid, or if the fault can never fire in `plan`.
pub fn read_fault(entry: &Node<'_>, plan: &Plan) -> Result<ScheduledFault, String> {
    match read(entry, plan, Origin::HandWritten)? {
        Entry::Fault { fault, .. } => Ok(fault),
        Entry::Cuts(_) => Err(entry.error("the plan must have a single datacenter")),
    }
}

/// Returns whether an entry allows its fault to be skipped.
///
/// # Errors
/// Fails if its field `optional` is not a boolean.
pub fn is_optional(entry: &Node<'_>) -> Result<bool, String> {
    entry.get("optional").map_or(Ok(false), |node| node.value.as_bool().ok_or_else(|| node.expected("true or false")))
}

/// Reads a host or a zone of `plan`, or a role.
///
/// # Errors
/// Fails if the value names none of them.
pub fn read_target(node: &Node<'_>, plan: &Plan) -> Result<Target, String> {
    let sizes = vec![plan.hosts.len()];
    let mut reader =
        Reader { kind: &Partition::KIND, sizes, datacenter: None, settings: Map::new(), given: Vec::new() };
    match Target::deserialize(reader.target(node, &ROLES)?).map_err(|why| node.error(why))? {
        Target::Zone(zone) => plan.zones.check_target(zone).map(|()| Target::Zone(zone)).map_err(|why| node.error(why)),
        Target::FollowingServer if plan.servers() == 1 => Err(node.error("a single server has no follower")),
        target => Ok(target),
    }
}

/// Returns the end time of a fault, in milliseconds.
pub(super) fn end_ms(fault: &ScheduledFault) -> u64 {
    let settings = settings_of(fault);
    let get = |key: &str| settings.get(key).and_then(Value::as_u64).unwrap_or(0);
    let blow = get("after_us").div_ceil(1_000) + get("ms").max(get("down_ms")) + get("wipe_ms");
    // A relapse strikes once more than its `times`.
    let blows = get("times").saturating_add(settings.contains_key("target").into()).max(1);
    fault.at_ms + blow.saturating_mul(blows).min(MAX_SERIES_MS.max(blow))
}

fn build(kind: &Kind, at_ms: u64, settings: &Map<String, Value>) -> Result<ScheduledFault, String> {
    ScheduledFault::deserialize(json!({ "at_ms": at_ms, "fault": { kind.key: settings } })).map_err(|why| {
        let why = why.to_string();
        with_suggestion(why.strip_prefix(&format!("{}: ", kind.key)).unwrap_or(&why))
    })
}

fn settings_of(fault: &ScheduledFault) -> Map<String, Value> {
    fields_of(fault.fault.to_json()).into_values().next().map_or_default(fields_of)
}

fn read_start(entry: &Node<'_>) -> Result<u64, String> {
    let node = match (entry.get("at"), entry.get("at_ms")) {
        (None, None) => return Ok(DEFAULT_AT_MS),
        (Some(node), Some(_)) => {
            return Err(node.error("`at` and `at_ms` set the same value: remove one of the two"));
        }
        (Some(node), None) => node.nanos().map(|_| node)?,
        (None, Some(node)) => node,
    };
    Ok(scalar(&json!(0), "at_ms", &node)?.as_u64().unwrap_or_default())
}

/// Removes and returns the field that names the kind of fault.
fn take_kind<'a>(entry: &Node<'_>, fields: &mut Vec<(&'a str, Node<'a>)>) -> Result<(&'a str, Node<'a>), String> {
    let kinds: Vec<&str> = [ISOLATE].into_iter().chain(kinds().map(|kind| kind.key)).collect();
    let places: Vec<usize> = (0..fields.len()).filter(|place| kinds.contains(&fields[*place].0)).collect();
    match places[..] {
        [place] => Ok(fields.remove(place)),
        [first, second, ..] => Err(entry.error(format!(
            "`{}` and `{}` are two faults: give each its own entry",
            fields[first].0, fields[second].0
        ))),
        // `serve` saves such a fault.
        [] if entry.get("latency").is_some() && entry.get("by").is_some() => Err(entry.error(
            "`latency` delays HTTP responses, which only `lictor-sim test --plan` does: to delay messages, use `slow_link`",
        )),
        [] => {
            let mut keys = fields.iter().map(|(key, _)| *key).filter(|key| !COMMON.contains(key));
            let hint = keys.find_map(|key| Some(format!("unknown fault `{}`: {}", short(key), nearest(key, &kinds)?)));
            let all =
                || format!(r#"the entry names no fault: add a key as in "crash": "n1", one of {}"#, kinds.join(", "));
            Err(entry.error(hint.unwrap_or_else(all)))
        }
    }
}

/// Collects the settings of one fault.
struct Reader {
    kind: &'static Kind,
    /// The number of hosts in each datacenter.
    sizes: Vec<usize>,
    /// The datacenter that the entry refers to, once it is known.
    datacenter: Option<usize>,
    /// All fields of the fault, as they are serialized in a fully specified plan.
    settings: Map<String, Value>,
    /// The names of the fields that the plan file sets explicitly for this fault.
    given: Vec<String>,
}

impl Reader {
    /// Reads the value that follows the fault's name. The value is the fault's target, an object of fields, or `true`
    /// to use the defaults.
    fn subject(&mut self, node: &Node<'_>) -> Result<(), String> {
        let key = spelling::subject(&self.settings);
        let is_subject = |inner: &String| match key {
            Some("target") => inner == "host",
            Some("cut") => !spellings(&self.settings).contains(&inner.as_str()),
            _ => false,
        };
        match (node.value, key) {
            (Value::Bool(true), _) => Ok(()),
            (Value::Object(fields), Some(key @ ("target" | "cut"))) if fields.contains_key("zone") => {
                self.set(key, node)
            }
            (Value::Object(fields), _) if fields.len() != 1 || !fields.keys().any(is_subject) => {
                node.fields()?.iter().try_for_each(|(key, field)| self.field(node, key, field))
            }
            (_, Some(key)) => self.set(key, node),
            (Value::String(text), None) if text == "all" => Ok(()),
            (_, None) => Err(node.expected("`true` (this fault does not target a single host)")),
        }
    }

    /// Reads one field of `object`. `written` is the key as it is spelled in the file.
    fn field(&mut self, object: &Node<'_>, written: &str, node: &Node<'_>) -> Result<(), String> {
        if written == "for" {
            let Some(key) = DURATIONS.into_iter().find(|key| self.settings.contains_key(*key)) else {
                return Err(node.error(format!("the fault `{}` has no duration: remove `for`", self.kind.key)));
            };
            if node.nanos()? == 0 {
                let hint = if key == "down_ms" { r#". For an immediate restart, write "down": "0s""# } else { "" };
                return Err(node.error(format!("the fault can never fire: its duration is zero{hint}")));
            }
            return self.set(key, node);
        }
        let Some(key) = resolve(&self.settings, written, node)? else {
            let mut known = spellings(&self.settings);
            known.retain(|key| !COMMON.contains(key));
            return Err(object.unknown_key(written, &[&COMMON[..], &known].concat()));
        };
        self.set(&key, node)
    }

    fn set(&mut self, key: &str, node: &Node<'_>) -> Result<(), String> {
        if self.given.iter().any(|given| given == key) {
            return Err(node.error(format!("the entry sets `{key}` twice: remove one of the two")));
        }
        let value = match key {
            "target" if node.value.is_null() && self.settings[key].is_null() => Value::Null,
            "target" => self.target(node, &ROLES)?,
            "cut" => self.cut(node)?,
            "datacenter" => json!(self.datacenter_of(node)?),
            "blow" if node.value.as_str() == Some(ISOLATE) => json!(ISOLATION),
            _ => scalar(&self.settings[key], key, node)?,
        };
        self.given.push(key.to_owned());
        self.settings.insert(key.to_owned(), value);
        build(self.kind, 0, &self.settings).map(drop).map_err(|why| node.error(why))
    }

    fn datacenter_of(&self, node: &Node<'_>) -> Result<usize, String> {
        if node.value.is_number() {
            return Ok(node.integer(0, self.sizes.len() as i128 - 1)? as usize);
        }
        let text = node.string("a datacenter, such as \"dc2\"")?;
        datacenter_number(text, self.sizes.len()).map_err(|why| node.error(why))
    }

    /// Records the datacenter of a targeted host. Fails if the fault already targets another datacenter.
    fn enter(&mut self, datacenter: Option<usize>, node: &Node<'_>) -> Result<(), String> {
        match datacenter {
            Some(number) if *self.datacenter.get_or_insert(number) != number => Err(node.error(
                r#"all hosts of a fault must be in the same datacenter. To isolate a datacenter, write "isolate": "dc2""#,
            )),
            _ => Ok(()),
        }
    }

    /// Reads a host name or a host number. The serde form identifies hosts by number. `words` lists any keywords that the
    /// field also accepts, for use in the error message.
    fn host(&mut self, node: &Node<'_>, words: &[&str]) -> Result<usize, String> {
        let home = self.datacenter.unwrap_or(0);
        if node.value.is_number() {
            return Ok(node.integer(0, self.sizes[home] as i128 - 1)? as usize);
        }
        let text = node.string("a host, such as \"n2\"")?;
        if ROLES.contains(&text) {
            return Err(node.expected("a host name such as \"n2\" (roles such as \"leader\" are not allowed here)"));
        }
        let name = host_name(text, &self.sizes, home, words).map_err(|why| node.error(why))?;
        self.enter(name.datacenter, node)?;
        Ok(name.host)
    }

    fn hosts(&mut self, node: &Node<'_>) -> Result<Vec<usize>, String> {
        let items = if node.value.is_string() { vec![node.clone()] } else { node.items("a list of hosts")? };
        if items.iter().any(|item| item.value.is_array()) {
            return Err(node.expected(r#"only the hosts on one side of the partition, such as ["n1", "n2"]"#));
        }
        let hosts = items.iter().map(|item| self.host(item, &[])).collect::<Result<Vec<_>, _>>()?;
        // A later name may have selected a smaller datacenter, so recheck the earlier hosts.
        let size = self.sizes[self.datacenter.unwrap_or(0)];
        if hosts.iter().any(|host| *host >= size) {
            Err(node.expected("hosts that are all in the same datacenter"))
        } else {
            Ok(hosts)
        }
    }

    /// Reads a host, a zone or a role.
    fn target(&mut self, node: &Node<'_>, words: &[&str]) -> Result<Value, String> {
        if let Some(zone) = node.get("zone") {
            zone.string(r#"a zone, such as "a", "leader" or "follower""#)?;
            if node.fields()?.len() > 1 {
                return Err(node.expected(r#"only the zone, as in {"zone": "a"}"#));
            }
            return Ok(json!({ "zone": Zone::deserialize(zone.value).map_err(|why| zone.error(why))? }));
        }
        if let Some(host) = node.get("host") {
            return Ok(json!({ "host": self.host(&host, &[])? }));
        }
        let text = node.string(r#"a host, such as "n2", "leader" or "follower""#)?;
        let (role, datacenter) = text.split_once('.').map_or((text, None), |(role, rest)| (role, Some(rest)));
        if !ROLES.contains(&role) {
            return Ok(json!({ "host": self.host(node, words)? }));
        }
        let datacenter = datacenter.map(|name| datacenter_number(name, self.sizes.len())).transpose();
        self.enter(datacenter.map_err(|why| node.error(why))?, node)?;
        Ok(json!(role))
    }

    /// Reads the shape of a partition.
    fn cut(&mut self, node: &Node<'_>) -> Result<Value, String> {
        match node.value {
            Value::String(text) if PLAIN_CUTS.contains(&text.as_str()) => Ok(json!(text)),
            Value::Array(items) if items.len() == 1 && ROLES.iter().any(|role| items[0] == *role) => {
                Ok(json!({ "alone": items[0] }))
            }
            Value::Array(_) => Ok(json!({ "halves": self.hosts(node)? })),
            Value::Object(fields) if fields.len() == 1 && !fields.contains_key("zone") => {
                let (shape, inner) = node.fields()?.remove(0);
                let value = match shape {
                    "halves" | "one_way" => json!(self.hosts(&inner)?),
                    "alone" | "mute" | "deaf" => self.target(&inner, &ROLES)?,
                    "bridge" => json!(self.host(&inner, &[])?),
                    _ => {
                        let hint = suggest(shape, &HOST_CUTS);
                        return Err(node.error(format!("unknown shape `{}`: {hint}", short(shape))));
                    }
                };
                Ok(json!({ shape: value }))
            }
            _ => Ok(json!({ "alone": self.target(node, &[&ROLES[..], &PLAIN_CUTS].concat())? })),
        }
    }
}
