//! Provides the services and keys of `--service` and `--key`, and changes them.
//!
//! The data changes once during each fault, and once more after the program has caught up. Changing it again any sooner
//! could restore the state that a stuck program still shows.
//!
//! Keys also change before each fault, and keep that value for the fault's first seconds. Otherwise, a program that falls
//! back to a default could not be told from one that keeps, or has just read, the same value.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use lictor_api::Translation;
use lictor_core::api::{Call, kv};
use lictor_core::id::CallId;
use serde_json::json;
use tokio::sync::mpsc::Sender;

use super::faults::Injector;
use super::host::port::{self, Arrival, Listener, plain};
use super::input::Input;
use super::judge::{Content, Health, Item};
use super::live::Live;
use super::program::Program;
use super::proxy::Parts;
use super::timeline::Topic;

pub(super) const MAX_SERVICES: usize = 16;
pub(super) const MAX_INSTANCES: usize = 64;
pub(super) const MAX_KEYS: usize = 32;

/// The number of the first item. An instance's number is the last octet of its address, and identifies its port.
pub(super) const FIRST_NUMBER: usize = 100;

/// The number of items after which the addresses of removed instances are reused.
const MAX_ITEMS: usize = 150;

/// The time from the start of a fault until the keys change, unless the fault ends sooner.
const KEY_DELAY: Duration = Duration::from_secs(4);

/// The changes of each service, in a cycle: the new health of one or two instances. `Passing` adds an instance. The first
/// two rounds cover all kinds of change, and the others change the number of instances.
const ROUNDS: [&[Health]; 6] = [
    &[Health::Failing, Health::Passing],
    &[Health::Recovered, Health::Removed],
    &[Health::Passing],
    &[Health::Failing],
    &[Health::Recovered],
    &[Health::Removed],
];

#[derive(Debug)]
enum Change {
    Service(String, Health),
    Key(String, Vec<String>),
}

pub(super) struct Data<'a> {
    program: &'a Program,
    sender: Sender<Input>,
    /// The ports of the instances, by the position of their item.
    listeners: BTreeMap<usize, Listener>,
    queue: VecDeque<Change>,
    /// The write of the current change, which is repeated until it succeeds.
    write: Option<(Call, Option<CallId>)>,
    rounds: usize,
    key_rounds: usize,
    /// The time at which the keys change during the current fault.
    keys_due: Option<Duration>,
    /// Whether the keys have changed in preparation for the next fault.
    is_prepared: bool,
    /// The number of effective faults that have had their first change.
    faults: usize,
    /// The number of rounds that must follow once the program has caught up.
    owed: usize,
}

impl<'a> Data<'a> {
    pub(super) fn new(program: &'a Program, has_faults: bool, sender: Sender<Input>) -> Self {
        let owed = if has_faults { 0 } else { 2 };
        Self {
            program,
            sender,
            listeners: BTreeMap::new(),
            queue: VecDeque::new(),
            write: None,
            rounds: 0,
            key_rounds: 0,
            keys_due: None,
            is_prepared: false,
            faults: 0,
            owed,
        }
    }

    /// Queues the initial data.
    pub(super) fn create(&mut self) {
        for (name, instances) in &self.program.services {
            self.queue.extend((0..*instances).map(|_| Change::Service(name.clone(), Health::Passing)));
        }
        self.queue_keys();
    }

    fn queue_keys(&mut self) {
        for (key, mut values) in self.program.keys.iter().cloned() {
            let current = self.key_rounds % values.len();
            values.rotate_left(current);
            self.queue.push_back(Change::Key(key, values));
        }
        self.key_rounds += 1;
    }

    pub(super) fn is_changing(&self) -> bool {
        self.write.is_some() || !self.queue.is_empty()
    }

    /// Queues the changes that are due. `has_time` says that the run has not reached its minimum duration.
    pub(super) fn schedule(&mut self, injector: &Injector, now: Duration, is_settled: bool, has_time: bool) {
        let (faults, is_calm) = (injector.effective().count(), is_settled && !self.is_changing());
        if std::mem::replace(&mut self.faults, faults) < faults {
            // Overlapping faults share their first change.
            if std::mem::replace(&mut self.owed, 1) == 0 {
                self.queue_services();
                self.keys_due = Some(now + KEY_DELAY);
                self.is_prepared = false;
            }
        } else if self.keys_due.take_if(|due| now >= *due || !injector.has_active_faults()).is_some() {
            self.queue_keys();
        } else if is_calm && (self.owed > 0 || injector.is_done() && has_time) {
            self.owed = self.owed.saturating_sub(1);
            self.queue_services();
            self.queue_keys();
        } else if is_calm && !injector.is_done() && !std::mem::replace(&mut self.is_prepared, true) {
            self.queue_keys();
        }
    }

    fn queue_services(&mut self) {
        for (name, _) in &self.program.services {
            self.queue.extend(ROUNDS[self.rounds % ROUNDS.len()].iter().map(|to| Change::Service(name.clone(), *to)));
        }
        self.rounds += 1;
    }

    /// Makes the queued changes, one at a time.
    pub(super) fn step(&mut self, parts: &mut Parts) -> io::Result<()> {
        if self.write.is_none()
            && let Some(change) = self.queue.pop_front()
        {
            self.write = Some((self.begin(parts, change)?, None));
        }
        let Some((call, sent)) = &mut self.write else { return Ok(()) };
        let Parts { live, judge, .. } = parts;
        judge.facts.changed_at = judge.facts.now;
        match sent.map(|id| live.poll(id)) {
            Some(Poll::Pending) => {}
            Some(Poll::Ready(Some(Ok(_)))) => self.write = None,
            Some(Poll::Ready(Some(Err(error)))) if judge.facts.faults == 0 => {
                return Err(io::Error::other(format!("the cluster rejects the data of --service or --key: {error}")));
            }
            _ => {
                let leader = live.cluster.leader().filter(|leader| !live.is_isolated(*leader));
                *sent = leader.and_then(|leader| live.send(leader, call.clone()));
            }
        }
        Ok(())
    }

    /// Tells the judge about a change, and returns the write that makes it.
    fn begin(&mut self, Parts { live, judge, .. }: &mut Parts, change: Change) -> io::Result<Call> {
        let (items, index) = (&judge.facts.items, live.cluster.committed_index().0);
        let (position, item, call) = match change {
            Change::Key(name, values) => {
                let position = items.iter().position(|item| item.name == name && item.health().is_none());
                let (key, value) = (name.clone().into(), values[0].clone().into());
                let call = Call::new(kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Set });
                (position.unwrap_or(items.len()), Item { name, content: Content::Values(values), index }, call)
            }
            Change::Service(name, health) => {
                let position = select(items, &name, health);
                if health == Health::Passing {
                    self.listen(live, items, position)?;
                }
                let address = self.listeners[&position].address;
                self.listeners[&position].set_open(health != Health::Removed);
                let call = registration(live, &name, address, health);
                (position, Item { name, content: Content::Instance(address, health), index }, call)
            }
        };
        let event = match item.health() {
            None => "is written",
            Some(Health::Passing) => "is added",
            Some(Health::Failing) => "fails its check",
            Some(Health::Recovered) => "passes its check again",
            Some(Health::Removed) => "is removed",
        };
        judge.record(None, Topic::Data, None, &format!("{item} {event}"));
        judge.handle_item(position, item);
        Ok(call)
    }

    /// Opens the port of a new instance. No two instances share a port number, because a view may show only ports.
    fn listen(&mut self, live: &Live, items: &[Item], position: usize) -> io::Result<()> {
        let number = FIRST_NUMBER + position;
        loop {
            let listener = port::listen((live.subnet.ip(number as u8), 0).into(), number, self.sender.clone())?;
            let port = listener.address.port();
            if !items.iter().any(|item| matches!(item.content, Content::Instance(at, _) if at.port() == port)) {
                self.listeners.insert(position, listener);
                return Ok(());
            }
        }
    }
}

/// Answers a request to an instance. The body is a comment, which is also a valid page of Prometheus metrics.
pub(super) fn respond(items: &[Item], arrival: Arrival) {
    let item = &items[arrival.port - FIRST_NUMBER];
    let status = if item.health() == Some(Health::Failing) { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    arrival.responder.respond(plain(status, format!("# {item}\n")));
}

/// Returns the position of the instance that gets a new health.
fn select(items: &[Item], service: &str, health: Health) -> usize {
    let oldest = |health: Health, is_any_service: bool| {
        let is_match =
            |at: &usize| items[*at].health() == Some(health) && (is_any_service || items[*at].name == service);
        (0..items.len()).filter(is_match).min_by_key(|at| items[*at].index)
    };
    let found = match health {
        Health::Passing if items.len() < MAX_ITEMS => Some(items.len()),
        Health::Passing => oldest(Health::Removed, true),
        // Failing the same instance again leaves more instances that `lost-view` can check.
        Health::Failing => oldest(Health::Recovered, false).or_else(|| oldest(Health::Passing, false)),
        Health::Recovered => oldest(Health::Failing, false),
        Health::Removed => oldest(Health::Passing, false),
    };
    found.expect("the order of the rounds leaves a suitable instance")
}

/// Returns the write that gives an instance its health. Each instance has its own node, which no agent manages.
fn registration(live: &mut Live, service: &str, address: SocketAddr, health: Health) -> Call {
    let (id, ip) = (format!("{service}-{}", address.port()), address.ip().to_string());
    let status = if health == Health::Failing { "critical" } else { "passing" };
    let (path, body) = match health {
        Health::Removed => ("/v1/catalog/deregister", json!({ "Node": id })),
        _ => {
            let service = json!({ "ID": id, "Service": service, "Address": ip, "Port": address.port(), "Tags": [] });
            let check =
                json!({ "CheckID": format!("service:{id}"), "Name": "HTTP", "ServiceID": id, "Status": status });
            ("/v1/catalog/register", json!({ "Node": id, "Address": ip, "Service": service, "Check": check }))
        }
    };
    let request = http::Request::put(path).body(Bytes::from(body.to_string())).expect("the path is a valid URL");
    let Translation::Ask(question) = live.translate(request) else { panic!("the API rejects {body}") };
    question.call
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_keep_a_healthy_instance_and_reuse_addresses() {
        let item = |health, index| Item {
            name: "web".to_owned(),
            content: Content::Instance(([127, 0, 0, 1], 1).into(), health),
            index,
        };
        let mut items = vec![item(Health::Passing, 0)];
        for (index, round) in (1..1_000).zip(ROUNDS.into_iter().cycle()) {
            for health in round {
                let position = select(&items, "web", *health);
                items.splice(position..items.len().min(position + 1), [item(*health, index)]);
            }
            assert!(items.iter().any(|item| matches!(item.health(), Some(Health::Passing | Health::Recovered))));
        }
        assert_eq!(items.len(), MAX_ITEMS);
    }
}
