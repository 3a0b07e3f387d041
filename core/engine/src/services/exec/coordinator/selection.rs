//! Selects nodes through the catalog, by service name, node metadata or a filter expression.
//!
//! Events cannot carry these filters. The coordinator evaluates them with one catalog read, and addresses the nodes by name.

use std::collections::BTreeSet;

use regex::bytes::Regex;

use super::options::{Options, OptionsError};
use crate::api::filter::Criteria;
use crate::api::{EventFilter, ReadOptions, Request, Response, catalog, health, refined};
use crate::services::event::pattern;

/// A catalog read that selects nodes.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) request: Request,
    /// The tag filter. One of the selected service's tags must match this pattern.
    tag: Option<Regex>,
}

impl Selection {
    /// Returns the selection for a job, or `None` if the job has no catalog filters. Fails if a filter is invalid.
    pub(super) fn of(options: &Options, read: ReadOptions) -> Result<Option<Self>, OptionsError> {
        if !options.has_catalog_filters() {
            return Ok(None);
        }
        let filter = catalog::Filter { node_meta: options.node_meta.clone(), ..catalog::Filter::default() };
        let name = options.service_name.clone();
        let tag = (!name.is_empty() && !options.tag.is_empty()).then(|| pattern::compile(&options.tag)).transpose();
        let tag = tag.map_err(|why| OptionsError::Filter { which: EventFilter::Tag, why: why.to_string() })?;
        let mut request: Request = match name.is_empty() {
            true => catalog::Request::Nodes { filter, read }.into(),
            false => health::Request::Service { name, tag: None, passing: false, filter, read }.into(),
        };
        if !options.filter.is_empty() {
            let criteria = Criteria { expression: options.filter.clone(), ..Criteria::default() };
            let refined = refined::Request::new(request).with_filter(criteria);
            let remedy = match options.service_name.is_empty() {
                true => "",
                false => "; with service-name, selectors begin with Node, Service or Checks, as in Node.Meta.rack",
            };
            refined.validate().map_err(|error| OptionsError::Invalid(format!("{error}{remedy}")))?;
            request = refined.into();
        }
        Ok(Some(Self { request, tag }))
    }

    /// Returns the names of the nodes that a response selects, or `None` if the response has the wrong type.
    pub(super) fn nodes(&self, response: &Response) -> Option<BTreeSet<String>> {
        match response {
            Response::Nodes(read) => Some(read.value.iter().map(|node| node.name.clone()).collect()),
            Response::HealthOf(read) => {
                let has_tag = |instance: &&health::Instance| {
                    let mut tags = instance.service.tags.iter().flatten();
                    self.tag.as_ref().is_none_or(|wanted| tags.any(|tag| wanted.is_match(tag.as_bytes())))
                };
                Some(read.value.iter().filter(has_tag).map(|instance| instance.node.name.clone()).collect())
            }
            _ => None,
        }
    }
}
