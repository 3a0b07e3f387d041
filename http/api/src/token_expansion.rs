//! `GET /v1/acl/token/<accessor>?expanded`: a token together with the sources of its permissions.
//!
//! The expansion consists of ordinary reads with the caller's token, so it works with servers of every release and reveals
//! nothing that the caller could not read.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use lictor_core::api::acl::{Grants, Link, Policy, Query, Records, Request, Role, Token};
use lictor_core::api::{self, Call, Read, ReadMeta, ReadOptions, Reply, Response, agent};
use serde_json::Value;
use uuid::Uuid;

use crate::body_writer::Room;
use crate::endpoints::acl::json;
use crate::form::Shape;
use crate::question::Question;
use crate::response::{self, HttpResponse};

/// The sequence of calls that reads an expanded token.
///
/// Send the question's call, and pass each reply to [`handle_reply`](Self::handle_reply) until that returns the response.
#[derive(Debug)]
pub struct TokenExpansion<'q> {
    question: &'q Question,
    token: Option<(ReadMeta, Token)>,
    roles: Vec<Role>,
    policies: Vec<Arc<Policy>>,
    /// The reads of roles and policies that have not been sent yet.
    pending: VecDeque<Query>,
    /// The IDs of all roles and policies that were ever in `pending`.
    linked: BTreeSet<Uuid>,
    /// Whether the last call, which reads the agent's settings, has been sent.
    has_asked_agent: bool,
}

impl<'q> TokenExpansion<'q> {
    /// Starts an expansion, or returns `None` if the question does not ask for one.
    #[must_use]
    #[inline]
    pub fn new(question: &'q Question) -> Option<Self> {
        matches!(question.shape, Shape::ExpandedToken).then(|| Self {
            question,
            token: None,
            roles: Vec::new(),
            policies: Vec::new(),
            pending: VecDeque::new(),
            linked: BTreeSet::new(),
            has_asked_agent: false,
        })
    }

    /// Returns the size of the rules that have been read so far, in bytes.
    #[must_use]
    pub fn rule_bytes(&self) -> usize {
        self.policies.iter().map(|policy| policy.rules.text.len()).sum()
    }

    /// Takes the reply to the previous call. Returns the next call, or the response.
    pub fn handle_reply(&mut self, mut reply: Reply) -> ControlFlow<HttpResponse, Call> {
        self.question.unwrap_reply(&mut reply);
        match reply {
            reply if self.has_asked_agent => return ControlFlow::Break(self.respond(reply)),
            Ok(Response::AclRecords(Read { meta, value: Records::Tokens(mut tokens) })) if !tokens.is_empty() => {
                let token = tokens.swap_remove(0);
                if let Some(details) = &token.details {
                    self.follow(&details.grants);
                }
                self.token = Some((meta, token));
            }
            // A role or policy that has been deleted meanwhile grants nothing, and is omitted.
            Ok(Response::AclRecords(Read { value: Records::Roles(roles), .. })) => {
                roles.iter().for_each(|role| self.follow(&role.grants));
                self.roles.extend(roles);
            }
            Ok(Response::AclRecords(Read { value: Records::Policies(policies), .. })) => self.policies.extend(policies),
            failure => return ControlFlow::Break(self.question.convert(&failure, Room::Any)),
        }
        ControlFlow::Continue(self.next_call())
    }

    /// Queues the reads of the roles and policies that `grants` links.
    fn follow(&mut self, grants: &Grants) {
        let roles = grants.roles.iter().map(|link| (link.id, Query::Role(Link::from(link.id))));
        let policies = grants.policies.iter().map(|link| (link.id, Query::Policy(Link::from(link.id))));
        self.pending.extend(roles.chain(policies).filter(|(id, _)| self.linked.insert(*id)).map(|(_, query)| query));
    }

    fn next_call(&mut self) -> Call {
        let first = &self.question.call;
        let Some(query) = self.pending.pop_front() else {
            self.has_asked_agent = true;
            // The engine would treat a call without a token as coming from the agent's driver.
            let token = Some(first.token.clone().unwrap_or_default());
            return Call { datacenter: None, token, request: agent::Request::AgentInfo.into() };
        };
        let consistency = first.request.read_options().map_or_default(|read| read.consistency);
        let request =
            api::Request::from(Request::Query { query, read: ReadOptions { consistency, ..ReadOptions::default() } });
        Call { datacenter: self.question.options.acl_datacenter.clone(), token: first.token.clone(), request }
    }

    /// Builds the response. Omits the agent's settings if the caller may not read them.
    fn respond(&self, agent: Reply) -> HttpResponse {
        let (meta, token) = self.token.as_ref().expect("the first reply holds the token");
        let mut json = json::token(token, true);
        json["ExpandedPolicies"] = self.policies.iter().map(|policy| json::policy(policy, true)).collect::<Value>();
        json["ExpandedRoles"] = self.roles.iter().map(json::role).collect::<Value>();
        if let Ok(Response::AgentInfo(info)) = agent {
            json["ResolvedByAgent"] = info.config.node_name.into();
            json["AgentACLDefaultPolicy"] = info.config.acl_default_policy.into();
            json["AgentACLDownPolicy"] = info.config.acl_down_policy.into();
        }

        let mut response = response::json(&json, self.question.layout);
        response::set_meta(&mut response, meta);
        response
    }
}
