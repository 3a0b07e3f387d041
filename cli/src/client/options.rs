//! The command-line options and environment variables that specify how a command connects to an agent.

use std::path::PathBuf;

use lictor_client::Config;

/// The heading of the connection options in help texts.
pub const CONNECTION_OPTIONS: &str = "Connection options";

/// Options of all commands that connect to an agent.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Agent {
    /// Address of the agent: host:port, https://host:port[/path] or unix:///path. [default: $CONSUL_HTTP_ADDR or
    /// 127.0.0.1:8500]
    #[arg(long, value_name = "address", help_heading = CONNECTION_OPTIONS)]
    pub(super) http_addr: Option<String>,
    /// ACL token. [default: $CONSUL_HTTP_TOKEN, or the agent's default token]
    #[arg(long, value_name = "token", help_heading = CONNECTION_OPTIONS)]
    pub(super) token: Option<String>,
    /// File that contains the ACL token. Overrides -token. [default: $CONSUL_HTTP_TOKEN_FILE, unless -token is set]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) token_file: Option<PathBuf>,
    /// File of CA certificates to trust for HTTPS. [default: $CONSUL_CACERT, or the system's CA certificates]
    #[arg(long, value_name = "path", help_heading = CONNECTION_OPTIONS)]
    pub(super) ca_file: Option<PathBuf>,
    /// Directory of CA certificate files to trust for HTTPS, or one such file. Ignored with -ca-file.
    /// [default: $CONSUL_CAPATH]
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

impl Agent {
    /// Overrides the settings from the environment. An empty option counts as not given.
    pub(super) fn apply(self, mut config: Config) -> Config {
        let text = |option: Option<String>| option.filter(|text| !text.is_empty());
        let path = |option: Option<PathBuf>| option.filter(|path| !path.as_os_str().is_empty());
        let token = text(self.token);
        config.token_file = self.token_file.or(config.token_file.filter(|_| token.is_none()));
        config.token = token.or(config.token);
        config.address = text(self.http_addr).or(config.address);
        config.ca_file = path(self.ca_file).or(config.ca_file);
        config.ca_path = path(self.ca_path).or(config.ca_path);
        config.client_cert = path(self.client_cert).or(config.client_cert);
        config.client_key = path(self.client_key).or(config.client_key);
        config.tls_server_name = text(self.tls_server_name).or(config.tls_server_name);
        config
    }
}

/// Returns the value of an environment variable, or `None` if it is unset or empty. Invalid UTF-8 is converted lossily,
/// so that a malformed value causes an error later instead of being treated as unset.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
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

impl AgentOptions {
    /// Selects `address`, unless an option or an environment variable names the agent's address.
    #[must_use]
    pub fn or_address(mut self, address: Option<String>) -> Self {
        let has_option = self.agent.http_addr.iter().chain(&self.rpc_addr).any(|given| !given.is_empty());
        let has_variable = variable("CONSUL_HTTP_ADDR").or_else(|| variable("CONSUL_RPC_ADDR")).is_some();
        if !has_option && !has_variable {
            self.agent.http_addr = address;
        }
        self
    }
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
