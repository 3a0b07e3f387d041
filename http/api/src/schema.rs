//! Typed access to request bodies, generated from the declarations in `lictor-types`.
//!
//! A [`Body`] has one method for each declared field. The method decodes the field when it is called, which also makes
//! the field known to the check in [`crate::fields`]. A declared field that no parser reads causes a dead code warning.
//! A parser names a field itself only to test for it, reject it, or accept it from a client that writes back a response.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::Deref;

use serde_json::Value;

use crate::fields::Fields;
use crate::types::{expand, last_type};

/// An object in a request body, which is declared as `O`.
#[derive(Clone, Copy)]
pub(crate) struct Body<'f, O> {
    fields: &'f Fields<'f>,
    object: PhantomData<O>,
}

impl<'f, O> Body<'f, O> {
    pub(crate) fn new(fields: &'f Fields<'f>) -> Self {
        Self { fields, object: PhantomData }
    }
}

impl<'f, O> Deref for Body<'f, O> {
    type Target = Fields<'f>;

    fn deref(&self) -> &Fields<'f> {
        self.fields
    }
}

/// A marker type that stands for a declared object.
pub(crate) trait Object {}

/// Defines the marker type of an object, and the methods of its [`Body`].
macro_rules! accessors {
    ($name:ident $(..$base_field:ident: $base:ident)? { $($json:literal $field:ident: $type:ty,)* }) => {
        #[derive(Clone, Copy)]
        pub(crate) enum $name {}

        impl Object for $name {}

        impl<'f> Body<'f, $name> {
            $(pub(crate) fn $base_field(self) -> Body<'f, $base> {
                Body::new(self.fields)
            })?

            $(pub(crate) fn $field(self) -> <$type as Decode<'f>>::Output {
                <$type as Decode<'f>>::decode(self.fields, $json)
            })*
        }
    };
}

expand! {
    decoded:
    AgentToken AuthMethodDefinition AuthMethodSettings AutopilotSettings BindVars BindingRuleDefinition Bootstrap
    CatalogOperation CheckDefinition CheckKind CheckOperation CheckUpdate Coordinate Deregistration EmbeddedCheck
    GossipKey Grants HistoryLimits Job KeyOperation LegacyTokenDefinition Link Login NewCheck NewService NewSession
    NodeCoordinate NodeIdentity NodeOperation NodeProgress Op OutputProgress PolicyDefinition QueryDefinition QueryDns
    QueryFailover QueryService QueryTemplate Registration RoleDefinition ServiceAddress ServiceIdentity
    ServiceOperation ServiceSettings ServiceUpdate SessionCheck TokenClone TokenDefinition TransactionNode Weights
    WeightsUpdate WrittenCheck WrittenService
    NewJoinToken RotationStep
}

/// A type with which a field of a request body can be declared.
pub(crate) trait Decode<'f> {
    /// The value that the parser receives.
    type Output;

    /// Decodes a field. An absent field yields an empty value. A value of the wrong type also records an error.
    fn decode(fields: &'f Fields<'f>, name: &'static str) -> Self::Output;
}

/// A duration, given as a Go duration string or as a number of nanoseconds. It may be negative.
pub(crate) enum Nanos {}

/// The ID of a check. Consul's errors use a different type name for it than for other strings.
pub(crate) enum CheckId {}

/// The verb of an operation on a key, which also has its own type name in errors.
pub(crate) enum KeyVerb {}

/// Implements [`Decode`] for each type. An `Option` of the type yields `None` if the field is absent.
macro_rules! decoders {
    ($($type:ty => $output:ty: $decode:expr,)*) => {$(
        impl<'f> Decode<'f> for $type {
            type Output = $output;

            fn decode(fields: &'f Fields<'f>, name: &'static str) -> $output {
                let decode: fn(&Fields<'_>, &str) -> $output = $decode;
                decode(fields, name)
            }
        }

        impl<'f> Decode<'f> for Option<$type> {
            type Output = Option<$output>;

            fn decode(fields: &'f Fields<'f>, name: &'static str) -> Option<$output> {
                fields.has(name).then(|| <$type as Decode<'f>>::decode(fields, name))
            }
        }
    )*};
}

decoders! {
    String => String: |fields, name| fields.text(name),
    CheckId => String: |fields, name| fields.text_of("types.CheckID", name),
    KeyVerb => String: |fields, name| fields.text_of("api.KVOp", name),
    bool => bool: |fields, name| fields.flag(name),
    i64 => i64: |fields, name| fields.number(name),
    u64 => u64: |fields, name| fields.unsigned(name),
    Nanos => i64: |fields, name| fields.nanos(name),
    f64 => f64: |fields, name| fields.any(name),
    Vec<f64> => Vec<f64>: |fields, name| fields.any(name),
    Vec<String> => Vec<String>: |fields, name| fields.texts("string", name),
    Vec<CheckId> => Vec<String>: |fields, name| fields.texts("types.CheckID", name),
    BTreeMap<String, String> => BTreeMap<String, String>: |fields, name| fields.pairs(name),
    BTreeMap<String, Vec<String>> => BTreeMap<String, Vec<String>>: |fields, name| fields.lists(name),
}

/// The parser checks such a value itself.
impl<'f> Decode<'f> for Value {
    type Output = Option<&'f Value>;

    fn decode(fields: &'f Fields<'f>, name: &'static str) -> Option<&'f Value> {
        fields.value(name)
    }
}

/// A field that holds objects and has not been decoded yet. `T` is an `Option`, a list or a map of the object.
#[must_use]
pub(crate) struct Nested<'f, T> {
    fields: &'f Fields<'f>,
    name: &'static str,
    shape: PhantomData<T>,
}

/// Implements [`Decode`] for each type that holds the object `O`.
macro_rules! nested {
    ($($type:ty => $shape:ty,)*) => {$(
        impl<'f, O: Object> Decode<'f> for $type {
            type Output = Nested<'f, $shape>;

            fn decode(fields: &'f Fields<'f>, name: &'static str) -> Self::Output {
                Nested { fields, name, shape: PhantomData }
            }
        }
    )*};
}

nested! {
    O => Option<O>,
    Option<O> => Option<O>,
    Vec<O> => Vec<O>,
    BTreeMap<String, O> => BTreeMap<String, O>,
}

impl<O> Nested<'_, Option<O>> {
    /// Decodes the object with `read`, or returns `None` if the field is absent.
    pub(crate) fn read<T>(self, read: impl FnOnce(Body<'_, O>) -> T) -> Option<T> {
        self.fields.object(self.name, |fields| read(Body::new(fields)))
    }
}

impl<O> Nested<'_, Vec<O>> {
    /// Decodes each object with `read`, skipping `null` elements.
    pub(crate) fn read<T>(self, read: impl Fn(Body<'_, O>) -> T) -> Vec<T> {
        self.fields.objects(self.name, |fields| read(Body::new(fields)))
    }
}

impl<O> Nested<'_, BTreeMap<String, O>> {
    /// Decodes each object with `read`, skipping `null` values.
    pub(crate) fn read<T>(self, read: impl Fn(Body<'_, O>) -> T) -> BTreeMap<String, T> {
        self.fields.objects_by_name(self.name, |fields| read(Body::new(fields)))
    }
}
