//! The health of other nodes, which the servers are asked about as long as alias checks stand for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Registrations;
use super::alias::Alias;
use super::definition::StatusSource;
use crate::api::catalog::{self, Check, NodeServices};
use crate::api::{Consistency, Error, ReadOptions, Reply, Response, health};
use crate::id::Index;
use crate::time::{Duration, Instant};

/// How long the servers wait for a change before they answer anyway.
const WAIT: Duration = Duration::from_secs(60);

/// Shortest time between two questions about a node, and that after a failure.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// Time after which a question without an answer is asked again.
const TIMEOUT: Duration = WAIT.saturating_mul(2);

/// What is known of another node.
#[derive(Debug)]
pub(super) struct OtherNode {
    /// Its checks and its services, or why they are not known.
    pub(super) health: Result<(Vec<Arc<Check>>, Option<NodeServices>), Error>,
    /// Index of the checks, from which on a change is news.
    index: Index,
    /// Checks whose services are still asked for.
    checks: Option<Vec<Arc<Check>>>,
    /// Number of the open question.
    asked: Option<u64>,
    /// When to ask next.
    due: Instant,
}

/// Other nodes by their names in lower case, and by the token that reads them.
#[derive(Debug, Default)]
pub(super) struct OtherNodes(BTreeMap<(String, String), OtherNode>);

impl OtherNodes {
    pub(super) fn get(&self, name: &str, token: &str) -> Option<&OtherNode> {
        self.0.get(&(name.to_lowercase(), token.to_owned()))
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.0.values().map(|node| node.due).min()
    }
}

impl Registrations {
    /// Asks about the nodes that alias checks stand for, and forgets all others.
    pub(super) fn ask_about_other_nodes(&mut self, now: Instant) {
        if self.registry.counts().aliases == 0 && self.other_nodes.0.is_empty() {
            return;
        }
        let own = self.node.name.to_lowercase();
        let aliases = self.registry.checks().values().filter_map(|check| match &check.source {
            StatusSource::Alias(Alias { node, .. }) => {
                Some((node.to_lowercase(), self.tokens.of_alias(&check.token, check.origin).to_owned()))
            }
            _ => None,
        });
        let mut known = std::mem::take(&mut self.other_nodes.0);
        for key in aliases.filter(|(name, _)| !name.is_empty() && *name != own) {
            let new =
                || OtherNode { health: Err(Error::NoAnswer), index: Index(0), checks: None, asked: None, due: now };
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

    /// Takes the answer to a question about another node. Returns it if it belongs to another question.
    pub(super) fn handle_other_node(&mut self, now: Instant, number: u64, reply: Reply) -> Option<Reply> {
        let asked = self.other_nodes.0.iter_mut().find(|(_, node)| node.asked == Some(number));
        let Some((key, node)) = asked else { return Some(reply) };
        node.asked = None;
        let failure = match reply {
            Ok(Response::Checks(read)) => {
                node.checks = Some(read.value);
                // A server that was restored may have a lower one.
                node.index = if read.meta.index < node.index { Index(0) } else { read.meta.index };
                // That a service is gone shows in none of the checks.
                let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
                let ((name, token), next) = (key.clone(), self.sync.next_number());
                node.asked = Some(next);
                self.ask(next, &token, catalog::Request::Node { name, read });
                return None;
            }
            Ok(Response::NodeServices(read)) => {
                node.health = Ok((node.checks.take().unwrap_or_default(), read.value));
                node.due = now + PAUSE;
                self.are_aliases_stale = true;
                return None;
            }
            Ok(_) => Error::NoAnswer,
            Err(error) => error.without_cause(),
        };
        (node.health, node.index, node.due) = (Err(failure), Index(0), now + PAUSE_AFTER_FAILURE);
        self.are_aliases_stale = true;
        None
    }
}
