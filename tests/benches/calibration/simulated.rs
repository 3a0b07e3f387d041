//! Runs an event's plan in a simulator.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use lictor_figures::Figures;
use serde_json::Value;

use crate::case::{Case, config_file};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Simulator {
    Madsim,
    /// `lictor-sim`, which reads no configuration files.
    Sim,
}

impl Simulator {
    /// Returns the figures of one seed. The simulator must be beside `lictor`.
    ///
    /// # Panics
    /// Panics unless the run passes.
    pub(crate) fn run(self, lictor: &Path, case: &Case, seed: usize) -> Figures {
        let directory = tempfile::tempdir().expect("a directory");
        let plan = directory.path().join("plan.json");
        fs::write(&plan, case.plan().to_string()).expect("the plan is written");

        let name = if self == Self::Madsim { "lictor-madsim" } else { "lictor-sim" };
        let mut command = Command::new(lictor.with_file_name(name));
        command.args(["run", "--json", "--seed", &seed.to_string(), "--plan"]).arg(plan);
        if self == Self::Madsim {
            command.arg("--config").arg(config_file(true)).arg("--client-config").arg(config_file(false));
        }
        let output = command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        assert!(output.status.success(), "{} in {command:?}:\n{}", case.name, String::from_utf8_lossy(&output.stderr));
        let mut report: Value = serde_json::from_slice(&output.stdout).expect("the report is JSON");
        serde_json::from_value(report["figures"].take()).expect("the report has figures")
    }
}
