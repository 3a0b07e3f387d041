//! Validation and execution of prepared queries.
//!
//! The store keeps queries as submitted and looks them up by name. This module interprets the queries. [`check`]
//! validates a query before it enters the log, [`template`] substitutes the variables of a template, and
//! [`mod@execute`] looks up the service in the catalog. Instances are returned in random order unless they are sorted
//! by distance. A view can therefore execute a query only if the caller supplies a random number generator.

pub mod execute;
pub mod template;

pub use execute::{Asking, candidates, execute, explain, find};
pub(crate) use execute::{find_visible, shuffle, ties};

use std::sync::Arc;

use crate::api::Error;
use crate::api::prepared::Query;
use crate::duration;
use crate::state::store::Store;
use crate::state::store::prepared::parse;

/// The placeholder for a redacted token. No token has this ID.
pub(crate) const REDACTED: &str = "<hidden>";

/// Validates the parts of a query that do not depend on the store.
///
/// # Errors
/// Fails with Consul's error text if the query is invalid.
pub fn check(query: &Query) -> Result<(), Error> {
    let invalid = |why: String| Err(Error::BadQuery(format!("Invalid prepared query: {why}")));
    if query.token == REDACTED {
        return invalid(format!(
            "Bad Token '{REDACTED}', it looks like a query definition with a redacted token was submitted"
        ));
    }
    if query.service.service.is_empty() {
        return invalid("Must provide a Service name to query".to_owned());
    }
    let nearest = query.service.failover.nearest_n;
    if nearest < 0 {
        return invalid(format!("Bad NearestN '{nearest}', must be >= 0"));
    }
    if !query.dns_ttl.is_empty() {
        match duration::parse_nanos(&query.dns_ttl) {
            None => return invalid(format!("Bad DNS TTL '{}': {}", query.dns_ttl, duration::why_not(&query.dns_ttl))),
            Some(nanos) if nanos < 0 => return invalid(format!("DNS TTL '{nanos}', must be >=0")),
            Some(_) => {}
        }
    }
    if query.is_template() {
        let failed = |why: String| Error::BadQuery(format!("failed compiling template: {why}"));
        template::check(query).map_err(failed)?;
    }
    Ok(())
}

/// Looks up a query by its ID, its name, or a name that matches a template. Substitutes a template's variables.
///
/// # Errors
/// Fails if no query matches, or if `name` is the ID of a template.
pub fn resolve(store: &Store, name: &str) -> Result<Arc<Query>, Error> {
    if name.is_empty() {
        return Err(Error::NoSuchQuery);
    }
    if let Some(query) = parse(name).and_then(|id| store.prepared_query(id)) {
        if query.is_template() {
            let what = "prepared query templates can only be resolved up by name, not by ID";
            return Err(Error::BadQuery(what.to_owned()));
        }
        return Ok(Arc::clone(query));
    }
    let query = store.prepared_query_for(name).ok_or(Error::NoSuchQuery)?;
    if !query.is_template() {
        return Ok(Arc::clone(query));
    }
    template::render(query, name).map(Arc::new).map_err(Error::BadQuery)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::prepared::Template;

    fn query(service: &str) -> Query {
        let mut query = Query { name: "q".to_owned(), ..Query::default() };
        query.service.service = service.to_owned();
        query
    }

    fn error_of(query: &Query) -> String {
        check(query).unwrap_err().to_string()
    }

    #[test]
    fn query_errors_match_consul() {
        assert_eq!(check(&query("s")), Ok(()));
        assert_eq!(check(&Query { dns_ttl: "10s".to_owned(), ..query("s") }), Ok(()));
        assert_eq!(error_of(&query("")), "Invalid prepared query: Must provide a Service name to query");
        let token = Query { token: "<hidden>".to_owned(), ..query("s") };
        assert!(error_of(&token).starts_with("Invalid prepared query: Bad Token '<hidden>', it looks like"));
        let mut far = query("s");
        far.service.failover.nearest_n = -1;
        assert_eq!(error_of(&far), "Invalid prepared query: Bad NearestN '-1', must be >= 0");
        let ttl = |text: &str| error_of(&Query { dns_ttl: text.to_owned(), ..query("s") });
        assert_eq!(ttl("nope"), "Invalid prepared query: Bad DNS TTL 'nope': time: invalid duration \"nope\"");
        assert_eq!(ttl("-1s"), "Invalid prepared query: DNS TTL '-1000000000', must be >=0");
    }

    #[test]
    fn invalid_template_is_rejected() {
        let template = |kind: &str, regexp: &str, service: &str| Query {
            template: Template { kind: kind.to_owned(), regexp: regexp.to_owned(), remove_empty_tags: false },
            ..query(service)
        };
        assert_eq!(check(&template("name_prefix_match", "^(.*)$", "${match(1)}")), Ok(()));
        let cases = [
            (template("nope", "", "s"), "Bad Template.Type 'nope'"),
            (template("name_prefix_match", "(", "s"), "Bad Regexp: error parsing regexp: missing closing ): `(`"),
            (
                template("name_prefix_match", "", "a${name.middle}"),
                "Bad format 'a${name.middle}' in Service.Service: unknown variable accessed: name.middle",
            ),
        ];
        for (query, why) in cases {
            assert_eq!(error_of(&query), format!("failed compiling template: {why}"));
        }
        assert_eq!(check(&query("${nope")), Ok(()), "what is no template is let alone");
    }
}
