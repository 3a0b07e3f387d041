//! The type for limits that Consul ignores unless they are positive.

use serde_json::Value;

use super::kinds::{Argument, Kind, Scalar};
use crate::support::go;

/// A whole number for which 0 and all negative values mean "not set".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) struct Count(pub(crate) usize);

impl Count {
    fn saturating(number: i128) -> Self {
        Self(number.max(0).try_into().unwrap_or(usize::MAX))
    }

    /// Returns the number, or `None` if it means "not set".
    pub(crate) fn positive(self) -> Option<usize> {
        (self.0 > 0).then_some(self.0)
    }

    pub(crate) fn saturating_u32(self) -> u32 {
        self.0.try_into().unwrap_or(u32::MAX)
    }
}

impl Kind for Count {
    const NAME: &'static str = "number";

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        i64::read(key, value, remarks).map(|number| Self::saturating(number.into()))
    }
}

impl Argument for Count {
    fn parse(text: &str) -> Result<Self, String> {
        go::number(text).map(Self::saturating)
    }
}

impl Scalar for Count {
    fn written(&self) -> String {
        self.0.to_string()
    }
}
