//! Reads the files in `http/api/openapi/`, whose README explains the format.

use std::collections::BTreeMap;
use std::fs;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::form::Route;

use super::objects::{self, Object};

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
    pub(super) objects: BTreeMap<String, Object>,
}

impl Source {
    /// Reads all files. Panics if a file is invalid.
    pub(super) fn read() -> Self {
        Self { common: parse("common.toml"), objects: objects::all() }
    }

    /// Returns an object by its name. Panics if there is none.
    pub(super) fn object(&self, name: &str) -> &Object {
        self.objects.get(name).unwrap_or_else(|| panic!("declare `{name}` in http/types/src/objects"))
    }

    /// Returns the fields of an object, including those of the object that it extends.
    pub(super) fn fields(&self, name: &str) -> Vec<&Field> {
        let object = self.object(name);
        let inherited = object.extends.iter().flat_map(|base| self.fields(base));
        inherited.chain(&object.fields).collect()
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
