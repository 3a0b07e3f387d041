//! Prints what a command has set up, and the commands that follow it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use super::config_file::Configuration;
use super::options::PACKAGE_CONFIG_DIR;

const DEFAULT_HTTP: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8500);

/// Prints the files of the machine, and warns if its HTTP API is exposed.
pub(super) fn print_files(configuration: &Configuration) {
    if configuration.text.is_some() {
        say!("==> Saved {}", configuration.file().display());
    } else {
        say!("==> Kept the configuration in {}", configuration.directory.display());
    }
    say!("==> Saved this machine's identity in {}", configuration.data_dir.display());
    if let Some(address) = configuration.placement.http.iter().find(|address| !address.ip().is_loopback()) {
        complain!("Warning: the HTTP API at {address} is not encrypted, so tokens cross the network in clear text.");
    }
}

/// Prints the command that starts the agent.
pub(super) fn print_start(configuration: &Configuration) {
    let is_packaged = configuration.directory == Path::new(PACKAGE_CONFIG_DIR);
    let has_systemd = Path::new("/run/systemd/system").exists();
    say!("\nStart the agent:\n");
    if is_packaged && has_systemd {
        say!("    systemctl enable --now lictor");
    } else {
        say!("    lictor agent -config-dir={}", shell_word(&configuration.directory));
    }
}

/// Prints the commands that add machines to a new cluster.
pub(super) fn print_next_machines(configuration: &Configuration, token_file: &Path) {
    say!("\nThen create a join token for two more servers. Omit -server for client agents:\n");
    let http = configuration.placement.http.first().copied().map(reachable);
    if let Some(address) = http.filter(|address| *address != DEFAULT_HTTP) {
        say!("    export CONSUL_HTTP_ADDR={address}");
    }
    say!("    export CONSUL_HTTP_TOKEN_FILE={}", shell_word(token_file));
    say!("    lictor join-token create -server -uses=2 > join.token");
    say!("\nCopy join.token to each of those machines, and run there:\n");
    say!("    lictor enroll -token-file=join.token");
}

/// Returns an address at which this machine reaches a listener.
fn reachable(mut listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() {
        listener.set_ip(if listener.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    listener
}

/// Returns a path in a form that can be pasted into a shell.
fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { text.into_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unusual_paths_are_quoted() {
        assert_eq!(shell_word(Path::new("/etc/lictor")), "/etc/lictor");
        assert_eq!(shell_word(Path::new("/home/it's $mine")), r"'/home/it'\''s $mine'");
    }
}
