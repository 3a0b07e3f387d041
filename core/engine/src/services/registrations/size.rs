//! Estimates the memory that registrations need, including the temporary copies of a restart, a listing or a comparison.

use std::iter::Sum;
use std::ops::{Add, Sub};

use serde::Serialize;

use crate::api::agent::{CheckDefinition, ServiceDefinition};
use crate::api::{catalog, footprint};
use crate::peers::wire;

/// The memory of an item's entries in the tables, the schedule and the state of anti-entropy.
const ENTRY_BYTES: usize = 1_150;

/// The number of tables that have their own copy of an item's ID.
const ID_COPIES: usize = 7;

/// The memory of a map's first node.
const MAP_BYTES: usize = 640;

/// The memory of a check's row and its encoding, without the texts.
const CHECK_ROW_BYTES: usize = 700;

/// The memory of some registrations in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Size {
    /// The memory that is always in use.
    held: usize,
    /// The contents of the state files, which a starting agent holds all at once.
    files: usize,
    /// A list of the services, with its encoding.
    services: usize,
    /// A list of the checks, with its encoding.
    checks: usize,
}

/// The memory that follows from a service's definition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceSize {
    own: Size,
    /// The service's name and tags, which each of its checks repeats.
    pub(super) per_check: Size,
}

impl ServiceSize {
    /// Estimates a definition from which the checks have been removed.
    pub(super) fn new(service: &ServiceDefinition) -> Self {
        let has_addresses = !service.address.is_empty() || service.details.is_some();
        let maps = MAP_BYTES * (usize::from(has_addresses) + usize::from(!service.meta.is_empty()));
        let own = Size {
            held: ENTRY_BYTES + ID_COPIES * service.id.len() + decoded(service) + maps,
            files: wire::size(service),
            services: listed(service) + maps,
            checks: 0,
        };
        let checks = listed(&(&service.name, &service.tags));
        Self { own, per_check: Size { held: service.name.len(), checks, ..Size::default() } }
    }

    /// Returns the size of a service that has `count` checks, without the checks' own sizes.
    pub(super) fn with_checks(self, count: usize) -> Size {
        self.own.combine(self.per_check, |own, per_check| own + count * per_check)
    }
}

impl Size {
    /// Estimates a check, without its output.
    pub(super) fn from_definition(check: &CheckDefinition) -> Self {
        // The encoding of a definition omits the later kinds.
        let whole = (check, &check.later);
        let row = Self::from_texts(&check.id, [&check.name, &check.notes, &check.service_id]);
        Self { held: ENTRY_BYTES + ID_COPIES * check.id.len() + decoded(&whole), files: wire::size(&whole), ..row }
    }

    /// Estimates a check that has no definition, without its output.
    pub(super) fn from_row(check: &catalog::Check) -> Self {
        Self::from_texts(&check.id, [&check.name, &check.notes, &check.service_id])
    }

    fn from_texts(id: &str, others: [&String; 3]) -> Self {
        let fixed = Self { held: ENTRY_BYTES + ID_COPIES * id.len(), checks: CHECK_ROW_BYTES, ..Self::default() };
        fixed + Self::from_text(id) + others.into_iter().map(|text| Self::from_text(text)).sum()
    }

    /// Estimates a text in a check's row, such as its output.
    pub(super) const fn from_text(text: &str) -> Self {
        let bytes = text.len();
        Self { held: bytes + bytes / 8, files: bytes, services: 0, checks: bytes * 5 / 2 }
    }

    /// Returns the memory of a comparison that reads all rows at once. Both replies also pass through receive buffers.
    pub(super) const fn whole_comparison(self) -> usize {
        (self.services + self.checks) / 5 * 6
    }

    /// Returns the most memory that the registrations need at any time.
    pub(super) fn peak(self) -> usize {
        self.held + self.services.max(self.checks).max(self.files)
    }

    fn combine(self, other: Self, operation: impl Fn(usize, usize) -> usize) -> Self {
        Self {
            held: operation(self.held, other.held),
            files: operation(self.files, other.files),
            services: operation(self.services, other.services),
            checks: operation(self.checks, other.checks),
        }
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, usize::add)
    }
}

impl Sub for Size {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, usize::sub)
    }
}

impl Sum for Size {
    fn sum<I: Iterator<Item = Self>>(sizes: I) -> Self {
        sizes.fold(Self::default(), Self::add)
    }
}

/// Returns the memory of a value, including the allocator's rounding of large blocks.
fn decoded(value: &impl Serialize) -> usize {
    footprint(value) * 9 / 8
}

/// Returns the memory of a copy of a value, and of the buffer that holds its encoding.
fn listed(value: &impl Serialize) -> usize {
    decoded(value) + wire::size(value) * 3 / 2
}
