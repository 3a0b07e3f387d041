//! `lictor operator autopilot`: displays and changes the autopilot settings, and displays the health of the servers.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{ArgAction, Subcommand};
use lictor_client::types::{Autopilot, ClusterHealth};
use serde_json::json;

use crate::client::{Client, Options};
use crate::error::{self, CommandError};
use crate::format::{Format, print_json};
use crate::hint;
use crate::line::one_line;

/// Manages the autopilot settings and displays server health
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Displays and changes the autopilot settings, and displays the health of the servers.\n\n    $ \
                  lictor operator autopilot state\n    $ lictor operator autopilot set-config \
                  -cleanup-dead-servers=false"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    GetConfig(GetConfig),
    SetConfig(SetConfig),
    State(State),
}

/// Displays the autopilot settings
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Displays the autopilot settings.\n\n    $ lictor operator autopilot get-config"
)]
struct GetConfig {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
}

/// Changes the autopilot settings
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Changes the autopilot settings. Settings that you do not specify keep their current values.\n\n    \
                  $ lictor operator autopilot set-config -last-contact-threshold=500ms -max-trailing-logs=1000"
)]
struct SetConfig {
    #[command(flatten)]
    client: Options,
    /// Change the settings only if their modify index equals -modify-index.
    #[arg(long)]
    cas: bool,
    /// Modify index for -cas.
    #[arg(long, value_name = "number", default_value_t = 0)]
    modify_index: u64,
    /// Remove dead servers once a replacement is available.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    cleanup_dead_servers: Option<bool>,
    /// Maximum time since a server's last contact with the leader, such as 200ms. Beyond this, the server is unhealthy.
    #[arg(long, value_name = "duration")]
    last_contact_threshold: Option<String>,
    /// Maximum number of log entries that a healthy server may lag behind the leader.
    #[arg(long, value_name = "number")]
    max_trailing_logs: Option<u64>,
    /// How long a new server must be healthy before it becomes a voter, such as 10s.
    #[arg(long, value_name = "duration")]
    server_stabilization_time: Option<String>,
}

/// Displays the health of the servers
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Displays the health of the servers, as seen by the leader.\n\n    \
                  $ lictor operator autopilot state"
)]
struct State {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(args: Args) -> ExitCode {
    error::status(match args.command {
        Commands::GetConfig(args) => get_config(args),
        Commands::SetConfig(args) => set_config(args),
        Commands::State(args) => state(args),
    })
}

fn get_config(args: GetConfig) -> Result<(), CommandError> {
    let failed = |why| CommandError(format!("Error querying Autopilot configuration: {why}"));
    let client = Client::new(args.client).map_err(|error| failed(error.to_string()))?;
    args.format.print(&settings(&client).map_err(failed)?, format_settings);
    Ok(())
}

fn settings(client: &Client) -> Result<Autopilot, String> {
    client.call(|api| api.operator().autopilot()).map_err(|error| error.to_string())
}

/// Formats the settings. Strings that may be empty are quoted.
fn format_settings(settings: &Autopilot) -> String {
    let lines: [(&str, &dyn std::fmt::Display); 7] = [
        ("CleanupDeadServers", &settings.cleanup_dead_servers),
        ("LastContactThreshold", &settings.last_contact_threshold),
        ("MaxTrailingLogs", &settings.max_trailing_logs),
        ("ServerStabilizationTime", &settings.server_stabilization_time),
        ("RedundancyZoneTag", &json!(settings.redundancy_zone_tag)),
        ("DisableUpgradeMigration", &settings.disable_upgrade_migration),
        ("UpgradeVersionTag", &json!(settings.upgrade_version_tag)),
    ];
    lines.map(|(name, value)| format!("{name} = {value}\n")).concat()
}

fn set_config(args: SetConfig) -> Result<(), CommandError> {
    let failed =
        |what: &'static str| move |why: String| CommandError(format!("Error {what} Autopilot configuration: {why}"));
    let setting = failed("setting");
    if !args.cas && args.modify_index != 0 {
        return Err(CommandError("Cannot specify -modify-index without -cas!".to_owned()));
    }
    let client = Client::new(args.client).map_err(|error| setting(error.to_string()))?;
    let mut settings = settings(&client).map_err(failed("querying"))?;
    settings.cleanup_dead_servers = args.cleanup_dead_servers.unwrap_or(settings.cleanup_dead_servers);
    settings.last_contact_threshold = args.last_contact_threshold.unwrap_or(settings.last_contact_threshold);
    settings.max_trailing_logs = args.max_trailing_logs.unwrap_or(settings.max_trailing_logs);
    settings.server_stabilization_time = args.server_stabilization_time.unwrap_or(settings.server_stabilization_time);
    // Use check-and-set, so that a concurrent change is not overwritten. Compare against the index that was just read,
    // unless the user gave an index.
    if args.cas {
        settings.modify_index = args.modify_index;
    }
    if !client.call(|api| api.operator().set_autopilot(&settings)).map_err(|error| setting(error.to_string()))? {
        return Err(CommandError(
            "Configuration could not be atomically updated, please try again: another request changed it first"
                .to_owned(),
        ));
    }
    say!("Configuration updated!");
    Ok(())
}

fn state(args: State) -> Result<(), CommandError> {
    let failed = |why: String| CommandError(format!("Error querying Autopilot state: {why}"));
    let client = Client::new(args.client).map_err(|error| failed(error.to_string()))?;
    if args.format.is_json() {
        let state = client.call(|api| api.query::<serde_json::Value>("operator/autopilot/state"));
        print_json(&state.map_err(|error| failed(error.to_string()))?);
        return Ok(());
    }
    let health = client.call(|api| api.operator().health()).map_err(|error| failed(error.to_string()))?;
    show!("{}", format_health(&health));
    if !health.healthy {
        hint::hint("The cluster is not healthy. Run \"lictor status\" to see the reason.");
    }
    Ok(())
}

/// Formats the health of the servers.
fn format_health(health: &ClusterHealth) -> String {
    let text = |text: &str| one_line(text).into_owned();
    let mut out = String::new();
    let _ = writeln!(out, "Healthy:            {}", health.healthy);
    let _ = writeln!(out, "Failure Tolerance:  {}", health.failure_tolerance);
    let leader = health.servers.iter().find(|server| server.leader);
    let _ = writeln!(out, "Leader:             {}", text(leader.map_or("(none)", |leader| &leader.id)));
    let _ = writeln!(out, "Servers:");
    for server in &health.servers {
        let status = match (server.leader, server.voter) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "non-voter",
        };
        let version = match &server.lictor_version {
            Some(release) => text(&format!("{} (Lictor {release})", server.version)),
            None => text(&server.version),
        };
        let _ = writeln!(out, "    {}", text(&server.id));
        let rows = [
            ("Name", text(&server.name)),
            ("Address", text(&server.address)),
            ("Version", version),
            ("Status", status.to_owned()),
            ("Node Status", text(&server.serf_status)),
            ("Healthy", server.healthy.to_string()),
            ("Last Contact", text(&server.last_contact)),
            ("Last Term", server.last_term.to_string()),
            ("Last Index", server.last_index.to_string()),
            ("Stable Since", text(&server.stable_since)),
        ];
        for (name, value) in rows {
            let _ = writeln!(out, "        {:<14}{value}", format!("{name}:"));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn settings_are_shown_one_per_line() {
        let settings = json!({
            "CleanupDeadServers": true, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250,
            "ServerStabilizationTime": "10s", "RedundancyZoneTag": "", "DisableUpgradeMigration": false,
            "UpgradeVersionTag": "", "CreateIndex": 0, "ModifyIndex": 0
        });
        assert_eq!(
            format_settings(&from_value(settings).unwrap()),
            "CleanupDeadServers = true\nLastContactThreshold = 200ms\nMaxTrailingLogs = 250\n\
             ServerStabilizationTime = 10s\nRedundancyZoneTag = \"\"\nDisableUpgradeMigration = false\n\
             UpgradeVersionTag = \"\"\n"
        );
    }

    #[test]
    fn the_state_names_the_leader_and_each_server() {
        let health = json!({ "Healthy": false, "FailureTolerance": 1, "Servers": [
            { "ID": "a", "Name": "one", "Address": "10.0.0.1:8300", "Leader": true, "Voter": true, "Healthy": true,
              "SerfStatus": "alive", "LastContact": "0s", "LastTerm": 3, "LastIndex": 9,
              "StableSince": "2016-11-24T15:06:40Z" },
            { "ID": "b", "Name": "(unknown)", "Leader": false, "Voter": false },
        ] });
        let text = format_health(&from_value(health).unwrap());
        assert!(
            text.starts_with("Healthy:            false\nFailure Tolerance:  1\nLeader:             a\n"),
            "{text}"
        );
        assert!(text.contains("\n    a\n        Name:         one\n"), "{text}");
        assert!(text.contains("\n        Status:       non-voter\n"), "{text}");
    }
}
