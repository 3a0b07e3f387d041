//! Writes the text of `cluster.hcl`, and checks it against the other files of the configuration directory.

use std::fmt::Write as _;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use lictor_agent::daemon::{ConfigDir, Placement};
use lictor_core::api::enrollment::Role;

use super::options::{Options, PACKAGE_DATA_DIR, absolute};

/// The name of the file. It sorts after the package's `agent.hcl`, whose settings it therefore overrides.
const NAME: &str = "cluster.hcl";

const HEADER: &str = "\
# This machine's place in its cluster. `lictor init` or `lictor enroll` has written this file, and never changes it.
# You may edit it, or add settings in other .hcl files of this directory. Check them with `lictor validate DIRECTORY`.
# The file holds no secret.

# The cluster has recorded this name and this role with the machine's key.
";

const PEER_COMMENT: &str = "
# The address for other agents. Without it, the agent listens on all addresses, and advertises a private one.
";

const GUARDS: &str = r#"
# The certificate, the gossip keys, the servers' addresses and the tokens for the agent and for DNS are in the folder
# identity/ of the data directory, where the agent renews them. Agents use mutual TLS, and verify the servers' names.
enrollment {
  enabled = true
}

# Requests need a token.
acl {
  enabled                  = true
  default_policy           = "deny"
  enable_token_persistence = true
}

# `lictor exec` cannot run a shell here. If this machine was enrolled with a join token that had -exec, it runs the
# commands that you name:
# exec {
#   commands = [{ name = "uptime", args = ["uptime"] }]
# }
"#;

/// The settings that the cluster determines.
#[derive(Clone, Copy, Debug)]
pub(super) struct Membership<'a> {
    pub(super) role: Role,
    pub(super) datacenter: &'a str,
    pub(super) domain: &'a str,
}

/// The configuration directory before the command.
#[derive(Debug)]
pub(super) struct Existing {
    pub(super) directory: PathBuf,
    pub(super) settings: ConfigDir,
}

/// A configuration with which the agent can start.
#[derive(Debug)]
pub(super) struct Configuration {
    pub(super) directory: PathBuf,
    pub(super) data_dir: PathBuf,
    /// The text of the new file, or `None` if the existing configuration is kept.
    pub(super) text: Option<String>,
    pub(super) placement: Placement,
}

impl Configuration {
    /// Returns the path of `cluster.hcl`.
    pub(super) fn file(&self) -> PathBuf {
        self.directory.join(NAME)
    }

    /// Returns the addresses that the agent advertises.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        let config = &self.placement.config;
        let mut addresses = vec![config.address.ip(), config.gossip.address.ip()];
        addresses.dedup();
        addresses
    }
}

impl Existing {
    /// Reads a configuration directory, which need not exist.
    pub(super) fn read(directory: &Path) -> Result<Self, String> {
        let directory = absolute(directory)?;
        if directory.read_dir().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            return Err(format!(
                "cannot read {}: permission denied. Run the command as root, or choose another -config-dir",
                directory.display()
            ));
        }
        let settings = ConfigDir::read(&directory)?;
        let file = directory.join(NAME);
        if file.symlink_metadata().is_ok() && !settings.enables_enrollment() {
            return Err(format!(
                "{} already exists, and does not enable enrollment: rename the file, or choose another -config-dir",
                file.display()
            ));
        }
        Ok(Self { directory, settings })
    }

    /// Returns the configuration of a machine with these options. Keeps the configuration of an enrolled machine.
    pub(super) fn configure(self, options: &Options, membership: Membership<'_>) -> Result<Configuration, String> {
        let data_dir = self.data_dir(options)?;
        let text = (!self.settings.enables_enrollment()).then(|| self.draft(options, membership, &data_dir));
        let settings = match &text {
            Some(text) => self.check_draft(text)?,
            None => self.check_kept(options, membership, &data_dir)?,
        };
        let placement = settings.placement().map_err(|why| format!("the agent could not start: {why}"))?;
        Ok(Configuration { directory: self.directory, data_dir: data_dir.into(), text, placement })
    }

    /// Returns the data directory, in the spelling of the existing files if they name the same one.
    fn data_dir(&self, options: &Options) -> Result<String, String> {
        let configured = self.settings.data_dir();
        let Some(given) = &options.data_dir else { return Ok(configured.unwrap_or(PACKAGE_DATA_DIR).to_owned()) };
        let given = absolute(given)?;
        let same = configured.filter(|configured| Path::new(configured) == given);
        let text = same.or(given.to_str()).map(str::to_owned);
        text.ok_or_else(|| format!("the path {} is not valid UTF-8: choose another -data-dir", given.display()))
    }

    /// Returns the text of a new file.
    fn draft(&self, options: &Options, membership: Membership<'_>, data_dir: &str) -> String {
        let host_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = options.node.as_deref().or(self.settings.node_name()).unwrap_or(&host_name);
        let client = options.client.as_deref().or(self.settings.client_addr()).unwrap_or("127.0.0.1");

        let mut text = HEADER.to_owned();
        text += &setting("node_name", name);
        text += &membership.text();
        text += "\n";
        text += &setting("data_dir", data_dir);
        text += PEER_COMMENT;
        if options.bind.is_none() {
            text += "# bind_addr = \"10.0.0.1\"\n";
        }
        text += &peer_settings(options);
        text += "\n# The address of the HTTP API and of DNS, neither of which is encrypted.\n";
        text += &setting("client_addr", client);
        text += &port_settings(options);
        text + GUARDS
    }

    /// Returns the settings with the new file, unless the other files override or contradict it.
    fn check_draft(&self, text: &str) -> Result<ConfigDir, String> {
        let directory = self.directory.display();
        let settings = ConfigDir::read_with_draft(&self.directory, NAME, text)?;
        let mut unwanted = settings.conflicts_with(text)?;
        unwanted.extend(settings.manual_setup_keys().into_iter().map(str::to_owned));
        if unwanted.is_empty() {
            return Ok(settings);
        }
        Err(format!(
            "the files in {directory} set {}, which would contradict {NAME}: remove that from the files, or choose \
             another -config-dir",
            unwanted.join(" and ")
        ))
    }

    /// Returns the existing settings, unless the options or the cluster need others.
    fn check_kept(&self, options: &Options, membership: Membership<'_>, data_dir: &str) -> Result<ConfigDir, String> {
        let directory = self.directory.display();
        let mut given = peer_settings(options) + &port_settings(options);
        given.extend(options.node.iter().map(|name| setting("node_name", name)));
        given.extend(options.client.iter().map(|address| setting("client_addr", address)));
        if self.settings.data_dir().is_some() {
            given += &setting("data_dir", data_dir);
        }
        let changed = self.settings.changed_by(&given)?;
        if !changed.is_empty() {
            return Err(format!(
                "{directory} already configures an enrolled agent, and the options would change its {}. The command \
                 overwrites no configuration: omit those options, edit the files, or choose another -config-dir",
                changed.join(" and ")
            ));
        }

        let required = membership.text();
        let conflicts = self.settings.conflicts_with(&required)?;
        if !conflicts.is_empty() {
            let Membership { role, datacenter, domain } = membership;
            let role = if role == Role::Server { "server" } else { "client agent" };
            return Err(format!(
                "this machine would be a {role} in datacenter {datacenter} with the domain {domain}, but the files in \
                 {directory} have another value for {}: use the right join token or snapshot, or edit the files",
                conflicts.join(" and ")
            ));
        }
        self.settings.overlaid(&(required + &setting("data_dir", data_dir)))
    }
}

impl Membership<'_> {
    fn text(self) -> String {
        let server = format!("server = {}\n", self.role == Role::Server);
        server + &setting("datacenter", self.datacenter) + &setting("domain", self.domain)
    }
}

/// Returns the line for a setting whose value is a string. HCL accepts the escapes of JSON.
fn setting(key: &str, value: &str) -> String {
    format!("{key} = {}\n", serde_json::Value::from(value))
}

fn peer_settings(options: &Options) -> String {
    let all = [("bind_addr", &options.bind), ("advertise_addr", &options.advertise)];
    all.into_iter().filter_map(|(key, address)| Some(setting(key, address.as_deref()?))).collect()
}

fn port_settings(options: &Options) -> String {
    let mut lines = String::new();
    for (key, port) in options.ports() {
        // Writing to a `String` cannot fail.
        let _ = writeln!(lines, "  {key} = {port}");
    }
    if lines.is_empty() { lines } else { format!("\nports {{\n{lines}}}\n") }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const SERVER: Membership<'_> = Membership { role: Role::Server, datacenter: "east", domain: "consul" };

    fn options(directory: &Path) -> Options {
        Options {
            data_dir: Some(directory.join(r#"odd "${data}" \"#)),
            node: Some("s1".to_owned()),
            bind: Some("127.0.0.2".to_owned()),
            ..Options::default()
        }
    }

    fn configure(directory: &Path, options: &Options, membership: Membership<'_>) -> Result<Configuration, String> {
        Existing::read(directory)?.configure(options, membership)
    }

    #[test]
    fn new_file_overrides_the_packaged_one_and_is_kept_afterwards() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fs::write(directory.join("agent.hcl"), include_str!("../../packaging/agent.hcl")).unwrap();
        let first = configure(directory, &options(directory), SERVER).unwrap();
        fs::write(first.file(), first.text.as_ref().unwrap()).unwrap();

        for options in [options(directory), Options::default()] {
            let kept = configure(directory, &options, SERVER).unwrap();
            assert_eq!((&kept.text, &kept.data_dir), (&None, &first.data_dir));
            assert_eq!(kept.placement.config.address.to_string(), "127.0.0.2:8300");
            assert_eq!(kept.placement.http[0].to_string(), "127.0.0.1:8500");
        }

        let renamed = Options { node: Some("s2".to_owned()), ..Options::default() };
        assert!(configure(directory, &renamed, SERVER).unwrap_err().contains("would change its node_name"));
        let client = Membership { role: Role::Client, ..SERVER };
        assert!(configure(directory, &Options::default(), client).unwrap_err().contains("another value for server"));
    }

    #[test]
    fn other_files_must_not_contradict_the_new_one() {
        for (name, text, expected) in [
            ("local.hcl", r#"acl { default_policy = "allow" }"#, "default_policy"),
            ("local.hcl", r#"bind_addr = "127.0.0.3""#, "set bind_addr"),
            ("agent.hcl", "bootstrap_expect = 1", "set bootstrap_expect"),
            ("agent.hcl", r#"encrypt = "pUqJrVyVRj5jsiYEkM/tFQ==""#, "set encrypt"),
            ("cluster.hcl", "", "already exists"),
        ] {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join(name), text).unwrap();
            let error = configure(directory.path(), &options(directory.path()), SERVER).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
