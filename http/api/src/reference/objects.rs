//! Converts the declarations in `lictor-types` to the objects of the OpenAPI description.

use std::collections::BTreeMap;

use lictor_types::objects::DECLARATIONS;
use lictor_types::{Declaration, FieldDeclaration};

use super::source::Field;

/// A JSON object of a request or response.
pub(super) struct Object {
    pub(super) about: String,
    /// The name of an object whose fields this object also has.
    pub(super) extends: Option<String>,
    pub(super) fields: Vec<Field>,
    /// An example as JSON text. The string `"@Name"` stands for the example of the object `Name`.
    pub(super) example: Option<&'static str>,
}

/// Returns all objects by name. A declaration with the same schema name as its base adds its fields to that object.
pub(super) fn all() -> BTreeMap<String, Object> {
    let mut objects = BTreeMap::<String, Object>::new();
    for declaration in declarations() {
        let name = kind(declaration.rust_name);
        let extends = (!declaration.base.is_empty()).then(|| kind(declaration.base));
        let fields = declaration.fields.iter().map(field);
        if let Some(base) = objects.get_mut(&name) {
            assert_eq!(extends, Some(name), "an object is declared twice");
            base.fields.extend(fields);
            continue;
        }
        let about = first_paragraph(declaration.comment);
        let example = Some(declaration.example).filter(|text| !text.is_empty());
        objects.insert(name, Object { about, extends, fields: fields.collect(), example });
    }
    objects
}

fn declarations() -> impl Iterator<Item = &'static Declaration> {
    DECLARATIONS.iter().copied().flatten()
}

fn field(declaration: &FieldDeclaration) -> Field {
    let rust_type = if declaration.decoded.is_empty() { declaration.owned } else { declaration.decoded };
    let rust_type: String = rust_type.split_whitespace().collect();
    let is_omitted = declaration.name.ends_with('?');
    let none_means_absent = is_omitted || !declaration.decoded.is_empty();
    let kind = match (declaration.kind.trim_end_matches('?'), argument(&rust_type, "Option<")) {
        ("", Some(present)) if none_means_absent => kind(present),
        ("", _) => kind(&rust_type),
        (given, _) => given.to_owned(),
    };
    let mut field = Field::from((declaration.name.to_owned(), kind, first_paragraph(declaration.comment)));
    field.is_optional |= declaration.kind.ends_with('?');
    field
}

/// Returns a Rust type without spaces in the notation that [`super::schema`] parses. Panics if the type is unknown.
fn kind(rust_type: &str) -> String {
    if let Some(present) = argument(rust_type, "Option<") {
        return format!("{} | null", kind(present));
    }
    if let Some(item) = argument(rust_type, "Vec<") {
        return format!("{}[]", kind(item));
    }
    if let Some(value) = argument(rust_type, "BTreeMap<String,") {
        return format!("map<{}>", kind(value));
    }
    let name = match rust_type {
        "String" | "CheckId" => "string",
        "bool" => "boolean",
        "f64" => "number",
        "i64" | "u8" | "u16" => "integer",
        "u32" | "u64" | "usize" => "unsigned",
        "Nanos" => "duration",
        "Value" => "object",
        name => {
            let object = declarations().find(|object| object.rust_name == name);
            let object = object.unwrap_or_else(|| panic!("declare `{name}`, or give the field a type with `as`"));
            if object.schema_name.is_empty() { name } else { object.schema_name }
        }
    };
    name.to_owned()
}

/// Returns the last type argument of a generic type that begins with `start`.
fn argument<'t>(rust_type: &'t str, start: &str) -> Option<&'t str> {
    rust_type.strip_prefix(start)?.strip_suffix('>')
}

fn first_paragraph(comment: &str) -> String {
    let lines: Vec<_> = comment.lines().map(str::trim).take_while(|line| !line.is_empty()).collect();
    lines.join(" ")
}
