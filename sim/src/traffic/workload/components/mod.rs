//! Runs the tests of the crate `lictor-components` as part of a plan. The tests use the plan's seed, but its cluster
//! and its faults do not affect them.

mod limit_names;

use serde::{Deserialize, Serialize};

use super::{Built, Kind, Workload, json, read};
use crate::check::draining::Draining;
use crate::check::{CheckOutcome, Checker};
use crate::world::kernel::World;
use crate::world::stats::Counts;
use limit_names::LIMIT_TESTS;

/// The value of `rounds` at which each test runs its usual number of cases.
const USUAL_ROUNDS: u8 = 8;

const STARTUP_TESTS: [&str; 3] = ["gossip", "membership", "certificates"];

/// The names that older plans use in the setting `components`, each with its current name.
const ALIASES: [(&str, &str); 7] = [
    ("raft_group", "raft/group"),
    ("log_files", "storage/writer"),
    ("data_directory", "storage/recovery"),
    ("follower", "storage/follower"),
    ("downloads", "storage/downloads"),
    ("images", "formats/images"),
    ("frames", "formats/frames"),
];

pub(super) const KIND: Kind = Kind {
    key: "components",
    draw: |_, _| json(&Settings::default()),
    build: |_, settings| {
        let Settings { components, rounds } = read(settings)?;
        let Some(components) = components else {
            let others: Vec<&str> = limit_tests(&[]).chain(STARTUP_TESTS).collect();
            return build("components", rounds, |test| !is_in(test, &others));
        };
        let resolve = |name| ALIASES.iter().find(|(alias, _)| *alias == name).map_or(name, |(_, group)| *group);
        let groups: Vec<&str> = components.iter().map(String::as_str).map(resolve).collect();
        let names = test_names()?;
        if let Some(unknown) = groups.iter().find(|group| !names.iter().any(|test| is_in(test, &[group]))) {
            let mut subjects: Vec<&str> = names.iter().filter_map(|test| test.split('/').next()).collect();
            subjects.dedup();
            return Err(format!("unknown component `{unknown}`: expected a test or one of {}", subjects.join(", ")));
        }
        build("components", rounds, |test| is_in(test, &groups))
    },
};

pub(super) const LIMITS: Kind = Kind {
    key: "limit_drills",
    draw: |_, _| json(&LimitSettings::default()),
    build: |_, settings| {
        let LimitSettings { skip } = read(settings)?;
        let names: Vec<&str> = LIMIT_TESTS.iter().map(|(name, _)| *name).collect();
        if let Some(unknown) = skip.iter().find(|name| !names.contains(&name.as_str())) {
            return Err(format!("unknown test name `{unknown}` in `skip`: expected one of {}", names.join(", ")));
        }
        let groups: Vec<&str> = limit_tests(&skip).collect();
        build("limits", USUAL_ROUNDS, |test| is_in(test, &groups))
    },
};

pub(super) const STARTUP: Kind = Kind {
    key: "startup",
    draw: |_, _| serde_json::json!({}),
    build: |_, _| build("startup", USUAL_ROUNDS, |test| is_in(test, &STARTUP_TESTS)),
};

pub(super) const CAUSES: Kind = Kind {
    key: "causes",
    draw: |_, _| serde_json::json!({}),
    build: |_, _| build("causes", USUAL_ROUNDS, |test| is_in(test, &["services/causes"])),
};

#[derive(Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    /// Subjects such as `gossip`, modules such as `gossip/probes`, or single tests. The default is every test that
    /// [`LIMITS`] and [`STARTUP`] do not run.
    components: Option<Vec<String>>,
    /// The number of cases, in eighths of each test's usual number.
    rounds: u8,
}

impl Default for Settings {
    fn default() -> Self {
        Self { components: None, rounds: USUAL_ROUNDS }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct LimitSettings {
    /// Names from [`LIMIT_TESTS`].
    skip: Vec<String>,
}

fn limit_tests(skip: &[String]) -> impl Iterator<Item = &'static str> {
    let wanted = LIMIT_TESTS.iter().filter(|(name, _)| skip.iter().all(|skipped| skipped != name));
    wanted.flat_map(|(_, groups)| groups.iter().copied())
}

/// Returns whether `groups` names the test, its module or its subject.
fn is_in(test: &str, groups: &[&str]) -> bool {
    groups.iter().filter_map(|group| test.strip_prefix(group)).any(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(feature = "components")]
fn test_names() -> Result<Vec<&'static str>, String> {
    Ok(lictor_components::tests().map(lictor_components::Test::name).collect())
}

#[cfg(not(feature = "components"))]
fn test_names() -> Result<Vec<&'static str>, String> {
    Err("this build has no component tests: enable the Cargo feature `components` of lictor-sim".to_owned())
}

fn build(name: &'static str, rounds: u8, is_selected: impl Fn(&str) -> bool) -> Built {
    let passed = test_names()?.into_iter().filter(|test| is_selected(test)).map(|test| (test, 0)).collect();
    Ok(Box::new(ComponentTests { name, rounds, passed }))
}

#[derive(Debug)]
struct ComponentTests {
    name: &'static str,
    #[cfg_attr(not(feature = "components"), allow(dead_code))]
    rounds: u8,
    /// The selected tests, each with its number of passed cases.
    passed: Counts,
}

impl Workload for ComponentTests {
    fn name(&self) -> &'static str {
        self.name
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Draining)]
    }

    #[cfg_attr(not(feature = "components"), allow(unused_variables))]
    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        #[cfg(feature = "components")]
        for test in lictor_components::tests() {
            let Some((name, passed)) = self.passed.iter_mut().find(|(name, _)| *name == test.name()) else { continue };
            let cases = (test.cases() * u32::from(self.rounds)).div_ceil(USUAL_ROUNDS.into());
            test.run(world.plan.seed, cases).map_err(|failure| crate::violation!(*name, [], "{failure}"))?;
            *passed += u64::from(cases);
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("component tests", self.passed.clone())]
    }
}

#[cfg(all(test, feature = "components"))]
mod tests {
    use super::*;

    #[test]
    fn every_name_in_a_plan_selects_a_test() {
        let names = test_names().unwrap();
        for group in limit_tests(&[]).chain(STARTUP_TESTS).chain(ALIASES.map(|(_, group)| group)) {
            assert!(names.iter().any(|test| is_in(test, &[group])), "{group}");
        }
    }
}
