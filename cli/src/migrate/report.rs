//! The result of `lictor migrate check`.

use std::fmt::Display;

use serde::Serialize;

use crate::line::one_line;

/// The findings about one datacenter and one agent.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Report {
    pub(super) version: String,
    pub(super) datacenter: String,
    pub(super) node: String,
    /// The data and features that a migration would lose.
    problems: Vec<Finding>,
    /// Information that does not affect the exit status.
    notes: Vec<Finding>,
    /// The subjects that could not be read.
    unchecked: Vec<Finding>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Finding {
    kind: &'static str,
    /// The affected object, or an empty string.
    name: String,
    detail: String,
}

impl Report {
    pub(super) fn problem(&mut self, kind: &'static str, name: &str, detail: impl Display) {
        self.problems.push(Finding { kind, name: name.to_owned(), detail: detail.to_string() });
    }

    pub(super) fn note(&mut self, kind: &'static str, name: &str, detail: impl Display) {
        self.notes.push(Finding { kind, name: name.to_owned(), detail: detail.to_string() });
    }

    pub(super) fn unchecked(&mut self, kind: &'static str, why: impl Display) {
        self.unchecked_item(kind, "", why);
    }

    pub(super) fn unchecked_item(&mut self, kind: &'static str, name: &str, why: impl Display) {
        self.unchecked.push(Finding { kind, name: name.to_owned(), detail: why.to_string() });
    }

    pub(super) const fn status(&self) -> u8 {
        match (self.unchecked.is_empty(), self.problems.is_empty()) {
            (false, _) => 1,
            (true, false) => 2,
            (true, true) => 0,
        }
    }

    pub(super) fn pretty(&self) -> String {
        let mut lines = vec![format!("Consul {}, datacenter {}, agent {}", self.version, self.datacenter, self.node)];
        let sections =
            [("Would not carry over:", &self.problems), ("Notes:", &self.notes), ("Not checked:", &self.unchecked)];
        for (title, findings) in sections.into_iter().filter(|(_, findings)| !findings.is_empty()) {
            lines.extend([String::new(), title.to_owned()]);
            lines.extend(findings.iter().map(|Finding { kind, name, detail }| match name.is_empty() {
                true => format!("  {kind}: {detail}"),
                false => format!("  {kind} \"{name}\": {detail}"),
            }));
        }
        let verdict = match self.status() {
            0 => "No problems found. Continue with docs/guide/moving.md.",
            1 => "The check is incomplete.",
            _ => "Resolve these problems, or accept the losses, before you follow docs/guide/moving.md.",
        };
        lines.extend([String::new(), verdict.to_owned(), String::new()]);
        lines.iter().map(|line| one_line(line)).collect::<Vec<_>>().join("\n")
    }
}
