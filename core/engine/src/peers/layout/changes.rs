//! The wire encoding of the change stream's requests and results.

use super::{enums, structs};
use crate::api::changes::{
    Batch, CheckChanges, Event, EventKind, KeyRange, Mark, Partial, Position, Purpose, Request, ResetReason, Scope,
    Selection, ServiceChange, Summary,
};

structs! {
    Request { selection, position, read; V11: purpose }
    Selection { ranges, services, digest; V12: state }
    KeyRange { start, is_prefix }
    Position { index, scope, partial }
    Scope { selectors, permissions, cluster }
    Partial { base, last }
    Batch { events, position; V11: summary; V12: checks }
    CheckChanges { written, removed }
    Summary { changed, registered, rules, restored_at, empty, sees_all, accessor, nodes, rows }
    Event { kind, index, has_more, entries, deleted, services }
    ServiceChange { name, is_complete, instances, removed }
}

enums! {
    Purpose { 0 Stream, 1 Copy, 2 AdmittedCopy }
    Mark { 0 Key(key), 1 Service(name) }
    EventKind { 0 State, 1 Reset(reason), 2 Change, 3 Merged, 4 Part }
    ResetReason { 0 Expired, 1 Restored, 2 Permissions, 3 Selectors, 4 UnknownIndex, 5 Lagging }
}
