//! `lictor locks`: lists the locked keys with their holders.

use std::process::ExitCode;
use std::time::Duration;

use lictor_client::types::{HeldLock, LockReport};
use lictor_core::api::locks::MAX_LOCKS;

use crate::client::{Client, Options};
use crate::error::{self, CommandError};
use crate::explain;
use crate::format::{Format, NO_LEADER, age};
use crate::line::one_line;
use crate::table::table;

/// Lists the locks that are held
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the locked keys with their holders: the session's name, node and TTL, and the age of the lock.\n\
                  Also lists who holds or waits for a slot of a semaphore, and the keys that are in a lock delay.\n\n\
                  If ACLs are enabled, the token needs key:read for the keys and session:read for their holders.\n\n    \
                  $ lictor locks\n    \
                  $ lictor locks service/"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Prefix of the keys. [default: all keys]
    prefix: Option<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(list(args))
}

fn list(Args { client, format, prefix }: Args) -> Result<(), CommandError> {
    let prefix = prefix.unwrap_or_default();
    // The `kv` commands and `lictor lock` also ignore a leading slash.
    let prefix = prefix.strip_prefix('/').unwrap_or(&prefix);
    let found = Client::new(client).and_then(|client| client.call(|api| api.operator().locks(prefix).indexed()));
    let found = found.map_err(|error| match explain::needs_upgrade(&error) {
        Some(why) => CommandError(format!("Error listing locks: {why}")),
        None => CommandError(error.message("listing locks")),
    })?;
    if !found.known_leader {
        complain!("{NO_LEADER}");
    }
    format.print(&found.value, |report| screen(report, prefix));
    Ok(())
}

fn screen(report: &LockReport, prefix: &str) -> String {
    let delays = report.delays.iter().map(|delay| {
        let remaining = age(Duration::from_secs(delay.remaining_seconds));
        vec![delay.key.clone(), format!("lock delay, {remaining} left")]
    });
    let mut rows: Vec<_> = report.locks.iter().map(row).chain(delays).collect();
    rows.sort_by(|one, other| one[0].cmp(&other[0]));

    let below = if prefix.is_empty() { String::new() } else { format!(" below {}", one_line(prefix)) };
    let mut text = match (rows.is_empty(), report.filtered) {
        (true, false) => format!("No lock is held{below}.\n"),
        (true, true) => format!("The token sees no lock{below}, but some may exist.\n"),
        (false, _) => {
            rows.insert(0, ["KEY", "STATE", "HOLDER", "NODE", "AGE", "TTL", "SESSION"].map(str::to_owned).to_vec());
            table(&rows)
        }
    };
    let notes = notes(report);
    if !notes.is_empty() {
        text += &format!("\n{}\n", notes.join("\n"));
    }
    text
}

fn row(lock: &HeldLock) -> Vec<String> {
    let state = match (&*lock.state, lock.limit) {
        ("slot", Some(limit)) => format!("holds 1 of {limit} slots"),
        ("waiting", Some(limit)) => format!("waits for 1 of {limit} slots"),
        ("contending", _) => "holds or waits for a slot".to_owned(),
        (state, _) => state.to_owned(),
    };
    let age = match lock.age_seconds.map(|seconds| age(Duration::from_secs(seconds))) {
        Some(age) if lock.age_exact => age,
        Some(age) => format!(">{age}"),
        None => "unknown".to_owned(),
    };
    let or = |text: &str, empty: &str| if text.is_empty() { empty } else { text }.to_owned();
    let [name, node, ttl] = match &lock.holder {
        Some(holder) => [or(&holder.name, "(unnamed)"), holder.node.clone(), or(&holder.ttl, "none")],
        None => ["(hidden)", "?", "?"].map(str::to_owned),
    };
    vec![lock.key.clone(), state, name, node, age, ttl, lock.session.clone()]
}

/// Explains what the table omits, or leaves uncertain.
fn notes(report: &LockReport) -> Vec<String> {
    let mut notes = Vec::new();
    let has = |fits: fn(&HeldLock) -> bool| report.locks.iter().any(fits);
    if has(|lock| lock.age_seconds.is_some() && !lock.age_exact) {
        notes.push("An age with > is a minimum, because the server did not see that lock being acquired.".to_owned());
    }
    if has(|lock| lock.holder.as_ref().is_some_and(|holder| holder.ttl.is_empty())) {
        notes.push("A session without a TTL keeps its locks even if its program has crashed.".to_owned());
    }
    if has(|lock| lock.holder.is_none()) {
        notes.push("The token lacks session:read for the hidden holders.".to_owned());
    }
    if report.filtered {
        notes.push("The token lacks key:read for some keys, which hides their locks.".to_owned());
    }
    if report.truncated {
        notes.push(format!("Only the first {MAX_LOCKS} keys are listed. Give a longer prefix."));
    }
    notes
}
