//! The encoding of row fields. Each type implements [`Field`], which covers both encoding and decoding.

use std::borrow::Cow;
use std::collections::BTreeMap;

use uuid::Uuid;

use crate::api::acl::{
    self, Cursor, Grants, Link, NodeIdentity, Policy, RecordKey, Role, RuleSet, ServiceIdentity, Syntax, Token,
    TokenDetails,
};
use crate::api::catalog::{Check, HealthCheckDefinition, Meta, Node, Service, ServiceAddress, ServiceDetails, Weights};
use crate::api::coordinate::NodeCoordinate;
use crate::api::enrollment;
use crate::api::history::Settings;
use crate::api::operator::Autopilot;
use crate::api::prepared::{self, Failover, Query, Template};
use crate::api::session::{Behavior, CheckLists, Session, Ttl};
use crate::coordinate::{Coordinate, DIMENSIONS};
use crate::id::{Index, PeerId, SessionId};
use crate::protocol::Protocol;
use crate::state::store::Delay;
use crate::state::store::acl::Replica;
use crate::state::store::catalog::CatalogTopic;
use crate::state::store::history::{Event, Gap, Mark, Stamp};
use crate::state::store::results::{Outcome, Writer};
use crate::state::store::rows::Fields;
use crate::time::Duration;

/// The reason why bytes are not a valid row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadRow {
    /// The kind of the row is unknown.
    Unknown(u8),
    /// The row is truncated, or a field has an invalid value.
    Malformed,
}

/// The destination of encoded fields.
pub(super) trait Output {
    /// Returns the protocol version, which determines the fields to write.
    fn protocol(&self) -> Protocol;

    fn put(&mut self, bytes: &[u8]);
}

/// An `Output` that appends the encoded bytes to a buffer.
pub(super) struct Appended<'b>(pub(super) Protocol, pub(super) &'b mut Vec<u8>);

impl Output for Appended<'_> {
    fn protocol(&self) -> Protocol {
        self.0
    }

    fn put(&mut self, bytes: &[u8]) {
        self.1.extend_from_slice(bytes);
    }
}

/// An `Output` that counts the encoded bytes instead of storing them.
pub(super) struct Size(pub(super) Protocol, pub(super) usize);

impl Output for Size {
    fn protocol(&self) -> Protocol {
        self.0
    }

    fn put(&mut self, bytes: &[u8]) {
        self.1 += bytes.len();
    }
}

/// The encoded fields that remain to be decoded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input<'a> {
    /// The protocol version, which determines the fields that are present.
    pub(super) protocol: Protocol,
    pub(super) rest: &'a [u8],
}

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], BadRow> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(BadRow::Malformed)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], BadRow> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(BadRow::Malformed)?;
        self.rest = rest;
        Ok(*taken)
    }
}

/// A type that can be encoded in a row. The encoding is part of the on-disk format and must never change.
pub(super) trait Field<'a>: Sized {
    /// Appends the value to `out`.
    fn encode(&self, out: &mut impl Output);

    /// Reads a value from the beginning of `input`.
    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow>;
}

/// Implements [`Field`] for numbers, in little-endian byte order.
macro_rules! numbers {
    ($($type:ty),+) => {$(
        impl<'a> Field<'a> for $type {
            fn encode(&self, out: &mut impl Output) {
                out.put(&self.to_le_bytes());
            }

            fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
                input.array().map(Self::from_le_bytes)
            }
        }
    )+};
}

numbers!(u8, u32, u64, i64, f64);

/// Implements [`Field`] for structs by encoding their fields in the given order.
///
/// - Fields after a label such as `; V9:` were added in that protocol version. They get their default value when an
///   older image is decoded.
/// - A field after `|` is not encoded here, because it is stored in a separate row.
macro_rules! structs {
    ($($type:ty { $($field:tt),+ $(; $version:ident: $($later:ident),+)* $(| $apart:ident)? })+) => {$(
        impl<'a> Field<'a> for $type {
            fn encode(&self, out: &mut impl Output) {
                $(Field::encode(&self.$field, out);)+
                $(if out.protocol() >= Protocol::$version {
                    $(Field::encode(&self.$later, out);)+
                })*
            }

            fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
                Ok(Self {
                    $($field: Field::decode(input)?,)+
                    $($($later: if input.protocol >= Protocol::$version {
                        Field::decode(input)?
                    } else {
                        Default::default()
                    },)+)*
                    $($apart: None)?
                })
            }
        }
    )+};
}

structs! {
    Index { 0 }
    SessionId { 0 }
    Autopilot {
        cleanup_dead_servers, last_contact_threshold, max_trailing_logs, server_stabilization_time, create_index,
        modify_index
    }
    Session { id, create_index, name, node, checks, lock_delay, behavior, ttl; V9: check_lists; V15: agent }
    CheckLists { node, service }
    Ttl { text, nanos }
    Delay { since, length }
    Fields<'a> { create_index, modify_index, lock_index, flags, session, key, value }
    Node { create_index, modify_index, name, id, address, tagged_addresses, meta }
    Service { create_index, modify_index, node, id, name, address, port, enable_tag_override, tags, meta | details }
    ServiceDetails { weights, tagged_addresses }
    Weights { passing, warning }
    ServiceAddress { address, port }
    Check {
        create_index, modify_index, node, id, name, status, notes, output, service_id, service_name;
        V9: kind, service_tags | definition
    }
    HealthCheckDefinition {
        http, tls_server_name, tls_skip_verify, header, method, body, tcp, interval, timeout,
        deregister_critical_service_after;
        V10: grpc, grpc_use_tls
    }
    NodeCoordinate { node, coordinate }
    Coordinate { vector, error, adjustment, height }
    Query { id, create_index, modify_index, name, session, token, template, service, dns_ttl }
    Template { kind, regexp; V9: remove_empty_tags }
    prepared::Service {
        service, failover, only_passing, near, tags;
        V8: node_meta, service_meta, ignored_checks;
        V9: connect
    }
    Failover { nearest_n, datacenters }
    Token { create_index, modify_index, kind, id, name, rules; V9: syntax, details }
    Syntax { 0 }
    TokenDetails { accessor, grants, local_to, created, expires, resolved; V10: spelling, auth_method, stored_locally }
    crate::api::acl::Spelling { accessor, expires }
    Grants { policies, roles, services, nodes }
    Link { id, name }
    ServiceIdentity { name, datacenters }
    NodeIdentity { name, datacenter }
    RuleSet { text, syntax, datacenters }
    Policy { id, name, description, rules, create_index, modify_index }
    Role { id, name, description, grants, create_index, modify_index }
    acl::AuthMethod {
        name, kind, display_name, description, max_token_ttl, token_locality, config, create_index, modify_index
    }
    acl::BindingRule {
        id, description, auth_method, selector, bind_type, bind_name, bind_vars_name, create_index, modify_index
    }
    Replica { cursor, index, is_complete }
    Cursor { deleted, policies, roles, tokens, scan }
    Settings { max_versions, max_age, max_bytes }
    Event { index, stamp }
    Stamp { time, accessor }
    Gap { after, before }
    Mark { index, clock }
    enrollment::Fingerprint { 0 }
    enrollment::Authority { certificate }
    enrollment::Authorities { generation, current, next, previous }
    enrollment::JoinToken { id, role, uses, uses_left, expires, exec, pin }
    enrollment::Report { trusted, issuer, keys }
    enrollment::Machine { name, role, public_key, join_token, exec, accessor, report, renewed_at }
}

/// Implements [`Field`] for a type that is encoded as another type. The caller supplies the conversions in both
/// directions.
macro_rules! converted {
    ($($type:ty as $other:ty { $encode:expr, $decode:expr })+) => {$(
        impl<'a> Field<'a> for $type {
            fn encode(&self, out: &mut impl Output) {
                let encode: fn(&Self) -> $other = $encode;
                encode(self).encode(out);
            }

            fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
                let decode: fn($other) -> Option<Self> = $decode;
                decode(Field::decode(input)?).ok_or(BadRow::Malformed)
            }
        }
    )+};
}

converted! {
    bool as u8 { |yes| u8::from(*yes), |byte| (byte < 2).then_some(byte == 1) }
    acl::Kind as bool {
        |kind| *kind == Self::Management,
        |management| Some(if management { Self::Management } else { Self::Client })
    }
    Behavior as bool {
        |behavior| *behavior == Self::Delete,
        |delete| Some(if delete { Self::Delete } else { Self::Release })
    }
    enrollment::Role as bool {
        |role| *role == Self::Server,
        |is_server| Some(if is_server { Self::Server } else { Self::Client })
    }
    Option<SessionId> as Option<Uuid> { |session| session.map(|id| id.0), |id| Some(id.map(SessionId)) }
    Option<PeerId> as Option<Uuid> { |agent| agent.map(|id| id.0), |id| Some(id.map(PeerId)) }
}

impl<'a> Field<'a> for Duration {
    fn encode(&self, out: &mut impl Output) {
        self.as_secs().encode(out);
        self.subsec_nanos().encode(out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let (seconds, nanos) = (u64::decode(input)?, u32::decode(input)?);
        if nanos >= 1_000_000_000 {
            return Err(BadRow::Malformed);
        }
        Ok(Self::new(seconds, nanos))
    }
}

impl<'a> Field<'a> for Uuid {
    fn encode(&self, out: &mut impl Output) {
        out.put(self.as_bytes());
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        input.array().map(Self::from_bytes)
    }
}

/// Encodes an optional ID in a fixed number of bytes: an `is_some` flag, then the ID. For `None`, the ID is all zeros.
impl<'a> Field<'a> for Option<Uuid> {
    fn encode(&self, out: &mut impl Output) {
        self.is_some().encode(out);
        self.unwrap_or_default().encode(out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let (exists, id) = (bool::decode(input)?, Uuid::decode(input)?);
        if !exists && !id.is_nil() {
            return Err(BadRow::Malformed);
        }
        Ok(exists.then_some(id))
    }
}

impl<'a> Field<'a> for [u8; 32] {
    fn encode(&self, out: &mut impl Output) {
        out.put(self);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        input.array()
    }
}

impl<'a> Field<'a> for [f64; DIMENSIONS] {
    fn encode(&self, out: &mut impl Output) {
        self.iter().for_each(|number| number.encode(out));
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let mut numbers = [0.0; DIMENSIONS];
        for number in &mut numbers {
            *number = f64::decode(input)?;
        }
        Ok(numbers)
    }
}

fn encode_count(count: usize, out: &mut impl Output) {
    u32::try_from(count).expect("a row is smaller than 4 GiB").encode(out);
}

impl<'a> Field<'a> for &'a [u8] {
    fn encode(&self, out: &mut impl Output) {
        encode_count(self.len(), out);
        out.put(self);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let count = u32::decode(input)?;
        input.take(count as usize)
    }
}

impl<'a> Field<'a> for &'a str {
    fn encode(&self, out: &mut impl Output) {
        self.as_bytes().encode(out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        std::str::from_utf8(Field::decode(input)?).map_err(|_| BadRow::Malformed)
    }
}

impl<'a> Field<'a> for String {
    fn encode(&self, out: &mut impl Output) {
        self.as_bytes().encode(out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        <&str>::decode(input).map(str::to_owned)
    }
}

impl<'a, T: Field<'a>> Field<'a> for Vec<T> {
    fn encode(&self, out: &mut impl Output) {
        encode_count(self.len(), out);
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let count = u32::decode(input)?;
        (0..count).map(|_| Field::decode(input)).collect()
    }
}

/// Encoded with the keys in ascending order.
impl<'a, V: Field<'a>> Field<'a> for BTreeMap<String, V> {
    fn encode(&self, out: &mut impl Output) {
        encode_count(self.len(), out);
        for (key, value) in self {
            key.encode(out);
            value.encode(out);
        }
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let mut map = Self::new();
        for _ in 0..u32::decode(input)? {
            let (key, value) = (String::decode(input)?, Field::decode(input)?);
            if map.last_key_value().is_some_and(|(last, _)| *last >= key) {
                return Err(BadRow::Malformed);
            }
            map.insert(key, value);
        }
        Ok(map)
    }
}

/// Implements [`Field`] for optional values, which are encoded as a flag followed by the value if it is present.
macro_rules! optional {
    ($($type:ty),+) => {$(
        impl<'a> Field<'a> for Option<$type> {
            fn encode(&self, out: &mut impl Output) {
                self.is_some().encode(out);
                self.iter().for_each(|value| value.encode(out));
            }

            fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
                Ok(if bool::decode(input)? { Some(Field::decode(input)?) } else { None })
            }
        }
    )+};
}

optional!(Vec<String>, Vec<RuleSet>, Meta, String, CheckLists, Duration, Box<TokenDetails>, RecordKey, Fields<'a>);
optional!(enrollment::Authority);

impl<'a> Field<'a> for RecordKey {
    fn encode(&self, out: &mut impl Output) {
        match self {
            Self::Policy(id) | Self::Role(id) => {
                u8::from(matches!(self, Self::Role(_))).encode(out);
                id.encode(out);
            }
            Self::Token(secret) => {
                2_u8.encode(out);
                secret.encode(out);
            }
        }
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        match u8::decode(input)? {
            0 => Field::decode(input).map(Self::Policy),
            1 => Field::decode(input).map(Self::Role),
            2 => Field::decode(input).map(Self::Token),
            _ => Err(BadRow::Malformed),
        }
    }
}

impl<'a, T: Field<'a>> Field<'a> for Box<T> {
    fn encode(&self, out: &mut impl Output) {
        T::encode(self, out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        T::decode(input).map(Self::new)
    }
}

impl<'a> Field<'a> for Writer {
    fn encode(&self, out: &mut impl Output) {
        self.last.encode(out);
        self.floor.encode(out);
        self.results.iter().cloned().collect::<Vec<_>>().encode(out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        Ok(Self { last: Field::decode(input)?, floor: Field::decode(input)?, results: Vec::decode(input)?.into() })
    }
}

impl<'a> Field<'a> for (u64, Outcome) {
    fn encode(&self, out: &mut impl Output) {
        self.0.encode(out);
        match &self.1 {
            Outcome::Done => 0_u8.encode(out),
            Outcome::Cancelled => 1_u8.encode(out),
            Outcome::Unknown => 2_u8.encode(out),
            Outcome::Replied { reply, has_discarded_history } => {
                3_u8.encode(out);
                has_discarded_history.encode(out);
                <&[u8]>::encode(&&reply[..], out);
            }
        }
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let number = u64::decode(input)?;
        let outcome = match u8::decode(input)? {
            0 => Outcome::Done,
            1 => Outcome::Cancelled,
            2 => Outcome::Unknown,
            3 => Outcome::Replied {
                has_discarded_history: Field::decode(input)?,
                reply: <&[u8]>::decode(input)?.to_vec().into(),
            },
            _ => return Err(BadRow::Malformed),
        };
        Ok((number, outcome))
    }
}

impl<'a> Field<'a> for CatalogTopic {
    fn encode(&self, out: &mut impl Output) {
        let (number, name) = self.parts();
        number.encode(out);
        name.encode(out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        let (number, name) = (u8::decode(input)?, Field::decode(input)?);
        Self::from_parts(number, name).ok_or(BadRow::Malformed)
    }
}

impl<'a, T: Field<'a> + Clone> Field<'a> for Cow<'a, T> {
    fn encode(&self, out: &mut impl Output) {
        T::encode(self, out);
    }

    fn decode(input: &mut Input<'a>) -> Result<Self, BadRow> {
        T::decode(input).map(Cow::Owned)
    }
}
