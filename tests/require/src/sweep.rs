//! Chooses between the short and the long form of an expensive test. `.ci/run` runs both.

/// Returns `long` if the environment variable `LICTOR_TEST_SWEEPS` is `long`, and `short` if it is `short` or unset.
/// The value is a number of seeds or cases, the size of a test's world, or a timer.
///
/// Both values must reach all of the test's assertions.
///
/// # Panics
/// Panics if the variable has another value.
#[must_use]
#[track_caller]
pub fn sweep<T>(short: T, long: T) -> T {
    match std::env::var_os("LICTOR_TEST_SWEEPS") {
        None => short,
        Some(value) if value == "short" => short,
        Some(value) if value == "long" => long,
        Some(value) => panic!("LICTOR_TEST_SWEEPS is {}: expected `short` or `long`", value.display()),
    }
}
