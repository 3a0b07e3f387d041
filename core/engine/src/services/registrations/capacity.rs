//! Limits the number of registrations and their [memory](super::size).
//!
//! The memory limit applies only to a client's change that needs more memory than before. State files and configuration
//! files always load, so an agent can be above the limit.

use std::collections::BTreeMap;

use super::definition::{StatusSource, ValidService};
use super::expansion::Expansion;
use super::size::{ServiceSize, Size};
use super::{Registrations, check_status};
use crate::api::Error;
use crate::api::agent::CheckDefinition;
use crate::error::{Busy, CommitFailure};

/// The divisor of the limit that gives the reserve above it. Outputs, maintenance reasons and small edits may use it.
const RESERVE_DIVISOR: usize = 32;

/// The maximum growth of a small edit, such as another port or token. Every new service or check is larger.
const SMALL_EDIT_BYTES: usize = 512;

/// The part of an output or a maintenance reason that is kept even if the reserve is used up.
const KEPT_TEXT_BYTES: usize = 64;

/// The memory that registrations may use, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    /// The limit, or `None` if the agent's memory is unknown.
    pub(crate) limit: Option<usize>,
    /// The part of the limit that blocking queries held when the latest registration arrived.
    pub(crate) lent: usize,
}

/// What a service's registration does with the existing checks that it omits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OmittedChecks {
    Stay,
    Go,
}

impl Registrations {
    /// Returns the memory that counts towards the limit.
    pub(crate) fn counted_bytes(&self) -> usize {
        self.registry.size().peak()
    }

    /// Checks that a service and its checks fit in place of those with the same IDs. Registrations and updates share
    /// these limits.
    pub(super) fn check_capacity_for_service(&self, valid: &ValidService, omitted: OmittedChecks) -> Result<(), Error> {
        let id = &valid.service.id;
        let old = self.registry.service(id);
        let limit = self.options.services;
        if old.is_none() && self.registry.services().len() >= limit {
            return Err(Error::Busy { what: Busy::Services, limit: limit as u64 });
        }
        self.check_capacity_for_checks(valid.checks.iter().filter(|it| self.registry.check(&it.id).is_none()).count())?;

        // The last definition of an ID wins.
        let defined: BTreeMap<_, _> = valid.checks.iter().map(|check| (&check.id, check)).collect();
        let mut size = self.registry.size();
        for check in defined.values() {
            size = size + Size::from_definition(check) - self.replaced_size(&check.id);
        }

        let mut kept = 0;
        let others = self.registry.checks_of(id).filter(|id| !defined.contains_key(id));
        for check in others.filter_map(|id| self.registry.check(id)) {
            if omitted == OmittedChecks::Stay || check.source == StatusSource::Maintenance {
                kept += 1;
            } else {
                size = size - self.registry.size_of(check);
            }
        }

        let before = old.map_or_default(|old| old.size.with_checks(kept));
        self.check_memory(size + ServiceSize::new(&valid.service).with_checks(kept + defined.len()) - before)?;

        let checks_before = self.registry.count_checks_of(id);
        let old = old.map(|old| &old.entry);
        let before = old.map_or_default(|old| Expansion::new(checks_before, [id, &old.name], old.tags.as_ref()));
        Expansion::new(kept + defined.len(), [id, &valid.service.name], valid.service.tags.as_ref()).check(before)
    }

    /// Checks that a check fits in place of the one with the same ID.
    pub(super) fn check_capacity_for_check(&self, check: &CheckDefinition) -> Result<(), Error> {
        self.check_capacity_for_checks(usize::from(self.registry.check(&check.id).is_none()))?;
        let added = Size::from_definition(check) + self.registry.size_per_check(&check.service_id);
        self.check_memory(self.registry.size() + added - self.replaced_size(&check.id))
    }

    /// Checks that the number of checks can grow by `new`.
    pub(super) fn check_capacity_for_checks(&self, new: usize) -> Result<(), Error> {
        let limit = self.options.checks;
        if new > 0 && self.registry.checks().len() + new > limit {
            return Err(Error::Busy { what: Busy::Checks, limit: limit as u64 });
        }
        Ok(())
    }

    /// Returns the memory that a new definition of a check frees. The output stays.
    fn replaced_size(&self, id: &str) -> Size {
        let old = self.registry.check(id);
        old.map_or_default(|old| old.size + self.registry.size_per_check(&old.entry.service_id))
    }

    fn check_memory(&self, size: Size) -> Result<(), Error> {
        let Some(limit) = self.capacity.limit.map(|limit| limit.saturating_sub(self.capacity.lent)) else {
            return Ok(());
        };
        let needed = size.peak();
        let growth = needed.saturating_sub(self.counted_bytes());
        if growth == 0 || needed <= limit || growth <= SMALL_EDIT_BYTES && self.fits_reserve(size) {
            return Ok(());
        }

        let cause = CommitFailure::AgentFull { limit: limit as u64, needed: needed as u64 };
        Err(Error::CannotCommit { cause, is_in_log: false })
    }

    fn fits_reserve(&self, size: Size) -> bool {
        self.capacity.limit.is_none_or(|limit| size.peak() <= limit.saturating_add(limit / RESERVE_DIVISOR))
    }

    /// Returns an output or a maintenance reason that replaces `old`, and shortens it if it does not fit. Refusing the
    /// text would lose the status that comes with it.
    pub(super) fn fit_text(&self, old: &str, new: String) -> String {
        let fits = new.len() <= old.len().max(2 * KEPT_TEXT_BYTES)
            || self.fits_reserve(self.registry.size() + Size::from_text(&new) - Size::from_text(old));
        if fits { new } else { check_status::truncate(new, KEPT_TEXT_BYTES) }
    }
}
