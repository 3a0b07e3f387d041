//! The rows of an image. The [parent module](super) lists their fields.

use std::borrow::Cow;

use uuid::Uuid;

use super::codec::{Appended, BadRow, Field, Input, Output, Size};
use crate::api::acl::{AuthMethod, BindingRule, Policy, Role, Token};
use crate::api::catalog::{Check, HealthCheckDefinition, Node, Service, ServiceDetails};
use crate::api::coordinate::NodeCoordinate;
use crate::api::enrollment::{Authorities, JoinToken, Machine};
use crate::api::history::Settings;
use crate::api::operator::Autopilot;
use crate::api::prepared::Query;
use crate::api::session::Session;
use crate::id::Index;
use crate::protocol::Protocol;
use crate::state::store::Delay;
use crate::state::store::acl::Replica;
use crate::state::store::catalog::CatalogTopic;
use crate::state::store::history::{Event, Gap, Mark};
use crate::state::store::results::Writer;
use crate::state::store::rows::Fields;
use crate::time::Duration;

/// Defines `Row` and `Kind`. For each kind of row, the macro takes a number and the fields in encoding order.
macro_rules! rows {
    ($($number:literal $kind:ident { $($field:ident: $type:ty),+ })+) => {
        /// A row of an image. Its content is either borrowed from the store or decoded from a chunk.
        #[derive(Clone, Debug, PartialEq)]
        pub(super) enum Row<'a> {
            $($kind { $($field: $type),+ },)+
        }

        /// The kind of a row.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub(super) enum Kind {
            $($kind = $number,)+
        }

        impl<'a> Row<'a> {
            /// Returns the kind of the row.
            pub(super) const fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind { .. } => Kind::$kind,)+
                }
            }

            fn encode_fields(&self, out: &mut impl Output) {
                match self {
                    $(Self::$kind { $($field),+ } => { $($field.encode(out);)+ })+
                }
            }

            fn decode_fields(kind: u8, input: &mut Input<'a>) -> Result<Self, BadRow> {
                Ok(match kind {
                    $($number => Self::$kind { $($field: Field::decode(input)?),+ },)+
                    unknown => return Err(BadRow::Unknown(unknown)),
                })
            }
        }
    };
}

// These numbers are part of the on-disk format. Add new kinds at the end, before `End`.
rows! {
    0 Meta { meta: &'a [u8] }
    1 State { applied: Index, shift: u64, restored_at: Index, restored: Option<Uuid> }
    2 Autopilot { settings: Cow<'a, Autopilot> }
    3 Kv { changed: Index, floor: Index }
    4 Restoring { id: Uuid, last_step: Index }
    5 Session { session: Cow<'a, Session> }
    6 Entry { entry: Fields<'a> }
    7 Tombstone { index: Index, key: &'a [u8] }
    8 Staged { number: u32, bytes: &'a [u8] }
    9 Catalog { changed: Index, floor: Index }
    10 Node { node: Cow<'a, Node> }
    11 Service { service: Cow<'a, Service> }
    12 Check { check: Cow<'a, Check> }
    13 Coordinate { node: Cow<'a, NodeCoordinate> }
    14 ModifyIndex { index: Index, topic: Cow<'a, CatalogTopic> }
    15 Sessions { changed: Index }
    16 NodeSessions { changed: Index, node: &'a str }
    17 LockDelay { delay: Delay, key: &'a [u8] }
    18 Queries { changed: Index }
    19 Query { query: Cow<'a, Query> }
    20 Tokens { changed: Index, floor: Index }
    21 Token { token: Cow<'a, Token> }
    22 TokenTombstone { index: Index, id: &'a str }
    23 CheckDefinition { node: &'a str, id: &'a str, definition: Cow<'a, HealthCheckDefinition> }
    24 ServiceDetails { node: &'a str, id: &'a str, details: Cow<'a, ServiceDetails> }
    25 Acl { reset_index: Index, policies_changed: Index }
    26 Policy { policy: Cow<'a, Policy> }
    27 Role { role: Cow<'a, Role> }
    28 RecordTombstone { index: Index, key: &'a [u8] }
    29 Replica { replica: Cow<'a, Replica> }
    30 Auth { changed: Index }
    31 AuthMethod { method: Cow<'a, AuthMethod> }
    32 BindingRule { rule: Cow<'a, BindingRule> }
    33 HistoryPrefix { prefix: &'a [u8], settings: Settings, since: Index, gaps: Vec<Gap> }
    34 HistoryBase { key: &'a [u8], event: Event, is_purged: bool }
    35 HistoryChange { key: &'a [u8], event: Event, previous: Option<Fields<'a>> }
    36 HistoryMarks { prefix: &'a [u8], marks: Vec<Mark> }
    38 ExpiryClock { time: Duration, changed: Index }
    39 Expiry { deadline: Duration, ttl: Duration, expires_after: Option<Duration>, key: &'a [u8] }
    40 Results { has_dropped_writers: bool }
    41 Writer { id: u64, writer: Cow<'a, Writer> }
    42 Epoch { start: Index, id: u64 }
    43 Quota { has_grace: bool }
    44 KeptQuotaGrace { is_kept: bool }
    45 SoftLimits { only_warn: bool }
    46 Ancestors { ids: Vec<Uuid> }
    47 Enrollment { authorities: Cow<'a, Authorities>, clock: Duration, dns_accessor: Uuid }
    48 JoinToken { token: Cow<'a, JoinToken>, hash: [u8; 32] }
    49 Machine { machine: Cow<'a, Machine> }
    255 End { pieces: u32, rows: u64, checksums: u32 }
}

impl<'a> Row<'a> {
    /// Returns the size of the encoded row in bytes.
    pub(super) fn len(&self, protocol: Protocol) -> usize {
        let mut size = Size(protocol, 1);
        self.encode_fields(&mut size);
        size.1
    }

    /// Appends the row to `out`.
    pub(super) fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        out.push(self.kind() as u8);
        self.encode_fields(&mut Appended(protocol, out));
    }

    /// Decodes the row at the beginning of `bytes`, and advances `bytes` past it.
    pub(super) fn decode(protocol: Protocol, bytes: &mut &'a [u8]) -> Result<Self, BadRow> {
        let mut input = Input { protocol, rest: bytes };
        let kind = u8::decode(&mut input)?;
        let row = Self::decode_fields(kind, &mut input)?;
        *bytes = input.rest;
        Ok(row)
    }
}

#[cfg(test)]
#[path = "row_tests.rs"]
mod tests;
