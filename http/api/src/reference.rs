//! Generates the route tables that follow the introduction in `docs/reference/http.md`.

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

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{env, fs};

    use super::*;

    /// The marker line in the reference page. The generated tables begin after this line.
    const MARK: &str = "<!-- From http/api/src/routes.rs, by LICTOR_WRITE=1 cargo test -p lictor-api reference -->\n";
    /// The marker line that follows the generated tables.
    const END: &str = "\n<!-- End of the generated tables -->\n";
    /// The functions and closures whose first argument is the name of a request field.
    const READERS: &str = "any check_id check_ids flag has links lists nanos number object objects objects_by_name \
                           pairs repeats text text_or texts time_or unsigned value weight";

    #[test]
    fn reference_has_the_table_of_routes() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
        let path = docs.join("reference/http.md");
        let page = fs::read_to_string(&path).unwrap();
        let (introduction, rest) = page.split_once(MARK).unwrap();
        let (tables, formats) = rest.split_once(END).unwrap();
        if env::var_os("LICTOR_WRITE").is_some() {
            fs::write(&path, [introduction, MARK, &reference(), END, formats].concat()).unwrap();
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

    /// Returns the source code of a file, or of all files below a directory, without the tests.
    fn source(path: &Path) -> String {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().map(|entry| source(&entry.unwrap().path())).collect();
        }
        fs::read_to_string(path).unwrap().split("#[cfg(test)]").next().unwrap().to_owned()
    }

    /// The parsers have no table of their fields, so this test looks for calls such as `fields.text("Name")`.
    #[test]
    fn reference_names_all_request_fields_and_transaction_verbs() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let parsers = ["definition.rs", "endpoints"].map(|name| source(&root.join("http/api/src").join(name))).concat();
        let mut fields = Vec::new();
        for reader in READERS.split_whitespace() {
            let call = format!("{reader}(\"");
            fields.extend(parsers.split(&call).skip(1).filter_map(|rest| rest.split('"').next()));
        }
        fields.retain(|name| name.starts_with(char::is_uppercase) && name.chars().all(char::is_alphanumeric));
        let txn = source(&root.join("core/engine/src/api/txn.rs"));
        let verbs = txn.lines().filter(|line| line.contains("\", Self::") || line.contains("\" => Self::"));
        let verbs: Vec<_> = verbs.filter_map(|line| line.split('"').nth(1)).collect();
        assert!(fields.contains(&"TLSSkipVerify") && verbs.contains(&"check-not-exists"), "the search is outdated");

        let page = fs::read_to_string(root.join("docs/reference/http.md")).unwrap();
        let is_named = |name: &str| page.contains(&format!("`{name}`")) || page.contains(&format!("\"{name}\":"));
        let missing: Vec<_> = fields.into_iter().chain(verbs).filter(|name| !is_named(name)).collect();
        assert!(missing.is_empty(), "docs/reference/http.md does not name {missing:?}");
    }
}
