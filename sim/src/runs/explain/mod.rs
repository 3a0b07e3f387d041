//! Explains a run in three forms: a short text summary (the *story*), an SVG timeline (the *picture*), and an HTML page
//! with an interactive timeline.
//!
//! | file | purpose |
//! |---|---|
//! | `story.rs` | selects the events that are relevant to a violation |
//! | `cause.rs` | finds an assumption that the plan breaks and that explains the violation |
//! | `quorum.rs` | finds the periods without a quorum |
//! | `scene.rs` | lays out events as shapes on lanes, with times as horizontal coordinates |
//! | `svg.rs` | renders the initial view of the scene |
//! | `page.html`, `page.js` | render any view of the scene in a browser |
//! | `picture.css` | styles both the SVG and the page |
//!
//! ```no_run
//! use lictor_sim::explain::Explanation;
//! use lictor_sim::{Plan, Simulation};
//!
//! let explanation = Explanation::of(Simulation::new(Plan::draw(1, "kv")));
//! println!("{}", explanation.story());
//! assert!(explanation.picture().starts_with("<svg"));
//! ```
//!
//! A checker or workload makes its story readable with `World::cite`, which adds a call as evidence,
//! `World::name_client`, which names a client, and `event_log::name`, which formats a host's name.

mod cause;
mod quorum;
mod scene;
mod story;
mod svg;

use crate::runs::run::{Report, Simulation};
use crate::world::event_log::Level;
use scene::Scene;
use story::Story;

/// The style sheet for the timeline.
const STYLE: &str = include_str!("picture.css");

/// A fully recorded run, together with a selection of its relevant events.
#[derive(Debug)]
pub struct Explanation {
    /// Summary of the plan.
    plan: String,
    report: Report,
    story: Story,
}

impl Explanation {
    /// Runs the simulation and records all events.
    #[must_use]
    pub fn of(simulation: Simulation) -> Self {
        let plan = simulation.plan().clone();
        let mut report = simulation.recording(Level::All).run();
        if let Some(failure) = &report.failure {
            story::insert_lines(&mut report.recording, &failure.violation());
        }
        let mut story = Story::new(&report.recording, report.failure.as_ref());
        if let (Some(failure), Some(moment)) = (&report.failure, story.moment) {
            story.cause = cause::find(&plan, &report.recording, &failure.violation(), moment);
        }
        Self { plan: plan.summary(), report, story }
    }

    /// Returns the report of the run.
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.report
    }

    /// Returns a one-sentence explanation if the plan itself caused the violation. This happens if the plan breaks an
    /// assumption of the violated rule, such as the limit on clock drift. Such a failure is not a bug in Lictor.
    #[must_use]
    pub fn cause(&self) -> Option<&str> {
        self.story.cause.as_deref()
    }

    /// Returns a text summary of the violation, the events that led to it, and the servers' state at that time.
    #[must_use]
    pub fn story(&self) -> String {
        self.story.text(&self.report.recording)
    }

    /// Returns an SVG timeline of the period around the violation, with the summary below it. If the run passed, the
    /// timeline covers the whole run.
    #[must_use]
    pub fn picture(&self) -> String {
        svg::draw(&self.scene())
    }

    /// Returns a self-contained HTML page smaller than 3 MB. `replay` is the command that reproduces the run.
    #[must_use]
    pub fn page(&self, replay: &str) -> String {
        let scene = serde_json::json!({ "scene": self.scene(), "replay": replay });
        // Escape `<`, the only character that could close the element that holds the data.
        let data = scene.to_string().replace('<', "\\u003c");
        // Insert the data last, so that nothing in it is mistaken for a placeholder.
        include_str!("page.html")
            .replacen("/*style*/", STYLE, 1)
            .replacen("/*script*/", include_str!("page.js"), 1)
            .replacen("/*data*/", &data, 1)
    }

    fn scene(&self) -> Scene {
        Scene::new(&self.plan, &self.report.recording, &self.story)
    }
}
