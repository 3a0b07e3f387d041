//! Runs each plan in a process and a directory of its own, because the agent and tokio have process-wide state.

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::plan::Plan;
use crate::report::{Failure, Report};
use crate::user_config::UserConfigs;
use crate::{interrupt, simulation};

/// The hidden subcommand of a run's process.
pub(crate) const COMMAND: &str = "execute-job";

/// The files in a run's directory.
const JOB_FILE: &str = "job.json";
const REPORT_FILE: &str = "report.json";

/// The interval at which the parent looks for the end of a run, and for a signal.
const POLL: Duration = Duration::from_millis(5);

/// The input of a run's process.
#[derive(Debug, Serialize, Deserialize)]
struct Job {
    plan: Value,
    configs: UserConfigs,
    verbosity: u8,
}

/// Why a run has no verdict.
#[derive(Debug)]
pub(crate) enum Stopped {
    Interrupted,
    Error(String),
}

impl From<String> for Stopped {
    fn from(why: String) -> Self {
        Self::Error(why)
    }
}

/// Runs a plan. With a `verbosity` of 0, the report has only the last events.
pub(crate) fn run(plan: &Plan, configs: &UserConfigs, verbosity: u8) -> Result<Report, Stopped> {
    let failed = |why: std::io::Error| format!("cannot start a run in {}: {why}", env::temp_dir().display());
    let directory = tempfile::Builder::new().prefix("lictor-madsim-").tempdir().map_err(failed)?;
    let job = Job { plan: plan.to_json(), configs: configs.clone(), verbosity };
    fs::write(directory.path().join(JOB_FILE), serde_json::to_vec(&job).expect("a job is JSON")).map_err(failed)?;

    // The link stays valid if a build replaces the program during a swarm.
    let mut command = Command::new("/proc/self/exe");
    command.arg(COMMAND).current_dir(&directory).env_clear().stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child =
        command.envs(env::vars_os().filter(|(name, _)| name == "RUST_BACKTRACE")).spawn().map_err(failed)?;
    let status = loop {
        if interrupt::is_interrupted() {
            // The process may have ended already.
            let _ = child.kill().and_then(|()| child.wait());
            return Err(Stopped::Interrupted);
        }
        match child.try_wait().map_err(failed)? {
            Some(status) if !interrupt::is_interrupted() => break status,
            _ => thread::sleep(POLL),
        }
    };

    let written = fs::read(directory.path().join(REPORT_FILE)).ok();
    let report = written.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let report =
        report.unwrap_or_else(|| Report::incomplete(format!("the run's process ended without a report ({status})")));
    report.refusal.clone().map_or(Ok(report), |why| Err(Stopped::Error(why)))
}

/// Runs a plan twice. Reports a failure if the traces differ.
pub(crate) fn run_twice(plan: &Plan, configs: &UserConfigs, verbosity: u8) -> Result<Report, Stopped> {
    let mut report = run(plan, configs, verbosity)?;
    let other = run(plan, configs, 0)?.trace;
    if other != report.trace {
        let message = format!("two processes ran the same plan, but have the traces {} and {other}", report.trace);
        report.failure = Some(Failure { seconds: 0.0, rule: "run/deterministic".to_owned(), message });
    }
    Ok(report)
}

/// Executes the job in the current directory, and writes its report. This is the main function of a run's process.
pub(crate) fn execute() -> Result<(), String> {
    let unreadable = |why: String| format!("`{COMMAND}` is for internal use, and needs {JOB_FILE}: {why}");
    let bytes = fs::read(JOB_FILE).map_err(|why| unreadable(why.to_string()))?;
    let job: Job = serde_json::from_slice(&bytes).map_err(|why| unreadable(why.to_string()))?;
    let plan = Plan::from_json(&job.plan)?;

    // The pipe closes when the parent dies, even by SIGKILL.
    thread::spawn(|| {
        let _ = std::io::stdin().read(&mut [0]);
        std::process::exit(1);
    });
    let report = simulation::run(plan, job.configs, job.verbosity);
    let json = serde_json::to_vec(&report).expect("a report is JSON");
    fs::write(Path::new(REPORT_FILE), json).map_err(|why| format!("cannot write the run's report: {why}"))
}
