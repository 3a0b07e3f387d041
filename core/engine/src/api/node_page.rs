//! Pages of one node's services or checks, for the anti-entropy of an agent whose registrations are large.

use std::sync::Arc;

use serde::Serialize;

use super::catalog::{self, Check};
use super::{Request, Response, footprint, health};

/// The estimated memory at which a page ends.
const PAGE_BYTES: usize = 2 << 20;

/// Returns whether the result of a request can be divided into pages.
pub(crate) const fn has_pages(request: &Request) -> bool {
    matches!(request, Request::Catalog(catalog::Request::Node { .. }) | Request::Health(health::Request::Node { .. }))
}

/// Reduces a response to the first rows whose IDs sort after `after`. Only the page after the last row is empty. A page
/// stays the same if it is cut again, as happens on each agent that it passes.
pub(super) fn cut(response: &mut Response, after: &str) {
    match response {
        Response::NodeServices(read) => {
            if let Some(node) = &mut read.value {
                cut_rows(&mut node.services, after, |service| &service.id, |service| service);
            }
        }
        Response::Checks(read) => cut_rows(&mut read.value, after, |check| &check.id, without_tags),
        _ => {}
    }
}

fn cut_rows<T: Serialize>(rows: &mut Vec<Arc<T>>, after: &str, id: fn(&T) -> &String, trim: fn(Arc<T>) -> Arc<T>) {
    // The catalog's own order ignores case.
    rows.retain(|row| id(row).as_str() > after);
    rows.sort_by(|one, other| id(one).cmp(id(other)));

    let mut bytes = 0;
    for row in std::mem::take(rows).into_iter().map(trim) {
        bytes += footprint(&row);
        rows.push(row);
        if bytes >= PAGE_BYTES {
            break;
        }
    }
}

/// Removes the service's tags, which each of its checks repeats.
fn without_tags(check: Arc<Check>) -> Arc<Check> {
    if check.service_tags.is_empty() {
        return check;
    }

    // A clone of the whole check would copy the tags first.
    Arc::new(Check {
        node: check.node.clone(),
        id: check.id.clone(),
        name: check.name.clone(),
        status: check.status.clone(),
        notes: check.notes.clone(),
        output: check.output.clone(),
        service_id: check.service_id.clone(),
        service_name: check.service_name.clone(),
        definition: check.definition.clone(),
        kind: check.kind.clone(),
        service_tags: Vec::new(),
        ..*check
    })
}
