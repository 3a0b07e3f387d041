//! Builds the coordinator's requests and queues them for the driver.

use bytes::Bytes;

use super::nodes::KeyToRead;
use super::rollout::exact_match_pattern;
use super::{Coordinator, LISTING_WAIT, Output, Purpose, RequestId};
use crate::api::event::Event;
use crate::api::{self, Call, ReadOptions, Request};

impl Coordinator {
    /// Sends or resends the request for `purpose`. Does nothing for the kinds of request that are never repeated.
    pub(super) fn request_for(&mut self, purpose: Purpose) {
        let Some(path) = &self.path else { return };
        let id = path.session().to_string();
        let request: Request = match &purpose {
            Purpose::ListKeys => {
                let wait = Some(LISTING_WAIT);
                let read = ReadOptions { index: self.index, wait, ..self.read() };
                api::kv::Request::Keys { prefix: path.root().into(), separator: Bytes::new(), read }.into()
            }
            Purpose::ReadKey(key_to_read, consistency) => {
                let key = match key_to_read {
                    KeyToRead::Output { node, number } => path.output(node, *number),
                    KeyToRead::Exit { node } => path.exit(node),
                };
                let read = ReadOptions { consistency: *consistency, ..ReadOptions::default() };
                api::kv::Request::Get { key, read }.into()
            }
            Purpose::OpenInbox => {
                let (prefix, session) = (self.options.prefix.clone(), path.session());
                return self.request_from_agent(purpose, api::exec::Request::Open { prefix, session });
            }
            Purpose::CloseInbox => {
                let (prefix, session) = (self.options.prefix.clone(), path.session());
                return self.request_from_agent(purpose, api::exec::Request::Close { prefix, session });
            }
            Purpose::Collect => {
                let Some(request) = self.collect_request() else { return };
                return self.request_from_agent(purpose, request);
            }
            Purpose::Lock(scope) => scope.request(path, &self.options.service_name).into(),
            Purpose::ReadHealth => {
                let Some(watch) = &self.health else { return };
                watch.request(&self.options.service_name).into()
            }
            Purpose::RenewSession => api::session::Request::Renew { id }.into(),
            Purpose::DestroySession => api::session::Request::Destroy { id }.into(),
            Purpose::DeleteKeys => api::kv::Request::DeleteTree { prefix: path.root().into() }.into(),
            // All other requests are made only once.
            _ => return,
        };
        self.request_in_datacenter(purpose, request);
    }

    /// Fires the job's event for these nodes. If `nodes` is empty, the job's filters select the nodes.
    pub(super) fn announce(&mut self, purpose: Purpose, nodes: &[String]) {
        let Some(announcement) = &self.announcement else { return };
        let mut event =
            Event { name: announcement.event_name(), payload: announcement.payload(), ..self.options.event() };
        if !nodes.is_empty() {
            event.node_filter = exact_match_pattern(nodes);
        }
        self.request_in_datacenter(purpose, api::event::Request::Fire(event));
    }

    /// Makes a request to the datacenter in which the job runs.
    pub(super) fn request_in_datacenter(&mut self, purpose: Purpose, request: impl Into<Request>) {
        let datacenter = self.options.datacenter.clone();
        self.push_request(purpose, datacenter, request.into());
    }

    /// Queues a request for the coordinator's own agent, which answers without forwarding it.
    pub(super) fn request_from_agent(&mut self, purpose: Purpose, request: impl Into<Request>) {
        self.push_request(purpose, None, request.into());
    }

    pub(super) fn push_request(&mut self, purpose: Purpose, datacenter: Option<String>, request: Request) {
        self.last_id += 1;
        let id = RequestId(self.last_id);
        let call = Call { datacenter, token: self.options.token.clone(), request };
        self.pending.insert(id, purpose);
        self.outputs.push_back(Output::Request { id, call: Box::new(call) });
    }
}
