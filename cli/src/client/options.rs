//! The command-line options and environment variables that specify how a command connects to an agent.

use std::path::PathBuf;

use lictor_http::parse::go_boolean;
use lictor_runtime::tls::Files;

use super::Error;

/// The heading of the connection options in help texts.
pub const CONNECTION_OPTIONS: &str = "Connection options";

/// Options of all commands that connect to an agent.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Agent {
    /// Address of the agent: host:port, https://host:port or unix:///path. [default: $CONSUL_HTTP_ADDR or
    /// 127.0.0.1:8500]
    #[arg(long, value_name = "address", help_heading = CONNECTION_OPTIONS)]
    pub(super) http_addr: Option<String>,
    /// ACL token. [default: $CONSUL_HTTP_TOKEN, or the agent's default token]
    #[arg(long, value_name = "token", help_heading = CONNECTION_OPTIONS)]
    pub(super) token: Option<String>,
    /// File that contains the ACL token. Overrides any other token. [default: $CONSUL_HTTP_TOKEN_FILE]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) token_file: Option<PathBuf>,
    /// File of CA certificates to trust for HTTPS. [default: $CONSUL_CACERT, or the system's CA certificates]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) ca_file: Option<PathBuf>,
    /// Directory of CA certificate files to trust for HTTPS. [default: $CONSUL_CAPATH]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) ca_path: Option<PathBuf>,
    /// Client certificate file, for agents that set verify_incoming. [default: $CONSUL_CLIENT_CERT]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) client_cert: Option<PathBuf>,
    /// Private key file for the client certificate. [default: $CONSUL_CLIENT_KEY]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) client_key: Option<PathBuf>,
    /// Name to verify in the agent's certificate. [default: $CONSUL_TLS_SERVER_NAME, or the host in the address]
    #[arg(long, value_name = "name", help_heading = CONNECTION_OPTIONS)]
    pub(super) tls_server_name: Option<String>,
}

/// TLS settings from the options and the environment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tls {
    pub(super) files: Files,
    pub(super) server_name: Option<String>,
    /// Whether to skip the verification of the agent's certificate.
    pub(super) skip_verify: bool,
}

impl Agent {
    /// Returns the TLS settings. An option that was not given falls back to its environment variable.
    pub(super) fn tls(&self, variable: impl Fn(&str) -> Option<String>) -> Result<Tls, Error> {
        let path = |option: &Option<PathBuf>, name| {
            let given = option.clone().filter(|path| !path.as_os_str().is_empty());
            given.or_else(|| variable(name).map(PathBuf::from))
        };
        Ok(Tls {
            files: Files {
                ca_file: path(&self.ca_file, "CONSUL_CACERT"),
                ca_path: path(&self.ca_path, "CONSUL_CAPATH"),
                cert_file: path(&self.client_cert, "CONSUL_CLIENT_CERT"),
                key_file: path(&self.client_key, "CONSUL_CLIENT_KEY"),
                ..Files::default()
            },
            server_name: self
                .tls_server_name
                .clone()
                .filter(|name| !name.is_empty())
                .or_else(|| variable("CONSUL_TLS_SERVER_NAME")),
            skip_verify: switch(&variable, "CONSUL_HTTP_SSL_VERIFY")? == Some(false),
        })
    }
}

/// Returns the value of an environment variable, or `None` if it is unset or empty. Invalid UTF-8 is converted lossily,
/// so that a malformed value causes an error later instead of being treated as unset.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Parses a boolean environment variable. Fails if the value is neither true nor false, because a wrong guess could
/// send a token in clear text or to an unverified agent.
pub(super) fn switch(variable: impl Fn(&str) -> Option<String>, name: &str) -> Result<Option<bool>, Error> {
    let Some(value) = variable(name) else { return Ok(None) };
    let read = go_boolean(&value).map(Some);
    read.ok_or_else(|| Error::Unsupported(format!("{name} must be true or false, not \"{value}\"")))
}

/// Fails if the environment selects a namespace or partition. Ignoring it would make a command change other data than
/// the user intends.
pub(super) fn check_tenancy(variable: impl Fn(&str) -> Option<String>) -> Result<(), Error> {
    for name in ["CONSUL_NAMESPACE", "CONSUL_PARTITION"] {
        if let Some(value) = variable(name).filter(|value| value != "default") {
            return Err(Error::Unsupported(format!(
                "{name} is {value:?}, but Lictor has no namespaces or partitions: unset the variable"
            )));
        }
    }
    Ok(())
}

/// Options of commands that query the cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub(super) agent: Agent,
    /// Datacenter to query. [default: the agent's datacenter]
    #[arg(long, value_name = "name", default_value = "", help_heading = CONNECTION_OPTIONS)]
    pub(super) datacenter: String,
    /// Allow any server to respond, not only the leader. This is faster, but the result may be stale.
    #[arg(long, help_heading = CONNECTION_OPTIONS)]
    pub(super) stale: bool,
}

impl From<Agent> for Options {
    fn from(agent: Agent) -> Self {
        Self { agent, ..Self::default() }
    }
}

impl Options {
    /// Returns the value of `-datacenter`, if it was given.
    pub fn datacenter(&self) -> Option<String> {
        (!self.datacenter.is_empty()).then(|| self.datacenter.clone())
    }

    /// Returns whether `-stale` was given, which allows any server to respond.
    pub fn is_stale(&self) -> bool {
        self.stale
    }

    /// Clears `-datacenter`, so that requests go to the agent's own datacenter by default.
    pub fn in_local_datacenter(self) -> Self {
        Self { datacenter: String::new(), ..self }
    }
}

/// Options of commands that act on the agent itself. Older Consul releases ran these commands over an RPC protocol,
/// which had a separate address.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AgentOptions {
    #[command(flatten)]
    pub(super) agent: Agent,
    /// RPC address, as used by older Consul releases. Lictor uses HTTP instead. If no HTTP address is given, Lictor
    /// connects to port 8500 on the host of this RPC address. [default: $CONSUL_RPC_ADDR]
    #[arg(long, value_name = "address", help_heading = CONNECTION_OPTIONS)]
    pub(super) rpc_addr: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Client;

    #[test]
    fn invalid_boolean_variables_are_rejected() {
        for (name, value) in [("CONSUL_HTTP_SSL", "yes"), ("CONSUL_HTTP_SSL_VERIFY", "off")] {
            let variable = |asked: &str| (asked == name).then(|| value.to_owned());
            let refused = Client::with_environment(Options::default(), variable).unwrap_err().to_string();
            assert_eq!(refused, format!("{name} must be true or false, not \"{value}\""));
        }
    }
}
