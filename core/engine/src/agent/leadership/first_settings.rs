//! The leader task that initializes a new cluster's autopilot settings from the configuration. The task never
//! overwrites settings that are already stored.

use crate::api::operator::Autopilot;
use crate::config::Config;
use crate::id::Index;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// The delay before the initial settings are proposed again. A proposal can fail if the log has no space.
const RETRY: Duration = Duration::from_secs(1);

/// The leader's task for initializing the cluster's autopilot settings. If the store has none yet, the task proposes
/// those from this server's configuration.
#[derive(Debug)]
pub(super) struct FirstSettings {
    wanted: Option<Autopilot>,
    due: Option<Instant>,
}

impl FirstSettings {
    /// Creates the task for a newly elected leader.
    pub(super) fn new(config: &Config) -> Self {
        Self { wanted: config.autopilot.clone(), due: None }
    }

    /// Schedules a write of the initial autopilot settings if the store has none. Does nothing until `caught_up` is
    /// true, which means that all entries of earlier terms are applied.
    pub(super) fn observe(&mut self, now: Instant, caught_up: bool, store: &Store) {
        if self.wanted.is_none() || !caught_up {
            return;
        }
        if store.autopilot().create_index > Index(0) {
            (self.wanted, self.due) = (None, None);
        } else if self.due.is_none() {
            self.due = Some(now);
        }
    }

    /// Returns when the next command is due.
    pub(super) const fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the command that stores the initial settings, if it is due.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.due.filter(|due| *due <= now)?;
        self.due = Some(now + RETRY);
        self.wanted.clone().map(|settings| Command::SetAutopilot { settings, cas: Some(Index(0)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_settings_apply_only_to_a_cluster_without_settings() {
        let wanted = Autopilot { cleanup_dead_servers: false, ..Autopilot::default() };
        let address = "10.0.0.1:8300".parse().unwrap();
        let config = Config { autopilot: Some(wanted), ..Config::new(crate::id::PeerId::default(), "a", address) };
        let at = |seconds: u64| Instant::from_millis(seconds * 1_000);
        let (mut store, mut task) = (Store::default(), FirstSettings::new(&config));
        task.observe(at(1), false, &store);
        assert_eq!(task.poll_command(at(1)), None, "a predecessor may have set them");
        task.observe(at(1), true, &store);
        let command = task.poll_command(at(1)).unwrap();
        assert_eq!((task.poll_command(at(1)), task.poll_timeout()), (None, Some(at(2))));
        store.apply(Index(2), command.clone());
        assert!(!store.autopilot().cleanup_dead_servers);
        task.observe(at(2), true, &store);
        assert_eq!((task.poll_command(at(9)), task.poll_timeout()), (None, None));

        let set = Command::SetAutopilot { settings: Autopilot::default(), cas: None };
        store.apply(Index(3), set);
        store.apply(Index(4), command);
        assert!(store.autopilot().cleanup_dead_servers, "an operator's settings stay");
    }
}
