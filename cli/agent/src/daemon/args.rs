//! The command-line options of `lictor agent`.

use std::path::PathBuf;

use clap::ArgAction;

use crate::auto_ports;
use crate::inputs::Inputs;
use crate::settings::{PartialConfig, Secrets};

/// Runs a Lictor agent
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Runs a Lictor agent until it is stopped. An agent is either a server, which stores the cluster's \
                  data, or a client agent, which forwards requests to the servers.\n\n    $ lictor agent -dev\n    \
                  $ lictor agent -server -bootstrap-expect=3 -data-dir=/var/lib/lictor -retry-join=10.0.0.1\n    \
                  $ lictor agent -data-dir=/var/lib/lictor -join=10.0.0.1"
)]
pub struct Args {
    /// Configuration file, or a directory of configuration files. The file extension selects JSON or HCL. Can be
    /// specified multiple times.
    #[arg(long, value_name = "path", visible_alias = "config-dir")]
    config_file: Vec<PathBuf>,
    /// Format of all configuration files, regardless of their extension: json or hcl.
    #[arg(long, value_name = "format", default_value = "")]
    config_format: String,
    /// Deprecated alias for -datacenter.
    #[arg(long, value_name = "name", default_value = "")]
    dc: String,
    /// Development mode: runs a single server that keeps its state in memory.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dev: Option<bool>,
    /// Settings in HCL syntax. They take precedence over configuration files and other options. Can be specified
    /// multiple times.
    #[arg(long, value_name = "text")]
    hcl: Vec<String>,
    /// With -ports=auto, the operating system chooses free ports for the agent. Ports that you set explicitly are used
    /// as given.
    #[arg(long, value_name = "auto", value_parser = ["auto"])]
    pub(super) ports: Option<String>,
    /// File that the agent creates once it can serve writes, and removes when it exits. The file lists the agent's
    /// addresses as JSON.
    #[arg(long, value_name = "path")]
    pub(super) ready_file: Option<PathBuf>,
    #[command(flatten)]
    settings: PartialConfig,
}

impl Args {
    fn partial_config(&self) -> PartialConfig {
        let mut config = PartialConfig { dev: self.dev, ..self.settings.clone() };
        if !self.dc.is_empty() {
            config.datacenter = Some(self.dc.clone());
        }
        config
    }

    /// Returns the warning about a deprecated option, if one was given.
    pub(super) fn deprecation(&self) -> Option<&'static str> {
        (!self.dc.is_empty()).then_some("the 'dc' flag has been deprecated. Use 'datacenter' instead")
    }

    pub(super) fn into_inputs(self, secrets: Secrets) -> Inputs {
        let options = self.partial_config();
        let defaults = if self.ports.is_some() { auto_ports::defaults() } else { PartialConfig::default() };
        Inputs { defaults, files: self.config_file, format: self.config_format, secrets, options, hcl: self.hcl }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;
    use crate::settings::Count;

    /// Parses options in Consul's syntax, with a single dash.
    fn parsed(line: &[&str]) -> Result<PartialConfig, String> {
        let line = line.iter().map(|word| if word.starts_with('-') { format!("-{word}") } else { (*word).to_owned() });
        let command = Args::augment_args(Command::new("agent").no_binary_name(true));
        let matches = command.try_get_matches_from(line).map_err(|error| error.to_string())?;
        Ok(Args::from_arg_matches(&matches).unwrap().partial_config())
    }

    #[test]
    fn pool_options_are_parsed() {
        let config = parsed(&[
            "-join=10.0.0.1",
            "-join",
            "10.0.0.2:9",
            "-retry-join=a",
            "-retry-join=b",
            "-retry-interval=1m30s",
            "-retry-max=2",
            "-retry-max-wan=-1",
            "-rejoin",
            "-node-meta=rack:7:8",
            "-node-meta",
            "zone:z",
            "-serf-lan-port=1",
            "-bootstrap-expect=0x3",
            "-dc=east",
            "-max-protocol=7",
        ]);
        let expected = PartialConfig {
            start_join: Some(vec!["10.0.0.1".into(), "10.0.0.2:9".into()]),
            retry_join: Some(vec!["a".into(), "b".into()]),
            retry_interval: Some(Duration::from_secs(90)),
            retry_max: Some(Count(2)),
            retry_max_wan: Some(Count(0)),
            rejoin_after_leave: Some(true),
            node_meta: Some([("rack", "7:8"), ("zone", "z")].map(|(k, v)| (k.to_owned(), v.to_owned())).into()),
            serf_lan_port: Some(1),
            bootstrap_expect: Some(3),
            datacenter: Some("east".into()),
            max_protocol: Some(7),
            ..PartialConfig::default()
        };
        assert_eq!(config, Ok(expected));
    }

    #[test]
    fn malformed_options_are_refused() {
        assert!(parsed(&["-retry-interval=soon"]).unwrap_err().contains("a duration such as 30s"));
        assert!(parsed(&["-node-meta=:x"]).unwrap_err().contains("expected key:value"));
    }
}
