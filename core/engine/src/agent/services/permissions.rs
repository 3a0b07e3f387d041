//! Authorization of requests about the agent's own services and checks.
//!
//! A request needs permission for each stored object that it would read, create, replace or delete. These objects are
//! determined after the request's defaults are filled in. IDs are compared case-insensitively, as in the catalog.
//!
//! A caller must not be able to tell an absent object from an unreadable one. In both cases, the error therefore
//! depends only on the requested ID and the token. The agent guesses a service name from the ID, such as `web` from
//! `web-1`. The error is "not found" if the token may read that service, and a permission denial otherwise. Only a
//! registration can reveal that an object exists, because it cannot succeed if the ID is taken.

use super::Services;
use crate::api::agent::{self, CheckDefinition, LaterKinds, ServiceDefinition};
use crate::api::health::{SERF_CHECK_ID, SERVER_SERVICE};
use crate::api::{Error, Request};
use crate::case::same_name;
use crate::config::Config;
use crate::rules::acl::{Access, Authority, Enforced};
use crate::services::registrations::{NODE_MAINTENANCE, Registrations, SERVICE_MAINTENANCE, maintenance_id};
use crate::state::authorize::{lacks, rule};

/// The prefix of the generated IDs of service checks.
const SERVICE_CHECK: &str = "service:";

/// How many characters of an ID are examined when checking whether the ID starts with a service name, as `web-1` does.
const NAME_CHARS: usize = 256;

/// Whether the object that a request names by ID exists and is visible to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The request may proceed.
    Accessible,
    /// The service or check does not exist, or the caller may not read it. In both cases, the request has no effect and
    /// reports that the object does not exist.
    Unknown,
}

/// A caller's permissions on the services and checks of this agent. In these methods, the *owner* of an object is the
/// name of its service, or an empty string if the object belongs to the node.
pub(super) struct Permissions<'a> {
    config: &'a Config,
    registrations: &'a Registrations,
    authority: &'a Authority,
}

impl Services {
    /// Checks that a caller may make a request about this agent's services and checks.
    ///
    /// # Errors
    /// Fails with an error that names the missing rule.
    pub(crate) fn check_access(&self, config: &Config, request: &Request, authority: &Authority) -> Result<(), Error> {
        match request {
            Request::Agent(request) => self.permissions(config, authority).check(request).map(drop),
            _ => Ok(()),
        }
    }

    pub(super) const fn permissions<'a>(&'a self, config: &'a Config, authority: &'a Authority) -> Permissions<'a> {
        Permissions { config, registrations: &self.registrations, authority }
    }
}

impl Permissions<'_> {
    /// Authorizes a request. Returns whether the caller can see the object that the request names.
    ///
    /// # Errors
    /// Fails with an error that names the missing rule.
    pub(super) fn check(&self, request: &agent::Request) -> Result<Target, Error> {
        match request {
            _ if !self.authority.has_version_8() => self.check_new_scripts(request)?,
            agent::Request::Service { id, .. } => return self.service(id, Access::Read),
            agent::Request::DeregisterService { id } => return self.service(id, Access::Write),
            agent::Request::DeregisterCheck { id } | agent::Request::UpdateCheck { id, .. } => {
                return self.stored_check(id);
            }
            agent::Request::UpdateService(update) => return self.update_service(&update.id),
            agent::Request::RegisterCheck(definition) => return self.register_check(definition),
            agent::Request::ServiceMaintenance { id, .. } => {
                if self.service(id, Access::Write)? == Target::Unknown {
                    return Ok(Target::Unknown);
                }
                self.replace_checks(&maintenance_id(id))?;
            }
            agent::Request::NodeMaintenance { .. } => {
                self.require("", Access::Write)?;
                self.replace_checks(NODE_MAINTENANCE)?;
            }
            agent::Request::ServicesNamed(name) => self.require_named(name, Access::Read)?,
            // The checks that `ReplaceService` deletes belong to the replaced service, so they need no separate
            // permission.
            agent::Request::RegisterService(definition) | agent::Request::ReplaceService(definition) => {
                self.register_service(definition)?;
            }
            _ => {}
        }
        Ok(Target::Accessible)
    }

    /// Enforces the rules for services and nodes on a request that registers a new script, although the settings
    /// exempt this agent's endpoints. Otherwise, a caller without a token could run a command under default deny.
    fn check_new_scripts(&self, request: &agent::Request) -> Result<(), Error> {
        if self.authority.may_manage() || !self.registrations.adds_script(request) {
            return Ok(());
        }
        let strict = self.authority.clone().enforcing(Enforced { version_8: true, ..Enforced::default() });
        let permissions = Permissions { authority: &strict, ..*self };
        match (permissions.check(request)?, request) {
            // The service may exist without being readable, so the registration must not proceed.
            (Target::Unknown, agent::Request::RegisterCheck(check)) => {
                Err(Error::NoSuchService(check.service_id.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Authorizes an update of the service with this ID, like a registration that keeps the service's name.
    fn update_service(&self, id: &str) -> Result<Target, Error> {
        match self.service(id, Access::Write)? {
            Target::Accessible => self.replace_services(id).map(|()| Target::Accessible),
            Target::Unknown => Ok(Target::Unknown),
        }
    }

    fn register_service(&self, definition: &ServiceDefinition) -> Result<(), Error> {
        self.require_named(&definition.name, Access::Write)?;
        let id = if definition.id.is_empty() { &definition.name } else { &definition.id };
        self.replace_services(id)?;
        self.registrations.checks_defined_by(definition).iter().try_for_each(|check| self.put_check(&check.id, check))
    }

    fn register_check(&self, definition: &CheckDefinition) -> Result<Target, Error> {
        if definition.service_id.is_empty() {
            self.require("", Access::Write)?;
        } else if self.service(&definition.service_id, Access::Write)? == Target::Unknown {
            return Ok(Target::Unknown);
        }
        self.put_check(if definition.id.is_empty() { &definition.name } else { &definition.id }, definition)?;
        Ok(Target::Accessible)
    }

    /// Authorizes the registration of a health check with this ID. This method does not verify write access to the
    /// service or node that will own the check.
    fn put_check(&self, id: &str, check: &CheckDefinition) -> Result<(), Error> {
        self.replace_checks(id)?;
        let maintained = strip_prefix(id, SERVICE_MAINTENANCE);
        match maintained.filter(|service| !same_name(service, &check.service_id)) {
            // The check would take the ID that another service needs for maintenance mode.
            Some(service) => self.replace_services(service).and_then(|()| self.require("", Access::Write))?,
            None if same_name(id, SERF_CHECK_ID) || same_name(id, NODE_MAINTENANCE) => {
                self.require("", Access::Write)?;
            }
            None => {}
        }
        self.read_aliased(check)
    }

    /// Checks that the caller may read the target of an alias check, if the target is on this node. For targets on
    /// other nodes, the servers enforce access.
    fn read_aliased(&self, check: &CheckDefinition) -> Result<(), Error> {
        let LaterKinds { alias_service: id, alias_node: node, .. } = &check.later;
        if !check.ttl.is_zero() || !node.is_empty() && !same_name(node, &self.config.name) {
            return Ok(());
        }
        if id.is_empty() {
            return if node.is_empty() { Ok(()) } else { self.require("", Access::Read) };
        }
        let is_readable = match self.service_name(id) {
            Some(name) => self.allows(name, Access::Read),
            None => *id == check.service_id || self.suggests_readable_service(id),
        };
        if is_readable { Ok(()) } else { Err(self.lacks_for("the aliased service", Access::Read)) }
    }

    /// Checks that the caller may write every existing service with this ID. The comparison of IDs ignores case, as the
    /// catalog does.
    fn replace_services(&self, id: &str) -> Result<(), Error> {
        let of_server = same_name(id, SERVER_SERVICE).then_some(SERVER_SERVICE);
        let mut names = self.registrations.services_like(id).map(|service| service.name.as_str()).chain(of_server);
        names.try_for_each(|name| self.require(name, Access::Write))
    }

    /// Fails unless the caller has write access to every registered health check with this ID. IDs are compared
    /// case-insensitively, as in the catalog.
    fn replace_checks(&self, id: &str) -> Result<(), Error> {
        self.registrations.checks_like(id).try_for_each(|check| self.require(&check.service_name, Access::Write))
    }

    /// Authorizes access to the service with this ID.
    fn service(&self, id: &str, access: Access) -> Result<Target, Error> {
        match self.service_name(id).filter(|name| self.allows(name, Access::Read)) {
            Some(name) => self.require(name, access).map(|()| Target::Accessible),
            None if self.suggests_readable_service(id) => Ok(Target::Unknown),
            None => Err(self.lacks_for("the requested service", access)),
        }
    }

    /// Authorizes a change to the check with this ID.
    fn stored_check(&self, id: &str) -> Result<Target, Error> {
        let owner = self.registrations.check(id).map(|check| &check.service_name);
        if let Some(owner) = owner.filter(|owner| self.allows(owner, Access::Read)) {
            return self.require(owner, Access::Write).map(|()| Target::Accessible);
        }
        let looks_readable = match strip_prefix(id, SERVICE_CHECK).or_else(|| strip_prefix(id, SERVICE_MAINTENANCE)) {
            Some(service) => self.suggests_readable_service(service),
            None => self.allows("", Access::Read) || self.suggests_readable_service(id),
        };
        if looks_readable {
            return Ok(Target::Unknown);
        }
        Err(lacks(self.authority, "write access to the service or node that owns the check with this ID".to_owned()))
    }

    fn service_name(&self, id: &str) -> Option<&str> {
        let of_server = (self.config.server && id == SERVER_SERVICE).then_some(SERVER_SERVICE);
        self.registrations.service(id).map(|service| service.name.as_str()).or(of_server)
    }

    /// Returns whether an ID is named after a service that the caller may read. The ID must equal the service's name,
    /// or start with the name and a separator, as in `web-1`. The result does not depend on which services are
    /// registered.
    fn suggests_readable_service(&self, id: &str) -> bool {
        let separators = id.char_indices().take(NAME_CHARS).filter(|(at, letter)| *at > 0 && !letter.is_alphanumeric());
        separators.map(|(at, _)| &id[..at]).chain([id]).any(|name| self.authority.may_read_service(name))
    }

    fn allows(&self, owner: &str, access: Access) -> bool {
        match (owner, access) {
            ("", Access::Write) => self.authority.may_write_node(&self.config.name),
            ("", _) => self.authority.may_read_node(&self.config.name),
            (service, Access::Write) => self.authority.may_write_service(service),
            (service, _) => self.authority.may_read_service(service),
        }
    }

    /// Checks that the caller has `access` to the service named `owner`. An empty `owner` means this agent's node. The
    /// error names the service or node only if the caller has read access to it.
    fn require(&self, owner: &str, access: Access) -> Result<(), Error> {
        match owner {
            _ if self.allows(owner, access) => Ok(()),
            "" => Err(lacks(self.authority, self.rule_here("node", access))),
            service if self.allows(service, Access::Read) => self.require_named(service, access),
            _ => Err(self.lacks_for("the service that owns an ID in the request", access)),
        }
    }

    /// Requires access to a service that the caller named explicitly.
    fn require_named(&self, name: &str, access: Access) -> Result<(), Error> {
        let is_allowed = match access {
            Access::Write => self.authority.may_write_service(name),
            _ => self.authority.may_read_service(name),
        };
        if is_allowed { Ok(()) } else { Err(lacks(self.authority, rule("service", name, word(access)))) }
    }

    fn lacks_for(&self, service: &str, access: Access) -> Error {
        lacks(self.authority, format!("the service:{} permission for {service}", word(access)))
    }

    /// Describes an ACL rule for this node or its agent. The description includes the node's name only if the caller
    /// may read the node.
    fn rule_here(&self, kind: &str, access: Access) -> String {
        let node = &self.config.name;
        if self.authority.may_read_node(node) || self.authority.agent_access(node) >= Access::Read {
            rule(kind, node, word(access))
        } else {
            format!("the {kind}:{} permission for this agent's node", word(access))
        }
    }
}

fn word(access: Access) -> &'static str {
    if access == Access::Write { "write" } else { "read" }
}

/// Strips `prefix` from an ID, ignoring case.
fn strip_prefix<'a>(id: &'a str, prefix: &str) -> Option<&'a str> {
    id.split_at_checked(prefix.len()).filter(|(start, _)| same_name(start, prefix)).map(|(_, rest)| rest)
}
