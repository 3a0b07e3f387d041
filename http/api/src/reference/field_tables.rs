//! Generates the tables of statuses, parameters, headers and fields in `docs/reference/http.md`.

use super::source::{Field, Source};

/// The start of a comment such as `<!-- Generated: Weights Check -->`, which selects the table below it.
const MARK: &str = "<!-- Generated: ";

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
        "parameters" => listed("parameter", &common.parameters),
        "request headers" => listed("request header", &common.request_headers),
        "response headers" => listed("response header", &common.response_headers),
        name if !name.contains(' ') => markdown(&["field", "type", "meaning"], object_rows(source, name)),
        names => {
            let rows = names.split(' ').flat_map(|name| {
                let rows = object_rows(source, name).into_iter().enumerate();
                rows.map(move |(at, row)| [vec![if at == 0 { name.to_owned() } else { String::new() }], row].concat())
            });
            markdown(&["object", "field", "type", "meaning"], rows)
        }
    }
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
