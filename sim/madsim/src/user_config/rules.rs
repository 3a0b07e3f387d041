//! What the simulation does with each of a user's settings.

use lictor_core::hcl::Tree;

use super::HOST_DIRECTORY;
use crate::layout::{self, APPLICATION};

const SUPPLIED: &str = "replaced by the simulation's names, addresses and joins";
const SECRET: &str = "replaced by the simulation's secrets";
const CERTIFICATE: &str = "replaced by the simulation's certificates";
const ENROLLED: &str = "replaced by mutual TLS, encrypted gossip and ACLs with the simulation's credentials";
const REDIRECTED: &str = "redirected into the run's directory";
const RETARGETED: &str = "redirected to a simulated application";
const NO_PROCESSES: &str = "left out, because child processes are not simulated";
const NO_SERVER: &str = "left out, because they need a server that is not simulated";
const MAY_BE_SECRET: &str = "left out, because they may hold secrets";

/// The settings of an agent's identity and its place in the network.
const IDENTITY: [&str; 27] = [
    "node_name",
    "node_id",
    "server",
    "bootstrap",
    "bootstrap_expect",
    "datacenter",
    "datacenter_id",
    "primary_datacenter",
    "acl_datacenter",
    "domain",
    "alt_domain",
    "bind_addr",
    "client_addr",
    "addresses",
    "advertise_addr",
    "advertise_addr_wan",
    "advertise_addrs",
    "ports",
    "unix_sockets",
    "retry_join",
    "retry_join_wan",
    "retry_max",
    "retry_max_wan",
    "start_join",
    "start_join_wan",
    "http_allowed_hosts",
    "http_config.allow_write_http_from",
];

/// The settings that name a server or a daemon outside the cluster.
const SERVERS: [&str; 7] = [
    "recursor",
    "recursors",
    "enable_syslog",
    "syslog_socket",
    "syslog_facility",
    "statsd_addr",
    "telemetry.statsd_address",
];

/// The fields that make a check run a program, and those of checks that the simulated application cannot answer.
const PROGRAM_CHECKS: [&str; 6] =
    ["args", "script", "script_args", "scriptargs", "docker_container_id", "dockercontainerid"];
const OTHER_CHECKS: [&str; 5] = ["grpc", "h2ping", "udp", "os_service", "osservice"];

pub(super) enum Action {
    Keep,
    /// Removes the setting, for this reason. The simulation's own file may set it instead.
    Remove(&'static str),
    /// Removes a check for this reason, because it has this field.
    RemoveCheck(&'static str, &'static str),
    /// Replaces the value with a text, for this reason.
    Replace(&'static str, String),
}

/// Decides about the setting `name`, which is dotted and in lowercase. The items of a list have the list's name.
pub(super) fn action(name: &str, value: &Tree) -> Action {
    let (parent, key) = name.rsplit_once('.').unwrap_or(("", name));
    let is_check = |name: &str| matches!(name.rsplit('.').next(), Some("check" | "checks"));
    let is_user_defined = matches!(parent.rsplit('.').next(), Some("meta" | "node_meta" | "service_ttl"));
    if is_user_defined {
        Action::Keep
    } else if is_check(name) {
        check_action(value)
    } else if is_check(parent) {
        check_field_action(key, value)
    } else {
        setting_action(name, key, value)
    }
}

fn check_action(check: &Tree) -> Action {
    let Tree::Fields(fields) = check else { return Action::Keep };
    let programs = PROGRAM_CHECKS.into_iter().map(|field| (NO_PROCESSES, field));
    let mut unsimulated = programs.chain(OTHER_CHECKS.map(|field| (NO_SERVER, field)));
    let found = unsimulated.find(|(_, field)| fields.iter().any(|(key, _)| key.eq_ignore_ascii_case(field)));
    found.map_or(Action::Keep, |(reason, field)| Action::RemoveCheck(reason, field))
}

fn check_field_action(key: &str, value: &Tree) -> Action {
    match key {
        "http" => replace(value, RETARGETED, format!("http://{APPLICATION}/")),
        "tcp" => replace(value, RETARGETED, APPLICATION.to_string()),
        "tcp_use_tls" | "tcpusetls" => Action::Remove(RETARGETED),
        "header" | "body" => Action::Remove(MAY_BE_SECRET),
        "token" => Action::Remove(SECRET),
        _ => Action::Keep,
    }
}

fn setting_action(name: &str, key: &str, value: &Tree) -> Action {
    let path = |path: &str| format!("{HOST_DIRECTORY}/{path}");
    match (name, key) {
        _ if IDENTITY.contains(&name) || name.starts_with("serf_") => Action::Remove(SUPPLIED),
        _ if SERVERS.contains(&name) => Action::Remove(NO_SERVER),
        ("watch" | "watches" | "exec.commands", _) => Action::Remove(NO_PROCESSES),
        ("http_api_response_headers" | "http_config.response_headers", _) => Action::Remove(MAY_BE_SECRET),

        ("enrollment.enabled", _) => Action::Remove(ENROLLED),
        ("encrypt", _) => replace(value, SECRET, layout::GOSSIP_KEY.to_owned()),
        ("acl.tokens", _) => Action::Remove(SECRET),
        _ if key.ends_with("token") => Action::Remove(SECRET),
        _ if ["secret", "password", "private_key"].iter().any(|word| key.contains(word)) => {
            Action::Remove(MAY_BE_SECRET)
        }

        (_, "ca_file") => replace(value, CERTIFICATE, path(layout::CA_FILE)),
        (_, "ca_path") => replace(value, CERTIFICATE, path(layout::CA_DIRECTORY)),
        (_, "cert_file") => replace(value, CERTIFICATE, path(layout::CERT_FILE)),
        (_, "key_file") => replace(value, CERTIFICATE, path(layout::KEY_FILE)),

        ("data_dir", _) => Action::Remove(REDIRECTED),
        ("pid_file", _) => replace(value, REDIRECTED, path(layout::PID_FILE)),
        ("log_file", _) => replace(value, REDIRECTED, path(layout::LOG_FILE)),
        ("backup.directory", _) => replace(value, REDIRECTED, path(layout::BACKUP_DIRECTORY)),
        (_, "path") if name.starts_with("audit.") => {
            // Each sink needs a file of its own.
            let sink = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
            replace(value, REDIRECTED, path(&format!("{}/{sink}.json", layout::LOG_DIRECTORY)))
        }
        _ => Action::Keep,
    }
}

/// Replaces a value, unless it is empty and so turns its feature off.
fn replace(value: &Tree, reason: &'static str, text: String) -> Action {
    match value {
        Tree::Null => Action::Keep,
        Tree::Text(text) if text.is_empty() => Action::Keep,
        _ => Action::Replace(reason, text),
    }
}
