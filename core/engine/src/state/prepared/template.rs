//! Prepared query templates. The values of a template's variables come from the name that the client requests.
//!
//! Variables are allowed in the service name, node and datacenter names, tags, metadata values and check IDs:
//!
//! - `${name.full}` is the requested name.
//! - `${name.prefix}` is the template's name.
//! - `${name.suffix}` is the rest of the requested name after the prefix.
//! - `${match(N)}` is capture group N of the template's regular expression. Group 0 is the whole match.
//! - `$${` is a literal `${`.

use std::cell::Cell;

use crate::api::prepared::Query;
use crate::rules::pattern;

/// The only supported template type.
const NAME_PREFIX_MATCH: &str = "name_prefix_match";

/// The maximum total size of the values that replace the variables of one template.
const SUBSTITUTED_BYTES: usize = 1 << 20;

/// Validates a template.
///
/// # Errors
/// Fails if the template is invalid. If Consul has an equivalent error, the message uses Consul's text.
pub fn check(query: &Query) -> Result<(), String> {
    let kind = &query.template.kind;
    if kind != NAME_PREFIX_MATCH {
        return Err(format!("Bad Template.Type '{kind}'"));
    }
    render(query, &query.name).map(drop)
}

/// Renders a template for the requested name. The resulting query keeps the template's name and ID.
///
/// # Errors
/// Fails in the same cases as [`check`], which validated the template before it was stored.
pub fn render(query: &Query, name: &str) -> Result<Query, String> {
    let names = Names::of(query, name)?;
    let mut query = query.clone();
    let service = &mut query.service;
    names.fill(&mut service.service, || ".Service".to_owned())?;
    for (at, datacenter) in service.failover.datacenters.iter_mut().flatten().enumerate() {
        names.fill(datacenter, || format!(".Failover.Datacenters[{at}]"))?;
    }
    names.fill(&mut service.near, || ".Near".to_owned())?;
    for (at, tag) in service.tags.iter_mut().flatten().enumerate() {
        names.fill(tag, || format!(".Tags[{at}]"))?;
    }
    if query.template.remove_empty_tags {
        service.tags.iter_mut().for_each(|tags| tags.retain(|tag| !tag.is_empty()));
    }
    for (field, meta) in [("NodeMeta", &mut service.node_meta), ("ServiceMeta", &mut service.service_meta)] {
        for (key, value) in meta {
            names.fill(value, || format!(".{field}[{key}]"))?;
        }
    }
    for (at, check) in service.ignored_checks.iter_mut().enumerate() {
        names.fill(check, || format!(".IgnoreCheckIDs[{at}]"))?;
    }
    Ok(query)
}

/// The values of a template's variables.
struct Names<'a> {
    full: &'a str,
    prefix: &'a str,
    suffix: &'a str,
    groups: Vec<String>,
    /// The total size of the values that were substituted so far.
    substituted: Cell<usize>,
}

impl<'a> Names<'a> {
    fn of(query: &'a Query, full: &'a str) -> Result<Self, String> {
        let prefix = query.name.as_str();
        let begins = full.get(..prefix.len()).is_some_and(|begin| begin.eq_ignore_ascii_case(prefix));
        let suffix = if begins { &full[prefix.len()..] } else { full };
        let mut groups = Vec::new();
        if !query.template.regexp.is_empty() {
            let regexp = pattern::compile_with_groups(&query.template.regexp);
            let regexp = regexp.map_err(|why| format!("Bad Regexp: {why}"))?;
            let text = |found: regex::bytes::Match<'_>| String::from_utf8_lossy(found.as_bytes()).into_owned();
            let captures = regexp.captures(full.as_bytes());
            // A group that did not participate in the match is empty.
            groups.extend(captures.iter().flat_map(|found| found.iter().map(|group| group.map_or_default(text))));
        }
        Ok(Self { full, prefix, suffix, groups, substituted: Cell::new(0) })
    }

    /// Substitutes all variables in `text`. `path` returns the name of the field, for error messages.
    fn fill(&self, text: &mut String, path: impl Fn() -> String) -> Result<(), String> {
        if text.contains("${") {
            *text = self.filled(text).map_err(|why| format!("Bad format '{text}' in Service{}: {why}", path()))?;
        }
        Ok(())
    }

    fn filled(&self, text: &str) -> Result<String, String> {
        let (mut filled, mut rest) = (String::new(), text);
        while let Some(at) = rest.find("${") {
            let (before, after) = (&rest[..at], &rest[at + 2..]);
            if let Some(before) = before.strip_suffix('$') {
                filled.push_str(before);
                filled.push_str("${");
                rest = after;
                continue;
            }
            filled.push_str(before);
            let end = after.find('}').ok_or("expected closing brace, but found the end of the string")?;
            let value = self.part(after[..end].trim())?;
            self.substituted.set(self.substituted.get() + value.len());
            if self.substituted.get() > SUBSTITUTED_BYTES {
                return Err(format!("the variables expand to more than {SUBSTITUTED_BYTES} bytes: use a shorter name"));
            }
            filled.push_str(value);
            rest = &after[end + 1..];
        }
        filled.push_str(rest);
        Ok(filled)
    }

    fn part(&self, part: &str) -> Result<&str, String> {
        if let Some((function, argument)) = part.strip_suffix(')').and_then(|call| call.split_once('(')) {
            if function.trim() != "match" {
                return Err(format!("unknown function called: {}", function.trim()));
            }
            let number: i64 = argument.trim().parse().map_err(|_| format!("match takes a number, not '{argument}'"))?;
            let group = usize::try_from(number).ok().and_then(|number| self.groups.get(number));
            // The set of groups can depend on the requested name, so a missing group is not an error.
            return Ok(group.map_or("", String::as_str));
        }
        match part {
            "name.full" => Ok(self.full),
            "name.prefix" => Ok(self.prefix),
            "name.suffix" => Ok(self.suffix),
            // All agents are in the default segment, which has no name.
            "agent.segment" => Ok(""),
            other => Err(format!("unknown variable accessed: {other}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::api::prepared::{Failover, Service, Template};

    fn template(name: &str, regexp: &str, service: Service) -> Query {
        let template =
            Template { kind: NAME_PREFIX_MATCH.to_owned(), regexp: regexp.to_owned(), remove_empty_tags: false };
        Query { name: name.to_owned(), template, service, ..Query::default() }
    }

    /// Substitutes the variables in `text` for the requested `name`. Uses a template named `geo-` with the regular
    /// expression `regexp`.
    fn filled(text: &str, regexp: &str, name: &str) -> Result<String, String> {
        let service = Service { service: text.to_owned(), ..Service::default() };
        render(&template("geo-", regexp, service), name).map(|query| query.service.service)
    }

    #[test]
    fn variables_are_filled_in_everywhere() {
        let service = Service {
            service: "${name.full}".to_owned(),
            near: "${name.suffix}".to_owned(),
            tags: Some(vec!["a".to_owned(), "!${name.prefix}x".to_owned()]),
            failover: Failover { nearest_n: 2, datacenters: Some(vec!["${match(1)}".to_owned()]) },
            only_passing: true,
            node_meta: [("rack".to_owned(), "${name.suffix}".to_owned())].into(),
            ..Service::default()
        };
        let rendered = render(&template("geo-", "^geo-(..)", service), "geo-db-master").unwrap();
        assert_eq!((&*rendered.name, &*rendered.template.regexp), ("geo-", "^geo-(..)"));
        let expected = Service {
            service: "geo-db-master".to_owned(),
            near: "db-master".to_owned(),
            tags: Some(vec!["a".to_owned(), "!geo-x".to_owned()]),
            failover: Failover { nearest_n: 2, datacenters: Some(vec!["db".to_owned()]) },
            only_passing: true,
            node_meta: [("rack".to_owned(), "db-master".to_owned())].into(),
            ..Service::default()
        };
        assert_eq!(rendered.service, expected);
    }

    #[test]
    fn escaped_variables_are_plain_text() {
        let cases = [
            ("a-${ name.suffix }-$b{}-$${x}${match( 2 )}", "a-db-m-$b{}-${x}m"),
            ("${match(0)}|${match(1)}|${match(3)}|${match(4)}|${match(-1)}", "geo-db-m|db|||"),
            ("$", "$"),
        ];
        for (text, expected) in cases {
            assert_eq!(filled(text, "^geo-(.*?)-(?P<rest>[^-]*)(x)?$", "geo-db-m").as_deref(), Ok(expected), "{text}");
        }
        assert_eq!(filled("${match(1)}!", "^nope-(.*)$", "geo-db").as_deref(), Ok("!"));
        assert_eq!(filled("${name.suffix}", "", "GEO-Db").as_deref(), Ok("Db"), "case does not matter");
    }

    #[test]
    fn invalid_variables_are_rejected() {
        for (text, why) in [
            ("${", "expected closing brace, but found the end of the string"),
            ("${}", "unknown variable accessed: "),
            ("${nope}", "unknown variable accessed: nope"),
            ("${len(1)}", "unknown function called: len"),
            ("${match(x)}", "match takes a number, not 'x'"),
        ] {
            assert_eq!(filled(text, "", "geo-x"), Err(format!("Bad format '{text}' in Service.Service: {why}")));
        }
    }

    proptest! {
        #[test]
        fn checked_templates_render_for_any_name(text in "[a${}().n0-9 ]{0,12}|\\$\\{(match\\([0-9]\\)|name.full)\\}", name in ".{0,9}") {
            let service = Service { service: text, ..Service::default() };
            let query = template("", "(a)|(.)", service);
            if check(&query).is_ok() {
                prop_assert!(render(&query, &name).is_ok());
            }
        }
    }
}
