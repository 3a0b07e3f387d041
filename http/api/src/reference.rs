//! Generates the route tables that follow the introduction in `docs/reference/http.md`.
//!
//! The submodules generate that page's other tables and `docs/reference/openapi.json`, from the route table and the files
//! in `http/api/openapi/`. They are compiled only for tests, because the agent serves the checked-in description.

#[cfg(test)]
mod field_tables;
#[cfg(test)]
mod openapi;
#[cfg(test)]
mod schema;
#[cfg(test)]
mod source;
#[cfg(test)]
mod tests;

use std::fmt::Write as _;

use crate::form::Route;
use crate::routes::SUBJECTS;

/// Returns all routes as Markdown, with one table for each subject.
#[must_use]
pub fn reference() -> String {
    let mut tables = String::new();
    for (subject, routes) in SUBJECTS {
        let _ = write!(tables, "\n### {subject}\n\n| request and parameters | description | ACL |\n|---|---|---|\n");
        for Route { methods, path, name, params, needs, page, summary, .. } in *routes {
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
