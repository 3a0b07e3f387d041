//! Checks stale blocking queries of every kind for missed wake-ups. A server must answer such a query as soon as it
//! applies a change to the query's result.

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

/// A checker for stale blocking queries on servers.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    blocked: BTreeMap<CallId, Blocked>,
}

/// A query that is currently blocked.
#[derive(Debug)]
struct Blocked {
    host: usize,
    request: Request,
    /// The result that the query would have returned when it began to block.
    shown: Reply,
    /// The index up to which the result is known to be unchanged.
    up_to: Index,
}

/// Evaluates a request on the store. Returns the index of the result's last change, together with the result.
fn shown(store: &Store, request: &Request) -> Option<(Index, Reply)> {
    let mut answer = StoreQuery::of(request).and_then(|query| store.read(query))?;
    // A node's modify index changes when its checks change, but such a change wakes only the queries that read those
    // checks.
    let forget = |node: &mut Arc<Node>| Arc::make_mut(node).modify_index = Index(0);
    match &mut answer.reply {
        Ok(Response::Nodes(Read { value: found, .. })) => found.iter_mut().for_each(forget),
        Ok(Response::NodeServices(Read { value: Some(found), .. })) => forget(&mut found.node),
        Ok(Response::Instances(Read { value: found, .. })) => {
            found.iter_mut().for_each(|instance| forget(&mut instance.node));
        }
        Ok(Response::HealthOf(Read { value: found, .. })) => {
            found.iter_mut().for_each(|instance| forget(&mut instance.node));
        }
        // This index advances with every log entry.
        Ok(Response::KvPage(Read { value: page, .. })) => page.store_index = Index(0),
        _ => {}
    }
    Some((answer.changed, answer.reply))
}

impl Checker for Wakes {
    fn handle_call(&mut self, world: &mut World, id: CallId, call: &OpenCall) -> CheckOutcome {
        let request = &call.call.request;
        // The filter checker covers `Refined` reads, whose results do not depend on the store alone.
        let Some(read) = request.read_options().filter(|_| !matches!(request, Request::Refined(_))) else {
            return Ok(());
        };
        let blocks = read.index > Index(0) && read.consistency == Consistency::Stale;
        let config = &world.hosts[call.host].config;
        // A client agent forwards the query, and access control may hide a change.
        if !blocks || !config.server || config.acl.is_on() || call.remote.is_some() || call.is_hostile {
            return Ok(());
        }
        // A server without the cluster's state holds the query.
        let agent = world.agent(call.host).filter(|agent| agent.raft().has_state());
        let Some(store) = agent.map(lictor_core::agent::Agent::store) else { return Ok(()) };
        // A lagging server's result may be older than the one that the client already has.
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
        if self.blocked.is_empty() || world.has_queued_reads(host) {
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
