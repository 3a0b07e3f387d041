//! Checks that a job is announced again to each silent Lictor agent, and to no other node.

use lictor_core::api::event::Event;
use lictor_core::exec::coordinator::RequestId;
use lictor_core::time::Instant;

use super::{Judge, Verdict, names_in};

impl Judge {
    /// Returns whether a request that [`check_request`](Self::check_request) has seen repeats the job's announcement.
    #[must_use]
    pub fn is_reminder(&self, id: RequestId) -> bool {
        self.reminders.contains(&id)
    }

    pub(super) fn repeats_announcement(&self, event: &Event) -> bool {
        names_in(event).iter().all(|name| self.started.contains(name))
    }

    pub(super) fn check_reminder(&mut self, now: Instant, id: RequestId, event: &Event) -> Verdict {
        self.reminders.insert(id);
        let is_exact = event.node_filter.starts_with('^') && event.node_filter.ends_with('$');
        let has_filters = is_exact && self.has_service_filters(event);
        require!(self, has_filters, "exec/runs-where-addressed", "the reminder {event:?} has the wrong filters");

        let pause = self.job.options.wait / 2;
        for name in names_in(event) {
            let is_allowed = self.lookup.lictor_agents.contains(&name) && !self.is_stopped && self.end.is_none();
            let node = self.node(&name);
            let is_due = !node.is_acknowledged && !node.is_reminded && node.active_at + pause <= now;
            node.is_reminded = true;
            require!(self, is_allowed && is_due, "exec/reminds-when-due", "the reminder for {name} is not due");
        }
        Ok(())
    }

    /// Checks that the job has reminded a silent target before giving up on it.
    pub(super) fn check_reminded(&self, name: &str) -> Verdict {
        let is_owed = self.lookup.lictor_agents.contains(name) && !self.is_stopped;
        let is_reminded = self.nodes.get(name).is_some_and(|node| node.is_reminded);
        require!(self, is_reminded || !is_owed, "exec/reminds-silent-targets", "{name} has had only one announcement");
        Ok(())
    }
}
