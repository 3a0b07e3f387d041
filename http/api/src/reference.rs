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

/// Returns all routes as Markdown, with one table for each subject.
fn route_tables() -> String {
    let mut tables = String::new();
    for (subject, routes) in subjects() {
        let _ = write!(tables, "\n### {subject}\n\n| request and parameters | description | ACL |\n|---|---|---|\n");
        for Route { methods, path, name, params, needs, page, summary, .. } in routes {
            let _ = write!(tables, "| [`{methods} /v1/{path}{name}`](../{page})");
            for param in params.replace("dc stale consistent index wait", "reads").split_whitespace() {
                let mark = if param == "reads" { '*' } else { '`' };
                let _ = write!(tables, " {mark}{param}{mark}");
            }
            let needs = if needs.is_empty() { "none" } else { needs };
            let _ = writeln!(tables, " | {summary} | {needs} |");
        }
    }
    tables
}
