//! Generates the route tables that follow the introduction in `docs/reference/http.md`.
//!
//! The submodules generate that page's other tables and `docs/reference/openapi.json`, from the sources that
//! `http/api/openapi/README.md` lists. This module is compiled only for tests, because the agent serves the checked-in
//! description.

mod field_tables;
mod objects;
mod openapi;
mod schema;
mod source;
mod tests;

use std::fmt::Write as _;

use lictor_types::routes::{self, Route};

/// Returns the routes of each subject.
fn subjects() -> impl Iterator<Item = (&'static str, &'static [Route])> {
    routes::ALL.chunk_by(|one, other| one.subject == other.subject).map(|routes| (routes[0].subject, routes))
}

/// Returns the permissions that a route needs, in Markdown.
fn needs(route: &Route) -> &'static str {
    if route.needs.is_empty() { "none" } else { route.needs }
}

/// Returns the permissions of several routes if all need the same.
fn shared_needs(routes: &[Route]) -> Option<&'static str> {
    let (first, rest) = routes.split_first()?;
    let is_shared = !rest.is_empty() && rest.iter().all(|route| route.needs == first.needs);
    is_shared.then(|| needs(first))
}

/// Returns all routes as Markdown, with one table for each subject.
fn route_tables() -> String {
    let mut tables = String::new();
    for (subject, routes) in subjects() {
        let _ = write!(tables, "\n### {subject}\n\n");
        let shared = shared_needs(routes);
        let _ = match shared {
            Some(needs) => write!(tables, "ACL: {needs}.\n\n| request and parameters | description |\n|---|---|\n"),
            None => write!(tables, "| request and parameters | description | ACL |\n|---|---|---|\n"),
        };
        for route @ Route { methods, path, name, params, page, summary, .. } in routes {
            let _ = write!(tables, "| [`{methods} /v1/{path}{name}`](../{page})");
            for param in params.replace("dc stale consistent index wait", "reads").split_whitespace() {
                let mark = if param == "reads" { '*' } else { '`' };
                let _ = write!(tables, " {mark}{param}{mark}");
            }
            let _ = match shared {
                Some(_) => writeln!(tables, " | {summary} |"),
                None => writeln!(tables, " | {summary} | {} |", needs(route)),
            };
        }
    }
    tables
}
