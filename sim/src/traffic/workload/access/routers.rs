//! Simulates routers, which watch the state of all checks or the list of services through a client agent. Their token
//! hides some nodes and services. `check/filters/copies.rs` judges the results and the wake-ups.

use lictor_core::api::catalog::{self, Filter, Meta};
use lictor_core::api::{Consistency, ReadOptions, Request, health};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::tokens::{ROUTER, secret};
use crate::traffic::workload::Workload;
use crate::traffic::workload::client::{Step, Traffic, Turn};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};

/// The state whose checks each router watches, or `None` for the list of services.
const WATCHED: [Option<&str>; 4] = [None, Some(health::ANY), Some(health::PASSING), Some(health::CRITICAL)];

/// The number of routers.
pub(super) const CLIENTS: usize = WATCHED.len();

/// The router workload.
#[derive(Debug, Default)]
pub(super) struct Routers {
    /// The index of each router's last result.
    indexes: [Index; CLIENTS],
}

fn options(rng: &mut Rng, index: Index) -> ReadOptions {
    let consistency = *rng.pick(&[Consistency::Default, Consistency::Default, Consistency::Stale]);
    let wait = (index > Index(0)).then(|| Duration::from_millis(rng.between(1_000, 6_000)));
    ReadOptions { consistency, index, wait }
}

impl Workload for Routers {
    fn name(&self) -> &'static str {
        "router"
    }
}

impl Traffic for Routers {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        // The checker knows the permissions only in the primary datacenter.
        let token = secret(ROUTER.name);
        if !world.is_primary() || world.record.model.latest().acl.token(&token).is_none() {
            return None;
        }
        let host = world.hosts.iter().rposition(|host| !host.config.server)?;

        let read = options(rng, self.indexes[client]);
        let request: Request = match WATCHED[client] {
            Some(state) => health::Request::State { state: state.to_owned(), filter: Filter::default(), read }.into(),
            None => catalog::Request::Services { node_meta: Meta::new(), read }.into(),
        };
        Some(Step::from(Ask::new(request).with_token(Some(token))).at(host))
    }

    fn answered(&mut self, _: &mut World, turn: Turn<'_>, _: OpenCall, answer: Answer) -> Result<Option<Step>, String> {
        self.indexes[turn.client] = match answer {
            Answer::Reply(Ok(mut response)) => response.meta_mut().map_or(Index(0), |meta| meta.index),
            _ => Index(0),
        };
        Ok(None)
    }
}
