//! The binary layout of messages and commands. The layout is defined separately from the API types. Those types can
//! therefore be renamed and rearranged without breaking compatibility between adjacent releases.
//!
//! Each type's layout is defined by one row in a macro table. The row lists a struct's fields in order, or an enum's
//! variants with their numbers. Existing fields and variants never move. Each addition is listed after the protocol
//! version that introduced it:
//!
//! ```text
//! prepared::Service { service, failover, only_passing, near, tags; V8: node_meta }
//! ```
//!
//! A field that is missing from its row causes a compile error. A changed row fails the tests that compare the encoding
//! with stored samples, such as `samples/frames-7.txt`.
//!
//! A [`Writer`] omits the fields that its version cannot represent, and reports whether any omitted field had a
//! non-default value. A [`Reader`] fills in such fields with their defaults.
//!
//! | subject | file |
//! |---|---|
//! | numbers, strings, lists | `basic.rs` |
//! | messages between agents, including raft's | `messages.rs` |
//! | requests | `requests.rs` |
//! | responses and errors | `responses.rs` |
//! | shared records: nodes, services, sessions, tokens | `records.rs` |
//! | requests and results of key history | `history.rs` |
//! | requests and results of enrollment | `enrollment.rs` |
//! | encodings that share large values | `rope.rs` |
//!
//! The rows for the log's commands are in `store/layout.rs`.

mod basic;
mod changes;
mod enrollment;
mod history;
mod messages;
mod records;
mod requests;
mod responses;
mod rope;
#[cfg(test)]
mod tests;

use bytes::Bytes;
pub(crate) use rope::{Rope, SHARED_BYTES};

use crate::api::{Reply, Request, Response};
use crate::protocol::Protocol;

/// The error for bytes that do not encode a value of the expected type.
pub(crate) use lictor_base::codec::Invalid;

/// A type with a versioned binary encoding.
pub(crate) trait Layout: Sized {
    /// Appends the encoded value to `out`.
    fn write(&self, out: &mut Writer);

    /// Reads a value from the start of `input`. Memory use is proportional to the size of the input, even if the input
    /// declares larger lengths.
    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid>;
}

/// Encodes values in a given protocol version.
#[derive(Debug)]
pub(crate) struct Writer {
    bytes: Vec<u8>,
    version: Protocol,
    /// The minimum protocol version needed for the data written so far, or `None` if `version` is sufficient.
    lacks: Option<Protocol>,
    /// Whether the data contains an enum variant that the chosen protocol version cannot encode. If so, the output is
    /// unusable.
    is_broken: bool,
    /// Whether this is a dry run. A dry run discards the output, and only determines whether the data needs a newer
    /// protocol version (see `lacks`).
    is_dry: bool,
    /// The large values that `bytes` omits, each with its offset. It is `None` unless the output is a [`Rope`].
    shared: Option<Vec<(usize, Bytes)>>,
}

/// A value encoded in a given protocol version.
#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) bytes: Vec<u8>,
    /// The minimum protocol version needed to encode the value without omitting data. `None` if the chosen version
    /// omitted nothing.
    pub(crate) lacks: Option<Protocol>,
    /// Whether the chosen protocol version cannot represent the value at all.
    pub(crate) is_broken: bool,
}

impl Writer {
    /// Creates a writer that appends to `bytes`.
    pub(crate) const fn new(bytes: Vec<u8>, version: Protocol) -> Self {
        Self { bytes, version, lacks: None, is_broken: false, is_dry: false, shared: None }
    }

    pub(crate) fn finish(self) -> Written {
        let Self { bytes, lacks, is_broken, .. } = self;
        Written { bytes, lacks, is_broken }
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        if !self.is_dry {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Writes a field that was added in version `since`.
    pub(crate) fn later<T: Layout + Default + PartialEq>(&mut self, since: Protocol, value: &T) {
        if self.version >= since {
            value.write(self);
        } else if *value != T::default() {
            // The value may itself contain fields from an even later version.
            self.miss(since.max(needed(value)));
        }
    }

    /// Writes the number of a variant that was added in version `since`.
    pub(crate) fn variant(&mut self, since: Protocol, number: u32) {
        if self.version < since {
            self.miss(since);
            self.is_broken = true;
        }
        number.write(self);
    }

    /// Marks the encoding as failed. Called for an enum variant that is local to an agent and has no wire format.
    pub(crate) const fn local_variant(&mut self) {
        self.is_broken = true;
    }

    fn miss(&mut self, since: Protocol) {
        self.lacks = self.lacks.max(Some(since));
    }
}

/// Decodes values that were encoded in a given protocol version.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    pub(crate) version: Protocol,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], Invalid> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(Invalid)?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Invalid> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(Invalid)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Returns the number of the next variant without consuming it.
    pub(crate) fn peek_variant(&self) -> Result<u32, Invalid> {
        u32::read(&mut Self { rest: self.rest, version: self.version })
    }

    /// Reads a field that was added in version `since`. Returns the field's default if the input was encoded in an
    /// older version.
    pub(crate) fn later<T: Layout + Default>(&mut self, since: Protocol) -> Result<T, Invalid> {
        if self.version >= since { T::read(self) } else { Ok(T::default()) }
    }
}

/// Returns the oldest protocol version that can fully represent `value`.
pub(crate) fn needed(value: &impl Layout) -> Protocol {
    let mut writer = Writer { is_dry: true, ..Writer::new(Vec::new(), Protocol::default()) };
    value.write(&mut writer);
    writer.lacks.unwrap_or_default()
}

impl Protocol {
    /// Returns the oldest protocol version that can fully represent `request`.
    #[must_use]
    pub fn needed_by(request: &Request) -> Self {
        needed(request)
    }
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
/// Fails if the bytes are not a valid value in this version, or if there are trailing bytes.
pub(crate) fn read<T: Layout>(bytes: &[u8], version: Protocol) -> Result<T, Invalid> {
    let (value, rest) = read_prefix(bytes, version)?;
    rest.is_empty().then_some(value).ok_or(Invalid)
}

/// Decodes the value at the start of `bytes`, and returns it with the remaining bytes.
pub(crate) fn read_prefix<T: Layout>(bytes: &[u8], version: Protocol) -> Result<(T, &[u8]), Invalid> {
    let mut reader = Reader { rest: bytes, version };
    Ok((T::read(&mut reader)?, reader.rest))
}

/// Encodes a reply on its own, for a transfer in chunks or for the record of results. The encoding is that of
/// protocol 11, unless the reply has a variant that only protocol 12 can represent, or updates a copy of checks. A reply
/// that needs a later protocol starts with that protocol's number, which is not the tag of `Ok` or `Err`.
pub(crate) fn encode_reply(reply: &Reply) -> Bytes {
    write_reply(reply, |version| Writer::new(Vec::new(), version)).bytes.into_boxed_slice().into()
}

/// Encodes a reply like [`encode_reply`], but without copying its large values. `own_bytes` estimates the size of the rest.
pub(crate) fn encode_rope(reply: &Reply, own_bytes: usize) -> Rope {
    // A buffer that grows would briefly need twice the memory.
    let buffer = || Vec::with_capacity(own_bytes + own_bytes / 16);
    let out = write_reply(reply, |version| Writer { shared: Some(Vec::new()), ..Writer::new(buffer(), version) });
    Rope::new(&out.bytes.into_boxed_slice().into(), out.shared.unwrap_or_default())
}

fn write_reply(reply: &Reply, writer: impl Fn(Protocol) -> Writer) -> Writer {
    // The checks come last, so a reader of protocol 11 finds trailing bytes and cannot mistake the reply.
    let has_checks = matches!(reply, Ok(Response::Changes(read)) if read.value.checks.is_some());
    let mut out = writer(if has_checks { Protocol::V12 } else { Protocol::V11 });
    reply.write(&mut out);
    if out.is_broken {
        out = writer(Protocol::V12);
        reply.write(&mut out);
    }
    for number in [13, 15] {
        if out.is_broken {
            out = writer(Protocol(number.into()));
            out.put(&[number]);
            reply.write(&mut out);
        }
    }
    out
}

/// Decodes the result of [`encode_reply`].
pub(crate) fn decode_reply(bytes: &[u8]) -> Option<Reply> {
    match bytes {
        [number @ (13 | 15), rest @ ..] => read(rest, Protocol((*number).into())).ok(),
        _ => read(bytes, Protocol::V11).or_else(|_| read(bytes, Protocol::V12)).ok(),
    }
}

/// Implements [`Layout`] for structs. In `Type { a, b; V9: c }`, the fields `a` and `b` exist in all protocol versions,
/// and `c` was added in version 9.
macro_rules! structs {
    ($($type:ty { $($field:tt),* $(,)? $(; $version:ident: $($later:ident),+)* })+) => {$(
        impl $crate::peers::layout::Layout for $type {
            fn write(&self, out: &mut $crate::peers::layout::Writer) {
                $($crate::peers::layout::Layout::write(&self.$field, out);)*
                $($(out.later($crate::protocol::Protocol::$version, &self.$later);)+)*
            }

            fn read(input: &mut $crate::peers::layout::Reader<'_>) -> Result<Self, $crate::peers::layout::Invalid> {
                Ok(Self {
                    $($field: $crate::peers::layout::Layout::read(input)?,)*
                    $($($later: input.later($crate::protocol::Protocol::$version)?,)+)*
                })
            }
        }
    )+};
}

/// Implements [`Layout`] for enums. Each row first lists the original variants with their numbers. It then lists each
/// later version with the variants added in that version.
///
/// Writing a variant marks it as [reached](lictor_base::reach). A `local(…)` list may follow the row. The variants in
/// that list never leave an agent and have no encoding.
macro_rules! enums {
    ($($type:ty {
        $($number:literal $variant:ident $({ $($field:ident),+ })? $(($($item:ident),+))?),* $(,)?
        $(; $version:ident: $($later:literal $new:ident $({ $($new_field:ident),+ })? $(($($new_item:ident),+))?),+)*
    } $(=> local($($local:ident),+))?)+) => {$(
        impl $crate::peers::layout::Layout for $type {
            fn write(&self, out: &mut $crate::peers::layout::Writer) {
                use $crate::peers::layout::Layout;
                match self {
                    $($(Self::$local(..) => out.local_variant(),)+)?
                    $(Self::$variant $({ $($field),+ })? $(($($item),+))? => {
                        lictor_base::reached!(concat!(stringify!($type), "::", stringify!($variant)));
                        <u32 as Layout>::write(&$number, out);
                        $($(Layout::write($field, out);)+)?
                        $($(Layout::write($item, out);)+)?
                    })*
                    $($(Self::$new $({ $($new_field),+ })? $(($($new_item),+))? => {
                        lictor_base::reached!(concat!(stringify!($type), "::", stringify!($new)));
                        out.variant($crate::protocol::Protocol::$version, $later);
                        $($(Layout::write($new_field, out);)+)?
                        $($(Layout::write($new_item, out);)+)?
                    })+)*
                }
            }

            fn read(input: &mut $crate::peers::layout::Reader<'_>) -> Result<Self, $crate::peers::layout::Invalid> {
                use $crate::peers::layout::Layout;
                Ok(match <u32 as Layout>::read(input)? {
                    $($number => {
                        $($(let $field = Layout::read(input)?;)+)?
                        $($(let $item = Layout::read(input)?;)+)?
                        Self::$variant $({ $($field),+ })? $(($($item),+))?
                    })*
                    $($($later if input.version >= $crate::protocol::Protocol::$version => {
                        $($(let $new_field = Layout::read(input)?;)+)?
                        $($(let $new_item = Layout::read(input)?;)+)?
                        Self::$new $({ $($new_field),+ })? $(($($new_item),+))?
                    })+)*
                    _ => return Err($crate::peers::layout::Invalid),
                })
            }
        }
    )+};
}

pub(crate) use {enums, structs};
