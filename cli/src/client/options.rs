//! Connection options of the commands.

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
    /// Whether any certificate is accepted.
    pub(super) skip_verify: bool,
}

impl Agent {
    /// Completes the TLS options from the environment.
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

/// Returns a variable of the environment. An empty value counts as absent. One that is no text is not absent: with its
/// unreadable part replaced, it is refused where it is used.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns the value of a boolean variable. One that is neither true nor false is an error, because a guess could send a
/// token in clear text or to an unverified agent.
pub(super) fn switch(variable: impl Fn(&str) -> Option<String>, name: &str) -> Result<Option<bool>, Error> {
    let Some(value) = variable(name) else { return Ok(None) };
    let read = go_boolean(&value).map(Some);
    read.ok_or_else(|| Error::Unsupported(format!("{name} must be true or false, not \"{value}\"")))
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
    /// Returns the given datacenter.
    pub fn datacenter(&self) -> Option<String> {
        (!self.datacenter.is_empty()).then(|| self.datacenter.clone())
    }

    /// Returns whether any server may answer.
    pub fn is_stale(&self) -> bool {
        self.stale
    }

    /// Returns these options for a client whose requests go to the agent's own datacenter by default.
    pub fn in_local_datacenter(self) -> Self {
        Self { datacenter: String::new(), ..self }
    }
}

/// Options of commands that concern the agent itself. Older releases of Consul reached it by another protocol than
/// HTTP, at an address of its own.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct AgentOptions {
    #[command(flatten)]
    pub(super) agent: Agent,
    /// RPC address, as used by older Consul releases. Lictor uses HTTP instead: if no HTTP address is given, it
    /// connects to port 8500 of the host in this address. [default: $CONSUL_RPC_ADDR]
    #[arg(long, value_name = "address", help_heading = CONNECTION_OPTIONS)]
    pub(super) rpc_addr: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Client;

    #[test]
    fn unreadable_switches_are_refused() {
        for (name, value) in [("CONSUL_HTTP_SSL", "yes"), ("CONSUL_HTTP_SSL_VERIFY", "off")] {
            let variable = |asked: &str| (asked == name).then(|| value.to_owned());
            let refused = Client::with_environment(Options::default(), variable).unwrap_err().to_string();
            assert_eq!(refused, format!("{name} must be true or false, not \"{value}\""));
        }
    }
}
