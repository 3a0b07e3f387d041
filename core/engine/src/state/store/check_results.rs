//! Finds the new results of existing checks in a command. The quota never refuses such a result, but may shorten its
//! output.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::txn::Op;
use super::{Command, Store};
use crate::api::catalog::Check;
use crate::api::health::CRITICAL;
use crate::api::txn::{CatalogOp, CatalogVerb, Record};

/// The size of the output that agents keep by default, with their note about truncation.
const USUAL_OUTPUT_BYTES: usize = 4352;

/// The bytes that a command's check results add to the store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResultGrowth {
    /// The growth of the statuses, up to the longest valid one.
    pub(crate) statuses: u64,
    /// The growth of the outputs, up to their usual size.
    pub(crate) outputs: u64,
}

impl Store {
    /// Returns the growth that is due to new results of existing checks.
    pub(crate) fn growth_of_check_results(&self, command: &Command) -> ResultGrowth {
        // A command may name a check several times, and only its last result is stored.
        let mut results = BTreeMap::new();
        for (node, check) in written_checks(command) {
            let Some(stored) = self.check(node, &check.id) else { continue };
            let status_bytes = if check.status.is_empty() { CRITICAL.len() } else { check.status.len() };
            let status = status_bytes.min(CRITICAL.len()).saturating_sub(stored.status.len());
            let output = check.output.len().min(USUAL_OUTPUT_BYTES).saturating_sub(stored.output.len());
            let growth = ResultGrowth { statuses: status as u64, outputs: output as u64 };
            results.insert((stored.node.clone(), stored.id.clone()), growth);
        }

        ResultGrowth {
            statuses: results.values().map(|it| it.statuses).sum(),
            outputs: results.values().map(|it| it.outputs).sum(),
        }
    }

    /// Returns a command with shorter outputs for existing checks, or `None` if no output would grow. An unusually long
    /// output is cut to the usual size, and any other to the size of the stored one.
    pub(crate) fn with_shorter_outputs(&self, command: &Command) -> Option<Command> {
        written_checks(command).iter().find_map(|(node, check)| self.shorter_output(node, check))?;

        let mut command = command.clone();
        self.shorten_outputs(&mut command);
        Some(command)
    }

    fn shorten_outputs(&self, command: &mut Command) {
        match command {
            Command::Stamped(stamped) => self.shorten_outputs(&mut stamped.command),
            Command::Register(registration) | Command::RegisterKeepingNode(registration) => {
                let registration = &mut **registration;
                for check in &mut registration.checks {
                    if let Some(bytes) = self.shorter_output(node_of(check, &registration.node.name), check) {
                        check.output.truncate(bytes);
                    }
                }
            }
            Command::Txn(ops) => {
                for op in ops {
                    if let Op::Catalog(CatalogOp { verb: CatalogVerb::Set | CatalogVerb::Cas, record }) = op
                        && let Record::Check(check) = record
                        && let Some(bytes) = self.shorter_output(&check.node, check)
                    {
                        Arc::make_mut(check).output.truncate(bytes);
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns the size to which a check's output is cut next, or `None` if the output does not grow.
    fn shorter_output(&self, node: &str, check: &Check) -> Option<usize> {
        let stored_bytes = self.check(node, &check.id)?.output.len();
        let sizes = [stored_bytes.max(USUAL_OUTPUT_BYTES), stored_bytes];
        let bytes = sizes.into_iter().find(|bytes| *bytes < check.output.len())?;
        Some(check.output.floor_char_boundary(bytes))
    }
}

/// Returns the checks that a command writes, each with the name of its node.
fn written_checks(command: &Command) -> Vec<(&str, &Check)> {
    let mut checks = Vec::new();
    match command.as_unstamped() {
        Command::Register(registration) | Command::RegisterKeepingNode(registration) => {
            checks.extend(registration.checks.iter().map(|check| (node_of(check, &registration.node.name), check)));
        }
        Command::Txn(ops) => {
            for op in ops {
                if let Op::Catalog(CatalogOp { verb: CatalogVerb::Set | CatalogVerb::Cas, record }) = op
                    && let Record::Check(check) = record
                {
                    checks.push((check.node.as_str(), &**check));
                }
            }
        }
        _ => {}
    }
    checks
}

/// Returns the node of a check in the registration of `node`.
fn node_of<'a>(check: &'a Check, node: &'a str) -> &'a str {
    if check.node.is_empty() { node } else { &check.node }
}
