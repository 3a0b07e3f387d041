//! The options that `lictor init` and `lictor enroll` share.

use std::path::{self, Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;

/// The configuration directory of the packaged unit.
pub(super) const PACKAGE_CONFIG_DIR: &str = "/etc/lictor";

/// The data directory of the packaged unit.
pub(super) const PACKAGE_DATA_DIR: &str = "/var/lib/lictor";

/// The directories, the name and the addresses of an agent. An absent option defaults to the existing configuration.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Options {
    /// Directory for the configuration file cluster.hcl. [default: /etc/lictor]
    #[arg(long, value_name = "path", default_value = PACKAGE_CONFIG_DIR)]
    pub(super) config_dir: PathBuf,
    /// Directory for the agent's identity and data. [default: /var/lib/lictor]
    #[arg(long, value_name = "path")]
    pub(super) data_dir: Option<PathBuf>,
    /// Name of this node, which must be unique in the cluster. [default: the host name]
    #[arg(long, value_name = "name", value_parser = NonEmptyStringValueParser::new())]
    pub(super) node: Option<String>,
    /// Address on which the agent listens for other agents. [default: 0.0.0.0]
    #[arg(long, value_name = "address", value_parser = NonEmptyStringValueParser::new())]
    pub(super) bind: Option<String>,
    /// Address at which other agents reach this one. [default: -bind, or this machine's private address]
    #[arg(long, value_name = "address", value_parser = NonEmptyStringValueParser::new())]
    pub(super) advertise: Option<String>,
    /// Address of the HTTP API and of DNS. [default: 127.0.0.1]
    #[arg(long, value_name = "address", value_parser = NonEmptyStringValueParser::new())]
    pub(super) client: Option<String>,
    /// Port of a server for requests from other agents, and for enrollment. [default: 8300]
    #[arg(long, value_name = "port", value_parser = port)]
    pub(super) server_port: Option<i32>,
    /// Port for gossip within the datacenter. [default: 8301]
    #[arg(long, value_name = "port", value_parser = port)]
    pub(super) serf_lan_port: Option<i32>,
    /// Port of a server for gossip between datacenters, or -1 to disable it. [default: 8302]
    #[arg(long, value_name = "port", value_parser = optional_port, allow_negative_numbers = true)]
    pub(super) serf_wan_port: Option<i32>,
    /// Port of the HTTP API, or -1 to disable it. [default: 8500]
    #[arg(long, value_name = "port", value_parser = optional_port, allow_negative_numbers = true)]
    pub(super) http_port: Option<i32>,
    /// Port for DNS, or -1 to disable it. [default: 8600]
    #[arg(long, value_name = "port", value_parser = optional_port, allow_negative_numbers = true)]
    pub(super) dns_port: Option<i32>,
}

impl Options {
    /// Returns the ports that were given, each with its key in the block `ports`.
    pub(super) fn ports(&self) -> Vec<(&'static str, i32)> {
        let all = [
            ("server", self.server_port),
            ("serf_lan", self.serf_lan_port),
            ("serf_wan", self.serf_wan_port),
            ("http", self.http_port),
            ("dns", self.dns_port),
        ];
        all.into_iter().filter_map(|(key, port)| Some((key, port?))).collect()
    }
}

/// Returns an absolute form of `path`, which stays valid if the agent runs in another directory.
pub(super) fn absolute(path: &Path) -> Result<PathBuf, String> {
    let absolute = path::absolute(path).map_err(|error| format!("cannot resolve {}: {error}", path.display()))?;
    Ok(absolute.components().collect())
}

/// Parses a port. Other machines store the addresses, so the system cannot choose a new port at each start.
fn port(text: &str) -> Result<i32, String> {
    let port = text.parse::<u16>().ok().filter(|port| *port > 0);
    port.map(i32::from).ok_or_else(|| "expected a number from 1 to 65535".to_owned())
}

fn optional_port(text: &str) -> Result<i32, String> {
    if text == "-1" { Ok(-1) } else { port(text).map_err(|why| format!("{why}, or -1")) }
}
