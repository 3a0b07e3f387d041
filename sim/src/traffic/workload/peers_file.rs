//! Simulates an operator who rehearses a recovery with `raft/peers.json` on copies of the servers' disks.
//!
//! Each rehearsal writes a random `peers.json` and runs the recovery code. The production driver runs the same code
//! when it starts a server. A model of the file format predicts the resulting configuration or error.

use std::net::SocketAddr;

use lictor_core::file::FileOp;
use lictor_core::id::PeerId;
use lictor_core::raft::{Configuration, Payload, Server};
use lictor_core::recovery::{self, Failure, PEERS, Recovered};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde_json::{Value, json};

use super::{Kind, Workload};
use crate::check::CheckOutcome;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::disk::Disk;
use crate::world::kernel::host::{address, peer};
use crate::world::kernel::rng::RngExt as _;
use crate::world::stats::{Counts, counts};
use crate::{require, violation};

/// The registry entry of this workload.
pub(super) const KIND: Kind = Kind {
    key: "peers_file",
    draw: |_, _| json!({}),
    build: |_, _| Ok(Box::new(Rehearsals { rng: Rng::seeded(0), counts: Files::default() })),
};

/// The interval between two rehearsals.
const INTERVAL: Duration = Duration::from_secs(2);
/// The maximum size of `peers.json`.
const MAX_BYTES: usize = 1 << 20;

counts! {
    /// Counts of the generated files.
    Files {
        /// Files that replaced the raft configuration.
        forced: "applied",
        /// Valid files that were removed without effect.
        removed: "removed",
        /// Invalid files.
        rejected: "rejected",
    }
}

/// An element of the server list in `peers.json`.
#[derive(Clone, Debug)]
enum Item {
    Address(SocketAddr),
    /// A server object with an ID, an address and the optional field `non_voter`.
    Server(PeerId, SocketAddr, Option<bool>),
    Invalid(Value),
}

impl Item {
    fn draw(rng: &mut Rng, id: PeerId, at: SocketAddr) -> Self {
        if rng.one_in(12) {
            let invalid = [
                json!(7),
                json!(at.ip()),
                json!({ "id": id.0 }),
                json!({ "address": at }),
                json!({ "id": 1, "address": at }),
                json!({ "id": id.0.simple().to_string(), "address": at }),
                json!({ "id": id.0, "address": SocketAddr::new(at.ip(), 0) }),
                json!({ "id": id.0, "address": at, "non_voter": "true" }),
            ];
            return Self::Invalid(rng.pick(&invalid).clone());
        }
        match rng.below(3) {
            0 => Self::Address(at),
            _ => Self::Server(id, at, *rng.pick(&[None, None, Some(false), Some(true)])),
        }
    }

    fn json(&self) -> Value {
        match self {
            Self::Address(at) => json!(at),
            Self::Server(id, at, None) => json!({ "id": id.0, "address": at }),
            Self::Server(id, at, Some(non_voter)) => json!({ "id": id.0, "address": at, "non_voter": non_voter }),
            Self::Invalid(value) => value.clone(),
        }
    }
}

/// Returns the configuration that a server list describes, or `None` if the list is invalid.
fn model(items: &[Item], known: &Configuration) -> Option<Configuration> {
    let mut members = Configuration::default();
    for item in items {
        let (id, address, voter) = match item {
            Item::Server(id, at, non_voter) => Some((*id, *at, *non_voter != Some(true))),
            Item::Address(at) => known.servers.iter().find(|(_, it)| it.address == *at).map(|(id, _)| (*id, *at, true)),
            Item::Invalid(_) => None,
        }?;
        if members.servers.iter().any(|(other, server)| *other == id || server.address == address) {
            return None;
        }
        members.servers.insert(id, Server { address, voter });
    }
    members.servers.values().any(|server| server.voter).then_some(members)
}

/// Generates a server list from the known servers. Some of the servers are omitted, moved, replaced or duplicated.
fn draw_items(rng: &mut Rng, known: &Configuration) -> Vec<Item> {
    let mut items = Vec::new();
    for (number, (id, server)) in known.servers.iter().enumerate() {
        let (other_id, other_address) = (peer(100 + number), address(100 + number, 0));
        let servers = match rng.below(16) {
            0 | 1 => Vec::new(),
            2 => vec![(*id, other_address)],
            3 => vec![(other_id, server.address)],
            4 => vec![(*id, server.address), (other_id, other_address)],
            5 => vec![(*id, server.address), *rng.pick(&[(*id, other_address), (other_id, server.address)])],
            _ => vec![(*id, server.address)],
        };
        items.extend(servers.into_iter().map(|(id, at)| Item::draw(rng, id, at)));
    }
    items
}

/// Generates the text of a `peers.json` file for a server list. Also returns whether the text itself is valid.
fn draw_text(rng: &mut Rng, items: &[Item]) -> (String, bool) {
    let list = Value::Array(items.iter().map(Item::json).collect()).to_string();
    let padded = |size: usize| format!("{list}{}", " ".repeat(size - list.len()));
    match rng.below(60) {
        0 => (padded(MAX_BYTES), true),
        1 => (padded(MAX_BYTES + 1), false),
        2 | 3 => (format!("{{\"servers\": {list}}}"), false),
        4 | 5 => (list[..list.len() - 1].to_owned(), false),
        6..=12 => (format!("\u{feff}{list}\n"), true),
        _ => (list, true),
    }
}

/// Returns whether another leader may truncate the entry with a server's latest raft configuration.
fn may_lose_members(recovered: &Recovered) -> bool {
    let latest = recovered.log.entries.iter().rfind(|entry| matches!(entry.payload, Payload::Configuration(_)));
    // All servers of a cluster have the same first entry.
    let is_open = latest.is_some_and(|entry| entry.index.0 > recovered.log.hard_state.commit.0.max(1));
    is_open && recovered.configuration().is_some_and(|members| members.voter_count() > 1)
}

fn apply(disk: &mut Disk, operations: &[FileOp]) {
    disk.repair(operations);
    disk.sync_repairs(operations);
}

/// The `peers.json` workload.
#[derive(Debug)]
struct Rehearsals {
    rng: Rng,
    counts: Files,
}

impl Rehearsals {
    fn rehearse(&mut self, world: &World, host: usize) -> CheckOutcome {
        let (config, mut disk) = (&world.hosts[host].config, world.hosts[host].disk.durable());
        let Ok(before) = recovery::recover(&mut disk, Some(config.id), usize::MAX) else { return Ok(()) };
        let Some(known) = before.configuration() else { return Ok(()) };
        let items = draw_items(&mut self.rng, known);
        let (text, is_valid) = draw_text(&mut self.rng, &items);
        // Do not simulate a lost log for a sole voter. A server that lists itself as the only voter restores the log
        // that was set aside.
        let is_alone = model(&items, known).is_some_and(|members| members.voters().eq([config.id]));
        let has_lost_log = !is_alone && self.rng.one_in(5);
        if has_lost_log {
            let Ok(recovered) = recovery::set_log_aside(&mut disk);
            apply(&mut disk, &recovered.repairs);
        }
        let expected = if has_lost_log { model(&items, &Configuration::default()) } else { model(&items, known) };
        let expected = expected.filter(|_| is_valid);
        apply(&mut disk, &[FileOp::Write { file: PEERS.to_owned(), offset: 0, bytes: text.into() }]);
        let case = format!(
            "{}, with the raft configuration {known} (log lost: {has_lost_log}), read the peers.json entries {items:?}",
            name(host)
        );
        let (recovered, members) = match (recovery::recover(&mut disk, Some(config.id), usize::MAX), expected) {
            (Ok(recovered), Some(members)) => (recovered, members),
            (Err(Failure::Peers(_)), None) => {
                self.counts.rejected += 1;
                return Ok(());
            }
            (found, expected) => {
                let found = found.map(|recovered| recovered.forced);
                return Err(violation!(
                    "peers-file/parsed",
                    [Host(host)],
                    "{case} as {found:?}, expected {expected:?}"
                ));
            }
        };
        let forced = Some(members).filter(|members| !has_lost_log && (members != known || may_lose_members(&before)));
        apply(&mut disk, &recovered.repairs);
        let is_kept = disk.contents(PEERS).is_some();
        require!(
            recovered.forced == forced && is_kept == forced.is_some(),
            "peers-file/applied",
            [Host(host)],
            "{case} and forced the configuration {:?} (file kept: {is_kept}), expected {forced:?}",
            recovered.forced
        );
        require!(
            recovered.warnings.iter().any(|warning| warning.contains(PEERS)),
            "peers-file/reported",
            [Host(host)],
            "{case}, but logged no warning about that file"
        );
        let verdict = recovered.check_config(config);
        require!(
            verdict.is_ok() == forced.as_ref().is_none_or(|members| members.is_member(config.id)),
            "peers-file/lists-this-server",
            [Host(host)],
            "{case}, but the startup check wrongly returned {verdict:?}"
        );
        self.counts.forced += u64::from(is_kept);
        self.counts.removed += u64::from(!is_kept);
        Ok(())
    }
}

impl Workload for Rehearsals {
    fn name(&self) -> &'static str {
        "peers file"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("peers file", 0);
        world.set_timer(INTERVAL, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if world.has_clients() {
            world.set_timer(INTERVAL, 0);
        }
        let host = self.rng.below(world.plan.servers() as u64) as usize;
        self.rehearse(world, host)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("peers file", self.counts.named())]
    }
}
