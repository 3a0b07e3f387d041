//! The HTML report of a failed run. The report's timeline has one lane for each copy of the program under test, and one
//! for each lock. The report also shows the output of all copies side by side.
//!
//! The page has no scripts, and `maud` escapes all text, so a program's output cannot inject markup.

use std::collections::BTreeSet;
use std::time::Duration;

use maud::{DOCTYPE, Html, html};

use super::story::{lane_name, story};
use super::{Failure, headline};
use crate::programs::run::Outcome;
use crate::programs::text::{copy_name, printable, seconds};
use crate::programs::timeline::{Span, Topic};

const STYLE: Html = Html::from_already_escaped_const(include_str!("page.css"));

/// The dimensions of the diagram, in pixels.
const WIDTH: f64 = 1160.0;
const NAME_WIDTH: f64 = 130.0;
const AXIS_HEIGHT: f64 = 22.0;
const LANE_HEIGHT: f64 = 44.0;
const BAR_HEIGHT: f64 = 18.0;
const CHARACTER_WIDTH: f64 = 7.0;

/// The maximum number of locks that get a lane in the diagram.
const MAX_LOCKS: usize = 8;
const MAX_ROWS: usize = 5_000;

/// Returns a complete page with the shared style. If `refresh_seconds` is set, the page reloads itself.
pub(in crate::programs) fn document(title: &str, refresh_seconds: Option<u32>, content: &Html) -> String {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'";
                @if let Some(seconds) = refresh_seconds { meta http-equiv="refresh" content=(seconds); }
                title { (title) }
                style { (STYLE) }
            }
            body { main { (content) } }
        }
    };
    document.into_string()
}

pub(in crate::programs) fn page(failure: &Failure, program: &str) -> String {
    let outcome = &failure.shrunk.outcome;
    let content = html! {
        h1.wrong { (headline(outcome)) }
        p { code { (program) } }
        p { (failure.reproduction()) }
        @if let Some(rule) = outcome.rule() { p { strong { "Remedy: " } (rule.remedy()) } }
        div.scroll tabindex="0" { (Diagram::new(outcome).render()) }
        p.faint {
            "Bars show faults and lock holders. Marks show output lines that match --acts (green), other output \
             (gray), writes and views (blue), and errors or exits (red). Hover over a bar or a mark for details."
        }
        h2 { "Story" }
        pre { (story(outcome)) }
        h2 { "Replay" }
        @if let Some(files) = &failure.files { pre { (files.replay) } }
        pre { (failure.shrunk.plan.to_json("copies")) }
        h2 { "Output and events of each copy" }
        (table(outcome))
    };
    document(&headline(outcome), None, &content)
}

fn table(outcome: &Outcome) -> Html {
    let entries = &outcome.timeline.entries;
    let columns = entries.iter().filter_map(|entry| Some(entry.copy? + 1)).fold(outcome.plan.copies, usize::max);
    let skipped = entries.len().saturating_sub(MAX_ROWS);
    html! {
        @if skipped > 0 { p.faint { "The first " (skipped) " events are left out." } }
        input #requests type="checkbox";
        label for="requests" { " Show successful requests" }
        table.events {
            tr { th { "time" } @for copy in 0..columns { th { (lane_name(outcome, copy)) } } }
            @for entry in &entries[skipped..] {
                @let text = html! { (entry.text) @if entry.omitted > 0 { span.faint { " (and " (entry.omitted) " more)" } } };
                tr class=(entry.topic.name()) {
                    td { (format!("{:.2}", entry.at.as_secs_f64())) }
                    @match entry.copy {
                        None => td colspan=(columns) { (text) },
                        Some(own) => @for copy in 0..columns { td { @if copy == own { (text) } } },
                    }
                }
            }
        }
    }
}

struct Diagram<'a> {
    outcome: &'a Outcome,
    /// The keys of the locks that get their own lane in the diagram.
    locks: Vec<&'a str>,
    /// Whether the diagram has a lane for faults that target agents.
    has_agents: bool,
}

impl<'a> Diagram<'a> {
    fn new(outcome: &'a Outcome) -> Self {
        let spans = &outcome.timeline.spans;
        let mut locks = BTreeSet::new();
        for span in spans.iter().rev().filter(|span| span.topic == Topic::Lock) {
            if locks.len() < MAX_LOCKS {
                locks.insert(span.label.as_str());
            }
        }
        Self { outcome, locks: locks.into_iter().collect(), has_agents: spans.iter().any(|span| span.copy.is_none()) }
    }

    fn x(&self, at: Duration) -> f64 {
        let share = at.as_secs_f64() / self.outcome.duration.as_secs_f64().max(0.001);
        (NAME_WIDTH + share * (WIDTH - NAME_WIDTH - 12.0)).round()
    }

    fn top(lane: usize) -> f64 {
        AXIS_HEIGHT + lane as f64 * LANE_HEIGHT
    }

    fn render(&self) -> Html {
        let copies = self.outcome.plan.copies;
        let names =
            (0..copies).map(copy_name).chain(self.locks.iter().map(|key| format!("lock {}", printable(key, 13))));
        let names: Vec<String> = names.chain(self.has_agents.then(|| "agents".to_owned())).collect();
        let (height, end) = (Self::top(names.len()), self.outcome.duration);
        let step = [1, 2, 5, 10, 30, 60, 600].into_iter().find(|step| end.as_secs() / step < 16).unwrap_or(7_200);
        html! {
            svg viewBox={ "0 0 " (WIDTH) " " (height) } role="img" aria-label="Timeline of the run" {
                @for (lane, name) in names.iter().enumerate() {
                    rect.lane x=(NAME_WIDTH) y=(Self::top(lane)) width=(WIDTH - NAME_WIDTH) height=(LANE_HEIGHT - 4.0) {}
                    text x="0" y=(Self::top(lane) + 24.0) { (name) }
                }
                @for second in (0..=end.as_secs()).step_by(step as usize) {
                    @let x = self.x(Duration::from_secs(second));
                    line.grid x1=(x) x2=(x) y1=(AXIS_HEIGHT - 4.0) y2=(height) {}
                    text.faint x=(x) y="12" text-anchor="middle" { (second) " s" }
                }
                @for span in &self.outcome.timeline.spans { (self.bar(span, names.len())) }
                (self.marks())
                line.moment x1=(self.x(end) + 4.0) x2=(self.x(end) + 4.0) y1=(AXIS_HEIGHT - 4.0) y2=(height) {}
            }
        }
    }

    fn bar(&self, span: &Span, lanes: usize) -> Html {
        let is_lock = span.topic == Topic::Lock;
        let (top, label) = match (span.copy, self.locks.iter().position(|key| *key == span.label)) {
            (Some(copy), Some(lock)) if is_lock => (Self::top(self.outcome.plan.copies + lock) + 11.0, copy_name(copy)),
            _ if is_lock => return html! {},
            (Some(copy), _) => (Self::top(copy) + 2.0, span.label.clone()),
            (None, _) => (Self::top(lanes - 1) + 11.0, span.label.clone()),
        };
        let to = span.to.unwrap_or(self.outcome.duration);
        let (x, width) = (self.x(span.from), (self.x(to) - self.x(span.from)).max(3.0));
        let fits = label.len() as f64 * CHARACTER_WIDTH + 6.0 < width;
        html! {
            rect class=(span.topic.name()) x=(x) y=(top) width=(width) height=(BAR_HEIGHT) rx="3" {
                title { (label) @if is_lock { " holds " (span.label) } ", from " (seconds(span.from)) " to " (seconds(to)) }
            }
            @if fits || !is_lock {
                text.on-lock[is_lock] x=(if fits { x + 4.0 } else { x + width + 3.0 }) y=(top + 13.0) { (label) }
            }
        }
    }

    /// Draws a mark on the timeline for each event of a program copy. Events of the same topic share one mark if they
    /// fall on the same pixel.
    fn marks(&self) -> Html {
        let mut drawn = BTreeSet::new();
        let mut marks: Vec<_> = Vec::new();
        for entry in
            self.outcome.timeline.entries.iter().filter(|entry| !matches!(entry.topic, Topic::Request | Topic::Lock))
        {
            let copy = entry.copy.filter(|copy| *copy < self.outcome.plan.copies);
            marks.extend(
                copy.filter(|copy| drawn.insert((*copy, entry.topic, self.x(entry.at) as u32)))
                    .map(|copy| (copy, entry)),
            );
        }
        html! {
            @for (copy, entry) in marks {
                @let row = if matches!(entry.topic, Topic::Acts | Topic::Probe | Topic::Output) { 22.0 } else { 31.0 };
                rect class=(entry.topic.name()) x=(self.x(entry.at) - 1.0) y=(Self::top(copy) + row) width="3" height="8" {
                    title { (seconds(entry.at)) ": " (entry.text) }
                }
            }
        }
    }
}
