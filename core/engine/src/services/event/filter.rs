//! Filters that select the targets of a user event by node name, service and service tag.
//!
//! Patterns are unanchored and use Go's regular expression syntax (see [`pattern`]). The service filter matches service
//! IDs, as in Consul. Both the service filter and the tag filter must match the same service.

use regex::bytes::Regex;

use crate::api::event::Event;
use crate::api::{Error, EventFilter};
use crate::rules::pattern;

/// The properties of an agent that an event's filters are matched against.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The name of the agent's node.
    pub node: &'a str,
    /// The ID and tags of each service that is registered with the agent.
    pub services: &'a [(&'a str, &'a [String])],
}

/// The compiled filters of an event.
#[derive(Clone, Debug)]
pub struct Audience {
    node: Option<Regex>,
    service: Option<Regex>,
    tag: Option<Regex>,
}

impl Audience {
    /// Compiles the filters of an event.
    ///
    /// # Errors
    /// Fails if a filter is not a valid pattern, or if there is a tag filter but no service filter.
    pub fn of(event: &Event) -> Result<Self, Error> {
        let filter = |which: EventFilter, expression: &str| {
            if expression.is_empty() {
                return Ok(None);
            }
            let invalid = |why: pattern::Invalid| Error::InvalidEventFilter { which, why: why.to_string() };
            pattern::compile(expression).map(Some).map_err(invalid)
        };
        let node = filter(EventFilter::Node, &event.node_filter)?;
        let service = filter(EventFilter::Service, &event.service_filter)?;
        let tag = filter(EventFilter::Tag, &event.tag_filter)?;
        if tag.is_some() && service.is_none() {
            return Err(Error::TagFilterAlone);
        }
        Ok(Self { node, service, tag })
    }

    /// Returns whether the node filter matches this name. The service and tag filters are not checked.
    #[must_use]
    pub fn may_have_node(&self, node: &str) -> bool {
        self.node.as_ref().is_none_or(|filter| filter.is_match(node.as_bytes()))
    }

    /// Returns whether an agent matches all the filters.
    #[must_use]
    pub fn has(&self, target: &Target<'_>) -> bool {
        let matches =
            |filter: &Option<Regex>, text: &str| filter.as_ref().is_none_or(|filter| filter.is_match(text.as_bytes()));
        let has_tag = |tags: &[String]| self.tag.is_none() || tags.iter().any(|tag| matches(&self.tag, tag));
        matches(&self.node, target.node)
            && (self.service.is_none()
                || target.services.iter().any(|(id, tags)| matches(&self.service, id) && has_tag(tags)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(node: &str, service: &str, tag: &str) -> Event {
        Event {
            node_filter: node.to_owned(),
            service_filter: service.to_owned(),
            tag_filter: tag.to_owned(),
            ..Event::default()
        }
    }

    #[test]
    fn event_targets_match_all_filters() {
        let tags = ["master".to_owned(), "v1".to_owned()];
        let services: [(&str, &[String]); 3] = [("consul", &[]), ("ev-web", &tags), ("evid", &tags)];
        let target = Target { node: "foobar", services: &services };
        for (node, service, tag, expected) in [
            ("", "", "", true),
            ("foobar", "", "", true),
            ("^fo+b", "", "", true),
            ("oob", "", "", true),
            ("nosuch", "", "", false),
            ("", "ev-.-?w", "", false),
            ("", "ev-w", "", true),
            ("", "nosuch", "", false),
            ("", "ev-web", "master", true),
            ("", "ev-web", "slave", false),
            ("", "ev-web", "v[0-9]", true),
            ("", "consul", "master", false),
            ("", "", "", true),
            ("nosuch", "ev-web", "", false),
            ("o", "c", "", true),
        ] {
            let audience = Audience::of(&event(node, service, tag)).unwrap();
            assert_eq!(audience.has(&target), expected, "{node:?} {service:?} {tag:?}");
        }
    }

    #[test]
    fn filter_errors_match_consul() {
        for (node, service, tag, expected) in [
            ("(", "", "", "Invalid node filter: error parsing regexp: missing closing ): `(`"),
            ("", "(", "", "Invalid service filter: error parsing regexp: missing closing ): `(`"),
            ("", "x", "(", "Invalid tag filter: error parsing regexp: missing closing ): `(`"),
            ("", "", "x", "Cannot provide tag filter without service filter"),
        ] {
            assert_eq!(Audience::of(&event(node, service, tag)).unwrap_err().to_string(), expected);
        }
    }
}
