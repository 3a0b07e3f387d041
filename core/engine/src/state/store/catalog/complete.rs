//! Validates and completes registrations before they enter the log. A missing ID defaults to the name.
//!
//! References to missing nodes or services are checked later, when the store applies the registration.

use crate::api::Error;
use crate::api::catalog::{Check, Registration, Service};
use crate::api::health::{CRITICAL, PASSING, SESSION_CHECK, UNKNOWN, WARNING};

/// Validates a registration, and returns it with its IDs filled in.
///
/// # Errors
/// Fails if a required field is missing, or if a check has an invalid status or an unsupported type.
pub(crate) fn registration(registration: &Registration) -> Result<Registration, Error> {
    if registration.node.address.is_empty() { Err(Error::MissingNodeOrAddress) } else { keeping_node(registration) }
}

/// Validates a registration that does not update its node, and fills in the defaults. Such a registration needs no node
/// address.
pub(crate) fn keeping_node(registration: &Registration) -> Result<Registration, Error> {
    let mut registration = registration.clone();
    if registration.node.name.is_empty() {
        return Err(Error::MissingNodeOrAddress);
    }
    registration.service.iter_mut().try_for_each(service)?;
    registration.checks.iter_mut().try_for_each(check)?;
    Ok(registration)
}

/// Fills in the ID of a service.
pub(super) fn service(service: &mut Service) -> Result<(), Error> {
    if service.id.is_empty() {
        service.id.clone_from(&service.name);
    }
    if service.name.is_empty() { Err(Error::MissingServiceName) } else { Ok(()) }
}

/// Fills in the ID of a check.
pub(super) fn check(check: &mut Check) -> Result<(), Error> {
    check.service_tags.clear();
    if check.id.is_empty() {
        check.id.clone_from(&check.name);
    }
    if check.id.is_empty() {
        return Err(Error::UnnamedCheck);
    }
    if check.kind.eq_ignore_ascii_case(SESSION_CHECK) {
        return Err(Error::BadDefinition(format!(
            "check {:?} has the type \"session\", which is not supported: register a TTL check with an agent instead",
            check.id
        )));
    }
    match &*check.status {
        "" | UNKNOWN | PASSING | WARNING | CRITICAL => Ok(()),
        other => Err(Error::BadCheckStatus(other.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::catalog::Node;

    fn of_node(node: &str, address: &str) -> Registration {
        let node = Node { name: node.to_owned(), address: address.to_owned(), ..Node::default() };
        Registration { node, ..Registration::default() }
    }

    #[test]
    fn a_registration_needs_a_node_with_an_address() {
        for (node, address) in [("", ""), ("a", ""), ("", "10.0.0.1")] {
            assert_eq!(registration(&of_node(node, address)), Err(Error::MissingNodeOrAddress));
        }
        assert_eq!(registration(&of_node("a", "no address")), Ok(of_node("a", "no address")));
    }

    #[test]
    fn ids_default_to_names_and_names_are_required() {
        let mut given = of_node("a", "x");
        given.service = Some(Service { name: "web".to_owned(), ..Service::default() });
        given.checks = vec![Check { name: "up".to_owned(), ..Check::default() }];
        let completed = registration(&given).unwrap();
        assert_eq!(completed.service.unwrap().id, "web");
        assert_eq!(completed.checks[0].id, "up");
        for service in [Service::default(), Service { id: "web-1".to_owned(), ..Service::default() }] {
            given.service = Some(service);
            assert_eq!(registration(&given), Err(Error::MissingServiceName));
        }
        given.service = None;
        given.checks.push(Check::default());
        assert_eq!(registration(&given), Err(Error::UnnamedCheck));
    }

    #[test]
    fn check_status_must_be_known_or_empty() {
        let mut given = of_node("a", "x");
        for (status, is_known) in [
            ("", true),
            ("unknown", true),
            ("passing", true),
            ("warning", true),
            ("critical", true),
            ("sideways", false),
        ] {
            given.checks = vec![Check { id: "c".to_owned(), status: status.to_owned(), ..Check::default() }];
            assert_eq!(registration(&given).is_ok(), is_known, "{status}");
        }
    }
}
