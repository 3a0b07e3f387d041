//! Renders health states and health checks for the service, node and overview pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lictor_core::api::activity::Activity;
use lictor_core::api::catalog::{Check, Service};
use lictor_core::causes::{Fault, Severity, marked, summary};
use lictor_core::instances::{Checks, Condition};
use maud::{Html, html};

use super::reader::Reader;
use super::widgets::{clip, epoch_time, name};

/// The display limit for a check's output, in bytes. Agents truncate output to the same length, so a check can exceed
/// the limit only if it was registered directly in the catalog.
const OUTPUT_BYTES: usize = 4 << 10;

/// The length limit for showing a check's output inline. One-line output up to this length is shown in full, and longer
/// output is collapsed.
const UNFOLDED_BYTES: usize = 160;

/// A health status, ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Status {
    Critical,
    Warning,
    Maintenance,
    /// The health is unknown, because there is no check or the check's node is dead.
    Unchecked,
    Passing,
}

impl Status {
    pub(super) fn of(check: &Check) -> Self {
        Self::of_fault(Fault::of(check))
    }

    pub(super) const fn of_fault(fault: Option<Fault>) -> Self {
        match fault {
            None => Self::Passing,
            Some(Fault::Maintenance) => Self::Maintenance,
            Some(Fault::Warning) => Self::Warning,
            Some(_) => Self::Critical,
        }
    }

    pub(super) const fn of_severity(severity: Severity) -> Self {
        match severity {
            Severity::Down => Self::Critical,
            Severity::Maintenance => Self::Maintenance,
            _ => Self::Warning,
        }
    }

    /// Returns the status of a service instance. If a failing check causes that status, also returns the check.
    /// `checks` holds all checks on the instance's node.
    pub(super) fn of_instance<'c>(service: &Service, checks: &'c [Arc<Check>]) -> (Self, Option<&'c Check>) {
        match Condition::new(service, checks) {
            Condition::Failing(fault, check) => (Self::of_fault(Some(fault)), Some(check)),
            Condition::Unchecked => (Self::Unchecked, None),
            Condition::Passing => (Self::Passing, None),
        }
    }

    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Critical => "bad",
            Self::Warning => "warn",
            Self::Maintenance => "paused",
            Self::Unchecked => "plain",
            Self::Passing => "good",
        }
    }

    /// Renders the status icon. The icons differ in shape as well as in colour.
    pub(super) fn icon(self) -> Html {
        let label = match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Maintenance => "maintenance",
            Self::Unchecked => "unknown",
            Self::Passing => "passing",
        };
        html! { span.icon.(self.class()) role="img" aria-label=(label) title=(label) {} }
    }

    /// Returns the label for a service or a node with this status.
    pub(super) const fn state(self) -> &'static str {
        match self {
            Self::Critical => "Down",
            Self::Warning => "Degraded",
            Self::Maintenance => "Maintenance",
            Self::Unchecked => "Unknown",
            Self::Passing => "Healthy",
        }
    }

    /// Renders the status icon together with its label.
    pub(super) fn badge(self) -> Html {
        html! { span.badge.(self.class()) { span.icon.(self.class()) aria-hidden="true" {} " " span.word { (self.state()) } } }
    }
}

/// Returns a text that explains why a check is not passing. For maintenance mode, the text starts with `maintenance:`,
/// because the UI shows this text without the check's status.
pub(super) fn reason(check: &Check) -> String {
    marked(check, &summary(check))
}

/// The start times of the current failures. Maps a node, a check ID and a status to the time at which the check entered
/// that status.
#[derive(Default)]
pub(super) struct Onsets(BTreeMap<(String, String, String), Duration>);

impl Onsets {
    pub(super) fn of(activity: &Activity) -> Self {
        Self(
            activity
                .failing
                .iter()
                .map(|it| ((it.node.clone(), it.check.clone(), it.status.clone()), it.time))
                .collect(),
        )
    }

    /// Reads the times of the status changes from a server. If the read fails, the result is empty and the page shows
    /// its checks without times.
    pub(super) async fn read(reader: &Reader<'_>) -> Self {
        reader.activity(0, true).await.map_or_default(|activity| Self::of(&activity))
    }

    /// Renders "since" and the earliest time at which one of `checks` entered its current status. Renders nothing
    /// unless that time is known for every check.
    pub(super) fn since(&self, checks: &[Arc<Check>]) -> Html {
        let times = checks.iter().map(|it| self.0.get(&(it.node.clone(), it.id.clone(), it.status.clone())));
        // `None` sorts first, so one unknown time makes the minimum unknown.
        html! { @if let Some(earliest) = times.min().flatten() { "since " (epoch_time(*earliest)) } }
    }
}

/// Returns the label for the checks that are not listed as failing.
pub(super) const fn noun_of_others(checks: &Checks<'_>) -> &'static str {
    if checks.is_dead { "unknown check" } else { "passing check" }
}

/// Renders one of `checks`. The markup in `owner` is placed before the check's name.
pub(super) fn render_check(checks: &Checks<'_>, check: &Arc<Check>, onsets: &Onsets, owner: &Html) -> Html {
    let is_outdated = checks.is_dead && Fault::of(check).is_none_or(|fault| fault > Fault::Maintenance);
    let status = if is_outdated { Status::Unchecked } else { Status::of(check) };
    html! {
        div.check {
            p.line {
                (status.icon())
                span.name { (owner) (title(check)) }
                @if !is_outdated { span.num { (onsets.since(std::slice::from_ref(check))) } }
            }
            @if is_outdated { p.soft { "Unknown, because the node is not responding. The last result was " (name(&check.status)) "." } }
            @if !check.notes.is_empty() { p.soft { (name(&check.notes)) } }
            (output(check, status))
        }
    }
}

/// Returns the display name of a check.
pub(super) fn title(check: &Check) -> String {
    name(if check.name.is_empty() { &check.id } else { &check.name }).into_owned()
}

/// Renders a check's output as text.
pub(super) fn full_output(check: &Check) -> Html {
    html! { pre { (clip(check.output.trim(), OUTPUT_BYTES)) } }
}

/// Renders a check's output. The output is normally collapsed, but a single short line from a failing check is shown
/// directly.
fn output(check: &Check, status: Status) -> Html {
    let (text, is_failing) = (check.output.trim(), status <= Status::Warning);
    html! {
        @if text.is_empty() {
            @if is_failing && check.notes.is_empty() {
                p.soft {
                    "This check has no output."
                    @if status == Status::Critical { " A new check is critical until it reports its first result." }
                }
            }
        } @else if !is_failing {
            details { summary { "Output" } (full_output(check)) }
        } @else if text.len() <= UNFOLDED_BYTES && !text.contains('\n') {
            (full_output(check))
        } @else {
            p { (summary(check)) }
            details { summary { "Full output" } (full_output(check)) }
        }
    }
}
