//! Generates the route tables that follow the introduction in `docs/reference/http.md`.

use std::fmt::Write as _;

use crate::form::Route;
use crate::routes::SUBJECTS;

/// Returns all routes as Markdown, with one table for each subject.
#[must_use]
pub fn reference() -> String {
    let mut tables = String::new();
    for (subject, routes) in SUBJECTS {
        let _ = write!(
            tables,
            "\n## {subject}\n\n| request | description | parameters | required ACL | details |\n|---|---|---|---|---|\n"
        );
        for Route { methods, path, name, params, needs, page, summary, .. } in *routes {
            let params = params.split(' ').map(|name| match name {
                "" => "none".to_owned(),
                "reads" => "*reads*".to_owned(),
                name => format!("`{name}`"),
            });
            let params = params.collect::<Vec<_>>().join(" ");
            let needs = if needs.is_empty() { "none" } else { needs };
            let file = page.rsplit('/').next().unwrap_or(page);
            let title = file.split_once('.').map_or(file, |(title, _)| title);
            let request = format!("`{methods} /v1/{path}{name}`");
            let _ = writeln!(tables, "| {request} | {summary} | {params} | {needs} | [{title}](../{page}) |");
        }
    }
    tables
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{env, fs};

    use super::*;

    /// The marker line in the reference page. The generated tables begin after this line.
    const MARK: &str = "<!-- From http/api/src/routes.rs, by LICTOR_WRITE=1 cargo test -p lictor-api reference -->\n";

    #[test]
    fn reference_has_the_table_of_routes() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
        let path = docs.join("reference/http.md");
        let page = fs::read_to_string(&path).unwrap();
        let (introduction, tables) = page.split_once(MARK).unwrap();
        if env::var_os("LICTOR_WRITE").is_some() {
            fs::write(&path, [introduction, MARK, &reference()].concat()).unwrap();
        } else {
            assert!(tables == reference(), "regenerate {}: see the comment above its tables", path.display());
        }
        for route in SUBJECTS.iter().flat_map(|(_, routes)| *routes) {
            for param in route.params.split_whitespace().filter(|param| *param != "reads") {
                let is_explained = introduction
                    .lines()
                    .any(|line| line.split('|').nth(1).is_some_and(|names| names.contains(&format!("`{param}`"))));
                assert!(is_explained, "the introduction explains `{param}`");
            }
            let file = route.page.split('#').next().unwrap();
            assert!(docs.join(file).exists(), "{file}");
        }
    }
}
