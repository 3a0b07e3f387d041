//! Checks that the generated files are current and complete. With `LICTOR_WRITE=1`, the tests write the files instead.
//! Paths are relative to the crate's folder, in which Cargo runs tests.

use std::collections::BTreeSet;
use std::path::Path;
use std::{env, fs};

use super::source::Source;
use super::{field_tables, openapi, reference};
use crate::routes;

const PAGE: &str = "../../docs/reference/http.md";
const DESCRIPTION: &str = "../../docs/reference/openapi.json";

/// The marker line in the reference page. The tables of routes begin after this line.
const MARK: &str = "<!-- From http/api/src/routes.rs, by LICTOR_WRITE=1 .ci/quick api reference -->\n";
/// The marker line that follows the tables of routes.
const END: &str = "\n<!-- End of the generated tables -->\n";
/// The functions and closures whose first argument is the name of a request field.
const READERS: &str = "any check_id check_ids flag has links lists nanos number object objects objects_by_name \
                       pairs repeats text text_or texts time_or unsigned value weight";
/// The fields that the parsers read only to reject them, which the reference page lists.
const REJECTED: [&str; 4] = ["NamespaceRules", "Ports", "Targets", "TemplatedPolicies"];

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
    let page = [introduction, MARK, &reference(), END, formats].concat();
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
fn every_operation_belongs_to_a_route() {
    let source = Source::read();
    let mut unused: BTreeSet<_> = source.operations.keys().cloned().collect();
    for route in routes::all() {
        for method in route.methods.split(", ") {
            let key = source.operation_key(method, route);
            assert!(source.operations[&key].requires.iter().all(|name| route.takes(name)), "{key}: `requires`");
            unused.remove(&key);
        }
    }
    assert!(unused.is_empty(), "operations.toml describes routes that do not exist: {unused:?}");
}

/// Returns the source code of a file, or of all files below a directory, without the tests.
fn code(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    fs::read_to_string(path).unwrap().split("#[cfg(test)]").next().unwrap().to_owned()
}

/// The parsers have no table of their fields, so this test looks for calls such as `fields.text("Name")`.
#[test]
fn schemas_have_all_fields_that_the_parsers_read() {
    let parsers = ["src/definition.rs", "src/endpoints"].map(|path| code(Path::new(path))).concat();
    let mut fields = BTreeSet::new();
    for reader in READERS.split_whitespace() {
        let call = format!("{reader}(\"");
        fields.extend(parsers.split(&call).skip(1).filter_map(|rest| rest.split('"').next()));
    }
    fields.retain(|name| name.starts_with(char::is_uppercase) && name.chars().all(char::is_alphanumeric));
    assert!(fields.contains("TLSSkipVerify"), "the search is outdated");

    let source = Source::read();
    let is_described = |name: &str| source.objects.values().flat_map(|it| &it.fields).any(|field| field.name == name);
    // `Default` is a field of the rejected `Ports`.
    fields.retain(|name| !is_described(name) && !REJECTED.contains(name) && *name != "Default");
    assert!(fields.is_empty(), "add {fields:?} to http/api/openapi/schemas");
}

#[test]
fn page_and_schemas_name_all_transaction_verbs() {
    let txn = code(Path::new("../../core/engine/src/api/txn.rs"));
    let verbs = txn.lines().filter(|line| line.contains("\", Self::") || line.contains("\" => Self::"));
    let verbs: Vec<_> = verbs.filter_map(|line| line.split('"').nth(1)).collect();
    assert!(verbs.contains(&"check-not-exists"), "the search is outdated");

    let (page, source) = (fs::read_to_string(PAGE).unwrap(), Source::read());
    let described = source.fields("KeyOperation").into_iter().find(|field| field.name == "Verb").unwrap();
    for verb in verbs {
        assert!(page.contains(&format!("| `{verb}`")) || page.contains(&format!("`{verb}` |")), "http.md lacks {verb}");
        assert!(described.kind.contains(&format!("'{verb}'")), "KeyOperation lacks {verb}");
    }
}
