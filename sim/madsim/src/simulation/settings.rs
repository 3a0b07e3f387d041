//! Writes an agent's files: the user's configuration, the simulation's own, and the certificates.

use std::{fs, io};

use serde_json::{Value, json};

use super::agent::Agent;
use super::certificates::Authority;
use super::run::Run;
use crate::layout::{self, CLIENT_TOKEN, HTTPS_PORT, MANAGEMENT_TOKEN};
use crate::plan::{Driver, Plan};
use crate::user_config::{ConfigFile, HOST_DIRECTORY, UserConfigs};

/// The simulation's own file, whose name sorts after those of the user's files.
const OWN_FILE: &str = "simulation.json";

/// The `advertise_reconnect_timeout` of client agents without a user's configuration.
pub(super) const RECONNECT_TIMEOUT: &str = "1h0m0s";

/// An address at which no name server answers.
const RECURSOR: &str = "10.0.0.250";

/// Lets a user's configuration and the plan's settings decide which security features the cluster has.
pub(super) fn adopt_features(plan: &mut Plan, configs: &UserConfigs) {
    let driver = &mut plan.driver;
    if !configs.is_empty() {
        driver.acl = configs.features.acl;
        driver.gossip_key = configs.features.gossip_key;
        driver.tls = configs.features.tls;
        driver.https = configs.features.https;
    }
    driver.acl = plan.settings.has_acl().unwrap_or(driver.acl);
}

/// Returns the user's files for an agent.
pub(super) fn user_files<'a>(run: &'a Run, agent: &Agent) -> &'a [ConfigFile] {
    if agent.is_server { &run.configs.servers } else { &run.configs.client_agents }
}

/// Returns the path of a user's file in a host's directory.
fn copy_of(number: usize, file: &ConfigFile) -> String {
    format!("{}/{number:04}-{}.json", layout::CONFIG_DIRECTORY, file.name)
}

/// Replaces the paths of copies in an agent's message with the names of the user's files.
pub(super) fn with_original_names(run: &Run, agent: &Agent, message: &str) -> String {
    let message = message.replace(&format!("{}/{}", agent.name, layout::SETTINGS_FILE), "settings");
    user_files(run, agent).iter().enumerate().fold(message, |message, (number, file)| {
        message.replace(&format!("{}/{}", agent.name, copy_of(number, file)), &file.name)
    })
}

/// Writes all files that an agent needs for its first start.
pub(super) fn install(run: &Run, agent: &Agent, authority: &Authority) -> io::Result<()> {
    let root = agent.host.directory();
    for directory in [layout::CONFIG_DIRECTORY, layout::BACKUP_DIRECTORY, layout::LOG_DIRECTORY, layout::CA_DIRECTORY] {
        fs::create_dir(root.join(directory))?;
    }
    let (certificate, key) = authority.issue_for(agent);
    for (file, pem) in [(layout::CA_FILE, authority.pem()), (layout::CERT_FILE, certificate), (layout::KEY_FILE, key)] {
        fs::write(root.join(file), pem)?;
    }
    for (number, file) in user_files(run, agent).iter().enumerate() {
        let text = file.json.replace(HOST_DIRECTORY, &agent.name);
        fs::write(root.join(copy_of(number, file)), text)?;
    }
    if !run.plan.settings.is_empty() {
        let mut settings = json!({});
        run.plan.settings.objects().for_each(|object| merge(&mut settings, object));
        fs::write(root.join(layout::SETTINGS_FILE), settings.to_string())?;
    }
    write_own_file(run, agent)
}

/// Writes the simulation's own configuration file, which overrides the user's.
pub(super) fn write_own_file(run: &Run, agent: &Agent) -> io::Result<()> {
    let mut settings = placement(run, agent);
    if user_files(run, agent).is_empty() {
        merge(&mut settings, features(&run.plan.driver, agent));
    }
    fs::write(agent.host.directory().join(layout::CONFIG_DIRECTORY).join(OWN_FILE), settings.to_string())
}

fn path(agent: &Agent, name: &str) -> Value {
    json!(agent.host.directory().join(name))
}

/// Returns the settings that every agent gets: its name, addresses, joins, data directory and tokens.
fn placement(run: &Run, agent: &Agent) -> Value {
    let servers = run.agents.iter().filter(|other| other.is_server);
    let mut settings = json!({
        "node_name": agent.name,
        "server": agent.is_server,
        "data_dir": path(agent, layout::DATA_DIRECTORY),
        "bind_addr": agent.host.ip(),
        "client_addr": "0.0.0.0",
        "retry_join": servers.map(|server| server.host.ip()).collect::<Vec<_>>(),
    });
    if agent.is_server {
        merge(&mut settings, json!({ "bootstrap_expect": run.plan.servers }));
    }
    if let Some(multiplier) = run.plan.raft_multiplier {
        merge(&mut settings, json!({ "performance": { "raft_multiplier": multiplier } }));
    }
    if run.plan.driver.https {
        merge(&mut settings, json!({ "ports": { "https": HTTPS_PORT } }));
    }
    if run.plan.driver.acl {
        let tokens = json!({
            "initial_management": MANAGEMENT_TOKEN,
            "agent": MANAGEMENT_TOKEN,
            "config_file_service_registration": MANAGEMENT_TOKEN,
            "dns": CLIENT_TOKEN,
        });
        merge(&mut settings, json!({ "primary_datacenter": "dc1", "acl": { "enabled": true, "tokens": tokens } }));
    }
    if agent.has_recursors.get() {
        merge(&mut settings, json!({ "recursors": [RECURSOR] }));
    }
    settings
}

/// Returns the settings that a user's files would otherwise decide.
fn features(driver: &Driver, agent: &Agent) -> Value {
    let certificates = json!({
        "ca_file": path(agent, layout::CA_FILE),
        "cert_file": path(agent, layout::CERT_FILE),
        "key_file": path(agent, layout::KEY_FILE),
    });
    let verification = json!({ "verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true });
    let audit_file = path(agent, &format!("{}/audit.json", layout::LOG_DIRECTORY));
    let files = json!({
        "pid_file": path(agent, layout::PID_FILE),
        "log_file": path(agent, layout::LOG_FILE),
        "log_rotate_bytes": 4_096,
        "log_rotate_max_files": 2,
        "audit": { "enabled": true, "sink": { "file": { "path": audit_file, "rotate_bytes": 65_536 } } },
    });
    let backup = json!({ "directory": path(agent, layout::BACKUP_DIRECTORY), "interval": "10s", "retain": 2 });

    let mut settings = json!({ "retry_interval": "1s", "ui_config": { "enabled": true } });
    for (is_enabled, more) in [
        (driver.acl, json!({ "acl": { "default_policy": "deny" } })),
        (driver.acl && !driver.gossip_key && !driver.tls, json!({ "serf_lan_allowed_cidrs": ["10.0.0.0/24"] })),
        (driver.gossip_key, json!({ "encrypt": layout::GOSSIP_KEY })),
        (driver.tls || driver.https, json!({ "tls": { "defaults": certificates } })),
        (driver.tls, json!({ "tls": { "internal_rpc": verification } })),
        (driver.files, files),
        (driver.files && agent.is_server, json!({ "backup": backup })),
        (!agent.is_server, json!({ "advertise_reconnect_timeout": RECONNECT_TIMEOUT })),
    ] {
        if is_enabled {
            merge(&mut settings, more);
        }
    }
    settings
}

fn merge(settings: &mut Value, more: Value) {
    match (settings, more) {
        (Value::Object(fields), Value::Object(more)) => {
            for (key, value) in more {
                merge(fields.entry(key).or_insert(Value::Null), value);
            }
        }
        (setting, value) => *setting = value,
    }
}
