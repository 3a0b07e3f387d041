//! Adds a note to the report if a running program does not restart a failed watch. This is not a violation, because the
//! program may no longer need the watch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, Verdict};
use crate::programs::exchange::{Kind, Meaning};

/// The time limit for a program to restart a failed watch. If the program takes longer, a note is added to the report
/// until the watch does restart.
const SILENCE: Duration = Duration::from_secs(25);

/// The maximum number of failed watches that are tracked.
const MAX_WATCHES: usize = 100;
const MAX_NOTES: usize = 5;

/// The watches that have failed and have not been retried. The key is the program copy and the watched resource. The
/// value is the time of the failure, on the copy's `awake` clock, and the request path.
#[derive(Debug, Default)]
pub(super) struct DroppedWatch(BTreeMap<(usize, u64), (Duration, String)>);

fn note(path: &str) -> String {
    format!("A copy of the program did not restart its watch {path} after an error. Check that it was meant to end.")
}

impl Rule for DroppedWatch {
    fn observe(&mut self, facts: &Facts, event: Event<'_>, notes: &mut BTreeSet<String>) -> Result<(), Verdict> {
        match event {
            Event::Answer(request, answer, _)
                if request.kind == Kind::Watch && answer.meaning == Meaning::Transient =>
            {
                let path = request.line.split('?').next().unwrap_or_default();
                if self.0.len() < MAX_WATCHES {
                    self.0
                        .insert((request.copy, request.resource), (facts.copies[request.copy].awake, path.to_owned()));
                }
            }
            Event::Request(request) => {
                if let Some((_, path)) = self.0.remove(&(request.copy, request.resource)) {
                    notes.remove(&note(&path));
                }
            }
            // A copy whose role has changed may need different watches.
            Event::Started(copy) | Event::Acquired(copy) | Event::SessionLost(copy) | Event::Released { copy, .. } => {
                self.0.retain(|(owner, _), _| *owner != copy);
            }
            Event::Tick(_) => {
                for ((copy, _), (failed, path)) in &self.0 {
                    if facts.copies[*copy].awake > *failed + SILENCE && notes.len() < MAX_NOTES {
                        notes.insert(note(path));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
