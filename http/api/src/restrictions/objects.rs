//! Applies `http_config.block_endpoints` to the path and the objects in a request's description. The API, change
//! streams, remote execution and the web UI all use these checks.

use lictor_core::api::activity::{Event, Subject};
use lictor_core::api::changes::Selection;
use lictor_core::api::{Class, Request, acl, agent, event, exec, history, operator};
use lictor_core::exec::coordinator::Options;
use lictor_core::exec::layout::{CommandSpec, EVENT, JobPath, named_event, named_prefix};
use lictor_core::id::SessionId;
use uuid::Uuid;

use super::{BLOCKED, KEYS, Restrictions};
use crate::response::Refusal;

impl Restrictions {
    /// Returns whether `request` can reach an object whose path is blocked. A request without a known path counts as
    /// blocked, so that a new feature cannot bypass the setting.
    #[must_use]
    pub fn blocks_request(&self, request: &Request) -> bool {
        if self.blocked.is_empty() {
            return false;
        }
        let blocks_endpoint = match request {
            // The UI's clock sends an empty transaction, which reads only the index.
            Request::Txn(txn) if txn.ops.is_empty() => self.blocks_name("", b""),
            Request::Txn(txn) if txn.ops.iter().any(|op| op.on_key().is_none()) => true,
            // These requests are judged by their objects alone.
            Request::Changes(_) | Request::Exec(_) => false,
            _ => request.path().is_none_or(|path| self.blocks_name(path.route, &path.name)),
        };
        blocks_endpoint || self.blocks_objects(request)
    }

    /// Returns whether the path of a key is blocked.
    #[must_use]
    pub fn blocks_key(&self, key: &[u8]) -> bool {
        self.blocks_name("kv/", key)
    }

    /// Returns whether the path that lists the instances of a service with their health is blocked.
    #[must_use]
    pub fn blocks_service(&self, name: &str) -> bool {
        self.blocks_name("health/service/", name.as_bytes())
    }

    /// Returns whether the path of any key that starts with `prefix` is blocked, whether or not that key exists.
    #[must_use]
    pub fn blocks_folder(&self, prefix: &[u8]) -> bool {
        self.blocks_range("kv/", prefix, true)
    }

    /// Returns whether an entry of the activity list describes an object whose path is blocked.
    #[must_use]
    pub fn blocks_activity(&self, event: &Event) -> bool {
        match event.kind.subject() {
            Subject::Leader => self.blocks_name("status/leader", b""),
            Subject::Locks | Subject::Jobs => {
                self.blocks_name("session/list", b"") || !event.key.is_empty() && self.blocks_key(&event.key)
            }
            _ => self.blocks_health_of(&event.node),
        }
    }

    /// Returns whether the path of a node's checks is blocked.
    pub(crate) fn blocks_health_of(&self, node: &str) -> bool {
        self.blocks_name("health/node/", node.as_bytes())
    }

    /// Checks a job that the agent would coordinate for a client.
    ///
    /// # Errors
    /// Fails with status 403 if the job's keys, its event or the catalog read that selects its nodes is blocked.
    pub fn check_job(&self, command: &CommandSpec, options: &Options) -> Result<(), Refusal> {
        let (prefix, event) = match command {
            CommandSpec::Named { name, .. } => (named_prefix(name), named_event(name)),
            _ => (options.prefix.clone(), EVENT.to_owned()),
        };
        // The job's session does not exist yet, so no pattern can name it.
        let keys = JobPath::new(&prefix, SessionId(Uuid::nil())).root();
        let blocks_selection = match &*options.service_name {
            "" if options.filter.is_empty() && options.node_meta.is_empty() => false,
            "" => self.blocks_name("catalog/nodes", b""),
            name => self.blocks_name("health/service/", name.as_bytes()),
        };
        refuse_if(blocks_selection || self.blocks_key(keys.as_bytes()) || self.blocks_firing(&event))
    }

    /// Checks a parsed API request whose URL is not blocked. No request may reach a blocked key. Consul's requests for
    /// other objects are judged by their URL alone, as in Consul.
    pub(crate) fn check_objects(&self, request: &Request) -> Result<(), Refusal> {
        refuse_if(!self.blocked.is_empty() && self.blocks_objects(request))
    }

    /// Returns whether a request reaches a blocked object in another way than through that object's URL.
    fn blocks_objects(&self, request: &Request) -> bool {
        match request {
            Request::Agent(agent::Request::UpdateService(_)) => self.blocks_name("agent/service/register", b""),
            Request::Acl(acl::Request::Check { token, .. }) => {
                self.blocks_name("acl/token/", token.map_or_else(|| "self".to_owned(), |id| id.to_string()).as_bytes())
            }
            Request::Operator(operator::Request::Locks { .. }) => {
                self.blocks_name("session/list", b"") || self.blocks_keys("kv/", request)
            }
            Request::Changes(stream) => self.blocks_selection(&stream.selection),
            Request::Exec(job) => self.blocks_folder(JobPath::new(job.prefix(), job.session()).root().as_bytes()),
            Request::Event(event::Request::Fire(event)) => self.blocks_firing(&event.name),
            Request::History(history) if matches!(**history, history::Request::Prefixes { .. }) => {
                self.blocks_name("history/prefixes", b"") || self.blocks_key(b"")
            }
            Request::History(_) => {
                let own = request.path().map(|path| path.route);
                own.into_iter().chain(["kv/", "history/kv/"]).any(|route| self.blocks_keys(route, request))
            }
            _ => self.blocks_keys("kv/", request),
        }
    }

    /// Returns whether any key that a request reaches is blocked below `route`.
    fn blocks_keys(&self, route: &str, request: &Request) -> bool {
        request.objects().iter().any(|object| match object.class {
            Class::Key => self.blocks_name(route, &object.name),
            Class::Prefix => self.blocks_range(route, &object.name, true),
            Class::Plain | Class::Capability | Class::Address | Class::TokenSecret => false,
        })
    }

    fn blocks_selection(&self, selection: &Selection) -> bool {
        let mut key_prefixes = self.blocked.iter().filter_map(|pattern| pattern.strip_prefix(KEYS));
        self.blocks_key(b"") && selection.overlaps(b"")
            || key_prefixes.any(|prefix| selection.overlaps(prefix))
            || selection.services().iter().any(|name| self.blocks_service(name))
    }

    /// Checks the firing of a user event. The event of a named command starts a job, like Consul's `_rexec` event.
    fn blocks_firing(&self, name: &str) -> bool {
        let blocks = |name: &str| self.blocks_name("event/fire/", name.as_bytes());
        blocks(name) || name.starts_with(exec::NAMED_EVENT_PREFIX) && blocks(EVENT)
    }

    fn blocks_name(&self, route: &str, name: &[u8]) -> bool {
        self.blocks_range(route, name, false)
    }

    /// Returns whether `/v1/<route><name>` is blocked. With `is_prefix`, any blocked path below it also counts.
    fn blocks_range(&self, route: &str, name: &[u8], is_prefix: bool) -> bool {
        let path = [&b"/v1/"[..], route.as_bytes(), name].concat();
        let is_below = |pattern: &Vec<u8>| super::starts_with(pattern, &path, path.starts_with(KEYS));
        self.blocks(&path) || is_prefix && self.blocked.iter().any(is_below)
    }
}

pub(super) fn refuse_if(is_blocked: bool) -> Result<(), Refusal> {
    if is_blocked { Err(Refusal::new(http::StatusCode::FORBIDDEN, BLOCKED)) } else { Ok(()) }
}
