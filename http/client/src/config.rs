//! The settings for reaching an agent, and the environment variables that hold them.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use crate::error::{Error, Result};

/// The maximum size of a token file, in bytes.
const MAX_TOKEN_FILE_BYTES: u64 = 1 << 20;

/// The settings for reaching an agent. Each field names the variable from which [`Config::from_env`] reads it.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Config {
    /// `CONSUL_HTTP_ADDR`: `host:port`, `http://…`, `https://…` or `unix:///path`. The default is `127.0.0.1:8500`.
    /// A URL may have a path, which precedes `/v1/`.
    pub address: Option<String>,
    /// `CONSUL_HTTP_TOKEN`: the ACL token.
    pub token: Option<String>,
    /// `CONSUL_HTTP_TOKEN_FILE`: a file with the ACL token, which overrides `token`.
    pub token_file: Option<PathBuf>,
    /// `CONSUL_HTTP_AUTH`: `user:password` for a proxy that requires basic authentication.
    pub basic_auth: Option<String>,
    /// `CONSUL_HTTP_SSL`: whether to use TLS, whatever the scheme of the address.
    pub ssl: bool,
    /// `CONSUL_HTTP_SSL_VERIFY=false`: whether to accept any certificate.
    pub skip_verify: bool,
    /// `CONSUL_CACERT`: a file of CA certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// `CONSUL_CAPATH`: a directory of such files, or one such file. Its subdirectories are read if its top level has no
    /// certificate. It is ignored beside `ca_file`.
    pub ca_path: Option<PathBuf>,
    /// `CONSUL_CLIENT_CERT`: the certificate to present.
    pub client_cert: Option<PathBuf>,
    /// `CONSUL_CLIENT_KEY`: the key of that certificate.
    pub client_key: Option<PathBuf>,
    /// `CONSUL_TLS_SERVER_NAME`: the name in the agent's certificate. The default is the host in the address.
    pub tls_server_name: Option<String>,
}

impl Config {
    /// Reads the environment. An empty variable counts as unset.
    ///
    /// # Errors
    /// Fails if a switch is neither true nor false, because a wrong guess could send a token in clear text. Also fails if
    /// `CONSUL_NAMESPACE` or `CONSUL_PARTITION` selects other data than this client would use.
    pub fn from_env() -> Result<Self> {
        // A lossy conversion makes a malformed value fail later, instead of counting as unset.
        Self::from_variables(|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
    }

    /// Reads the variables from another source than the environment.
    ///
    /// # Errors
    /// Fails like [`from_env`](Self::from_env).
    pub fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let text = |name: &str| variable(name).filter(|value| !value.is_empty());
        let path = |name| text(name).map(PathBuf::from);
        let switch = |name: &str, default| {
            let Some(value) = text(name) else { return Ok(default) };
            lictor_base::api::parse_boolean(&value)
                .ok_or_else(|| Error::Invalid(format!("{name} must be true or false, not \"{value}\"")))
        };
        for name in ["CONSUL_NAMESPACE", "CONSUL_PARTITION"] {
            if let Some(value) = text(name).filter(|value| value != "default") {
                return Err(Error::Invalid(format!(
                    "{name} is {value:?}, but Lictor has no namespaces or partitions: unset the variable"
                )));
            }
        }
        Ok(Self {
            address: text("CONSUL_HTTP_ADDR"),
            token: text("CONSUL_HTTP_TOKEN"),
            token_file: path("CONSUL_HTTP_TOKEN_FILE"),
            basic_auth: text("CONSUL_HTTP_AUTH"),
            ssl: switch("CONSUL_HTTP_SSL", false)?,
            skip_verify: !switch("CONSUL_HTTP_SSL_VERIFY", true)?,
            ca_file: path("CONSUL_CACERT"),
            ca_path: path("CONSUL_CAPATH"),
            client_cert: path("CONSUL_CLIENT_CERT"),
            client_key: path("CONSUL_CLIENT_KEY"),
            tls_server_name: text("CONSUL_TLS_SERVER_NAME"),
        })
    }

    /// Returns the token, which is empty if none is set.
    pub(crate) fn load_token(&self) -> Result<String> {
        let Some(file) = &self.token_file else { return Ok(self.token.clone().unwrap_or_default()) };
        read_token(file).map_err(|why| Error::Invalid(format!("Error loading token file {}: {why}", file.display())))
    }
}

/// Reads a token. An empty file is an error, because falling back to another token could have unintended effects.
fn read_token(file: &Path) -> Result<String, String> {
    let mut text = Vec::new();
    if let Err(error) = fs::File::open(file).and_then(|it| it.take(MAX_TOKEN_FILE_BYTES + 1).read_to_end(&mut text)) {
        let reason = error.to_string().to_lowercase();
        return Err(format!("open {}: {}", file.display(), reason.split(" (os error").next().unwrap_or_default()));
    }
    if text.len() as u64 > MAX_TOKEN_FILE_BYTES {
        return Err(format!("the input exceeds the size limit of {} KiB", MAX_TOKEN_FILE_BYTES >> 10));
    }
    let token = lictor_base::text_file::token(&text)?;
    if token.is_empty() { Err("the file is empty".to_owned()) } else { Ok(token) }
}

/// Omits the secrets.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config").field("address", &self.address).finish_non_exhaustive()
    }
}
