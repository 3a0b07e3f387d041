//! The gossip key, the agent's tokens and a join token from environment variables, or from the files that their `_FILE`
//! twins name.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{env, fmt};

use lictor_core::enrollment::JoinToken;
use lictor_core::keyring::parse_key;
use lictor_core::text_file;

use super::{PartialConfig, pipes};
use crate::support::go::file_reason;

/// The maximum size of a secret's file in bytes.
const MAX_FILE_BYTES: u64 = 64 << 10;

const GOSSIP_KEY: &str = "LICTOR_ENCRYPT";

/// The join token with which an agent enrolls by itself.
const JOIN_TOKEN: &str = "LICTOR_JOIN_TOKEN";

/// The token of watches that have none of their own. Handlers inherit this variable, as they do in Consul.
const WATCH_TOKEN: &str = "CONSUL_HTTP_TOKEN";

/// The accessor of a secret's setting.
type Field = fn(&mut PartialConfig) -> &mut Option<String>;

/// The variables, each of which is named after its setting's key.
const VARIABLES: [(&str, Field); 8] = [
    (GOSSIP_KEY, |config| &mut config.encrypt),
    ("LICTOR_ACL_TOKENS_INITIAL_MANAGEMENT", |config| &mut config.acl_master_token),
    ("LICTOR_ACL_TOKENS_DEFAULT", |config| &mut config.acl_token),
    ("LICTOR_ACL_TOKENS_AGENT", |config| &mut config.acl_agent_token),
    ("LICTOR_ACL_TOKENS_AGENT_RECOVERY", |config| &mut config.acl_agent_master_token),
    ("LICTOR_ACL_TOKENS_REPLICATION", |config| &mut config.acl_replication_token),
    ("LICTOR_ACL_TOKENS_DNS", |config| &mut config.acl_dns_token),
    ("LICTOR_ACL_TOKENS_CONFIG_FILE_SERVICE_REGISTRATION", |config| &mut config.acl_config_file_token),
];

/// The secrets that the environment provides. Clones share the values that were last read from files.
#[derive(Clone, Default)]
pub(crate) struct Secrets {
    secrets: Arc<[(Secret, Field)]>,
    watch_token: Arc<Secret>,
    join_token: Arc<Secret>,
    /// The names of variables that are probably misspelled.
    unknown: Vec<String>,
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets")
    }
}

/// The values of a variable and of its twin.
#[derive(Default)]
struct Secret {
    variable: &'static str,
    value: Option<OsString>,
    file: Option<PathBuf>,
    /// The secret that `file` had when it was last valid.
    last_read: Mutex<Option<String>>,
}

impl Secrets {
    /// Returns the names of all variables that child processes must not inherit, including the twins.
    pub(crate) fn variables() -> impl Iterator<Item = String> {
        let variables = VARIABLES.into_iter().map(|(variable, _)| variable).chain([JOIN_TOKEN]);
        variables.flat_map(|variable| [variable.to_owned(), twin(variable)])
    }

    /// Captures the variables of this process. Reads no file yet.
    pub(crate) fn from_environment() -> Self {
        Self::from_variables(env::vars_os())
    }

    fn from_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let mut given: BTreeMap<String, OsString> = variables
            .filter(|(_, value)| !value.as_encoded_bytes().trim_ascii().is_empty())
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
            .collect();
        let mut take = |variable| Secret {
            variable,
            value: given.remove(variable),
            file: given.remove(&twin(variable)).map(PathBuf::from),
            last_read: Mutex::new(None),
        };
        let secrets = VARIABLES.map(|(variable, field)| (take(variable), field));
        let join_token = Arc::new(take(JOIN_TOKEN));
        let mut watch_token = take(WATCH_TOKEN);
        // The file takes precedence, as it does for the commands.
        watch_token.value.take_if(|_| watch_token.file.is_some());
        let is_ours = |name: &String| ["LICTOR_ACL_", GOSSIP_KEY, JOIN_TOKEN].iter().any(|own| name.starts_with(own));
        let unknown = given.into_keys().filter(is_ours).collect();
        Self { secrets: Arc::new(secrets), watch_token: Arc::new(watch_token), join_token, unknown }
    }

    /// Returns whether a variable provides a join token.
    pub(crate) fn has_join_token(&self) -> bool {
        self.join_token.value.is_some() || self.join_token.file.is_some()
    }

    /// Reads the join token. This may block.
    pub(crate) fn join_token(&self) -> Result<JoinToken, String> {
        let text = self.join_token.read(&mut Vec::new())?.ok_or_else(|| format!("{JOIN_TOKEN} is not set"))?;
        let variable = if self.join_token.file.is_some() { twin(JOIN_TOKEN) } else { JOIN_TOKEN.to_owned() };
        JoinToken::parse(&text).map_err(|error| format!("{variable}: {error}"))
    }

    /// Returns the files that hold secrets.
    pub(crate) fn files(&self) -> impl Iterator<Item = PathBuf> {
        self.secrets
            .iter()
            .map(|(secret, _)| secret)
            .chain([&*self.watch_token])
            .filter_map(|secret| secret.file.clone())
    }

    /// Returns the secrets as settings. A file that has become unusable keeps its previous value, with a warning. No
    /// error or warning quotes a variable, because a user may have put a secret in place of a path.
    pub(crate) fn read(&self, warnings: &mut Vec<String>) -> Result<PartialConfig, String> {
        if let Some(name) = self.unknown.first() {
            let known = VARIABLES.map(|(variable, _)| variable).join(", ");
            return Err(format!(
                "the variable {name:?} is unknown: unset it, or use one of {known}, {JOIN_TOKEN}, with _FILE for a file"
            ));
        }
        let enrollment_enabled = self.has_join_token().then_some(true);
        let mut config = PartialConfig { enrollment_enabled, ..PartialConfig::default() };
        for (secret, field) in self.secrets.iter() {
            let value = secret.read(warnings)?;
            if value
                .as_ref()
                .is_some_and(|it| ['"', '\''].iter().any(|&quote| it.starts_with(quote) && it.ends_with(quote)))
            {
                warnings.push(format!("the quotes around the secret of {} count as part of it", secret.variable));
            }
            *field(&mut config) = value;
        }
        Ok(config)
    }

    /// Gives the environment's token to the watches that have none. Reads the variable only if there is such a watch.
    pub(crate) fn complete_watches(
        &self,
        config: &mut PartialConfig,
        warnings: &mut Vec<String>,
    ) -> Result<(), String> {
        let mut watches = config.watches.iter_mut().flatten().filter(|watch| watch.token.is_none()).peekable();
        if watches.peek().is_some() {
            let token =
                self.watch_token.read(warnings).map_err(|why| format!("cannot read the token for watches: {why}"))?;
            watches.for_each(|watch| watch.token.clone_from(&token));
        }
        Ok(())
    }
}

impl Secret {
    fn read(&self, warnings: &mut Vec<String>) -> Result<Option<String>, String> {
        let variable = self.variable;
        match (&self.value, &self.file) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(format!("both {variable} and {} are set: unset one of them", twin(variable))),
            (Some(value), None) => self.parse_value(value).map(Some).map_err(|why| format!("{variable}: {why}")),
            (None, Some(file)) => {
                let read = self.read_file(file).map_err(|why| format!("{}: {why}", twin(variable)));
                let mut last_read = self.last_read.lock().unwrap_or_else(PoisonError::into_inner);
                match read {
                    Ok(secret) => *last_read = Some(secret),
                    Err(why) if last_read.is_some() => warnings.push(format!("{why}. The previous value stays in use")),
                    Err(why) => return Err(why),
                }
                Ok(last_read.clone())
            }
        }
    }

    fn parse_value(&self, value: &OsString) -> Result<String, String> {
        // A Kubernetes secret that was created from a file usually ends with a newline.
        let text = value.to_str().ok_or("the value is not valid UTF-8")?.trim();
        if text.contains(['\n', '\r']) {
            return Err("the value has several lines: remove everything except the secret".to_owned());
        }
        self.checked(text.to_owned())
    }

    fn read_file(&self, file: &Path) -> Result<String, String> {
        let bytes = pipes::read(file, MAX_FILE_BYTES)
            .map_err(|error| format!("cannot read the file that the variable names: {}", file_reason(&error)))?;
        let secret = text_file::token(&bytes)?;
        if secret.is_empty() {
            return Err("the file that the variable names is empty".to_owned());
        }
        self.checked(secret)
    }

    fn checked(&self, secret: String) -> Result<String, String> {
        if self.variable == GOSSIP_KEY {
            parse_key(&secret).map_err(|error| format!("invalid gossip key: {error}"))?;
        }
        Ok(secret)
    }
}

fn twin(variable: &str) -> String {
    format!("{variable}_FILE")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::settings::SETTINGS;

    fn secrets(variables: &[(&str, &str)]) -> Secrets {
        Secrets::from_variables(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn each_token_has_a_variable_that_is_named_after_its_key() {
        let is_token = |key: &&str| key.starts_with("acl.tokens.") || *key == "encrypt";
        let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/configuration.md"));
        let page = page.unwrap();
        let value = "pUqJrVyVRj5jsiYEkM/tFQ==";
        for setting in SETTINGS {
            let Some(key) = setting.keys.iter().copied().rfind(is_token) else { continue };
            let variable = format!("LICTOR_{}", key.to_uppercase().replace('.', "_"));
            let mut expected = PartialConfig::default();
            (setting.read)(&mut expected, key, &value.into(), &mut Vec::new()).unwrap();
            assert_eq!(secrets(&[(&variable, &format!("{value}\n"))]).read(&mut Vec::new()), Ok(expected));
            assert!(page.contains(&format!("`{variable}`")), "{variable} is not documented");
        }
    }

    #[test]
    fn watch_takes_its_own_token_then_the_file_then_the_variable() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "from-file\n").unwrap();
        let token_of = |own: &str, variables: &[(&str, &str)]| {
            let text = format!(r#"watches = [{{ type = "nodes", handler = "cat", token = "{own}" }}]"#);
            let mut config = crate::settings::files::read_hcl_fragments(&[text]).unwrap().config;
            let completed = secrets(variables).complete_watches(&mut config, &mut Vec::new());
            completed.map(|()| config.watches.unwrap().remove(0).token.unwrap_or_default())
        };
        let variable = ("CONSUL_HTTP_TOKEN", "from-variable");
        let twin = ("CONSUL_HTTP_TOKEN_FILE", file.path().to_str().unwrap());
        let missing = ("CONSUL_HTTP_TOKEN_FILE", "/nonexistent");
        assert_eq!(token_of("own", &[variable, missing]).unwrap(), "own");
        assert_eq!(token_of("", &[variable, twin]).unwrap(), "from-file");
        assert_eq!(token_of("", &[variable]).unwrap(), "from-variable");
        assert_eq!(token_of("", &[]).unwrap(), "");
        assert!(token_of("", &[missing]).unwrap_err().contains("CONSUL_HTTP_TOKEN_FILE"));
        assert_eq!(secrets(&[variable, missing]).read(&mut Vec::new()), Ok(PartialConfig::default()));
    }

    #[test]
    fn empty_variables_count_as_unset() {
        let empty = secrets(&[("LICTOR_ENCRYPT", ""), ("LICTOR_ENCRYPT_FILE", ""), ("LICTOR_ACL_TOKENS_DNS", "\n")]);
        assert_eq!(empty.read(&mut Vec::new()), Ok(PartialConfig::default()));
    }

    #[test]
    fn misspelled_names_are_refused_without_the_secret() {
        for name in ["LICTOR_ACL_TOKEN_AGENT", "LICTOR_ENCRYPT_KEY", "LICTOR_ACL_ENABLED"] {
            let error = secrets(&[(name, "hunter2")]).read(&mut Vec::new()).unwrap_err();
            assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn quotes_cause_a_warning_without_the_secret() {
        for (name, value, count) in [
            ("LICTOR_ACL_TOKENS_AGENT", "\"hunter2\"", 1),
            ("LICTOR_ACL_TOKENS_AGENT", "'hunter2", 0),
            ("LICTOR_PORT", "1", 0),
        ] {
            let mut warnings = Vec::new();
            secrets(&[(name, value)]).read(&mut warnings).unwrap();
            assert_eq!(warnings.len(), count, "{name}={value}");
            assert!(warnings.iter().all(|warning| warning.contains(name) && !warning.contains("hunter2")));
        }
    }

    #[test]
    fn errors_name_the_variable_but_not_its_value() {
        for (variables, expected) in [
            (&[("LICTOR_ENCRYPT", "hunter2")][..], "LICTOR_ENCRYPT: invalid gossip key"),
            (&[("LICTOR_ACL_TOKENS_DNS", "hunter2\nb")], "LICTOR_ACL_TOKENS_DNS: the value has several lines"),
            (&[("LICTOR_ACL_TOKENS_DNS_FILE", "hunter2")], "LICTOR_ACL_TOKENS_DNS_FILE: cannot read the file"),
            (&[("LICTOR_ACL_TOKENS_DNS_FILE", "/dev/null")], "LICTOR_ACL_TOKENS_DNS_FILE: the file that the variable"),
            (&[("LICTOR_ACL_TOKENS_DNS_FILE", "/dev/zero")], "LICTOR_ACL_TOKENS_DNS_FILE: cannot read the file"),
            (&[("LICTOR_ENCRYPT", "hunter2"), ("LICTOR_ENCRYPT_FILE", "key")], "both LICTOR_ENCRYPT and"),
        ] {
            let error = secrets(variables).read(&mut Vec::new()).unwrap_err();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn unusable_file_keeps_its_previous_value() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let secrets = secrets(&[("LICTOR_ACL_TOKENS_AGENT_FILE", file.path().to_str().unwrap())]);
        for (content, token, warning_count) in
            [("\u{feff}one\r\n", "one", 0), ("two", "two", 0), (" \n", "two", 1), ("a\nb", "two", 1), ("c", "c", 0)]
        {
            fs::write(file.path(), content).unwrap();
            let mut warnings = Vec::new();
            let config = secrets.read(&mut warnings).unwrap();
            assert_eq!((config.acl_agent_token.as_deref(), warnings.len()), (Some(token), warning_count));
        }
    }
}
