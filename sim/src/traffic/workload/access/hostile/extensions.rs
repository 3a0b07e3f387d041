//! Generates hostile requests for key history, change streams and recent activity.

use bytes::Bytes;
use lictor_core::api::changes::{self, Selection};
use lictor_core::api::history::{self, Page, Scope, Settings};
use lictor_core::api::{ReadOptions, Request, operator};
use lictor_core::id::Index;

use super::targets::Targets;
use crate::check::history::{HIDDEN_KEY, PREFIX};

impl Targets<'_> {
    /// Generates a request for a feature that Consul does not have.
    pub(super) fn extension(&mut self) -> Request {
        let read = ReadOptions { consistency: self.read().consistency, ..ReadOptions::default() };
        match self.rng.below(6) {
            0 => operator::Request::Activity { events: 100, with_failing: true, read }.into(),
            1 => {
                let (keys, prefixes) = (vec![self.key()], vec![self.prefix(), PREFIX.into()]);
                let selection = Selection::new(keys, prefixes, &[self.any_service_name()]);
                changes::Request::new(selection.expect("the selection is small"), None, read.consistency).into()
            }
            _ => self.history(read).into(),
        }
    }

    /// Generates a key history request for the prefix that the history model tracks.
    fn history(&mut self, read: ReadOptions) -> history::Request {
        let prefix = Bytes::from(PREFIX);
        let scope = if self.rng.one_in(2) { Scope::Key(HIDDEN_KEY.into()) } else { Scope::Prefix(prefix.clone()) };
        let (index, page) = (Index(self.store.visible_index().0.saturating_sub(self.rng.below(8))), Page::default());
        match self.rng.below(8) {
            0 => history::Request::Prefixes { read },
            1 => history::Request::Enable { prefix, settings: Settings::default() },
            2 => history::Request::Disable { prefix },
            3 => history::Request::Versions { scope, page, read },
            4 => history::Request::At { scope, index, page, read },
            5 => history::Request::Diff { scope, from: index, to: None, page, read },
            6 => history::Request::Rollback { scope, to: index, cas: None },
            _ => history::Request::Purge { scope, delete: self.rng.one_in(2), cas: None },
        }
    }
}
