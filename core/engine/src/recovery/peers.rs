//! Handles `raft/peers.json`. An operator lists the cluster's members in this file to recover from the permanent loss
//! of a quorum.
//!
//! The file contains either a list of addresses, such as `["10.1.0.1:8300"]`, or a list of servers, such as `[{"id":
//! "adf4238a-882b-9ddc-4a9d-5b6758e4159e", "address": "10.1.0.1:8300", "non_voter": false}]`.

use std::fmt::Write as _;
use std::net::SocketAddr;

use serde_json::{Map, Value};
use uuid::Uuid;

use super::{Files, PEERS, Recovered, remove};
use crate::id::{PeerId, Term};
use crate::raft::{Configuration, Server};
use crate::text_file::without_bom;

/// The maximum size of the file, which is far more than any real list of servers needs.
const MAX_BYTES: usize = 1 << 20;

/// The number of terms that a server skips when it resumes after losing the tail of its log. The lost writes may have
/// recorded later terms, which may already have had leaders. Skipping those terms ensures that no term has two leaders.
const SKIPPED_TERMS: u64 = 1_000_000;

/// Reads the file. Keeps at most one byte more than the limit, which is enough to detect a file that is too long.
pub(super) fn read<F: Files>(files: &mut F) -> Result<Vec<u8>, F::Error> {
    let mut text = Vec::new();
    files.read(PEERS, &mut |block| {
        let space = (MAX_BYTES + 1).saturating_sub(text.len());
        text.extend_from_slice(&block[..block.len().min(space)]);
    })?;
    Ok(text)
}

/// Returns whether the file lists the server `id` as the only voter. `known` is the server's last known membership.
pub(super) fn lists_only_voter(text: &[u8], id: Option<PeerId>, known: Option<&Configuration>) -> bool {
    let members = parse(text, &known.cloned().unwrap_or_default());
    id.is_some_and(|id| members.is_ok_and(|members| members.voters().eq([id])))
}

/// Makes this server the only voter after its log has lost its tail. The server continues with the remaining entries.
pub(super) fn continue_alone(text: &[u8], recovered: &mut Recovered) -> Result<(), String> {
    let members = parse(text, &recovered.configuration().cloned().unwrap_or_default())?;
    let (log, list) = (&mut recovered.log, describe(&members));
    let last = log.last();
    recovered.warnings.push(format!(
        "{PEERS}: the cluster continues from the remainder of this server's log, up to entry {} of term {}, and its \
         members are now {list}. Later entries are lost. The file is removed once the new membership is committed",
        last.index, last.term
    ));
    (log.hard_state.term, log.hard_state.vote) = (Term(log.hard_state.term.0 + SKIPPED_TERMS), None);
    recovered.forced = Some(members);
    Ok(())
}

/// Validates `peers.json` and schedules its removal without applying it. This is for a server that has lost its log.
/// Such a server cannot vote safely, so it must wait until the cluster adds it again.
pub(super) fn ignore(text: &[u8], recovered: &mut Recovered) -> Result<(), String> {
    parse(text, &Configuration::default())?;
    recovered.warnings.push(format!(
        "{PEERS} is ignored and removed: this server has lost its log and cannot vote until the cluster adds it again. \
         To continue from the remainder of its log, list only this server, with the ID from its node-id file"
    ));
    recovered.repairs.extend(remove(vec![PEERS.to_owned()]));
    Ok(())
}

/// Parses the contents of `peers.json`, and stores the listed servers in `recovered` as the forced raft configuration.
/// If that configuration is already committed, only schedules the file's removal.
pub(super) fn force(text: &[u8], recovered: &mut Recovered) -> Result<(), String> {
    let known = recovered.configuration().cloned().unwrap_or_default();
    let members = parse(text, &known)?;
    let list = describe(&members);
    if members == known && recovered.truncatable_members().is_none() {
        let line = format!("{PEERS}: the cluster's members are already {list}; removing the file");
        recovered.warnings.push(line);
        recovered.repairs.extend(remove(vec![PEERS.to_owned()]));
        return Ok(());
    }
    let before = if known.servers.is_empty() { "none".to_owned() } else { describe(&known) };
    let change = if members == known { format!("already {list}") } else { format!("now {list}, instead of {before}") };
    recovered.warnings.push(format!(
        "{PEERS}: the cluster's members are {change}. The file is removed once the new \
         membership is committed"
    ));
    recovered.forced = Some(members);
    Ok(())
}

/// Parses the list of members. Addresses are mapped to IDs with `known`, which is this server's last known membership.
fn parse(text: &[u8], known: &Configuration) -> Result<Configuration, String> {
    if text.len() > MAX_BYTES {
        return Err(format!("the file exceeds the limit of {MAX_BYTES} bytes"));
    }
    let value: Value = serde_json::from_slice(without_bom(text)).map_err(|error| format!("invalid JSON: {error}"))?;
    let Value::Array(items) = value else {
        return Err("expected a list of addresses, such as [\"10.1.0.1:8300\"], or a list of objects with \
            \"id\" and \"address\""
            .to_owned());
    };
    let mut members = Configuration::default();
    for (n, item) in (1..).zip(&items) {
        let (id, server) = match item {
            Value::String(text) => by_address(text, known),
            Value::Object(fields) => by_id(fields),
            _ => Err("expected an address string or an object with \"id\" and \"address\"".to_owned()),
        }
        .map_err(|problem| format!("server {n} of {}: {problem}", items.len()))?;
        if let Some((other, _)) = members.servers.iter().find(|(_, other)| other.address == server.address) {
            return Err(format!("the address {} is listed twice, for servers {other} and {id}", server.address));
        }
        if members.servers.insert(id, server).is_some() {
            return Err(format!("the server {id} is listed twice"));
        }
    }
    if members.voter_count() == 0 {
        return Err(
            "the list has no voter: include at least one server that does not set \"non_voter\" to true".to_owned()
        );
    }
    Ok(members)
}

fn by_address(text: &str, known: &Configuration) -> Result<(PeerId, Server), String> {
    let address = address(text)?;
    let mut matching = known.servers.iter().filter(|(_, server)| server.address == address);
    let server = matching.next();
    if matching.next().is_some() {
        return Err(format!("several servers are known at {address}; use the format with IDs"));
    }
    let (id, _) = server.ok_or_else(|| {
        let others: Vec<_> = known.servers.values().map(|server| server.address.to_string()).collect();
        let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
        format!(
            "no server is known at {address} (known addresses: {others}); to list other servers, use the format with \
             IDs: [{{\"id\": \"…\", \"address\": \"{address}\"}}]"
        )
    })?;
    Ok((*id, Server { address, voter: true }))
}

fn by_id(fields: &Map<String, Value>) -> Result<(PeerId, Server), String> {
    let text = |name: &str| match fields.get(name) {
        Some(Value::String(text)) => Ok(text.as_str()),
        Some(_) => Err(format!("\"{name}\" must be a string")),
        None => Err(format!("\"{name}\" is missing")),
    };
    let id = text("id")?;
    let uuid = Some(id).filter(|id| id.len() == 36).and_then(|id| Uuid::try_parse(id).ok());
    let uuid = uuid.ok_or_else(|| {
        format!("{id:?} is not a valid server ID; expected a UUID such as \"adf4238a-882b-9ddc-4a9d-5b6758e4159e\"")
    })?;
    let address = address(text("address")?)?;
    let voter = match fields.get("non_voter") {
        None => true,
        Some(Value::Bool(non_voter)) => !non_voter,
        Some(_) => return Err("\"non_voter\" must be true or false".to_owned()),
    };
    Ok((PeerId(uuid), Server { address, voter }))
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    address.ok_or_else(|| format!("{text:?} is not an address with a port: use IP:port, such as \"10.1.0.1:8300\""))
}

/// Formats a configuration for messages, such as "1 server (10.1.0.1:8300)".
fn describe(configuration: &Configuration) -> String {
    let count = configuration.servers.len();
    let mut text = format!("{count} server{} (", if count == 1 { "" } else { "s" });
    for (n, server) in configuration.servers.values().enumerate() {
        let separator = if n == 0 { "" } else { ", " };
        let suffix = if server.voter { "" } else { " as non-voter" };
        let _ = write!(text, "{separator}{}{suffix}", server.address);
    }
    text.push(')');
    text
}
