//! Filters the records of a response by an expression (`?filter=`), by several tags, or by node name.
//!
//! ```text
//! ServiceMeta.owner == "ops" and ("v1" in ServiceTags or not ServicePort == 80)
//! ```
//!
//! `parser.rs` defines the grammar, `fields.rs` lists the fields and their types, and `value.rs` reads the fields of a record.

mod fields;
mod parser;
mod selector;
mod value;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::OnceLock;

pub use lictor_base::api::parse_boolean;
use regex::bytes::Regex;
use serde::{Deserialize, Serialize};

use super::{Error, Read, Request, Response, acl, agent, catalog, health};
use crate::case::same_name;
use crate::rules::pattern;
use fields::{CHECK, Field, HEALTH, INSTANCE, MEMBER, NODE, SERVICE, SHOWN_WITH_NAMES};
use parser::{Condition, Operator};
pub(crate) use selector::Selector;
use value::Value;

/// The maximum number of conditions in an expression.
const MAX_CONDITIONS: usize = 64;
/// The maximum number of `matches` conditions in an expression. Each compiled regular expression may use 1 MiB.
const MAX_PATTERNS: usize = 8;

/// The conditions that a record must meet, in the form that the client sent. The default value selects every record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Criteria {
    /// A filter expression, or an empty string. It is ignored if the request does not [support
    /// expressions](supports_expressions).
    pub expression: String,
    /// The tags that a service instance must have. All of the tags are required. Tags are compared case-insensitively.
    pub tags: Vec<String>,
    /// Restricts a list of coordinates to the node with this name. The name is compared case-insensitively.
    pub node: Option<String>,
    /// Whether the result is always empty. This is set if the client asked for a feature that Lictor does not support.
    pub selects_nothing: bool,
    /// Restricts a list of tokens to those that have a service identity with this name.
    #[serde(default)]
    pub service_identity: Option<String>,
}

/// The type of the records in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Records {
    Nodes,
    Instances,
    Services,
    Health,
    Checks,
    /// Instances, of which the response lists only the names and tags.
    NamedInstances,
    Members,
}

impl Records {
    /// Returns the type of the records in the response to `request`, or `None` if the request does not support expressions.
    const fn of(request: &Request) -> Option<Self> {
        Some(match request {
            Request::Catalog(catalog::Request::Nodes { .. }) => Self::Nodes,
            Request::Catalog(catalog::Request::Service { .. }) => Self::Instances,
            Request::Catalog(catalog::Request::Services { .. }) => Self::NamedInstances,
            Request::Catalog(catalog::Request::Node { .. }) | Request::Agent(agent::Request::Services) => {
                Self::Services
            }
            Request::Health(health::Request::Service { .. }) => Self::Health,
            Request::Health(_) | Request::Agent(agent::Request::Checks) => Self::Checks,
            Request::Agent(agent::Request::Members { .. }) => Self::Members,
            _ => return None,
        })
    }

    const fn fields(self) -> &'static [Field] {
        match self {
            Self::Nodes => NODE,
            Self::Instances | Self::NamedInstances => INSTANCE,
            Self::Services => SERVICE,
            Self::Health => HEALTH,
            Self::Checks => CHECK,
            Self::Members => MEMBER,
        }
    }
}

/// Returns whether the response to a request can be filtered by an expression.
#[must_use]
pub const fn supports_expressions(request: &Request) -> bool {
    Records::of(request).is_some()
}

/// The filter of one request: its criteria and the compiled expression.
///
/// The expression is compiled on first use, because compiling regular expressions is expensive. If the caller may not
/// read any records, the expression is never compiled.
#[derive(Serialize, Deserialize)]
pub(crate) struct Filter {
    pub(crate) criteria: Criteria,
    records: Option<Records>,
    #[serde(skip)]
    compiled: OnceLock<Result<Expression, String>>,
}

impl PartialEq for Filter {
    fn eq(&self, other: &Self) -> bool {
        (&self.criteria, self.records) == (&other.criteria, other.records)
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.criteria.fmt(f)
    }
}

#[derive(Debug)]
enum Expression {
    /// True if any subexpression is true.
    Any(Vec<Expression>),
    /// True if all subexpressions are true.
    All(Vec<Expression>),
    Not(Box<Expression>),
    Test(Test),
}

/// A type-checked condition on one field.
#[derive(Debug)]
struct Test {
    path: Vec<String>,
    /// The index of the `path` segment that is a map key, if there is one. If a record's map lacks that key, a plain
    /// condition is false and a negated condition is true.
    key_at: Option<usize>,
    operator: Operator,
    negated: bool,
    operand: Operand,
}

/// The operand of a condition, converted to the type of the field.
#[derive(Debug)]
enum Operand {
    None,
    Text(String),
    Number(i64),
    Flag(bool),
    Pattern(Regex),
}

impl Filter {
    pub(crate) const fn new(criteria: Criteria, request: &Request) -> Self {
        Self { criteria, records: Records::of(request), compiled: OnceLock::new() }
    }

    /// Returns whether the filter selects service names by their instances. The store must then supply all instances,
    /// which [`apply`](Self::apply) reduces to names.
    pub(crate) fn needs_instances(&self) -> bool {
        self.records == Some(Records::NamedInstances) && !self.criteria.expression.is_empty()
    }

    /// Returns whether the filter [needs instances](Self::needs_instances), but reads only fields that reveal no more
    /// than the unfiltered list of services. Does not compile the expression.
    pub(crate) fn reads_only_names_and_tags(&self) -> bool {
        if !self.needs_instances() {
            return false;
        }
        let parsed =
            parser::parse(&self.criteria.expression, &mut |Condition { selector, operator, negated, .. }| {
                let is_shown = selector.first().is_some_and(|name| SHOWN_WITH_NAMES.contains(&name.as_str()));
                let test = Test { path: Vec::new(), key_at: None, operator, negated, operand: Operand::None };
                is_shown.then_some(test).ok_or_else(String::new)
            });
        parsed.is_ok()
    }

    /// Validates the expression by compiling it. The result is cached.
    ///
    /// # Errors
    /// Fails if the expression is malformed, or does not match the fields and types of the records.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        self.expression().map(drop)
    }

    /// Returns the estimated memory of the compiled expression, without compiling its regular expressions.
    pub(crate) fn compiled_size(&self) -> usize {
        let mut size = 0;
        // A malformed expression is rejected when it is compiled.
        let _ = parser::parse(&self.criteria.expression, &mut |Condition { selector, operator, negated, value }| {
            let operand = if operator == Operator::Matches { pattern::memory_size(&value) } else { value.len() };
            size += super::footprint(&selector) + operand;
            Ok(Test { path: Vec::new(), key_at: None, operator, negated, operand: Operand::None })
        });
        size
    }

    fn expression(&self) -> Result<&Expression, Error> {
        let compiled = self.compiled.get_or_init(|| match self.records {
            Some(records) if !self.criteria.expression.is_empty() => parse(records.fields(), &self.criteria.expression),
            _ => Ok(Expression::All(Vec::new())),
        });
        compiled.as_ref().map_err(|why| Error::Invalid(format!("Invalid filter: {why}")))
    }

    /// Filters `response`, keeping only the records that meet the criteria. `datacenter` supplies the value of each
    /// record's `Datacenter` field.
    ///
    /// # Errors
    /// Fails in the same cases as [`validate`](Self::validate). An empty response always succeeds, even with an invalid
    /// filter.
    pub(crate) fn apply(&self, response: &mut Response, datacenter: &str) -> Result<(), Error> {
        self.retain(response, datacenter)?;
        if let Response::Instances(read) = response
            && self.needs_instances()
        {
            *response = Response::ServiceNames(Read { meta: read.meta, value: names_and_tags(&read.value) });
        }
        Ok(())
    }

    fn retain(&self, response: &mut Response, datacenter: &str) -> Result<(), Error> {
        if response.rows() == Some(0) {
            return Ok(());
        }
        let Criteria { tags, node, selects_nothing, .. } = &self.criteria;
        let expression = self.expression()?;
        let selects = |record: Value<'_>| !selects_nothing && expression.holds(record);
        let tags: Vec<String> = tags.iter().map(|tag| tag.to_lowercase()).collect();
        let has_tags = |service: &catalog::Service| {
            tags.iter().all(|wanted| service.tags.iter().flatten().any(|tag| tag.to_lowercase() == *wanted))
        };
        let selects_health = |it: &health::Instance| has_tags(&it.service) && selects(Value::Health(it, datacenter));
        match response {
            Response::Nodes(read) => read.value.retain(|node| selects(Value::Node(node, datacenter))),
            Response::Instances(read) => {
                read.value.retain(|it| has_tags(&it.service) && selects(Value::Instance(it, datacenter)));
            }
            Response::NodeServices(read) => {
                read.value.iter_mut().for_each(|node| node.services.retain(|service| selects(Value::Service(service))));
            }
            Response::Checks(read) => read.value.retain(|check| selects(Value::Check(check, None))),
            Response::HealthOf(read) => read.value.retain(selects_health),
            Response::Executed(read) => read.value.instances.retain(selects_health),
            Response::NodeCoordinates(read) => {
                read.value.retain(|it| !selects_nothing && node.as_ref().is_none_or(|node| same_name(&it.node, node)));
            }
            Response::Members(members) => members.retain(|member| {
                // The API shows every member in the default segment.
                let mut tags = member.tags.clone();
                tags.entry("segment".to_owned()).or_default();
                selects(Value::Member { member, address: &member.address.to_string(), tags: &tags })
            }),
            Response::AclRecords(Read { value: acl::Records::Tokens(tokens), .. }) => {
                if let Some(name) = &self.criteria.service_identity {
                    let is_named = |identity: &acl::ServiceIdentity| identity.name == *name;
                    tokens.retain(|token| token.details.iter().any(|it| it.grants.services.iter().any(is_named)));
                }
            }
            Response::LocalServices(services) => services.retain(|service| selects(Value::Service(service))),
            Response::LocalChecks(checks) => checks.retain(|check| selects(Value::Check(check, None))),
            _ => {}
        }
        Ok(())
    }
}

/// Returns the name of each instance's service, with the sorted tags of the instances that have this name.
fn names_and_tags(instances: &[catalog::Instance]) -> BTreeMap<String, Vec<String>> {
    let mut names: BTreeMap<&String, BTreeSet<&String>> = BTreeMap::new();
    for catalog::Instance { service, .. } in instances {
        names.entry(&service.name).or_default().extend(service.tags.iter().flatten());
    }
    names.into_iter().map(|(name, tags)| (name.clone(), tags.into_iter().cloned().collect())).collect()
}

/// Parses an expression and type-checks it against `fields`.
fn parse(fields: &'static [Field], expression: &str) -> Result<Expression, String> {
    let (mut conditions, mut patterns) = (0, 0);
    parser::parse(expression, &mut |condition| {
        conditions += 1;
        patterns += usize::from(condition.operator == Operator::Matches);
        if conditions > MAX_CONDITIONS || patterns > MAX_PATTERNS {
            return Err(format!(
                "the expression has more than {MAX_CONDITIONS} conditions, or more than {MAX_PATTERNS} `matches` \
                 conditions: use fewer conditions"
            ));
        }
        test(fields, condition)
    })
}

/// Type-checks a condition against the field that it names, and converts its operand to the field's type.
fn test(fields: &'static [Field], condition: Condition) -> Result<Test, String> {
    let Condition { selector, operator, negated, value } = condition;
    let name = selector.join(".");
    let (kind, key_at) = fields::find(fields, &selector).ok_or_else(|| format!("unknown field {name}"))?;
    if !kind.allows(operator) {
        return Err(format!("operator {operator} does not apply to {name}, which is {kind}"));
    }
    let type_error = || format!("{name} is {kind} and cannot be compared with {value:?}");
    let operand = match (operator, kind) {
        (Operator::Empty, _) => Operand::None,
        (Operator::Matches, _) => Operand::Pattern(
            pattern::compile(&value).map_err(|why| format!("{value:?} is not a valid regular expression: {why}"))?,
        ),
        (_, fields::Kind::Number) => Operand::Number(value.parse().map_err(|_| type_error())?),
        (_, fields::Kind::Flag) => Operand::Flag(parse_boolean(&value).ok_or_else(type_error)?),
        _ => Operand::Text(value),
    };
    Ok(Test { path: selector, key_at, operator, negated, operand })
}

impl Expression {
    fn holds(&self, record: Value<'_>) -> bool {
        match self {
            Self::Any(all) => all.iter().any(|one| one.holds(record)),
            Self::All(all) => all.iter().all(|one| one.holds(record)),
            Self::Not(one) => !one.holds(record),
            Self::Test(test) => test.holds(record, 0),
        }
    }
}

impl Test {
    /// Returns whether the condition holds for the field that the path selects. The function is recursive: `value` is
    /// the result of following the first `depth` path segments.
    fn holds(&self, value: Value<'_>, depth: usize) -> bool {
        let Some(part) = self.path.get(depth) else { return self.is_true_of(value) != self.negated };
        match value {
            // The condition holds if it holds for any of the checks.
            Value::ChecksOf(it) => {
                it.checks.iter().any(|check| self.holds(Value::Check(check, Some(&it.service)), depth))
            }
            _ => match value.get(part) {
                None if self.key_at == Some(depth) => self.negated,
                // Clients may name fields that Lictor does not have, such as those of Consul's service mesh.
                found => self.holds(found.unwrap_or(Value::Absent), depth + 1),
            },
        }
    }

    fn is_true_of(&self, value: Value<'_>) -> bool {
        match (&self.operand, value) {
            (Operand::None, _) => value.is_empty(),
            (Operand::Text(text), _) if self.operator == Operator::Equal => value.text() == text,
            (Operand::Text(text), _) => value.contains(text),
            (Operand::Number(number), Value::Number(found)) => found == *number,
            (Operand::Number(number), _) => *number == 0,
            (Operand::Flag(flag), _) => matches!(value, Value::Flag(true)) == *flag,
            (Operand::Pattern(pattern), _) => pattern.is_match(value.text().as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api;
    use crate::api::catalog::{Check, Instance, Node, Service, ServiceDetails, Weights};

    fn chosen(fields: &'static [Field], expression: &str, record: Value<'_>) -> Result<bool, String> {
        parse(fields, expression).map(|expression| expression.holds(record))
    }

    fn instance(tags: &[&str]) -> Instance {
        let service = Service {
            id: "web-1".into(),
            port: 80,
            tags: (!tags.is_empty()).then(|| tags.iter().map(|tag| (*tag).into()).collect()),
            meta: [("owner".into(), "ops".into()), ("a-b".into(), "1".into())].into(),
            details: Some(Box::new(ServiceDetails {
                weights: Weights { passing: 10, warning: 1 },
                tagged_addresses: [].into(),
            })),
            enable_tag_override: true,
            ..Service::default()
        };
        Instance {
            node: Arc::new(Node { meta: [("zone".into(), "a".into())].into(), ..Node::default() }),
            service: Arc::new(service),
        }
    }

    #[test]
    fn conditions_follow_the_type_of_the_field() {
        let record = instance(&["v1", "blue"]);
        for (expression, expected) in [
            (r#"ServiceID == "web-1""#, true),
            ("ServiceID==`web-1`", true),
            (r#"ServiceID != "web-1""#, false),
            (r#"not ServiceID == "x" and ServicePort == 80"#, true),
            (r#"ServiceID == "web-1" or ServiceID == "x" and ServicePort == 99"#, true),
            (r#"(ServiceID == "web-1" or ServiceID == "x") and ServicePort == 99"#, false),
            (r#"ServicePort == "80""#, true),
            ("ServicePort != 80", false),
            ("v1 in ServiceTags", true),
            (r#""v" in ServiceTags"#, false),
            (r#"ServiceTags not contains "v2""#, true),
            ("ServiceTags is empty", false),
            ("TaggedAddresses is empty", true),
            (r#"ServiceMeta["a-b"] == 1"#, true),
            (r#"ServiceMeta.none == """#, false),
            (r#"ServiceMeta.none != "x""#, true),
            (r#"TaggedAddresses.lan != "x""#, true),
            (r#""owner" not in ServiceMeta"#, false),
            (r#"ServiceMeta.owner matches "^o""#, true),
            (r#"ServiceID not matches "^web""#, false),
            (r#"ServiceID contains "eb""#, true),
            ("ServiceWeights.Passing == 10", true),
            ("ServiceEnableTagOverride != T", false),
            (r#"ServiceKind == """#, true),
            ("ServiceConnect.Native == false", true),
        ] {
            assert_eq!(chosen(INSTANCE, expression, Value::Instance(&record, "dc1")), Ok(expected), "{expression}");
        }
    }

    #[test]
    fn instance_must_have_all_requested_tags() {
        let request = catalog::Request::Service {
            name: "web".into(),
            tag: Some("a".into()),
            filter: catalog::Filter::default(),
            read: api::ReadOptions::default(),
        };
        let filter =
            Filter::new(Criteria { tags: vec!["B".into(), "c".into()], ..Criteria::default() }, &request.into());
        let all = [&["a", "b", "C"][..], &["a", "b"], &[]].map(instance);
        let mut response = Response::Instances(api::Read::new(all.to_vec()));
        filter.apply(&mut response, "dc1").unwrap();
        assert_eq!(response, Response::Instances(api::Read::new(all[..1].to_vec())));
    }

    #[test]
    fn service_list_has_the_tags_of_the_matching_instances() {
        let request = catalog::Request::Services { node_meta: [].into(), read: api::ReadOptions::default() };
        let filter =
            Filter::new(Criteria { expression: "a in ServiceTags".into(), ..Criteria::default() }, &request.into());
        let names = |instances: Vec<Instance>| {
            let mut response = Response::Instances(Read::new(instances));
            // Each agent on the reply's path applies the filter.
            filter.apply(&mut response, "dc1").unwrap();
            filter.apply(&mut response, "dc1").unwrap();
            let Response::ServiceNames(read) = response else { panic!("unexpected: {response:?}") };
            read.value.into_values().collect::<Vec<_>>()
        };

        assert_eq!(names([&["c", "a"][..], &["a", "b"], &["d"]].map(instance).into()), [["a", "b", "c"]]);
        assert!(names(vec![instance(&["d"])]).is_empty());
        assert!(names(Vec::new()).is_empty());
    }

    #[test]
    fn members_are_selected_by_their_fields() {
        let member = |name: &str, role: &str, status| agent::Member {
            name: name.into(),
            address: [10, 0, 0, 1].into(),
            port: 8301,
            tags: [("role".into(), role.into())].into(),
            status,
        };
        let all = [member("s", "consul", agent::MemberStatus::Alive), member("c", "node", agent::MemberStatus::Failed)];
        for (expression, expected) in [
            (r#"Tags["role"] == consul"#, &all[..1]),
            ("Status == 4", &all[1..]),
            ("Name != s", &all[1..]),
            (r#"Addr == "10.0.0.1" and Port == 8301 and Tags.segment == """#, &all[..]),
        ] {
            let criteria = Criteria { expression: expression.into(), ..Criteria::default() };
            let mut response = Response::Members(all.to_vec());
            Filter::new(criteria, &agent::Request::Members { wan: false }.into()).apply(&mut response, "dc1").unwrap();
            assert_eq!(response, Response::Members(expected.to_vec()), "{expression}");
        }
    }

    #[test]
    fn condition_on_checks_matches_if_any_check_does() {
        let Instance { node, service } = instance(&[]);
        let checks = ["passing", "warning"].map(|status| Arc::new(Check { status: status.into(), ..Check::default() }));
        let record = api::health::Instance { node, service, checks: checks.into() };
        for (expression, expected) in [
            (r#"Checks.Status == "warning""#, true),
            (r#"Checks.Status != "warning""#, true),
            (r#"Checks.Status == "critical""#, false),
            ("Checks is not empty", true),
            (r#"Node.Meta.zone == "a""#, true),
        ] {
            assert_eq!(chosen(HEALTH, expression, Value::Health(&record, "dc1")), Ok(expected), "{expression}");
        }
    }

    #[test]
    fn invalid_expression_is_rejected_with_a_reason() {
        for (expression, reason) in [
            (r#"Nothing == "x""#, "unknown field Nothing"),
            (r#"ServiceMeta.a.b == "1""#, "unknown field ServiceMeta.a.b"),
            (r#"ServicePort == "many""#, r#"ServicePort is a number and cannot be compared with "many""#),
            (
                "ServiceEnableTagOverride == perhaps",
                "ServiceEnableTagOverride is a boolean and cannot be compared with \"perhaps\"",
            ),
            (r#"ServiceTags == "x""#, "operator `==` does not apply to ServiceTags, which is a list"),
            ("ServiceID is empty", "operator `is empty` does not apply to ServiceID, which is a string"),
            (r#"ServicePort matches "1""#, "operator `matches` does not apply to ServicePort, which is a number"),
        ] {
            assert_eq!(chosen(INSTANCE, expression, Value::Absent), Err(reason.to_owned()));
        }
        let many = ["ServicePort == 1"; 65].join(" or ");
        assert!(
            chosen(INSTANCE, &many, Value::Absent)
                .unwrap_err()
                .starts_with("the expression has more than 64 conditions")
        );
        let pattern = chosen(INSTANCE, r#"ServiceID matches "(""#, Value::Absent).unwrap_err();
        assert!(pattern.starts_with(r#""(" is not a valid regular expression: "#), "{pattern}");
    }
}
