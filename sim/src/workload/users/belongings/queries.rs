//! Models session and prepared query requests for one user.

use std::sync::Arc;

use lictor_core::api::health::CRITICAL;
use lictor_core::api::health::PASSING;
use lictor_core::api::prepared::{ExecutedQuery, Query, Request as Prepared};
use lictor_core::api::session::{Behavior, Request, Session};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::id::{Index, SessionId};
use uuid::Uuid;

use super::{Belongings, read};

/// The template variable that expands to the requested name.
pub(in crate::workload::users) const FULL_NAME: &str = "${name.full}";

impl Belongings {
    pub(super) fn session(&mut self, number: Index, request: &Request, fresh: Uuid) -> Reply {
        let found = |id: &str| self.sessions.values().find(|session| session.id.to_string() == id).cloned();
        Ok(match request {
            Request::Create(wanted) => {
                let session = Session {
                    id: SessionId(fresh),
                    name: wanted.name.clone(),
                    node: wanted.node.clone().unwrap_or_default(),
                    checks: wanted.checks.clone().unwrap_or_default(),
                    lock_delay: wanted.lock_delay,
                    behavior: Behavior::named(&wanted.behavior)
                        .expect("the workload should use only valid session behaviors"),
                    ttl: wanted.ttl.clone(),
                    create_index: number,
                    check_lists: None,
                };
                self.supports(&session)?;
                self.sessions.insert(session.id, Arc::new(session));
                Response::SessionCreated(SessionId(fresh))
            }
            Request::Destroy { id } => {
                if let Some(session) = found(id) {
                    self.end_session(number, session.id);
                }
                Response::Done(true)
            }
            Request::Renew { id } => Response::Renewed(found(id).ok_or_else(|| Error::NoSuchSession(id.clone()))?),
            Request::Info { id, .. } => Response::Sessions(read(found(id).into_iter().collect())),
            Request::Node { .. } => Response::Sessions(read(self.sessions.values().cloned().collect())),
            other @ Request::List { .. } => unreachable!("the `users` workload never sends {other:?}"),
        })
    }

    pub(super) fn prepared(&mut self, number: Index, request: &Prepared, fresh: Uuid) -> Reply {
        let found = |id: &str| self.queries.values().find(|query| query.id.to_string() == id).cloned();
        let missing = |id: &str| Error::BadQuery(format!("Cannot modify non-existent prepared query: '{id}'"));
        Ok(match request {
            Prepared::Create(query) => {
                self.store_query(Query { id: fresh, create_index: number, modify_index: number, ..(**query).clone() })?;
                Response::QueryCreated(fresh)
            }
            Prepared::Update { id, query } => {
                let Query { id, create_index, .. } = *found(id).ok_or_else(|| missing(id))?;
                self.store_query(Query { id, create_index, modify_index: number, ..(**query).clone() })?;
                Response::Done(true)
            }
            Prepared::Delete { id } => {
                let id = found(id).ok_or_else(|| missing(id))?.id;
                self.queries.remove(&id);
                Response::Done(true)
            }
            Prepared::Get { id, .. } => Response::Queries(read(vec![found(id).ok_or(Error::NoSuchQuery)?])),
            Prepared::Execute { name, .. } => Response::Executed(read(self.execute(name)?)),
            other => unreachable!("the `users` workload never sends {other:?}"),
        })
    }

    fn store_query(&mut self, query: Query) -> Result<(), Error> {
        let mut others = self.queries.values().filter(|other| other.id != query.id);
        if others.any(|other| other.name == query.name) {
            return Err(Error::BadQuery(format!("name '{}' aliases an existing query name", query.name)));
        }
        if !query.session.is_empty() && !self.sessions().any(|id| id.to_string() == query.session) {
            return Err(Error::InvalidSession(query.session));
        }
        self.queries.insert(query.id, Arc::new(query));
        Ok(())
    }

    /// Executes the query called `name`. If there is no such query, executes a template instead. The chosen template is
    /// the one whose name is the longest prefix of `name`.
    fn execute(&self, name: &str) -> Result<ExecutedQuery, Error> {
        let named = self.queries.values().find(|query| query.name == name);
        let fits = |query: &&Arc<Query>| query.is_template() && name.starts_with(&query.name);
        let template = self.queries.values().filter(fits).max_by_key(|query| query.name.len());
        let query = named.or(template).ok_or(Error::NoSuchQuery)?;
        let service = query.service.service.replace(FULL_NAME, name);
        let mut instances = self.health_of(&service, None);
        instances.retain(|instance| {
            let mut checks = instance.checks.iter().filter(|check| !query.service.ignored_checks.contains(&check.id));
            checks.all(|check| check.status != CRITICAL && (!query.service.only_passing || check.status == PASSING))
        });
        if let Some(tags) = &query.service.tags {
            instances.retain(|instance| {
                let has = |tag: &str| instance.service.tags.iter().flatten().any(|own| own == tag);
                tags.iter().all(|tag| tag.strip_prefix('!').map_or_else(|| has(tag), |tag| !has(tag)))
            });
        }
        let (dns_ttl, datacenter) = (query.dns_ttl.clone(), String::new());
        Ok(ExecutedQuery { service, instances, dns_ttl, datacenter, failovers: 0 })
    }
}
