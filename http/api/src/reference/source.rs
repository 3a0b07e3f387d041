//! Reads the files in `http/api/openapi/`, whose README explains the format.

use std::collections::BTreeMap;
use std::fs;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::form::Route;

/// The folder of the sources. Cargo runs tests in the crate's folder.
const FOLDER: &str = "openapi";

/// A field, parameter or header.
#[derive(Clone, Deserialize)]
#[serde(from = "(String, String, String)")]
pub(super) struct Field {
    pub(super) name: String,
    /// The start of the paths to which a parameter applies, relative to `/v1/`. Empty for all paths.
    pub(super) scope: String,
    pub(super) is_optional: bool,
    /// The type, in the notation that [`super::schema`] parses.
    pub(super) kind: String,
    /// The description, in Markdown. Links are relative to `docs/reference`.
    pub(super) about: String,
}

impl From<(String, String, String)> for Field {
    fn from((name, kind, about): (String, String, String)) -> Self {
        let (name, scope) = name.split_once(" in ").unwrap_or((name.as_str(), ""));
        let is_optional = name.ends_with('?');
        Self { name: name.trim_end_matches('?').to_owned(), scope: scope.to_owned(), is_optional, kind, about }
    }
}

/// A JSON object of a request or response.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Object {
    pub(super) about: String,
    /// The name of an object whose fields this object also has.
    pub(super) extends: Option<String>,
    pub(super) fields: Vec<Field>,
    /// An example as JSON text. The string `"@Name"` stands for the example of the object `Name`.
    pub(super) example: Option<String>,
}

/// The properties of a route that the route table lacks.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Operation {
    /// The name of the function in generated clients.
    pub(super) id: String,
    /// The content of the request. A trailing `?` makes it optional.
    pub(super) body: Option<String>,
    /// The content of a response with status 200. Absent if the route always fails.
    pub(super) returns: Option<String>,
    /// The description and the content of each further status.
    #[serde(default)]
    pub(super) also: BTreeMap<String, (String, String)>,
    /// The statuses of the route's errors, besides those that follow from the route table.
    #[serde(default)]
    pub(super) errors: Vec<u16>,
    /// The response headers, besides those that follow from the route's parameters.
    #[serde(default)]
    pub(super) headers: Vec<String>,
    /// The parameters that every request must have.
    #[serde(default)]
    pub(super) requires: Vec<String>,
}

/// The parts that operations share.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Common {
    pub(super) introduction: String,
    /// Each status code with its usual meaning.
    pub(super) statuses: Vec<(u16, String)>,
    pub(super) placeholders: Vec<Field>,
    pub(super) parameters: Vec<Field>,
    pub(super) request_headers: Vec<Field>,
    pub(super) response_headers: Vec<Field>,
}

/// The contents of all files.
pub(super) struct Source {
    pub(super) common: Common,
    /// The operations, by keys such as `GET kv/<key>`.
    pub(super) operations: BTreeMap<String, Operation>,
    pub(super) objects: BTreeMap<String, Object>,
}

impl Source {
    /// Reads all files. Panics if a file is invalid.
    pub(super) fn read() -> Self {
        let mut objects = BTreeMap::new();
        for file in fs::read_dir(format!("{FOLDER}/schemas")).unwrap() {
            let name = format!("schemas/{}", file.unwrap().file_name().display());
            for (name, object) in parse::<BTreeMap<String, Object>>(&name) {
                assert!(!objects.contains_key(&name), "the object {name} is defined twice");
                objects.insert(name, object);
            }
        }
        Self { common: parse("common.toml"), operations: parse("operations.toml"), objects }
    }

    /// Returns an object by its name. Panics if there is none.
    pub(super) fn object(&self, name: &str) -> &Object {
        self.objects.get(name).unwrap_or_else(|| panic!("define `{name}` in http/api/{FOLDER}/schemas"))
    }

    /// Returns the fields of an object, including those of the object that it extends.
    pub(super) fn fields(&self, name: &str) -> Vec<&Field> {
        let object = self.object(name);
        let inherited = object.extends.iter().flat_map(|base| self.fields(base));
        inherited.chain(&object.fields).collect()
    }

    /// Returns the key of the operation for one of a route's methods. Panics if there is no such operation.
    pub(super) fn operation_key(&self, method: &str, route: &Route) -> String {
        let keys = [method, "*"].map(|method| format!("{method} {}{}", route.path, route.name));
        let found = keys.iter().find(|key| self.operations.contains_key(*key));
        found.unwrap_or_else(|| panic!("add \"{}\" to http/api/{FOLDER}/operations.toml", keys[0])).clone()
    }
}

/// Returns the definition of `name` with the narrowest scope that contains `route`.
pub(super) fn in_scope<'f>(fields: &'f [Field], name: &str, route: &Route) -> Option<&'f Field> {
    let candidates = fields.iter().filter(|field| field.name == name && route.path.starts_with(&field.scope));
    candidates.max_by_key(|field| field.scope.len())
}

fn parse<T: DeserializeOwned>(file: &str) -> T {
    let text = fs::read_to_string(format!("{FOLDER}/{file}")).unwrap();
    toml::from_str(&text).unwrap_or_else(|error| panic!("http/api/{FOLDER}/{file}: {error}"))
}
