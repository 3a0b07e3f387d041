//! Declares and runs seeded tests.

use std::fmt;

use lictor_core::rng::Rng;

use super::CheckOutcome;

/// Declares a subject's `TESTS`, and one `#[test]` for each. The line `probes: schedule * 4, answers;` lists two
/// functions of the module `probes`. Each seed runs four random cases of the first and one of the second.
macro_rules! tests {
    ($($module:ident: $($test:ident $(* $cases:literal)?),+;)+) => {
        pub(crate) const TESTS: &[$crate::harness::table::Test] = &[$($($crate::harness::table::Test {
            path: concat!(module_path!(), "/", stringify!($module), "/", stringify!($test)),
            cases: [$($cases,)? 1][0],
            case: $module::$test,
        }),+),+];

        #[cfg(test)]
        mod tests {
            $(mod $module {
                $(#[test]
                fn $test() {
                    let suffix = concat!("/", stringify!($module), "/", stringify!($test));
                    $crate::harness::table::tests::run(super::super::TESTS, suffix);
                })+
            })+
        }
    };
}

/// A component test.
#[derive(Debug)]
pub struct Test {
    /// The test's name, prefixed with the crate's name.
    pub(crate) path: &'static str,
    pub(crate) cases: u32,
    pub(crate) case: fn(&mut Rng) -> CheckOutcome,
}

impl Test {
    /// Returns the test's subject, module and function, such as `gossip/probes/schedule`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.path.trim_start_matches("lictor_components::")
    }

    /// Returns the usual number of random cases per seed.
    #[must_use]
    pub const fn cases(&self) -> u32 {
        self.cases
    }

    /// Runs the first `cases` random cases of a seed, and stops at the first failure.
    pub fn run(&self, seed: u64, cases: u32) -> Result<(), Failure> {
        let test = self.name();
        let mut seeds = Rng::seeded(seed ^ (u64::from(crc32c::crc32c(test.as_bytes())) << 32));
        (0..cases)
            .try_for_each(|_| (self.case)(&mut Rng::seeded(seeds.u64())).map_err(|text| Failure { test, seed, text }))
    }
}

/// A failed component test.
#[derive(Debug)]
pub struct Failure {
    test: &'static str,
    seed: u64,
    text: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { test, seed, text } = self;
        let filter = test.replacen('/', "/tests/", 1).replace('/', "::");
        write!(f, "{text}\nto repeat this test: LICTOR_SEEDS={seed} cargo test -p lictor-components {filter}")
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
pub(crate) mod tests {
    use std::ops::RangeInclusive;

    use lictor_test_require::{require_full_size, sweep};

    use super::*;

    /// The tests that have no short form because they reach a fixed limit, with a description of their size.
    const FULL_SIZE: [(&str, &str); 2] = [
        ("reads/cache_load/eviction", "fills a cache of 4,096 responses"),
        ("reads/copy_budget/eviction", "fills 48 MiB with copies"),
    ];

    fn parse_seeds(text: &str) -> Option<RangeInclusive<u64>> {
        let seeds = match text.split_once("..") {
            Some((first, end)) => first.parse().ok()?..=end.parse::<u64>().ok()?.checked_sub(1)?,
            None => text.parse().ok()?..=text.parse().ok()?,
        };
        (!seeds.is_empty()).then_some(seeds)
    }

    /// Runs the test whose name ends with `suffix`, with the seeds in `LICTOR_SEEDS`. That variable also selects
    /// the full size, so that the command in a [`Failure`] reaches the failed case.
    pub(crate) fn run(tests: &[Test], suffix: &str) {
        let test = tests.iter().find(|test| test.path.ends_with(suffix)).expect("the test should be in its table");
        let chosen = std::env::var("LICTOR_SEEDS").ok();
        if chosen.is_none()
            && let Some((_, size)) = FULL_SIZE.iter().find(|(name, _)| *name == test.name())
            && !require_full_size(size)
        {
            return;
        }

        let cases = if chosen.is_some() { test.cases } else { sweep(test.cases.div_ceil(8), test.cases) };
        let seeds = parse_seeds(chosen.as_deref().unwrap_or("0"));
        for seed in seeds.expect("LICTOR_SEEDS should be a seed such as 7, or a nonempty range such as 0..100") {
            // A panic in the engine does not name the seed.
            println!("seed {seed}");
            test.run(seed, cases).unwrap_or_else(|failure| panic!("{failure}"));
        }
    }

    #[test]
    fn seeds_are_a_number_or_a_nonempty_range() {
        assert_eq!(["7", "2..5"].map(parse_seeds), [Some(7..=7), Some(2..=4)]);
        assert!(["", "x", "0..0", "5..5", "3..", "-1"].into_iter().all(|text| parse_seeds(text).is_none()));
    }

    #[test]
    fn failure_names_the_command_that_repeats_it() {
        let test = Test { path: "lictor_components::a/b/c", cases: 1, case: |_| Err("wrong".to_owned()) };
        let failure = test.run(7, 1).unwrap_err().to_string();
        assert!(failure.ends_with("LICTOR_SEEDS=7 cargo test -p lictor-components a::tests::b::c"), "{failure}");
    }
}
