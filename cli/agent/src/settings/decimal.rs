//! The type for settings whose values can be fractional, such as rate limits.

use serde_json::Value;

use super::kinds::{Kind, wrong_scalar};

/// A finite number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Decimal(f64);

/// `Eq` is valid for this float, because the value comes from JSON and can never be NaN.
impl Eq for Decimal {}

impl Decimal {
    pub(crate) const fn get(self) -> f64 {
        self.0
    }
}

impl Kind for Decimal {
    const NAME: &'static str = "decimal number";

    fn read(key: &str, value: &Value, _: &mut Vec<String>) -> Result<Self, String> {
        value.as_f64().map(Self).ok_or_else(|| wrong_scalar(key, "a number such as 100 or 0.5", value))
    }
}
