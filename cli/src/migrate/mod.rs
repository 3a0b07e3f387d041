//! `lictor migrate`: prepares the migration of a Consul cluster.

mod authorities;
mod cluster;
mod differences;
mod placement;
mod rehearsal;
mod report;
mod settings;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use hyper::StatusCode;
use lictor_agent::daemon;
use lictor_core::config::Config;
use lictor_core::migration::{self, Takeover};
use serde_json::Value;

use crate::client::{Client, Error, Options};
use crate::error::{self, CommandError};
use crate::format::Format;
use report::Report;

/// Prepares a migration from Consul
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Check(Check),
}

/// Lists what a migration from Consul would not carry over
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Reads a running Consul datacenter, and lists the data and settings that would not carry over to\n\
                  Lictor. The command changes nothing. It downloads a snapshot, which needs a management token.\n\
                  The exit status is 0 without problems, 2 with problems, and 1 if the check is incomplete.\n\n    \
                  $ lictor migrate check\n    \
                  $ lictor migrate check -rehearse -config-dir=/etc/consul.d -data-dir=/opt/consul"
)]
struct Check {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Also check this configuration file or directory. Can be specified multiple times.
    #[arg(long, value_name = "path", visible_alias = "config-dir")]
    config_file: Vec<PathBuf>,
    /// Format of all files, regardless of their extensions: json or hcl.
    #[arg(long, value_name = "format", default_value = "")]
    config_format: String,
    /// Also check the local state in this data directory. Needs the agent's configuration files.
    #[arg(long, value_name = "path")]
    data_dir: Option<PathBuf>,
    /// Run each network check of the agent once, and list those whose result differs from Consul's. Runs no script or
    /// Docker check. Needs the agent's configuration files.
    #[arg(long)]
    rehearse: bool,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let Commands::Check(check) = args.command;
    match check.report() {
        Ok(report) => {
            check.format.print(&report, Report::pretty);
            ExitCode::from(report.status())
        }
        Err(why) => error::status(Err(why)),
    }
}

impl Check {
    fn report(&self) -> Result<Report, CommandError> {
        for (option, is_given) in [("-data-dir", self.data_dir.is_some()), ("-rehearse", self.rehearse)] {
            if is_given && self.config_file.is_empty() {
                let why = format!("{option} needs the agent's settings: add -config-dir or -config-file");
                return Err(CommandError::error(why));
            }
        }

        let client = Client::new(self.client.clone()).map_err(|error| query_failure(&error))?;
        let agent: Value = cluster::get(&client, "agent/self").map_err(|error| query_failure(&error))?;
        let mut report = cluster::examine(&client, &agent);
        differences::examine(&agent["DebugConfig"], &mut report);
        let config = self.configuration(&agent, &mut report);
        let takeover = self.data_dir.as_ref().and_then(|path| local_state(path, config.clone(), &mut report));

        let takeover = takeover.unwrap_or_default();
        let (settings, tls) = daemon::check_options(&self.config_file, &self.config_format).unwrap_or_default();
        match config {
            _ if !self.rehearse => report.note(rehearsal::KIND, "", "no health check was run: add -rehearse"),
            None => report.unchecked(rehearsal::KIND, INVALID_CONFIGURATION),
            Some(config) => {
                let checks = migration::rehearsal::checks(&config, settings, &takeover);
                if let Err(error) = rehearsal::rehearse(&client, &checks, &tls, &mut report) {
                    report.unchecked(rehearsal::KIND, error);
                }
            }
        }
        Ok(report)
    }

    /// Examines the configuration files. Returns the engine's configuration, if there are files and they are valid.
    fn configuration(&self, agent: &Value, report: &mut Report) -> Option<Config> {
        const KIND: &str = "configuration";
        if self.config_file.is_empty() {
            report.note(placement::KIND, "", "the name and the addresses were not compared: add -config-dir");
            return None;
        }

        let mut faults = daemon::certificate_faults(&self.config_file, &self.config_format).unwrap_or_default();
        match daemon::placement(&self.config_file, &self.config_format) {
            Ok(ours) => placement::compare(agent, &ours, report),
            // `validate` only warns of this, because it often runs on another machine.
            Err(cannot_start) => faults.push(cannot_start),
        }

        match daemon::validate(&self.config_file, &self.config_format, None) {
            Ok(warnings) => {
                for warning in warnings {
                    match faults.contains(&warning) {
                        true => report.problem(KIND, "", warning),
                        false => report.note(KIND, "", warning),
                    }
                }
            }
            Err(why) => report.problem(KIND, "", why),
        }

        if let Ok(ours) = daemon::interpretation(&self.config_file, &self.config_format) {
            differences::compare(&agent["DebugConfig"], &ours, report);
        }

        let config = daemon::engine_config(&self.config_file, &self.config_format).ok()?;
        if config.server && config.gossip.bootstrap_expect == 0 && !config.settings.bootstrap {
            let why = "this server would not start a new cluster: set bootstrap_expect to the number of servers";
            report.problem(KIND, "", why);
        }
        Some(config)
    }
}

const INVALID_CONFIGURATION: &str = "the configuration is invalid";

fn query_failure(error: &Error) -> CommandError {
    let is_denied = matches!(error, Error::Status { status: StatusCode::FORBIDDEN, .. });
    let remedy = if is_denied { ". Use a management token" } else { "" };
    CommandError(format!("Error querying the Consul agent: {error}{remedy}"))
}

/// Examines a data directory. Returns the plan of its import, if there is one.
fn local_state(directory: &Path, config: Option<Config>, report: &mut Report) -> Option<Takeover> {
    const KIND: &str = "local-state";
    let path = directory.display();
    if !directory.is_dir() {
        report.unchecked(KIND, format!("{path} is not a directory"));
        return None;
    }
    let Some(mut config) = config else {
        report.unchecked(KIND, INVALID_CONFIGURATION);
        return None;
    };

    // The snapshot that a bootstrap needs is installed later.
    config.bootstrap = None;
    config.gossip.bootstrap_expect = 0;
    let plan = lictor_runtime::plan_takeover(directory, &config);
    match &plan {
        Ok(plan) if plan.imported.is_empty() => {
            report.unchecked(KIND, format!("{path} has no files of Consul, or already holds Lictor's state"));
        }
        Ok(plan) => plan.skipped.iter().for_each(|item| report.problem(KIND, "", item)),
        Err(why) => report.problem(KIND, "", why),
    }
    plan.ok()
}
