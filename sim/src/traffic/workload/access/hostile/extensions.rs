//! Generates hostile requests for key history, change streams, recent activity, locks and access checks.

use bytes::Bytes;
use lictor_core::acl::{Access, Resource, Rule};
use lictor_core::api::changes::{self, Selection};
use lictor_core::api::history::{self, Page, Scope, Settings};
use lictor_core::api::{ReadOptions, Request, acl, operator};
use lictor_core::id::Index;

use super::targets::Targets;
use crate::check::history::{HIDDEN_KEY, PREFIX};
use crate::traffic::workload::access::TENANT;
use crate::traffic::workload::access::tokens::accessor;
use crate::world::kernel::rng::RngExt as _;

impl Targets<'_> {
    /// Generates a request for a feature that Consul does not have.
    pub(super) fn extension(&mut self) -> Request {
        let read = ReadOptions { consistency: self.read().consistency, ..ReadOptions::default() };
        match self.rng.below(6) {
            0 => self.diagnosis(read),
            1 => {
                let (keys, prefixes) = (vec![self.key()], vec![self.prefix(), PREFIX.into()]);
                let selection = Selection::new(keys, prefixes, &[self.any_service_name()]);
                changes::Request::new(selection.expect("the selection is small"), None, read.consistency).into()
            }
            _ => self.history(read).into(),
        }
    }

    /// Generates a request that explains health changes, locks or permissions.
    fn diagnosis(&mut self, read: ReadOptions) -> Request {
        match self.rng.below(3) {
            0 => operator::Request::Activity { events: 100, with_failing: true, read }.into(),
            1 => operator::Request::Locks { prefix: self.prefix(), read }.into(),
            _ => {
                let access = *self.rng.pick(&[Access::Read, Access::Write]);
                let wanted = match self.rng.below(4) {
                    0 => Rule::exact(Resource::Key, self.key(), access),
                    1 => Rule::exact(Resource::Service, self.any_service_name(), access),
                    2 => Rule::exact(Resource::Node, self.any_node_name(), access),
                    _ => Rule::prefix(Resource::Key, self.prefix(), access),
                };
                let token = self.rng.one_in(3).then(|| accessor(TENANT));
                acl::Request::Check { token, wanted: Box::new(wanted), read }.into()
            }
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
