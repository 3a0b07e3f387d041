//! `lictor migrate`: prepares the migration of a Consul cluster.

mod cluster;
mod report;
mod settings;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use hyper::StatusCode;
use lictor_agent::daemon;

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
                  $ lictor migrate check -config-dir=/etc/consul.d -data-dir=/opt/consul"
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
        if self.data_dir.is_some() && self.config_file.is_empty() {
            return Err(CommandError::error("-data-dir needs the agent's settings: add -config-dir or -config-file"));
        }
        let examined = Client::new(self.client.clone()).and_then(|client| cluster::examine(&client));
        let mut report = examined.map_err(|error| {
            let is_denied = matches!(error, Error::Status { status: StatusCode::FORBIDDEN, .. });
            let remedy = if is_denied { ". Use a management token" } else { "" };
            CommandError(format!("Error querying the Consul agent: {error}{remedy}"))
        })?;
        if !self.config_file.is_empty() {
            match daemon::validate(&self.config_file, &self.config_format) {
                Ok(warnings) => warnings.iter().for_each(|warning| report.note("configuration", "", warning)),
                Err(why) => report.problem("configuration", "", why),
            }
            if let Ok(config) = daemon::engine_config(&self.config_file, &self.config_format)
                && config.server
                && config.gossip.bootstrap_expect == 0
                && !config.settings.bootstrap
            {
                report.problem(
                    "configuration",
                    "",
                    "this server would not start a new cluster: set bootstrap_expect to the number of servers",
                );
            }
        }
        if let Some(directory) = &self.data_dir {
            self.local_state(directory, &mut report);
        }
        Ok(report)
    }

    fn local_state(&self, directory: &Path, report: &mut Report) {
        const KIND: &str = "local-state";
        if !directory.is_dir() {
            return report.unchecked(KIND, format!("{} is not a directory", directory.display()));
        }
        let Ok(mut config) = daemon::engine_config(&self.config_file, &self.config_format) else {
            return report.unchecked(KIND, "the configuration is invalid");
        };
        // The snapshot that a bootstrap needs is installed later.
        config.bootstrap = None;
        config.gossip.bootstrap_expect = 0;
        match lictor_runtime::plan_takeover(directory, &config) {
            Ok(plan) if plan.imported.is_empty() => {
                let path = directory.display();
                report.unchecked(KIND, format!("{path} has no files of Consul, or already holds Lictor's state"));
            }
            Ok(plan) => plan.skipped.iter().for_each(|item| report.problem(KIND, "", item)),
            Err(why) => report.problem(KIND, "", why),
        }
    }
}
