//! Blocked queries of any kind: a server that has applied a change of what a stale query reads has answered it.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::catalog::Node;
use lictor_core::api::{Consistency, Read, Reply, Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::store::{Store, StoreQuery};

use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::{OpenCall, World};
use crate::require;

/// Watches stale queries that are blocked on servers.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    blocked: BTreeMap<CallId, Blocked>,
}

/// Blocked query.
#[derive(Debug)]
struct Blocked {
    host: usize,
    request: Request,
    /// What it would have shown when it blocked.
    shown: Reply,
    /// Index up to which that has not changed.
    up_to: Index,
}

/// Returns what the answer to a request is, and when that has changed.
fn shown(store: &Store, request: &Request) -> Option<(Index, Reply)> {
    let mut answer = StoreQuery::of(request).and_then(|query| store.read(query))?;
    // A node's modify index moves with its checks, which wakes only those who read the checks.
    let forget = |node: &mut Arc<Node>| Arc::make_mut(node).modify_index = Index(0);
    match &mut answer.reply {
        Ok(Response::NodeServices(Read { value: Some(found), .. })) => forget(&mut found.node),
        Ok(Response::Instances(Read { value: found, .. })) => {
            found.iter_mut().for_each(|instance| forget(&mut instance.node));
        }
        Ok(Response::HealthOf(Read { value: found, .. })) => {
            found.iter_mut().for_each(|instance| forget(&mut instance.node));
        }
        _ => {}
    }
    Some((answer.changed, answer.reply))
}

impl Checker for Wakes {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        let request = &call.call.request;
        // The checker of filters covers refined reads, whose results the store alone does not determine.
        let Some(read) = request.read_options().filter(|_| !matches!(request, Request::Refined(_))) else {
            return Ok(());
        };
        let blocks = read.index > Index(0) && read.consistency == Consistency::Stale;
        let config = &world.hosts[call.host].config;
        // A client agent asks others. With access control, a change may be hidden.
        if !blocks || !config.server || config.acl.is_on() || call.abroad.is_some() || call.is_hostile {
            return Ok(());
        }
        let Some(store) = world.agent(call.host).map(lictor_core::agent::Agent::store) else { return Ok(()) };
        // Of a server that is behind, the client may know more than it shows.
        if store.visible_index() < read.index {
            return Ok(());
        }
        if let Some((_, shown)) = shown(store, request).filter(|(changed, _)| *changed <= read.index) {
            let (host, up_to) = (call.host, store.index());
            self.blocked.insert(id, Blocked { host, request: request.clone(), shown, up_to });
        }
        Ok(())
    }

    fn handle_outputs(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        if self.blocked.is_empty() {
            return Ok(());
        }
        self.blocked.retain(|id, _| world.open_call(*id).is_some());
        let Some(store) = world.agent(host).map(lictor_core::agent::Agent::store) else { return Ok(()) };
        for blocked in self.blocked.values_mut().filter(|blocked| blocked.host == host) {
            if std::mem::replace(&mut blocked.up_to, store.index()) == store.index() {
                continue;
            }
            let Some((changed, body)) = shown(store, &blocked.request) else { continue };
            require!(
                body == blocked.shown,
                "watch/no-missed-wake-up",
                [Host(host), Applied(changed)],
                "missed wake-up: {:?} is still blocked on {host}, although its result there changed at index {changed}",
                blocked.request,
                host = name(host)
            );
        }
        Ok(())
    }
}
