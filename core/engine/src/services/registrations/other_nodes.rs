//! Watches the health of other nodes for alias checks, using blocking queries to the servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Registrations;
use super::alias::Alias;
use super::backoff::Cause;
use super::definition::StatusSource;
use super::sync::is_transient;
use crate::api::catalog::{self, Check, NodeServices};
use crate::api::{Consistency, Error, ReadOptions, Reply, Response, health};
use crate::case::without_case;
use crate::id::Index;
use crate::time::{Duration, Instant};

/// The maximum duration of a blocking query.
const WAIT: Duration = Duration::from_secs(60);

/// The minimum interval between two queries about a node. After a failed query, `PAUSE_AFTER_FAILURE` applies instead.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// The pause after a query that has reached no server. The next query itself waits for a server, and ends with the outage.
const PAUSE_IN_OUTAGE: Duration = Duration::from_millis(500);

/// The timeout of a query. If no reply arrives within this time, the query is sent again.
const TIMEOUT: Duration = WAIT.saturating_mul(2);

/// The last known state of another node.
#[derive(Debug)]
pub(super) struct OtherNode {
    /// The node's checks and services, or the error that prevented reading them.
    pub(super) health: Result<(Vec<Arc<Check>>, Option<NodeServices>), Error>,
    /// Whether the servers have answered or refused a query about the node.
    pub(super) is_answered: bool,
    /// The index returned by the last read of the checks. The next query blocks on this index.
    index: Index,
    /// The checks that have been read. They are held here until the query for the services returns.
    checks: Option<Vec<Arc<Check>>>,
    /// The number of the pending request.
    asked: Option<u64>,
    /// The time of the next query.
    due: Instant,
}

/// The watched nodes. Each key holds the node's lowercase name and the token that is used to read the node.
#[derive(Debug, Default)]
pub(super) struct OtherNodes(BTreeMap<(String, String), OtherNode>);

impl OtherNodes {
    pub(super) fn get(&self, name: &str, token: &str) -> Option<&OtherNode> {
        self.0.get(&(without_case(name).into_owned(), token.to_owned()))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().map(|node| node.due).min()
    }
}

impl Registrations {
    /// Sends any due health queries for the other nodes that alias checks watch. Forgets a node once no alias check
    /// refers to it.
    pub(super) fn query_other_nodes(&mut self, now: Instant) {
        if self.registry.counts().aliases == 0 && self.other_nodes.0.is_empty() {
            return;
        }
        let own = without_case(&self.node.name);
        let aliases = self.registry.aliases().filter_map(|(_, check)| match &check.source {
            StatusSource::Alias(Alias { node, .. }) => {
                Some((without_case(node).into_owned(), self.tokens.of_alias(&check.token, check.origin).to_owned()))
            }
            _ => None,
        });
        let mut known = std::mem::take(&mut self.other_nodes.0);
        for key in aliases.filter(|(name, _)| !name.is_empty() && *name != own) {
            let new = || OtherNode {
                health: Err(Error::NoAnswer),
                is_answered: false,
                index: Index(0),
                checks: None,
                asked: None,
                due: now,
            };
            let node = known.remove(&key).unwrap_or_else(new);
            self.other_nodes.0.entry(key).or_insert(node);
        }
        let due: Vec<_> =
            self.other_nodes.0.iter().filter(|(_, node)| node.due <= now).map(|(key, _)| key.clone()).collect();
        for key in due {
            let number = self.sync.next_number();
            let node = self.other_nodes.0.get_mut(&key).expect("the key was taken from this map");
            (node.asked, node.checks, node.due) = (Some(number), None, now + TIMEOUT);
            let read = ReadOptions { consistency: Consistency::Stale, index: node.index, wait: Some(WAIT) };
            let (name, token) = key;
            self.ask(number, &token, health::Request::Node { name, read });
        }
    }

    /// Handles the reply to a query about another node. Returns the reply unchanged if it belongs to a different
    /// request.
    pub(super) fn handle_other_node(&mut self, now: Instant, number: u64, reply: Reply) -> Option<Reply> {
        let asked = self.other_nodes.0.iter_mut().find(|(_, node)| node.asked == Some(number));
        let Some((key, node)) = asked else { return Some(reply) };
        node.asked = None;
        let failure = match reply {
            Ok(Response::Checks(read)) => {
                node.checks = Some(read.value);
                // The index can go backwards after a snapshot restore.
                node.index = if read.meta.index < node.index { Index(0) } else { read.meta.index };
                // The checks do not show whether a service exists, so read the services too.
                let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
                let ((name, token), next) = (key.clone(), self.sync.next_number());
                node.asked = Some(next);
                self.ask(next, &token, catalog::Request::Node { name, read });
                return None;
            }
            Ok(Response::NodeServices(read)) => {
                node.health = Ok((node.checks.take().unwrap_or_default(), read.value));
                node.is_answered = true;
                node.due = now + PAUSE;
                self.are_aliases_stale = true;
                return None;
            }
            Ok(_) => Error::NoAnswer,
            Err(error) => error.without_cause(),
        };
        node.is_answered |= !is_transient(&failure);
        // An agent that has just started may not know a server yet.
        let is_starting = !node.is_answered && self.startup.holds_any();
        let pause = match Cause::from_error(&failure) {
            Some(Cause::NoContact) => PAUSE_IN_OUTAGE,
            _ if is_starting => PAUSE,
            _ => PAUSE_AFTER_FAILURE,
        };
        node.health = Err(failure);
        node.index = Index(0);
        node.due = now + pause;
        self.are_aliases_stale = true;
        None
    }
}
