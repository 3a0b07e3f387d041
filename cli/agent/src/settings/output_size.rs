//! The type of `check_output_max_size`. Earlier releases ignored the option, so it accepts any text.

use serde_json::Value;

use super::kinds::{Argument, Kind};

/// A number of bytes, or `None` if the option's value is not a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OutputSize(pub(crate) Option<i64>);

impl Kind for OutputSize {
    const NAME: &'static str = i64::NAME;

    fn read(key: &str, value: &Value, remarks: &mut Vec<String>) -> Result<Self, String> {
        i64::read(key, value, remarks).map(|bytes| Self(Some(bytes)))
    }
}

impl Argument for OutputSize {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(Self(<i64 as Argument>::parse(text).ok()))
    }
}
