//! Generates the tables of statuses, parameters, headers and fields in `docs/reference/http.md`.

use super::source::{Field, Source};

/// The start of a comment such as `<!-- Generated: Weights Check -->`, which selects the tables below it. With
/// `outline` before the names, one table lists the objects' fields without their meanings.
const MARK: &str = "<!-- Generated: ";

/// The parameters that the page lists only with their routes, whose descriptions explain them.
const EXPLAINED_BY_ROUTES: &[&str] = &[
    "`hash`",
    "`delete`",
    "`from`",
    "`key`",
    "`prefix` in changes",
    "`service` in changes",
    "`prefix` in operator/",
    "`prefix` in operator/locks",
    "`name` in acl/check",
    "`accessor` in acl/check",
    "`node` in agent/",
    "`expanded`",
    "`format` in agent/health/",
    "`format` in agent/metrics",
    "`enable`",
    "`id`",
];

/// Returns `page` with a current table below each mark.
pub(super) fn regenerate(source: &Source, page: &str) -> String {
    let mut result = Vec::new();
    let mut lines = page.lines().peekable();
    while let Some(line) = lines.next() {
        result.push(line.to_owned());
        if let Some(subject) = line.strip_prefix(MARK).and_then(|rest| rest.strip_suffix(" -->")) {
            while lines.next_if(|line| line.is_empty() || line.starts_with('|')).is_some() {}
            result.push(format!("\n{}", table(source, subject)));
        }
    }
    result.join("\n") + "\n"
}

fn table(source: &Source, subject: &str) -> String {
    let common = &source.common;
    let listed = |title: &str, fields: &[Field]| {
        let rows = fields.iter().map(|field| cells(field, false));
        markdown(&[title, "type", "meaning"], rows)
    };
    match subject {
        "statuses" => {
            let rows = common.statuses.iter().map(|(status, about)| vec![status.to_string(), about.clone()]);
            markdown(&["status", "usual meaning"], rows)
        }
        "parameters" => {
            let rows = common.parameters.iter().map(|field| cells(field, false));
            let rows = rows.filter(|cells| !EXPLAINED_BY_ROUTES.contains(&cells[0].as_str()));
            markdown(&["parameter", "type", "meaning"], rows)
        }
        "request headers" => listed("request header", &common.request_headers),
        "response headers" => listed("response header", &common.response_headers),
        name if !name.contains(' ') => markdown(&["field", "type", "meaning"], object_rows(source, name)),
        _ if let Some(names) = subject.strip_prefix("outline ") => {
            let rows = names.split(' ').map(|name| vec![name.to_owned(), outline(source, name)]);
            markdown(&["object", "fields"], rows)
        }
        names => {
            let tables = names.split(' ').map(|name| markdown(&[name, "type", "meaning"], object_rows(source, name)));
            tables.collect::<Vec<_>>().join("\n")
        }
    }
}

/// Returns the names of an object's fields, each with its type unless that is a string.
fn outline(source: &Source, name: &str) -> String {
    let object = source.object(name);
    let inherited = object.extends.iter().map(|base| format!("The fields of {base}"));
    let own = object.fields.iter().map(|field| match &cells(field, !field.is_optional)[..] {
        [name, kind, ..] if kind != "string" => format!("{name} ({kind})"),
        cells => cells[0].clone(),
    });
    inherited.chain(own).collect::<Vec<_>>().join(", ")
}

fn object_rows(source: &Source, name: &str) -> Vec<Vec<String>> {
    let object = source.object(name);
    let inherited =
        object.extends.iter().map(|base| vec!["…".to_owned(), String::new(), format!("The fields of {base}.")]);
    inherited.chain(object.fields.iter().map(|field| cells(field, !field.is_optional))).collect()
}

fn cells(field: &Field, is_bold: bool) -> Vec<String> {
    let name = match field.scope.as_str() {
        _ if is_bold => format!("**`{}`**", field.name),
        "" => format!("`{}`", field.name),
        scope => format!("`{}` in {scope}", field.name),
    };
    let kind = field.kind.replace(" | ", ", ").replace('\'', "`").replace("map<", "map of ").replace('>', "");
    vec![name, kind, field.about.clone()]
}

fn markdown(titles: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = rows.into_iter().map(|cells| format!("| {} |\n", cells.join(" | "))).collect();
    format!("| {} |\n{}|\n{}", titles.join(" | "), "|---".repeat(titles.len()), rows.concat())
}
