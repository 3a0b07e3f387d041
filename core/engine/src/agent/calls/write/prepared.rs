//! Validates writes of prepared queries and converts them into commands.

use super::WriteValidator;
use crate::api::Error;
use crate::api::prepared::{Query, Request};
use crate::id::parse_uuid;
use crate::state::prepared;
use crate::state::store::Command;
use crate::state::store::prepared::{Command as Change, no_query, parse};

/// Rejects a request with a malformed query ID. This check runs before the request is routed.
pub(crate) fn check_query(request: &Request) -> Result<(), Error> {
    let (id, before) = match request {
        Request::Get { id, .. } => (id, ""),
        Request::Update { id, .. } | Request::Delete { id } => (id, "Prepared Query lookup failed: "),
        _ => return Ok(()),
    };
    let refused = |why| Error::BadQuery(format!("{before}failed prepared query lookup: index error: {why}"));
    parse_uuid(id).map(drop).map_err(refused)
}

impl WriteValidator<'_> {
    /// Returns the command for a request that creates, updates or deletes a prepared query.
    pub(super) fn prepared(&self, request: &Request) -> Result<Command, Error> {
        check_query(request)?;
        let query = |id, query: &Query| Box::new(Query { id, ..query.clone() });
        if let Request::Update { id, .. } | Request::Delete { id } = request
            && let Some(id) = parse(id).filter(|id| self.store.prepared_query(*id).is_none())
            && !self.authority.may_manage()
        {
            // Any token is allowed to send this request for a query that does not exist, so keep such requests out of
            // the log.
            return Err(no_query(id));
        }
        let change = match request {
            Request::Create(wanted) => {
                prepared::check(wanted)?;
                Change::Create(query(self.fresh, wanted))
            }
            Request::Update { id, query: wanted } => {
                let id = parse(id).unwrap_or_default();
                // If the query is both missing and invalid, report it as missing.
                let exists = || self.store.prepared_query(id).is_some();
                prepared::check(wanted).map_err(|wrong| if exists() { wrong } else { no_query(id) })?;
                Change::Update(query(id, wanted))
            }
            Request::Delete { id } => Change::Delete(parse(id).unwrap_or_default()),
            other => unreachable!("{other:?} is not a write request"),
        };
        Ok(Command::Prepared(change))
    }
}
