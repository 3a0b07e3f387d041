//! `?filter=`: chooses records of an answer by an expression, as later releases of Consul do.
//!
//! ```text
//! ServiceMeta.owner == "ops" and ("v1" in ServiceTags or not ServicePort == 80)
//! ```
//!
//! | file | subject |
//! |---|---|
//! | `parser.rs` | the language |
//! | `fields.rs` | the fields of each kind of record, and what can be asked of them |
//!
//! An expression that makes no sense is refused before anything is asked of the agent. Indexes and blocking are those of
//! the answer without a filter.

mod fields;
mod parser;
mod value;

use lictor_core::api::{self, Response, agent, catalog, coordinate, health, prepared};
use lictor_core::event::pattern;
use regex::bytes::Regex;

use crate::api_call::text;
use crate::memory::Memory;
use crate::params::Params;
use crate::parse::go_boolean;
use crate::reply::{HttpResponse, Refusal};
use fields::{CHECK, Field, HEALTH, INSTANCE, NODE, SERVICE};
use parser::{Condition, Operator};
use value::Value;

/// Limit of conditions in an expression.
const MAX_CONDITIONS: usize = 64;
/// Limit of regular expressions among them. Each may take a mebibyte.
const MAX_PATTERNS: usize = 8;

/// Expression that fits the records of an answer.
#[derive(Debug)]
pub(crate) struct Filter {
    expression: Expression,
    /// What the client has written.
    source: Vec<Vec<u8>>,
}

impl PartialEq for Filter {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

#[derive(Debug)]
enum Expression {
    /// Whether one of these holds.
    Any(Vec<Expression>),
    /// Whether all of these hold.
    All(Vec<Expression>),
    Not(Box<Expression>),
    Test(Test),
}

/// Question about one field.
#[derive(Debug)]
struct Test {
    path: Vec<String>,
    /// Where in the path a map's key is. Nothing is equal to the value of a key that is not there.
    key_at: Option<usize>,
    operator: Operator,
    negated: bool,
    operand: Operand,
}

/// What a field is compared with, in the field's own type.
#[derive(Debug)]
enum Operand {
    None,
    Text(String),
    Number(i64),
    Flag(bool),
    Pattern(Regex),
    /// A tag in small letters, as the catalog does not tell them apart by their case.
    Tag(String),
}

impl Filter {
    /// Reads the filter of a request, if it has one and the answer has records to choose from.
    pub(crate) async fn of(
        request: &api::Request,
        params: &Params<'_>,
        name: Option<&[u8]>,
        memory: &Memory,
    ) -> Result<Option<Self>, HttpResponse> {
        let Some(fields) = fields_of(request) else { return Ok(Self::implied(request, params, name)) };
        let mut all = other_tags(request, params);
        if let Some(expression) = params.first("filter").filter(|expression| !expression.is_empty()) {
            let expression = text(expression);
            match Box::pin(memory.convert(move || parse(fields, &expression))).await? {
                Ok(expression) => all.push(expression),
                Err(why) => return Err(Refusal::bad_request(format!("Invalid filter: {why}")).into_response()),
            }
        }
        let source = || ["filter", "tag"].iter().flat_map(|name| params.all(name)).map(<[u8]>::to_vec).collect();
        Ok((!all.is_empty()).then(|| Self { expression: Expression::All(all), source: source() }))
    }

    /// Leaves the records that the filter chooses, if the response has any.
    pub(crate) fn apply(&self, response: &mut Response, datacenter: &str) {
        let chooses = |record: Value<'_>| self.expression.holds(record);
        match response {
            Response::Nodes(read) => read.value.retain(|node| chooses(Value::Node(node, datacenter))),
            Response::Instances(read) => read.value.retain(|instance| chooses(Value::Instance(instance, datacenter))),
            Response::NodeServices(read) => {
                read.value.iter_mut().for_each(|node| node.services.retain(|service| chooses(Value::Service(service))));
            }
            Response::Checks(read) => read.value.retain(|check| chooses(Value::Check(check, None))),
            Response::HealthOf(read) => read.value.retain(|instance| chooses(Value::Health(instance, datacenter))),
            Response::Executed(read) => {
                read.value.instances.retain(|instance| chooses(Value::Health(instance, datacenter)));
            }
            Response::NodeCoordinates(read) => {
                read.value.retain(|it| chooses(Value::List(std::slice::from_ref(&it.node))));
            }
            Response::LocalServices(services) => services.retain(|service| chooses(Value::Service(service))),
            Response::LocalChecks(checks) => checks.retain(|check| chooses(Value::Check(check, None))),
            _ => {}
        }
    }

    /// Returns the filter that a request without `?filter` stands for: the `name` in its path, or what there is nothing of.
    fn implied(request: &api::Request, params: &Params<'_>, name: Option<&[u8]>) -> Option<Self> {
        let nothing = || Self { expression: Expression::Any(Vec::new()), source: Vec::new() };
        match request {
            api::Request::Prepared(prepared::Request::Execute { .. }) => {
                go_boolean(&params.text("connect")?)?.then(nothing)
            }
            api::Request::Coordinate(coordinate::Request::Nodes { .. }) if params.text("segment").is_some() => {
                Some(nothing())
            }
            api::Request::Coordinate(coordinate::Request::Nodes { .. }) => name.map(|name| {
                let operand = Operand::Tag(text(name).to_lowercase());
                let test =
                    Test { path: Vec::new(), key_at: None, operator: Operator::Contains, negated: false, operand };
                Self { expression: Expression::Test(test), source: vec![name.to_vec()] }
            }),
            _ => None,
        }
    }
}

/// Returns what asks for the second and further `?tag=`: the agent looks for the first, and all count.
fn other_tags(request: &api::Request, params: &Params<'_>) -> Vec<Expression> {
    let path = match request {
        api::Request::Catalog(catalog::Request::Service { .. }) => vec!["ServiceTags".to_owned()],
        api::Request::Health(health::Request::Service { .. }) => vec!["Service".to_owned(), "Tags".to_owned()],
        _ => return Vec::new(),
    };
    let tags = params.all("tag").skip(1).filter(|tag| !tag.is_empty());
    let tags = tags.map(|tag| Operand::Tag(text(tag).to_lowercase()));
    tags.map(|operand| {
        Expression::Test(Test {
            path: path.clone(),
            key_at: None,
            operator: Operator::Contains,
            negated: false,
            operand,
        })
    })
    .collect()
}

/// Returns the fields of the records in the answer to a request; `None` if it has none to choose from.
fn fields_of(request: &api::Request) -> Option<&'static [Field]> {
    Some(match request {
        api::Request::Catalog(catalog::Request::Nodes { .. }) => NODE,
        api::Request::Catalog(catalog::Request::Service { .. }) => INSTANCE,
        api::Request::Catalog(catalog::Request::Node { .. }) | api::Request::Agent(agent::Request::Services) => SERVICE,
        api::Request::Health(health::Request::Service { .. }) => HEALTH,
        api::Request::Health(_) | api::Request::Agent(agent::Request::Checks) => CHECK,
        _ => return None,
    })
}

/// Reads an expression on records with these fields.
fn parse(fields: &'static [Field], expression: &str) -> Result<Expression, String> {
    let (mut conditions, mut patterns) = (0, 0);
    parser::parse(expression, &mut |condition| {
        conditions += 1;
        patterns += usize::from(condition.operator == Operator::Matches);
        if conditions > MAX_CONDITIONS || patterns > MAX_PATTERNS {
            return Err(format!("more than {MAX_CONDITIONS} conditions, or {MAX_PATTERNS} with `matches`"));
        }
        test(fields, condition)
    })
}

/// Fits a condition to the type of the field that it names.
fn test(fields: &'static [Field], condition: Condition) -> Result<Test, String> {
    let Condition { selector, operator, negated, value } = condition;
    let name = selector.join(".");
    let (kind, key_at) = fields::find(fields, &selector).ok_or_else(|| format!("there is no field {name}"))?;
    if !kind.allows(operator) {
        return Err(format!("{name} is {kind}, of which that cannot be asked"));
    }
    let misfit = || format!("{name} is {kind}, and {value:?} is not");
    let operand = match (operator, kind) {
        (Operator::Empty, _) => Operand::None,
        (Operator::Matches, _) => Operand::Pattern(
            pattern::compile(&value).map_err(|why| format!("{value:?} is no regular expression: {why}"))?,
        ),
        (_, fields::Kind::Number) => Operand::Number(value.parse().map_err(|_| misfit())?),
        (_, fields::Kind::Flag) => Operand::Flag(go_boolean(&value).ok_or_else(misfit)?),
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
    /// Looks from `value` on, which the first `depth` parts of the path have led to.
    fn holds(&self, value: Value<'_>, depth: usize) -> bool {
        let Some(part) = self.path.get(depth) else { return self.is_true_of(value) != self.negated };
        match value {
            // Any of the records will do.
            Value::ChecksOf(it) => {
                it.checks.iter().any(|check| self.holds(Value::Check(check, Some(&it.service)), depth))
            }
            _ => match value.get(part) {
                None if self.key_at == Some(depth) => self.negated,
                // Clients may ask for fields that have no value here, as those of Consul's service mesh.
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
            (Operand::Tag(tag), _) => {
                matches!(value, Value::List(all) if all.iter().any(|one| one.to_lowercase() == *tag))
            }
            (Operand::Pattern(pattern), _) => pattern.is_match(value.text().as_bytes()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use lictor_core::api::catalog::{Check, Instance, Node, Service, ServiceDetails, Weights};

    use super::*;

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
    fn all_of_several_tags_count() {
        let request = catalog::Request::Service {
            name: "web".into(),
            tag: Some("a".into()),
            filter: catalog::Filter::default(),
            read: api::ReadOptions::default(),
        };
        let params = Params::parse("tag=a&tag=B&tag=&tag=c");
        let others = Expression::All(other_tags(&request.into(), &params));
        assert!(others.holds(Value::Instance(&instance(&["a", "b", "C"]), "dc1")));
        assert!(!others.holds(Value::Instance(&instance(&["a", "b"]), "dc1")));
        assert!(!others.holds(Value::Instance(&instance(&[]), "dc1")));
    }

    #[test]
    fn one_of_several_records_is_enough() {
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
    fn what_does_not_fit_is_refused_with_a_reason() {
        for (expression, reason) in [
            (r#"Nothing == "x""#, "there is no field Nothing"),
            (r#"ServiceMeta.a.b == "1""#, "there is no field ServiceMeta.a.b"),
            (r#"ServicePort == "many""#, r#"ServicePort is a number, and "many" is not"#),
            (
                "ServiceEnableTagOverride == perhaps",
                "ServiceEnableTagOverride is true or false, and \"perhaps\" is not",
            ),
            (r#"ServiceTags == "x""#, "ServiceTags is a list, of which that cannot be asked"),
            ("ServiceID is empty", "ServiceID is a text, of which that cannot be asked"),
            (r#"ServicePort matches "1""#, "ServicePort is a number, of which that cannot be asked"),
        ] {
            assert_eq!(chosen(INSTANCE, expression, Value::Absent), Err(reason.to_owned()));
        }
        let many = ["ServicePort == 1"; 65].join(" or ");
        assert!(chosen(INSTANCE, &many, Value::Absent).unwrap_err().starts_with("more than 64 conditions"));
        let pattern = chosen(INSTANCE, r#"ServiceID matches "(""#, Value::Absent).unwrap_err();
        assert!(pattern.starts_with(r#""(" is no regular expression: "#), "{pattern}");
    }
}
