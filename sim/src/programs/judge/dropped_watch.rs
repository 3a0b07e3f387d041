//! Adds a note to the report if a running program does not restart a failed watch. This is not a violation, because the
//! program may no longer need the watch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, Verdict};
use crate::programs::exchange::{Kind, Meaning};

/// How long a program has to restart a failed watch before the report gets a note.
const SILENCE: Duration = Duration::from_secs(25);

/// The maximum number of failed watches that are tracked.
const MAX_WATCHES: usize = 100;
const MAX_NOTES: usize = 5;

/// The failed watches, keyed by copy and resource. Each value holds the time of the failure and the request path. The
/// time is on the process's `awake` clock.
#[derive(Debug, Default)]
pub(super) struct DroppedWatch(BTreeMap<(usize, u64), (Duration, String)>);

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
            Event::Request(request) => drop(self.0.remove(&(request.copy, request.resource))),
            // A copy whose role has changed may need different watches.
            Event::Started(copy) | Event::Acquired(copy) | Event::SessionLost(copy) | Event::Released { copy, .. } => {
                self.0.retain(|(owner, _), _| *owner != copy);
            }
            Event::Tick(_) => {
                for (_, (_, path)) in
                    self.0.extract_if(.., |(copy, _), (failed, _)| facts.copies[*copy].awake > *failed + SILENCE)
                {
                    if notes.len() < MAX_NOTES {
                        notes.insert(format!(
                            "A copy of the program did not restart its watch {path} after an error. Check that the \
                             watch was meant to end."
                        ));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
