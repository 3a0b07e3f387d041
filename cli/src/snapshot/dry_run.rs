//! `lictor snapshot restore -dry-run`: compares a file with a snapshot of the cluster's current state.
//!
//! The command sends only reads, so no agent of any release can mistake it for a restore.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::Seek as _;
use std::time::Duration;

use hyper::StatusCode;
use lictor_core::store::{Contents, Store};
use serde_json::Value;

use super::{Loaded, load, open_seekable, summary};
use crate::client::{self, Client, Error, Options};
use crate::error::CommandError;
use crate::table::table;

/// Prints what a restore of the file `name` would do. `from_datacenter` is the operator's confirmation of its origin.
pub(super) fn run(options: Options, name: &OsStr, from_datacenter: Option<&str>) -> Result<(), CommandError> {
    let file = open_seekable(name)?;
    let mut snapshot = load(&file).map_err(|error| CommandError(format!("Error verifying snapshot: {error}")))?;
    let failed = |why: String| CommandError(format!("Error reading the cluster's current state: {why}"));
    let client = Client::new(options).map_err(|error| failed(error.to_string()))?;
    let cluster = download(&client).map_err(failed)?;

    say!("Origin: {}", describe_origin(&snapshot));
    say!("Saved:  {}", describe_age(&snapshot.meta.id));
    if let Some(origin) = &cluster.provenance.origin {
        say!("Target: {origin}");
    }
    match has_replica(&client) {
        // A restore keeps the records that are replicated from the primary datacenter, and ignores those in the file.
        Ok(true) => snapshot.store = snapshot.store.without_replica(),
        Ok(false) => {}
        Err(why) => say!("Cannot tell whether this datacenter would ignore the file's global ACL records: {why}"),
    }
    say!("\n{}", format_changes(&cluster.store.contents(), &snapshot.store.contents()));
    if let Some(left_out) = snapshot.left_out.as_ref().filter(|left_out| !left_out.is_empty()) {
        say!("The restore would skip this unsupported data: {left_out}");
    }
    if cluster.store.tokens().next().is_some() {
        say!("{}", describe_token(own_secret(&client), &cluster.store, &snapshot.store));
    }

    let verdict = match (from_datacenter, &snapshot.provenance.origin) {
        (Some(name), Some(origin)) => origin.check_name(name),
        (Some(_), None) => Ok(()),
        (None, _) => cluster.provenance.admit(&snapshot.provenance).map_err(|error| error.to_string()),
    };
    let needed = snapshot.store.protocol();
    // Consul's format has no protocol version.
    if snapshot.left_out.is_none() && cluster.left_out.is_none() && needed > cluster.store.protocol() {
        say!("The restore would fail: the snapshot requires protocol version {needed}, which is not active yet.");
    } else if let Err(why) = verdict {
        say!("The restore would fail: {why}.");
        say!("Consul, and a cluster of Lictor 0.7.0 or earlier, would not refuse the file.");
    }
    say!("This was a dry run. Nothing was changed.");
    Ok(())
}

/// Saves a snapshot to an unnamed temporary file, and decodes it.
fn download(client: &Client) -> Result<Loaded, String> {
    let mut file = tempfile::tempfile().map_err(|error| format!("{error}. Set TMPDIR to a writable directory"))?;
    let copy = async { client::copy(client.api().operator().save_snapshot().await?, &mut file).await };
    client::runtime().and_then(|runtime| runtime.block_on(copy)).map_err(|error| error.to_string())?;
    file.rewind().map_err(|error| error.to_string())?;
    load(&file).map_err(|error| error.to_string())
}

/// Returns whether the datacenter replicates the tokens of a primary datacenter.
fn has_replica(client: &Client) -> Result<bool, Error> {
    match client.call(|api| api.acl().replication()) {
        Ok(replication) => Ok(replication.replicated_index > 0),
        // ACLs are disabled.
        Err(Error::Status { status: StatusCode::UNAUTHORIZED, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the secret of the token that the agent uses for this command, which may be the agent's default token.
fn own_secret(client: &Client) -> Result<String, String> {
    let token: Value = client.call(|api| api.query("acl/token/self")).map_err(|error| error.to_string())?;
    token["SecretID"].as_str().map(str::to_owned).ok_or_else(|| "the agent did not return the token".to_owned())
}

fn describe_origin(snapshot: &Loaded) -> String {
    match &snapshot.provenance.origin {
        Some(origin) => origin.to_string(),
        None if snapshot.left_out.is_some() => "unknown, because Consul does not record it".to_owned(),
        None => "unknown, because Lictor before 0.8.0 does not record it".to_owned(),
    }
}

fn describe_age(id: &str) -> String {
    let (Some(date), Some(time)) = (summary::date(id), summary::saved_at(id)) else { return "unknown".to_owned() };
    match time.elapsed() {
        Ok(age) => format!("{date}, {} ago", humantime::format_duration(Duration::from_secs(age.as_secs()))),
        Err(_) => format!("{date}, which is ahead of this machine's clock"),
    }
}

fn describe_token(secret: Result<String, String>, cluster: &Store, snapshot: &Store) -> String {
    let secret = match secret {
        Ok(secret) => secret,
        Err(why) => return format!("Cannot tell whether your token would vanish: {why}"),
    };
    let outcome = match (cluster.token(&secret), snapshot.token(&secret)) {
        (None, _) => "stay, because the primary datacenter stores it",
        (Some(_), None) => {
            "vanish, because the snapshot lacks it. The servers recreate only their configured initial management token"
        }
        (Some(current), Some(saved)) if current == saved => "stay",
        (Some(_), Some(_)) => "stay, with the permissions that it has in the snapshot",
    };
    format!("Your token would {outcome}.")
}

/// The numbers of rows of one table that a restore would affect.
#[derive(Debug, Default, PartialEq, Eq)]
struct Changes {
    added: usize,
    changed: usize,
    deleted: usize,
    unchanged: usize,
}

impl Changes {
    /// Compares two versions of a table. `split` returns a row's key and its content.
    fn new<'a, T, K: Ord, V: PartialEq>(current: &'a [T], saved: &'a [T], split: impl Fn(&'a T) -> (K, V)) -> Self {
        let mut remaining: BTreeMap<K, V> = current.iter().map(&split).collect();
        let mut changes = Self::default();
        for (key, content) in saved.iter().map(&split) {
            match remaining.remove(&key) {
                None => changes.added += 1,
                Some(before) if before == content => changes.unchanged += 1,
                Some(_) => changes.changed += 1,
            }
        }
        changes.deleted = remaining.len();
        changes
    }
}

fn format_changes(current: &Contents, saved: &Contents) -> String {
    let tables = [
        ("Keys", Changes::new(&current.entries, &saved.entries, |it| (&it.key, (&it.value, it.flags, it.session)))),
        ("Sessions", Changes::new(&current.sessions, &saved.sessions, |it| (it.id, it))),
        ("Queries", Changes::new(&current.queries, &saved.queries, |it| (&it.id, it))),
        ("Nodes", Changes::new(&current.nodes, &saved.nodes, |it| (&it.name, it))),
        ("Services", Changes::new(&current.services, &saved.services, |it| ((&it.node, &it.id), it))),
        ("Checks", Changes::new(&current.checks, &saved.checks, |it| ((&it.node, &it.id), it))),
        ("Tokens", Changes::new(&current.tokens, &saved.tokens, |it| (&it.id, it))),
        ("Policies", Changes::new(&current.policies, &saved.policies, |it| (it.id, it))),
        ("Roles", Changes::new(&current.roles, &saved.roles, |it| (it.id, it))),
        ("Auth methods", Changes::new(&current.auth_methods, &saved.auth_methods, |it| (&it.name, it))),
        ("Binding rules", Changes::new(&current.binding_rules, &saved.binding_rules, |it| (it.id, it))),
    ];
    let mut rows = vec![["Object", "Added", "Changed", "Deleted", "Unchanged"].map(str::to_owned).to_vec()];
    for (name, changes) in tables.into_iter().filter(|(name, it)| *name == "Keys" || *it != Changes::default()) {
        let counts = [changes.added, changes.changed, changes.deleted, changes.unchanged];
        rows.push([name.to_owned()].into_iter().chain(counts.map(|count| count.to_string())).collect());
    }
    table(&rows)
}
