//! Checks exactly when a change stream splits, merges or resets its updates.

use lictor_core::api::changes::EventKind::{Change, Merged, Part, Reset, State};
use lictor_core::api::changes::{Batch, EventKind, Position, Request, ResetReason, Selection};
use lictor_core::api::{Call, Consistency, Response, catalog, history};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::wire;

use crate::harness::cluster::{Cluster, Shape, TICK, millis};
use crate::harness::mismatch;
use crate::harness::requests::{blocking, bytes, get, put, registration, stale};
use crate::harness::{CheckOutcome, RngExt as _};

const MIB: usize = 1 << 20;
/// The fixed size that batches and the journal charge for each key or service.
const ROW_BYTES: usize = 256;
/// The size of a key such as `k/a` without its value.
const KEY_BYTES: usize = ROW_BYTES + 3;

/// A client whose reads never block.
#[derive(Clone)]
struct Stream(Request);

impl Stream {
    /// Creates a stream of the prefix `k/` and the services `a`, `b` and `c`.
    fn new(index: Option<Index>) -> Self {
        let selection = Selection::new(Vec::new(), vec![bytes("k/")], &["a", "b", "c"].map(str::to_owned));
        let selection = selection.expect("the selection should be valid");
        Self(Request::new(selection, index.map(Position::of_index), Consistency::Default))
    }

    /// Opens a stream at the current index, which also starts the server's journal.
    fn open(cluster: &mut Cluster) -> Result<Self, String> {
        let mut stream = Self::new(Some(cluster.agents[0].store().visible_index()));
        stream.expect(cluster, "no change", &[])?;
        Ok(stream)
    }

    fn read(&mut self, cluster: &mut Cluster) -> Result<Batch, String> {
        let id = cluster.send(0, Call::new(self.0.clone()));
        match cluster.wait(id)?.1 {
            Ok(Response::Changes(read)) => {
                self.0.position = Some(read.value.position.clone());
                Ok(*read.value)
            }
            other => Err(mismatch("changes/batches", "the reply to a stream's read", &other, &"a batch")),
        }
    }

    /// Reads a batch, and compares each event's kind, row count and `has_more` flag with `expected`.
    fn expect(&mut self, cluster: &mut Cluster, cause: &str, expected: &[(EventKind, usize, bool)]) -> CheckOutcome {
        let events: Vec<_> = self.read(cluster)?.events.iter().map(|it| (it.kind, it.rows(), it.has_more)).collect();
        same!("changes/batches", events, expected, "the events after {cause}");
        Ok(())
    }
}

fn start(rng: &mut Rng) -> Result<Cluster, String> {
    let threshold = *rng.pick(&[None, Some(1)]);
    Cluster::start(rng, Shape::LONE, |config| {
        let limits = &mut config.limits;
        (limits.value_bytes, limits.offload_rows, limits.blocked_queries) = (9 * MIB, threshold, 1);
    })
}

/// Registers an instance of `service` on a node that has the service's name.
fn register(cluster: &mut Cluster, service: &str, id: usize, port: usize) -> CheckOutcome {
    let mut instance = registration(service, "192.0.2.1", &id.to_string());
    instance.service.iter_mut().for_each(|it| (it.name, it.port) = (service.to_owned(), port as i64));
    cluster.must(0, catalog::Request::Register(instance)).map(drop)
}

/// Checks that a batch ends with the key that brings its size to 1 MiB, in both a full state and a list of changes.
pub(super) fn key_batches(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut start(rng)?;
    let mut follower = Stream::open(cluster)?;
    let (first, lack) = (rng.below(1_000_000) as usize, rng.below(2) as usize);
    for (key, size) in [("k/a", first), ("k/b", MIB - 2 * KEY_BYTES - first - lack), ("k/c", 0), ("k/d", 0)] {
        cluster.must(0, put(key, size))?;
    }
    let (mut fresh, cause) = (Stream::new(None), format!("two keys that are {lack} bytes short of a batch"));
    for (kind, rows) in [(State, 2 + lack), (Part, 2 - lack)] {
        follower.expect(cluster, &cause, &vec![(Change, 1, false); rows])?;
        fresh.expect(cluster, &cause, &[(kind, rows, kind == State)])?;
    }
    Ok(())
}

/// Returns the size that a batch charges for the full state of the service `a`.
fn service_bytes(cluster: &mut Cluster) -> Result<usize, String> {
    let batch = Stream::new(None).read(cluster)?;
    let service = batch.events.first().and_then(|event| event.services.first());
    Ok(ROW_BYTES + wire::encode(service.ok_or("the first batch of a stream has no service")?).len())
}

/// Checks that services count towards the size of a batch. The next part must update the data that was already sent,
/// unless these updates exceed 8 MiB.
pub(super) fn catch_up(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut start(rng)?;
    ["a", "b", "c"].into_iter().try_for_each(|service| register(cluster, service, 0, 1))?;
    let (service, lack) = (service_bytes(cluster)?, rng.below(2) as usize);
    cluster.must(0, put("k/a", MIB - KEY_BYTES - service - lack))?;
    let mut stream = Stream::new(None);
    // A service with one instance counts as two rows.
    stream.expect(cluster, "a service that fills a batch", &[(State, 3 + 2 * lack, true)])?;

    let (mut rows, mut room) = (5 - 2 * lack, 8 * MIB - KEY_BYTES);
    if rng.one_in(2) {
        register(cluster, "a", 0, 2)?;
        (rows, room) = (rows + 2, room - service_bytes(cluster)?);
    }
    let size = if rng.one_in(4) { room + rng.below(2) as usize } else { 1 };
    cluster.must(0, put("k/a", size))?;
    cluster.must(0, put("hidden", 1))?;
    let expected = if size > room { (Reset(ResetReason::Lagging), 1, true) } else { (Part, rows, false) };
    stream.expect(cluster, &format!("a write of {size} bytes between two parts"), &[expected])
}

/// Checks that changes are merged only if they precede the journal, were purged, or follow a minute without reads.
pub(super) fn merges(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut start(rng)?;
    let write = |cluster: &mut Cluster, size| {
        ["k/a", "k/b"].into_iter().try_for_each(|key| cluster.must(0, put(key, size)).map(drop))
    };
    register(cluster, "a", 0, 1)?;
    let before = cluster.agents[0].store().visible_index();
    write(cluster, 1)?;
    Stream::new(Some(before)).expect(cluster, "two writes without a journal", &[(Merged, 2, false)])?;
    let mut stream = Stream::new(Some(before.next()));
    stream.expect(cluster, "one write without a journal", &[(Change, 1, false)])?;
    register(cluster, "a", 1, 1)?;
    stream.expect(cluster, "a second instance on a node", &[(Change, 2, false)])?;

    let purge = |key| history::Request::Purge { scope: history::Scope::Key(bytes(key)), delete: false, cas: None };
    write(cluster, 2)?;
    cluster.must(0, purge("k/c"))?;
    stream.clone().expect(cluster, "a purge of another key", &[(Change, 1, false); 2])?;
    cluster.must(0, purge("k/b"))?;
    stream.expect(cluster, "a write that precedes a purged write", &[(Change, 1, false)])?;
    stream.expect(cluster, "a purged write", &[(Merged, 1, false)])?;

    cluster.skip(millis(60_000));
    write(cluster, 3)?;
    stream.expect(cluster, "exactly a minute without reads", &[(Change, 1, false); 2])?;
    cluster.skip(millis(60_000) + TICK);
    write(cluster, 4)?;
    stream.expect(cluster, "more than a minute without reads", &[(Merged, 2, false)])
}

/// Deregisters an instance of the service `a`.
fn deregister(cluster: &mut Cluster, id: usize) -> CheckOutcome {
    let what = catalog::Deregistration { node: "a".to_owned(), service_id: id.to_string(), check_id: String::new() };
    cluster.must(0, catalog::Request::Deregister(what)).map(drop)
}

/// Runs one of two slow tests, or neither.
pub(super) fn many_services(rng: &mut Rng) -> CheckOutcome {
    match rng.below(4) {
        0 => journal_capacity(rng),
        1 => large_service(rng),
        _ => Ok(()),
    }
}

/// Checks that the journal holds 16 MiB, and charges a change to a service for its instances.
fn journal_capacity(rng: &mut Rng) -> CheckOutcome {
    const MOST_INSTANCE_BYTES: usize = 4 << 10;
    let cluster = &mut start(rng)?;
    let mut stream = Stream::open(cluster)?;
    cluster.must(0, put("k/a", 0))?;
    let versions = rng.between(480, 490) as usize;
    (0..versions).try_for_each(|port| register(cluster, "z", 0, port))?;
    let mut later = Stream::open(cluster)?;
    cluster.must(0, put("k/b", 0))?;
    let version_bytes = ROW_BYTES + 1 + MOST_INSTANCE_BYTES;
    cluster.must(0, put("x/a", 8 * MIB))?;
    cluster.must(0, put("x/b", 8 * MIB - 4 * KEY_BYTES - versions * version_bytes))?;
    stream.clone().expect(cluster, "changes that fill the journal", &[(Change, 1, false); 2])?;
    // This write would still fit if the instances were free.
    cluster.must(0, put("x/c", versions * MOST_INSTANCE_BYTES - KEY_BYTES))?;
    stream.expect(cluster, "an overflow of the journal", &[(Merged, 2, false)])?;
    later.expect(cluster, "an overflow that discards only older changes", &[(Change, 1, false)])
}

/// Checks that a read of the changes to a large service is not queued.
fn large_service(rng: &mut Rng) -> CheckOutcome {
    let cluster = &mut start(rng)?;
    let count = 300;
    (1..count).try_for_each(|id| register(cluster, "a", id, 1))?;
    let mut stream = Stream::open(cluster)?;
    for _ in 0..9 {
        register(cluster, "a", 0, 1)?;
        deregister(cluster, 0)?;
    }
    // A queued read counts as a blocking query, and this query uses up the limit.
    cluster.send(0, Call::new(blocking(get("idle", stale()), Index(u64::MAX), None)));
    stream.expect(cluster, &format!("18 changes to a service with up to {count} instances"), &[(Change, 2, false); 18])
}
