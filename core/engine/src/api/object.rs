//! What a request names, for the audit log and for `http_config.block_endpoints`.

use std::borrow::Cow;

use uuid::Uuid;

/// An object that a request names, such as a key or a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object<'a> {
    /// The object's type in audit records.
    pub kind: &'static str,
    /// The name, as the client supplied it.
    pub name: Cow<'a, [u8]>,
    /// The action on the object, if the request has several.
    pub verb: Option<&'static str>,
    /// How the name must be handled.
    pub class: Class,
}

/// How the name of an [`Object`] must be handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A name that needs no special handling.
    Plain,
    /// A key, which an operator may have blocked.
    Key,
    /// A prefix, which may cover blocked keys.
    Prefix,
    /// An ID that grants access to anyone who knows it in full, such as a session ID. It may be malformed.
    Capability,
    /// An address, which may contain credentials.
    Address,
    /// The secret of the token that a legacy ACL request operates on.
    TokenSecret,
}

impl<'a> Object<'a> {
    pub(super) fn new(kind: &'static str, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self { kind, name: name.as_ref().into(), verb: None, class: Class::Plain }
    }

    /// Returns an object with a computed name.
    pub(super) fn owned(kind: &'static str, name: String) -> Self {
        Self { kind, name: name.into_bytes().into(), verb: None, class: Class::Plain }
    }

    pub(super) fn key(key: &'a [u8]) -> Self {
        Self { class: Class::Key, ..Self::new("key", key) }
    }

    pub(super) fn prefix(prefix: &'a [u8]) -> Self {
        Self { class: Class::Prefix, ..Self::new("prefix", prefix) }
    }

    pub(super) fn capability(kind: &'static str, id: &'a str) -> Self {
        Self { class: Class::Capability, ..Self::new(kind, id) }
    }

    pub(super) fn address(address: &'a str) -> Self {
        Self { class: Class::Address, ..Self::new("address", address) }
    }

    /// Returns the token with this secret, unless the secret is empty.
    pub(super) fn token_secret(secret: &'a str) -> Option<Self> {
        (!secret.is_empty()).then(|| Self { class: Class::TokenSecret, ..Self::new("token", secret) })
    }

    /// Returns the ACL record with this ID, unless the ID is nil.
    pub(super) fn record(kind: &'static str, id: Uuid) -> Option<Self> {
        (!id.is_nil()).then(|| Self::owned(kind, id.to_string()))
    }

    pub(super) fn with_verb(self, verb: &'static str) -> Self {
        Self { verb: Some(verb), ..self }
    }
}

/// Returns an object for each `(kind, name)` pair whose name is not empty.
pub(super) fn named<'a, const N: usize>(names: [(&'static str, &'a str); N]) -> impl Iterator<Item = Object<'a>> {
    names.into_iter().filter(|(_, name)| !name.is_empty()).map(|(kind, name)| Object::new(kind, name))
}

/// Returns `id`, or `name` if `id` is empty.
pub(super) const fn id_or_name<'a>(id: &'a str, name: &'a str) -> &'a str {
    if id.is_empty() { name } else { id }
}

/// The path under `/v1/` by which an operator blocks a request, even if it does not arrive through that URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path<'a> {
    /// The constant start of the path.
    pub route: &'static str,
    /// The rest of the path, which names an object or is empty.
    pub name: Cow<'a, [u8]>,
}

/// Returns the path that consists of `route` and `name`.
pub(super) fn at<'a>(route: &'static str, name: &'a (impl AsRef<[u8]> + ?Sized)) -> Path<'a> {
    Path { route, name: name.as_ref().into() }
}

/// Returns the path of the ACL record with this ID below `route`, or `route` itself if the ID is nil.
pub(super) fn at_record(route: &'static str, id: Uuid) -> Path<'static> {
    let name = if id.is_nil() { String::new() } else { format!("/{id}") };
    Path { route, name: name.into_bytes().into() }
}
