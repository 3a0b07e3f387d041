//! Generates the tables of `docs/reference/configuration.md`.

use std::fs;
use std::path::Path;

use super::SETTINGS;
use super::table::Setting;
use super::without_effect::{UNSUPPORTED_FEATURES, WITHOUT_EFFECT};

/// The marker line in the reference page. The generated tables start after this line.
const MARK: &str = "<!-- From cli/agent/src/settings, by LICTOR_WRITE=1 cargo test -p lictor-agent reference -->\n";

/// Formats a row of a Markdown table.
fn row(cells: &[&str]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

fn heading(title: &str, columns: &[&str]) -> String {
    format!("\n## {title}\n\n{}|{}\n", row(columns), "---|".repeat(columns.len()))
}

/// Formats names as code, separated by commas.
fn code<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    names.into_iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

fn setting(setting: &Setting) -> String {
    let option = setting.option.as_ref().map(|option| option.text);
    let reload = if setting.is_reloaded { " *Reloadable.*" } else { "" };
    let (default, bounds) = ((setting.default)(), (setting.bounds)());
    let names = code(setting.keys.iter().copied().chain(option));
    let kind = setting.kind.replace("true or false", "boolean");
    let kind = if bounds.is_empty() { kind } else { format!("{kind}, {bounds}") };
    row(&[&names, &kind, &default, &format!("{}{reload}", setting.description.trim())])
}

fn tables() -> String {
    let mut text = String::new();
    text += &heading("Command-line options without a configuration key", &["option", "meaning"]);
    let agent = <crate::daemon::Args as clap::Args>::augment_args(clap::Command::new("agent"));
    let is_setting =
        |name: &str| SETTINGS.iter().filter_map(|one| one.option.as_ref()).any(|o| o.name_and_value().0 == name);
    for option in agent.get_arguments().filter(|option| !option.is_hide_set()) {
        let names = option.get_long().into_iter().chain(option.get_visible_aliases().unwrap_or_default());
        let names: Vec<String> = names.filter(|name| !is_setting(name)).map(|name| format!("-{name}")).collect();
        if !names.is_empty() {
            let meaning = option.get_help().map_or_default(ToString::to_string);
            text += &row(&[&code(names.iter().map(String::as_str)), &meaning]);
        }
    }
    let mut subject = "";
    for one in SETTINGS {
        if one.subject != subject {
            subject = one.subject;
            text += &heading(subject, &["setting", "type", "default", "meaning"]);
        }
        text += &setting(one);
    }
    text += &heading("Ignored settings", &["setting", "reason"]);
    for some in WITHOUT_EFFECT {
        let options =
            some.options.iter().map(|option| format!("-{}", option.trim_end_matches('='))).collect::<Vec<_>>();
        let names = code(some.keys.iter().copied().chain(options.iter().map(String::as_str)));
        text += &row(&[&names, some.why]);
    }
    text += &heading("Rejected settings", &["key", "advice"]);
    for feature in UNSUPPORTED_FEATURES {
        text += &row(&[&code([&*feature.name()]), feature.instead]);
    }
    text
}

#[test]
fn reference_has_all_settings() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let page = fs::read_to_string(&path).unwrap();
    let (introduction, written) = page.split_once(MARK).unwrap_or((&page, ""));
    if std::env::var_os("LICTOR_WRITE").is_some() {
        fs::write(&path, [introduction, MARK, &tables()].concat()).unwrap();
    } else {
        let is_current = written == tables();
        assert!(
            is_current,
            "{} is out of date: run LICTOR_WRITE=1 cargo test -p lictor-agent reference",
            path.display()
        );
    }
}
