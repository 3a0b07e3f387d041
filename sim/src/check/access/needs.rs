//! The permissions that a change or a reply requires.

use std::fmt;

use lictor_core::acl::Access;
use lictor_model::acl::Rights;

/// Returns the first of `needs` that the permissions do not satisfy.
pub(super) fn first_unmet<'a>(rights: &Rights, needs: &'a [Need]) -> Option<&'a Need> {
    needs.iter().find(|need| !need.any_of.iter().any(|(resource, name)| rights.allows(resource, name, need.level)))
}

/// A permission required for one row or action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// Description of the access, for the failure report.
    what: String,
    level: Access,
    /// Pairs of resource type and name. Access to any one of them is sufficient.
    any_of: Vec<(&'static str, String)>,
}

impl Need {
    pub(crate) fn read(what: impl Into<String>, resource: &'static str, name: &str) -> Self {
        Self { what: what.into(), level: Access::Read, any_of: vec![(resource, name.to_owned())] }
    }

    pub(crate) fn write(what: impl Into<String>, resource: &'static str, name: &str) -> Self {
        Self { level: Access::Write, ..Self::read(what, resource, name) }
    }

    /// Adds an alternative object. Access to that object also satisfies this requirement.
    pub(crate) fn or(mut self, resource: &'static str, name: &str) -> Self {
        self.any_of.push((resource, name.to_owned()));
        self
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let objects: Vec<String> = self.any_of.iter().map(|(resource, name)| format!("{resource} {name:?}")).collect();
        let level = if self.level == Access::Write { "write" } else { "read" };
        write!(f, "{}, which requires {level} access to {}", self.what, objects.join(" or "))
    }
}
