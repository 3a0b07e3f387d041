//! Notes a watch that ends at an error while its program goes on. This is not a rule, because the program may no longer
//! need the watch.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::facts::Facts;
use super::rule::{Event, Rule, Verdict};
use crate::programs::exchange::{Kind, Meaning};

/// Time without a repetition after which a failed watch earns a note.
const SILENCE: Duration = Duration::from_secs(25);

/// Most failed watches that are tracked, and most notes of a run to which this adds another.
const MAX_WATCHES: usize = 100;
const MAX_NOTES: usize = 5;

/// The failed watches by copy and resource, with the time of the failure on the `awake` clock and the path.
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
            // A copy whose role has changed needs other watches.
            Event::Started(copy) | Event::Acquired(copy) | Event::SessionLost(copy) | Event::Released { copy, .. } => {
                self.0.retain(|(owner, _), _| *owner != copy);
            }
            Event::Tick(_) => {
                for (_, (_, path)) in
                    self.0.extract_if(.., |(copy, _), (failed, _)| facts.copies[*copy].awake > *failed + SILENCE)
                {
                    if notes.len() < MAX_NOTES {
                        notes.insert(format!("After an error, a copy did not repeat its watch {path}. Check that the watch was meant to end."));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}
