//! The syntax tree for HCL and JSON, and the limit on its depth.

use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Number;

/// The maximum depth of a syntax tree. Valid configurations, rules and requests need at most half of this depth.
pub const MAX_LEVELS: usize = 16;

/// The current nesting depth during parsing. Each opening bracket adds a level, and so does each label of an HCL block:
/// `a b {}` is equivalent to `{"a": {"b": {}}}`.
///
/// Every parser of nested input uses this type to limit the depth. Walking or dropping a tree recurses once per level,
/// and a stack overflow aborts the process. Token rules are replayed from the log, so an overflow would crash the agent
/// again on every restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Level(usize);

/// The error for input that is nested deeper than [`MAX_LEVELS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("nested too deeply: the limit is {MAX_LEVELS} levels")]
pub struct TooDeep;

impl Level {
    /// The top level, outside all brackets.
    pub const TOP: Self = Self(0);

    /// Returns the next deeper level.
    ///
    /// # Errors
    /// Fails if that level would exceed the limit.
    pub fn below(self) -> Result<Self, TooDeep> {
        if self.0 < MAX_LEVELS { Ok(Self(self.0 + 1)) } else { Err(TooDeep) }
    }
}

/// A node of the syntax tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tree {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number.
    Number(Number),
    /// A string.
    Text(String),
    /// A list.
    List(Vec<Self>),
    /// The attributes and blocks of an object, in source order. A name may appear more than once.
    Fields(Vec<(String, Self)>),
}

/// Deserializes JSON. All duplicate fields are kept, as in HCL, so that a `deny` rule cannot be lost.
impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Level::TOP.deserialize(deserializer)
    }
}

/// Deserializes a value at this nesting depth.
impl<'de> DeserializeSeed<'de> for Level {
    type Value = Tree;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(TreeVisitor(self))
    }
}

struct TreeVisitor(Level);

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_str<E>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let level = self.0.below().map_err(A::Error::custom)?;
        let mut list = Vec::new();
        while let Some(item) = items.next_element_seed(level)? {
            list.push(item);
        }
        Ok(Tree::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Tree, A::Error> {
        let level = self.0.below().map_err(A::Error::custom)?;
        let mut fields = Vec::new();
        while let Some(name) = entries.next_key()? {
            fields.push((name, entries.next_value_seed(level)?));
        }
        Ok(Tree::Fields(fields))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Tree, E> {
        Ok(Tree::Number(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Tree, E> {
        Ok(Tree::Number(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Tree, E> {
        Ok(Number::from_f64(number).map_or(Tree::Null, Tree::Number))
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }
}
