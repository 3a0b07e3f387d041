//! The fields that a filter can name, and their types. Some fields exist only in later Consul releases and are always
//! empty in Lictor. Those fields are listed because clients use them.

use std::fmt;

use super::parser::Operator;

/// The name and type of a field.
pub(super) type Field = (&'static str, Kind);

/// The type of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Text,
    Number,
    Flag,
    /// A list of strings.
    List,
    /// A map of strings.
    Map,
    /// A map of lists of strings.
    Lists,
    /// A map of records.
    Records(&'static [Field]),
    /// A list of records. A condition on the list is true if at least one record meets it.
    All(&'static [Field]),
    Record(&'static [Field]),
}

use Kind::{All, Flag, List, Lists, Map, Number, Record, Records, Text};

pub(super) const NODE: &[Field] =
    &[("ID", Text), ("Node", Text), ("Address", Text), ("Datacenter", Text), ("TaggedAddresses", Map), ("Meta", Map)];

const ADDRESS: &[Field] = &[("Address", Text), ("Port", Number)];

const WEIGHTS: &[Field] = &[("Passing", Number), ("Warning", Number)];

const CONNECT: &[Field] = &[("Native", Flag)];

const PROXY: &[Field] = &[
    ("DestinationServiceName", Text),
    ("DestinationServiceID", Text),
    ("LocalServiceAddress", Text),
    ("LocalServicePort", Number),
    ("Mode", Text),
    ("MeshGateway", Record(&[("Mode", Text)])),
    ("TransparentProxy", Record(&[("OutboundListenerPort", Number)])),
    ("Upstreams", List),
];

pub(super) const SERVICE: &[Field] = &[
    ("Kind", Text),
    ("ID", Text),
    ("Service", Text),
    ("Tags", List),
    ("Address", Text),
    ("TaggedAddresses", Records(ADDRESS)),
    ("Meta", Map),
    ("Port", Number),
    ("Weights", Record(WEIGHTS)),
    ("EnableTagOverride", Flag),
    ("Proxy", Record(PROXY)),
    ("Connect", Record(CONNECT)),
];

/// The fields of a service instance and its node, as the catalog lists them.
pub(super) const INSTANCE: &[Field] = &[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", Map),
    ("NodeMeta", Map),
    ("ServiceKind", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", List),
    ("ServiceAddress", Text),
    ("ServiceTaggedAddresses", Records(ADDRESS)),
    ("ServiceWeights", Record(WEIGHTS)),
    ("ServiceMeta", Map),
    ("ServicePort", Number),
    ("ServiceEnableTagOverride", Flag),
    ("ServiceProxy", Record(PROXY)),
    ("ServiceConnect", Record(CONNECT)),
];

/// The fields of an [`INSTANCE`] that the list of services shows, or that are the same for all instances.
pub(super) const SHOWN_WITH_NAMES: [&str; 6] =
    ["ServiceName", "ServiceTags", "Datacenter", "ServiceKind", "ServiceProxy", "ServiceConnect"];

pub(super) const CHECK: &[Field] = &[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", List),
    ("Type", Text),
];

pub(super) const MEMBER: &[Field] =
    &[("Name", Text), ("Addr", Text), ("Port", Number), ("Tags", Map), ("Status", Number)];

/// The fields of a health entry, which consists of a node, a service instance and their checks.
pub(super) const HEALTH: &[Field] = &[("Node", Record(NODE)), ("Service", Record(SERVICE)), ("Checks", All(CHECK))];

impl Kind {
    pub(super) const fn allows(self, operator: Operator) -> bool {
        match self {
            Text => !matches!(operator, Operator::Empty),
            Number | Flag => matches!(operator, Operator::Equal),
            List | Map | Lists | Records(_) => matches!(operator, Operator::Contains | Operator::Empty),
            All(_) => matches!(operator, Operator::Empty),
            Record(_) => false,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Text => "a string",
            Number => "a number",
            Flag => "a boolean",
            List | All(_) => "a list",
            Map | Lists | Records(_) => "a map",
            Record(_) => "an object",
        })
    }
}

/// Returns the type of the field at `path`, or `None` for an unknown field. If `path` contains a map key, also returns
/// the position of that key.
pub(super) fn find(fields: &'static [Field], path: &[String]) -> Option<(Kind, Option<usize>)> {
    let (mut kind, mut key_at) = (Record(fields), None);
    for (at, part) in path.iter().enumerate() {
        kind = match kind {
            Record(fields) | All(fields) => fields.iter().find(|(name, _)| name == part)?.1,
            Map => {
                key_at = Some(at);
                Text
            }
            Lists => List,
            Records(fields) => {
                key_at = Some(at);
                Record(fields)
            }
            Text | Number | Flag | List => return None,
        };
    }
    Some((kind, key_at))
}
