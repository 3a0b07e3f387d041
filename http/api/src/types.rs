//! The JSON objects of the HTTP API, from `lictor-types`.
//!
//! For an owned type such as [`Entry`], the server has a borrowed type such as `EntryJson`. It can only be serialized.
//! It borrows from the agent's reply, so a response with thousands of objects copies none of them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use lictor_core::api::catalog as stored;
use lictor_core::api::operator::Writes;
use lictor_core::api::session::Behavior;
use lictor_core::coordinate::DIMENSIONS;
use lictor_core::id::SessionId;
use lictor_types::Omit;
pub use lictor_types::objects::*;
use serde::{Serialize, Serializer};
use uuid::Uuid;

/// Expands to the second type if two types are given, and otherwise to the only type.
macro_rules! last_type {
    ($only:ty) => {
        $only
    };
    ($first:ty, $second:ty) => {
        $second
    };
}

/// Defines the `borrowed` or `decoded` form of objects from their declarations in `lictor-types`.
macro_rules! expand {
    ($form:ident: $($name:ident)*) => {
        $(lictor_types::$name!($form);)*
    };
}

pub(crate) use {expand, last_type};

expand! {
    borrowed:
    AclReplication Autopilot CatalogService ChangeEvent Check CheckDefinition ClusterHealth Coordinate CreatedSession
    DatacenterCoordinates Entry Event ExecChunk ExecInbox HistoryPrefix KeyDiff KeyDifference KeyHistory KeyVersion
    Keyring LegacyToken LocalService Member Node NodeCoordinate NodeServices QueryDns QueryFailover QueryService
    QueryTemplate RaftConfiguration RaftServer RemovedInstance RollbackOutcome ServerHealth Service ServiceAddress
    ServiceChange ServiceHealth Session SessionCheck TxnError TxnOutcome TxnResult Weights
    Authorities Authority CreatedJoinToken EnrollmentState JoinToken Machine RotationObstacle
}

impl Omit for WeightsJson {
    fn is_empty(&self) -> bool {
        false
    }
}

/// Serializes stored service instances as a JSON object keyed by ID.
pub(crate) struct ServicesByIdJson<'a>(pub(crate) &'a [Arc<stored::Service>]);

/// A list of stored checks that serializes as JSON. The optional second field is the checks' service instance, whose
/// tags are written as `ServiceTags`.
pub(crate) struct ChecksJson<'a>(pub(crate) &'a [Arc<stored::Check>], pub(crate) Option<&'a stored::Service>);

/// A byte string that [`json_writer`](crate::json_writer) writes in base64. Other serializers would write an array of
/// numbers.
pub(crate) struct Base64<'a>(pub(crate) &'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// A value that is serialized as its `Display` string.
pub(crate) struct Text<T>(pub(crate) T);

impl<T: Display> Serialize for Text<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// A number that is serialized without a decimal point if it is an integer.
pub(crate) struct Seconds(pub(crate) f64);

impl Serialize for Seconds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let whole = self.0 as i32;
        if f64::from(whole) == self.0 { serializer.serialize_i32(whole) } else { serializer.serialize_f64(self.0) }
    }
}
