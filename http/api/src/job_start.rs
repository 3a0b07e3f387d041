//! Decides whether a job of `PUT /v1/exec` has started, for the status of the response and for the audit record.
//!
//! A job has no single permission. The servers authorize its session, its key and its event one after the other, so the
//! job is known to be allowed only once its event has been fired.

use lictor_core::api::{Call, Error, Request};
use lictor_core::exec::coordinator::CoordinatorEvent;

/// The result of starting a job.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Verdict {
    /// The job has been announced to the nodes, or the dry run is complete.
    Started,
    /// The token does not allow the job.
    Denied(Error),
    /// The job has failed before it was announced. The field holds the cause if a call has failed.
    Failed(Option<Error>),
    /// The job has failed, but its announcement may have reached the nodes.
    Unknown,
}

impl Verdict {
    /// Returns the verdict for a job that `error` has prevented.
    fn of(error: Error) -> Self {
        if error.is_permission_denied() || matches!(error, Error::UnknownToken | Error::RootToken) {
            Self::Denied(error)
        } else {
            Self::Failed(Some(error))
        }
    }
}

/// An observer of a coordinator's calls and events, up to the verdict.
#[derive(Debug, Default)]
pub struct JobStart {
    /// The distinct errors so far. The coordinator tolerates some errors, such as a denied list of the members.
    errors: Vec<Error>,
    /// The number of announcements that were sent and not rejected.
    announcements: usize,
}

impl JobStart {
    /// Records a call of the coordinator. Returns whether the call announces the job.
    pub fn note_call(&mut self, call: &Call) -> bool {
        let announces = matches!(call.request, Request::Event(_));
        self.announcements += usize::from(announces);
        announces
    }

    /// Records that a call has failed. `announces` is the result of [`note_call`](Self::note_call).
    pub fn note_error(&mut self, announces: bool, error: &Error) {
        self.announcements = self.announcements.saturating_sub(usize::from(announces && !error.is_outcome_unknown()));
        if !self.errors.contains(error) {
            self.errors.push(error.clone());
        }
    }

    /// Returns the verdict if `event` decides it.
    #[must_use]
    pub fn verdict(&self, event: &CoordinatorEvent) -> Option<Verdict> {
        Some(match event {
            CoordinatorEvent::Fired { .. } | CoordinatorEvent::Acknowledged(_) | CoordinatorEvent::Finished(_) => {
                Verdict::Started
            }
            CoordinatorEvent::Failed(_) if self.announcements > 0 => Verdict::Unknown,
            CoordinatorEvent::Failed(why) => {
                // The coordinator knows errors only as text, and ends its message with the cause.
                let cause = self.errors.iter().find(|error| why.ends_with(&error.to_string()));
                cause.cloned().map_or(Verdict::Failed(None), Verdict::of)
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::api::event;

    use super::*;

    #[test]
    fn only_the_error_that_ends_the_job_decides() {
        for (error, expected) in [
            (Error::UnknownToken, Verdict::Denied(Error::UnknownToken)),
            (Error::NoLeader, Verdict::Failed(Some(Error::NoLeader))),
            (Error::LeaderUnreachable, Verdict::Unknown),
        ] {
            let mut start = JobStart::default();
            start.note_error(false, &Error::PermissionDenied);
            let announces = start.note_call(&Call::new(event::Request::Fire(event::Event::default())));
            start.note_error(announces, &error);
            assert_eq!(
                start.verdict(&CoordinatorEvent::Failed(format!("Failed to fire event: {error}"))),
                Some(expected)
            );
        }
    }
}
