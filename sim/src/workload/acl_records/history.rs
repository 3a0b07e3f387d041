//! Derives the history of the ACL tables from the committed log, and checks each server's store against that history.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::{Change, TokenSpec};
use lictor_core::id::Index;
use lictor_core::protocol::Protocol;
use lictor_core::store::{Command, acl};

use super::tables::{Outcome, Tables};
use super::validation::LIFETIME;
use crate::check::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::World;
use crate::{require, violation};

/// The state of the ACL tables after a log entry.
#[derive(Debug, Default)]
pub(super) struct Version {
    index: Index,
    pub(super) tables: Tables,
    /// The ACL change that a client requested in the log entry at `index`, and the outcome of that change.
    pub(super) cause: Option<(Change, Outcome)>,
}

#[derive(Debug)]
pub(super) struct History {
    /// All versions, starting with the initial tables.
    pub(super) versions: Vec<Version>,
    /// The valid changes that clients have sent. Each change is in normalized form, as it must appear in the log.
    pub(super) sent: Vec<Change>,
    /// The indexes that the operator has written to `acl-bootstrap-reset` files to allow another bootstrap.
    pub(super) reset_indexes: BTreeSet<Index>,
    /// The number of commands that were applied.
    applied: usize,
}

impl Default for History {
    fn default() -> Self {
        Self { versions: vec![Version::default()], sent: Vec::new(), reset_indexes: BTreeSet::new(), applied: 0 }
    }
}

impl History {
    pub(super) fn latest(&self) -> &Tables {
        &self.versions[self.versions.len() - 1].tables
    }

    fn apply(&mut self, index: Index, command: acl::Command) -> CheckOutcome {
        let (mut tables, mut cause) = (self.latest().clone(), None);
        match command {
            acl::Command::Provide(token) => tables.provide(index, token),
            acl::Command::Expire { until } => tables.expire(until),
            acl::Command::Change { change, stamp } => {
                self.check_logged(index, &change, stamp)?;
                cause = Some(((*change).clone(), tables.apply(index, *change, stamp)));
            }
            other => {
                return Err(violation!("acl/only-valid-logged", [Entry(index)], "unexpected log entry: {other:?}"));
            }
        }
        self.versions.push(Version { index, tables, cause });
        Ok(())
    }

    /// Checks that the leader was allowed to propose the ACL change in the log entry at `index`.
    fn check_logged(&self, index: Index, change: &Change, stamp: acl::Stamp) -> CheckOutcome {
        require!(
            self.sent.iter().rev().any(|sent| sent == change),
            "acl/only-valid-logged",
            [Entry(index)],
            "entry {index} is not the normalized form of a valid request: {change:?}"
        );
        require!(
            stamp.reset_index == Index(0) || self.reset_indexes.contains(&stamp.reset_index),
            "acl/bootstrap-needs-reset-file",
            [Entry(index)],
            "entry {index} repeats the ACL bootstrap, but no bootstrap reset file has contained the index {}",
            stamp.reset_index
        );
        if let Change::CreateToken(TokenSpec { expires: Some(expires), .. }) = change {
            require!(
                (stamp.time + LIFETIME.0..=stamp.time + LIFETIME.1).contains(expires),
                "acl/lifetime-limited",
                [Entry(index)],
                "entry {index} creates a token whose lifetime is out of range: created at {:?}, expires at {expires:?}",
                stamp.time
            );
        }
        Ok(())
    }
}

/// Compares a server's store with the [`History`] whenever the store has advanced or was loaded from disk.
#[derive(Debug, Default)]
pub(super) struct StoredRecords {
    /// For each host, the index at which its store was last compared with the history.
    compared: BTreeMap<usize, Index>,
}

impl Checker for StoredRecords {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.compared.remove(&host);
        self.handle_step(world, host)
    }

    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let mut history = world.record.shared.lock::<History>();
        while let Some((index, bytes)) = world.record.commands().get(history.applied) {
            if let Ok(Command::Acl(command)) = Command::decode(bytes, Protocol::NEWEST) {
                history.apply(*index, command)?;
            }
            history.applied += 1;
        }
        let Some(store) = world.agent(host).map(lictor_core::agent::Agent::store) else { return Ok(()) };
        let index = store.index();
        if self.compared.insert(host, index) == Some(index) {
            return Ok(());
        }
        let Version { tables, cause, .. } =
            &history.versions[history.versions.partition_point(|version| version.index <= index) - 1];
        let contents = store.contents();
        require!(
            tables.matches(&contents),
            "acl/records-match-log",
            [Host(host), Snapshot],
            "at index {index}, after {cause:?}, {} has the ACL records {:?}, expected {tables:?}",
            name(host),
            (&contents.tokens, &contents.policies, &contents.roles, contents.reset_index)
        );
        Ok(())
    }
}
