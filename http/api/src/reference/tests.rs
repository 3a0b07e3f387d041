//! Checks that the generated files are current and complete. With `LICTOR_WRITE=1`, the tests write the files instead.
//! Paths are relative to the crate's folder, in which Cargo runs tests.

use std::path::Path;
use std::{env, fs};

use super::source::Source;
use super::{field_tables, openapi, route_tables};
use crate::routes;

const PAGE: &str = "../../docs/reference/http.md";
const DESCRIPTION: &str = "../../docs/reference/openapi.json";

/// The marker line in the reference page. The tables of routes begin after this line.
const MARK: &str = "<!-- From http/types/src/routes.rs, by LICTOR_WRITE=1 .ci/quick api reference -->\n";
/// The marker line that follows the tables of routes.
const END: &str = "\n<!-- End of the generated tables -->\n";

/// Asserts that a file has the given contents, or writes them if `LICTOR_WRITE` is set.
fn assert_current(path: &str, contents: &str) {
    if fs::read_to_string(path).unwrap() != contents {
        assert!(env::var_os("LICTOR_WRITE").is_some(), "{path} is stale: run LICTOR_WRITE=1 .ci/quick api reference");
        // Another test may be reading the file.
        let temporary = format!("{path}.new");
        fs::write(&temporary, contents).unwrap();
        fs::rename(temporary, path).unwrap();
    }
}

#[test]
fn page_has_the_current_tables() {
    let page = fs::read_to_string(PAGE).unwrap();
    let (introduction, rest) = page.split_once(MARK).unwrap();
    let (_, formats) = rest.split_once(END).unwrap();
    let page = [introduction, MARK, &route_tables(), END, formats].concat();
    assert_current(PAGE, &field_tables::regenerate(&Source::read(), &page));
    for route in routes::all() {
        let file = route.page.split('#').next().unwrap();
        assert!(Path::new("../../docs").join(file).exists(), "{file}");
    }
}

#[test]
fn openapi_description_is_current() {
    assert_current(DESCRIPTION, &openapi::description(&Source::read()));
}

#[test]
fn descriptions_name_only_their_own_parameters_and_methods() {
    for route in routes::all() {
        assert!(route.required.iter().all(|name| route.takes(name)), "{}: `required`", route.id);
        assert!(route.variants.iter().all(|it| route.has(&it.method.parse().unwrap())), "{}: `variants`", route.id);
    }
}

#[test]
fn page_and_schemas_name_all_transaction_verbs() {
    let txn = fs::read_to_string("../../core/engine/src/api/txn.rs").unwrap();
    let code = txn.lines().take_while(|line| *line != "#[cfg(test)]");
    let verbs = code.filter(|line| line.contains("\", Self::") || line.contains("\" => Self::"));
    let verbs: Vec<_> = verbs.filter_map(|line| line.split('"').nth(1)).collect();
    assert!(verbs.contains(&"check-not-exists"), "the search is outdated");

    let (page, source) = (fs::read_to_string(PAGE).unwrap(), Source::read());
    let described = source.fields("KeyOperation").into_iter().find(|field| field.name == "Verb").unwrap();
    for verb in verbs {
        assert!(page.contains(&format!("| `{verb}`")) || page.contains(&format!("`{verb}` |")), "http.md lacks {verb}");
        assert!(described.kind.contains(&format!("'{verb}'")), "KeyOperation lacks {verb}");
    }
}
