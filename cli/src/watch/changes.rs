//! `lictor watch -changes`: prints a change stream.

use std::io::{self, Write as _};

use lictor_client::changes::{ChangeStream, Update, UpdateKind};
use lictor_client::types::{ChangeEvent, Entry, ServiceHealth};

use crate::client::{Client, Error};
use crate::error::CommandError;
use crate::line::{one_line, printable_json};

/// The number of characters of a value that the text format shows.
const SHOWN_CHARACTERS: usize = 200;

/// The keys, prefixes and services to watch, and the cursor at which the change stream starts.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) keys: Vec<String>,
    pub(super) prefixes: Vec<String>,
    pub(super) services: Vec<String>,
    pub(super) cursor: Option<String>,
}

impl Selection {
    /// Creates the change stream. Fails if no key, prefix or service was given.
    pub(super) fn open(self, client: &Client) -> Result<ChangeStream, CommandError> {
        if self.keys.is_empty() && self.prefixes.is_empty() && self.services.is_empty() {
            return Err(CommandError::error("-changes requires at least one -key, -prefix or -service"));
        }
        // The `kv` commands ignore a leading slash, too.
        let relative = |name: &str| name.trim_start_matches('/').to_owned();
        let all = self.keys.iter().fold(client.api().changes(), |all, key| all.key(relative(key)));
        let all = self.prefixes.iter().fold(all, |all, prefix| all.prefix(relative(prefix)));
        let all = self.services.iter().fold(all, |all, service| all.service(service));
        Ok(match self.cursor {
            Some(cursor) => all.resume(cursor),
            None => all.stream(),
        })
    }
}

/// Prints updates until standard output is closed. Any error in the first request is fatal. Later requests are retried
/// unless the error is permanent.
pub(super) async fn print(mut stream: ChangeStream, is_json: bool) -> Result<(), CommandError> {
    loop {
        let update = match stream.next().await {
            Ok(update) => update,
            Err(error) if error.is_transient() && stream.index().is_some() => {
                complain!("The change stream was interrupted: {error}. Resuming in {:?}.", stream.retry_delay());
                continue;
            }
            Err(error) => return Err(CommandError(Error::from(error).http_message("watching changes"))),
        };
        let text = if is_json { json_line(update) } else { text_lines(&update) };
        // Write on a blocking thread, so that a signal can still end the command while the pipe is full.
        let written = tokio::task::spawn_blocking(move || {
            let mut out = io::stdout().lock();
            out.write_all(text.as_bytes()).and_then(|()| out.flush())
        });
        match written.await.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            Err(error) => return Err(CommandError::error(format!("Cannot write to standard output: {error}"))),
        }
    }
}

fn json_line(update: Update) -> String {
    let json = serde_json::to_string(&ChangeEvent::from(update)).expect("an event serializes to JSON");
    printable_json(&json) + "\n"
}

/// Formats an update as one line per key or service instance. Each line starts with the index.
fn text_lines(update: &Update) -> String {
    let mut lines = match &update.kind {
        UpdateKind::State => vec!["state".to_owned()],
        UpdateKind::Reset { reason } => vec![format!("reset ({reason})")],
        _ => Vec::new(),
    };
    lines.extend(update.deleted_keys.iter().map(|key| format!("delete key {key}")));
    lines.extend(update.keys.iter().map(describe_entry));
    for service in &update.services {
        let name = &service.name;
        if service.complete && update.kind == UpdateKind::Change {
            lines.push(format!("clear service {name}"));
        }
        lines.extend(service.removed.iter().map(|gone| format!("delete service {name} {}/{}", gone.node, gone.id)));
        lines.extend(service.instances.iter().map(|instance| describe_instance(name, instance)));
    }
    lines.iter().flat_map(|line| [format!("{} {}", update.index, one_line(line)), "\n".to_owned()]).collect()
}

fn describe_entry(entry: &Entry) -> String {
    let size = entry.value.len();
    let value = match entry.text().map(|text| (text, text.char_indices().nth(SHOWN_CHARACTERS))) {
        Some((text, None)) => format!("{text:?}"),
        Some((text, Some((end, _)))) => format!("{:?}... ({size} bytes)", &text[..end]),
        None => format!("({size} bytes of binary data)"),
    };
    let lock = entry.session.as_ref().map_or_default(|session| format!(" (locked by session {session})"));
    format!("set key {} = {value}{lock}", entry.key)
}

fn describe_instance(name: &str, instance: &ServiceHealth) -> String {
    let has = |status: &&str| instance.checks.iter().any(|check| check.status == *status);
    let status = ["critical", "warning"].into_iter().find(has).unwrap_or("passing");
    let (node, id, host, port) = (&instance.node.node, &instance.service.id, instance.host(), instance.service.port);
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    format!("set service {name} {node}/{id} = {address} {status}")
}
