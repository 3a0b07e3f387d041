//! Explains a run to a person: as a story of a few lines, as a picture, and as a page in which the picture can be explored.
//!
//! | file | subject |
//! |---|---|
//! | `story.rs` | which events matter to a violation |
//! | `cause.rs` | which assumption the plan breaks, if that explains the violation |
//! | `scene.rs` | what stands where: events as shapes on lanes, with times in the place of horizontal coordinates |
//! | `svg.rs` | the first view of the scene |
//! | `page.html`, `page.js` | any view of it, in a browser |
//! | `picture.css` | the looks of both |
//!
//! ```no_run
//! use lictor_sim::explain::Explanation;
//! use lictor_sim::{Plan, Simulation};
//!
//! let explanation = Explanation::of(Simulation::new(Plan::draw(1, "kv")));
//! println!("{}", explanation.story());
//! assert!(explanation.picture().starts_with("<svg"));
//! ```

mod cause;
mod scene;
mod story;
mod svg;

use crate::event_log::Level;
use crate::run::{Report, Simulation};
use scene::Scene;
use story::Story;

/// The looks of the picture.
const STYLE: &str = include_str!("picture.css");

/// A run with all its events, and those that matter.
#[derive(Debug)]
pub struct Explanation {
    /// Summary of the plan.
    plan: String,
    report: Report,
    story: Story,
}

impl Explanation {
    /// Carries out a run, and records all of it.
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

    /// Returns the cause of the failure in one sentence, if the plan breaks an assumption that the violated rule rests on,
    /// such as the limit on clock drift. Such a failure is not a bug in Lictor.
    #[must_use]
    pub fn cause(&self) -> Option<&str> {
        self.story.cause.as_deref()
    }

    /// Returns the violation, the few events that have led to it, and the state of the servers then.
    #[must_use]
    pub fn story(&self) -> String {
        self.story.text(&self.report.recording)
    }

    /// Returns the time around the violation as SVG, with the story below it. Of a run that passes, it shows the whole.
    #[must_use]
    pub fn picture(&self) -> String {
        svg::draw(&self.scene())
    }

    /// Returns an HTML page that needs no other file and has less than 3 MB. `replay` is the command that repeats the run.
    #[must_use]
    pub fn page(&self, replay: &str) -> String {
        let scene = serde_json::json!({ "scene": self.scene(), "replay": replay });
        // Only this character can end the element that holds the data.
        let data = scene.to_string().replace('<', "\\u003c");
        // The data comes last, so that nothing in it is taken for a placeholder.
        include_str!("page.html")
            .replacen("/*style*/", STYLE, 1)
            .replacen("/*script*/", include_str!("page.js"), 1)
            .replacen("/*data*/", &data, 1)
    }

    fn scene(&self) -> Scene {
        Scene::new(&self.plan, &self.report.recording, &self.story)
    }
}
