//! How the bytes of messages and commands are laid out, apart from the types of the API: these can be renamed and rearranged, and agents of
//! neighbouring releases still understand each other.
//!
//! Each type has one row in a table: its fields in their order, or its variants with their numbers. What exists in a version never changes
//! its place. What a later version adds stands behind that version:
//!
//! ```text
//! prepared::Service { service, failover, only_passing, near, tags; V8: node_meta }
//! ```
//!
//! So a field that has no row does not compile, and a row that has changed fails the tests that compare encoded samples
//! (`samples/frames-7.txt` and its neighbours).
//!
//! A [`Writer`] leaves out what its version has no place for, and says so if that was anything but the default. A [`Reader`] fills it in with
//! the default.
//!
//! | subject | file |
//! |---|---|
//! | numbers, texts, lists | `basic.rs` |
//! | messages between agents, raft's included | `messages.rs` |
//! | requests | `requests.rs` |
//! | responses and errors | `responses.rs` |
//! | what both speak of: nodes, services, sessions, tokens | `records.rs` |
//! | requests and results of key history | `history.rs` |
//!
//! The rows of the log's commands are in `store/layout.rs`.

mod basic;
mod changes;
mod history;
mod messages;
mod records;
mod requests;
mod responses;
#[cfg(test)]
mod tests;

use crate::api::Request;
use crate::protocol::Protocol;

/// The error for bytes that are no value of the expected type.
pub(crate) use lictor_base::codec::Invalid;

/// A type with a layout.
pub(crate) trait Layout: Sized {
    /// Appends the value.
    fn write(&self, out: &mut Writer);

    /// Reads a value from the beginning of `input`. Its memory grows with the bytes that are there, whatever length they claim.
    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid>;
}

/// The destination of values, in one version.
#[derive(Debug)]
pub(crate) struct Writer {
    bytes: Vec<u8>,
    version: Protocol,
    /// The version that would have a place for all that was left out.
    lacks: Option<Protocol>,
    /// Whether something without a place was a variant: then the bytes mean nothing.
    is_broken: bool,
    /// Whether bytes are dropped: then only `lacks` counts.
    is_dry: bool,
}

/// A value in one version.
#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) bytes: Vec<u8>,
    /// The version that would have a place for all that was left out, if anything was.
    pub(crate) lacks: Option<Protocol>,
    /// Whether the version has no place for the value at all.
    pub(crate) is_broken: bool,
}

impl Writer {
    /// Returns a writer that appends to `bytes`.
    pub(crate) const fn new(bytes: Vec<u8>, version: Protocol) -> Self {
        Self { bytes, version, lacks: None, is_broken: false, is_dry: false }
    }

    pub(crate) fn finish(self) -> Written {
        let Self { bytes, lacks, is_broken, .. } = self;
        Written { bytes, lacks, is_broken }
    }

    fn put(&mut self, bytes: &[u8]) {
        if !self.is_dry {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Writes a field that exists since a version.
    pub(crate) fn later<T: Layout + Default + PartialEq>(&mut self, since: Protocol, value: &T) {
        if self.version >= since {
            value.write(self);
        } else if *value != T::default() {
            // The value may have fields of an even later version.
            self.miss(since.max(needed(value)));
        }
    }

    /// Writes the number of a variant that exists since a version.
    pub(crate) fn variant(&mut self, since: Protocol, number: u32) {
        if self.version < since {
            self.miss(since);
            self.is_broken = true;
        }
        number.write(self);
    }

    /// Notes a variant that is never sent.
    pub(crate) const fn local_variant(&mut self) {
        self.is_broken = true;
    }

    fn miss(&mut self, since: Protocol) {
        self.lacks = self.lacks.max(Some(since));
    }
}

/// The rest of the bytes, which were written in one version.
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

    /// Reads a field that exists since a version.
    pub(crate) fn later<T: Layout + Default>(&mut self, since: Protocol) -> Result<T, Invalid> {
        if self.version >= since { T::read(self) } else { Ok(T::default()) }
    }
}

/// Returns the oldest version that has a place for all of a value.
pub(crate) fn needed(value: &impl Layout) -> Protocol {
    let mut writer = Writer { is_dry: true, ..Writer::new(Vec::new(), Protocol::default()) };
    value.write(&mut writer);
    writer.lacks.unwrap_or_default()
}

impl Protocol {
    /// Returns the oldest version that has a place for a request.
    #[must_use]
    pub fn needed_by(request: &Request) -> Self {
        needed(request)
    }
}

/// Reads a value that fills `bytes` exactly.
///
/// # Errors
/// If the bytes are not such a value in this version, or more follow it.
pub(crate) fn read<T: Layout>(bytes: &[u8], version: Protocol) -> Result<T, Invalid> {
    let mut reader = Reader { rest: bytes, version };
    let value = T::read(&mut reader)?;
    reader.rest.is_empty().then_some(value).ok_or(Invalid)
}

/// Implements [`Layout`] for structures: their fields, and behind each version those that it has added.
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

/// Implements [`Layout`] for enumerations: their variants with their numbers, and behind each version those that it has added. A variant that is
/// written counts as [reached](lictor_base::reach). Variants in `local(…)` behind the row never leave an agent: no version has a place for them.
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
