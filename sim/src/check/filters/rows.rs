//! The rows of catalog and health lists in one form, and the filters that select them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::catalog::{self, Check, Node, Service};
use lictor_core::api::{Read, ReadMeta, Request, Response};
use lictor_core::case::without_case;
use lictor_core::id::Index;
use lictor_core::store::QueryResult;
use lictor_model::State;

/// A row of a list. Parts that the list does not have are empty.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Row {
    node: Option<Arc<Node>>,
    service: Option<Arc<Service>>,
    checks: Vec<Arc<Check>>,
}

/// Returns the rows and the metadata of a list, or `None` for any other response.
pub(crate) fn rows_of(response: &Response) -> Option<(Vec<Row>, ReadMeta)> {
    let row = |node: Option<&Arc<Node>>, service: Option<&Arc<Service>>, checks: &[Arc<Check>]| Row {
        node: node.cloned(),
        service: service.cloned(),
        checks: checks.to_vec(),
    };
    let named = |(name, tags): (&String, &Vec<String>)| {
        row(None, Some(&Arc::new(Service { name: name.clone(), tags: Some(tags.clone()), ..Service::default() })), &[])
    };
    Some(match response {
        Response::Nodes(read) => (read.value.iter().map(|it| row(Some(it), None, &[])).collect(), read.meta),
        Response::ServiceNames(read) => (read.value.iter().map(named).collect(), read.meta),
        Response::Checks(read) => (read.value.chunks(1).map(|it| row(None, None, it)).collect(), read.meta),
        Response::Instances(read) => {
            (read.value.iter().map(|it| row(Some(&it.node), Some(&it.service), &[])).collect(), read.meta)
        }
        Response::HealthOf(read) => {
            (read.value.iter().map(|it| row(Some(&it.node), Some(&it.service), &it.checks)).collect(), read.meta)
        }
        _ => return None,
    })
}

/// Returns the instances among which a filtered list of services selects, or `None` for any other request.
pub(super) fn instances_for(state: &State, request: &Request) -> Option<QueryResult> {
    let Request::Refined(refined) = request else { return None };
    let Request::Catalog(catalog::Request::Services { node_meta, .. }) = &refined.request else { return None };
    refined.criteria().filter(|criteria| !criteria.expression.is_empty()).map(|_| state.read_instances(node_meta))
}

/// Converts the rows of instances to the rows of a list of services.
fn names_of(instances: &[Row]) -> Option<Vec<Row>> {
    let mut names = BTreeMap::<String, BTreeSet<String>>::new();
    for row in instances {
        names.entry(row.service.as_ref()?.name.clone()).or_default().extend(row.tags().iter().cloned());
    }
    let names = names.into_iter().map(|(name, tags)| (name, Vec::from_iter(tags))).collect();
    Some(rows_of(&Response::ServiceNames(Read::new(names)))?.0)
}

/// Returns the result of a request in `state`. Returns `None` if the result is not a list, or if the request's
/// expression is outside the subset that [`Row::matches`] evaluates.
pub(super) fn result(state: &State, request: &Request) -> Option<Vec<Row>> {
    let refined = match request {
        Request::Cached(cached) => return result(state, &cached.request),
        Request::Refined(refined) => refined,
        plain => return Some(rows_of(&state.read(plain)?.reply.ok()?)?.0),
    };
    let instances = instances_for(state, request);
    let rows = match &instances {
        Some(instances) => rows_of(instances.reply.as_ref().ok()?)?.0,
        None => result(state, &refined.request)?,
    };
    let Some(criteria) = refined.criteria() else { return Some(rows) };
    let mut selected = Vec::new();
    for row in rows {
        let mut words = criteria.expression.split_terminator(' ');
        let matches = criteria.expression.is_empty() || row.matches(&mut words)?;
        if words.next().is_some() {
            return None;
        }
        let has_tag = |tag: &String| row.tags().iter().any(|own| own.eq_ignore_ascii_case(tag));
        if matches && criteria.tags.iter().all(has_tag) && !criteria.selects_nothing {
            selected.push(row);
        }
    }
    if instances.is_some() { names_of(&selected) } else { Some(selected) }
}

/// Removes what can change while a result keeps its index: the modify index of nodes, and the order by distance.
pub(super) fn normalized(mut rows: Vec<Row>) -> Vec<Row> {
    for node in rows.iter_mut().flat_map(|row| &mut row.node) {
        Arc::make_mut(node).modify_index = Index(0);
    }
    rows.sort_by_cached_key(|row| without_case(row.node_name()).into_owned());
    rows
}

impl Row {
    /// Returns the name of the row's node.
    pub(crate) fn node_name(&self) -> &str {
        let of_check = self.checks.first().map(|check| check.node.as_str());
        self.node.as_ref().map(|node| node.name.as_str()).or(of_check).unwrap_or_default()
    }

    /// Returns the name of the row's service, which is empty for a node check.
    pub(super) fn service_name(&self) -> &str {
        let of_check = self.checks.first().map(|check| check.service_name.as_str());
        self.service.as_ref().map(|service| service.name.as_str()).or(of_check).unwrap_or_default()
    }

    fn tags(&self) -> &[String] {
        let of_check = self.checks.first().map(|check| &check.service_tags[..]);
        self.service.as_ref().map_or(of_check, |service| service.tags.as_deref()).unwrap_or_default()
    }

    /// Evaluates `not E`, `( E )`, `( E and E )`, `( E or E )` or a condition, with a space between all words.
    fn matches<'a>(&self, words: &mut impl Iterator<Item = &'a str>) -> Option<bool> {
        match words.next()? {
            "not" => self.matches(words).map(|inner| !inner),
            "(" => {
                let left = self.matches(words)?;
                let both = match words.next()? {
                    ")" => return Some(left),
                    "and" => self.matches(words)? && left,
                    "or" => self.matches(words)? || left,
                    _ => return None,
                };
                (words.next()? == ")").then_some(both)
            }
            first => match (words.next()?, words.next()?) {
                ("==", value) => self.compares(first, literal(value)?, true),
                ("!=", value) => self.compares(first, literal(value)?, false),
                ("in", field) => self.contains(field, literal(first)?),
                ("not", "in") => self.contains(words.next()?, literal(first)?).map(|has| !has),
                _ => None,
            },
        }
    }

    fn compares(&self, field: &str, value: &str, wants_equal: bool) -> Option<bool> {
        let is_equal = match field {
            "Node" | "Node.Node" => self.node_name() == value,
            "Meta.rack" | "NodeMeta.rack" | "Node.Meta.rack" => {
                self.node.as_ref()?.meta.get("rack").is_some_and(|rack| rack == value)
            }
            "ServicePort" | "Service.Port" => value.parse() == Ok(self.service.as_ref()?.port),
            // A condition on the checks holds if it holds for any one check.
            "Status" | "Checks.Status" => {
                return Some(self.checks.iter().any(|it| (it.status == value) == wants_equal));
            }
            _ => return None,
        };
        Some(is_equal == wants_equal)
    }

    fn contains(&self, field: &str, value: &str) -> Option<bool> {
        matches!(field, "ServiceTags" | "Service.Tags").then(|| self.tags().iter().any(|tag| tag == value))
    }
}

/// Returns the value of a number, or of a quoted word without escapes.
fn literal(word: &str) -> Option<&str> {
    Some(word.trim_matches('"')).filter(|value| value.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_on_checks_hold_for_any_check() {
        let check = |status: &str| Arc::new(Check { status: status.to_owned(), ..Check::default() });
        let row = Row { checks: vec![check("passing"), check("critical")], ..Row::default() };
        let matches = |expression: &str| row.matches(&mut expression.split(' '));
        assert_eq!(matches(r#"( Checks.Status == "passing" and Checks.Status != "passing" )"#), Some(true));
        assert_eq!(matches(r#"not ( Checks.Status == "passing" )"#), Some(false));
        assert_eq!(matches(r#"Checks.Output matches "a""#), None);
    }
}
