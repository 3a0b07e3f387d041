//! `GET /v1/operator/locks`: the locks below a key prefix, with their holders.

use bytes::Bytes;
use lictor_core::api::locks::{Kind, Report, Row};
use lictor_core::api::operator::Request;
use lictor_core::api::session::Session;

use crate::form::{Form, Parsing, Shape, text};
use crate::types::{DelayedLock, HeldLock, LockHolder, LockReport};

pub(crate) fn list(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let prefix = Bytes::copy_from_slice(form.params.first("prefix").unwrap_or_default());
    form.call(Request::Locks { prefix, read: form.params.read_at_once()? }, Shape::Read)
}

pub(crate) fn json(report: &Report) -> LockReport {
    let mut json = LockReport::default();
    json.locks = report.rows().iter().map(|row| held(report, row)).collect();
    for delay in &report.delays {
        let mut row = DelayedLock::default();
        row.key = text(&delay.key);
        row.remaining_seconds = delay.remaining.as_secs() + u64::from(delay.remaining.subsec_nanos() > 0);
        json.delays.push(row);
    }
    json.filtered = report.is_filtered;
    json.truncated = report.is_truncated;
    json
}

fn held(report: &Report, row: &Row<'_>) -> HeldLock {
    let (state, limit) = match row.kind {
        Kind::Held => ("held", None),
        Kind::Slot { limit } => ("slot", Some(limit)),
        Kind::Waiting { limit } => ("waiting", Some(limit)),
        Kind::Contending => ("contending", None),
    };
    let acquired = row.lock.acquired;
    let mut json = HeldLock::default();
    json.key = text(&row.lock.entry.key);
    state.clone_into(&mut json.state);
    json.limit = limit;
    json.session = row.holder.to_string();
    json.holder = row.session.map(holder);
    json.age_seconds = report.now.zip(acquired).map(|(now, acquired)| now.saturating_sub(acquired.time).as_secs());
    json.age_exact = json.age_seconds.is_some() && acquired.is_some_and(|acquired| acquired.is_exact);
    json.lock_index = row.lock.entry.lock_index;
    json
}

fn holder(session: &Session) -> LockHolder {
    let mut json = LockHolder::default();
    json.name.clone_from(&session.name);
    json.node.clone_from(&session.node);
    if session.ttl.duration().is_some() {
        json.ttl.clone_from(&session.ttl.text);
    }
    json.lock_delay = session.lock_delay;
    json.checks.clone_from(&session.checks);
    json
}
