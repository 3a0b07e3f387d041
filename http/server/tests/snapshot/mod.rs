//! Tests saving and restoring snapshots over real sockets, with a mock cluster.

use std::future::{Ready, ready};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use lictor_archive as archive;
use lictor_core::api::snapshot::{Image, Piece, Request, Step};
use lictor_core::api::{self, Call, Error, Read, ReadMeta, Reply, Response};
use lictor_core::id::{Index, Term};
use lictor_core::raft::{Configuration, Position, SnapshotMeta};
use lictor_core::store::Store;
use lictor_http::Options;
use lictor_test_require::sweep;
use uuid::Uuid;

use crate::client::{self, Server};

/// The restore steps that the mock cluster has received.
type Steps = Arc<Mutex<Vec<(Uuid, Step)>>>;

/// Creates a mock cluster whose state is `image`. The mock records each restore step. `refuse` is the 1-based number of
/// the step that fails, or 0 if all steps succeed.
fn cluster(image: Image, refuse: usize) -> (Steps, impl Fn(Call) -> Ready<Reply> + Send + Sync) {
    let steps = Steps::default();
    let noted = steps.clone();
    let call = move |call: Call| {
        ready(match call.request {
            _ if call.datacenter.is_some() => Err(Error::NoPathToDatacenter),
            api::Request::Snapshot(Request::Save { .. }) => {
                let meta = ReadMeta { index: Index(5), known_leader: true, last_contact: Duration::ZERO };
                Ok(Response::Snapshot(Read { meta, value: image.clone() }))
            }
            api::Request::Snapshot(Request::Restore { id, step }) => {
                let mut noted = noted.lock().unwrap();
                noted.push((id, step));
                if noted.len() == refuse { Err(Error::NoLeader) } else { Ok(Response::Done(true)) }
            }
            api::Request::Session(_) => Ok(Response::Sessions(Read { meta: ReadMeta::default(), value: Vec::new() })),
            other => panic!("{other:?}"),
        })
    };
    (steps, call)
}

/// Creates a snapshot image. The first chunk comes from a real server's snapshot, and the chunks in `more` follow it.
fn image(more: Vec<Bytes>) -> Image {
    let position = Position { index: Index(0), term: Term(0) };
    let meta = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
    let first = lictor_core::snapshot::image(&meta, Store::default(), 1000).pieces().next().unwrap();
    let pieces = move || Box::new(std::iter::once(first.clone()).chain(more.clone())) as api::snapshot::Pieces;
    Image::new(Index(5), Term(2), pieces)
}

fn bytes(image: &Image) -> Vec<u8> {
    image.pieces().flat_map(|piece| piece.to_vec()).collect()
}

/// Returns a mebibyte of incompressible data.
fn noise() -> Bytes {
    let mut state = 1u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..1 << 20).map(|_| next()).collect::<Vec<u8>>().into()
}

#[tokio::test]
async fn snapshot_round_trips() {
    let image = image(vec![noise(), Bytes::from_static(b"the end")]);
    let (steps, call) = cluster(image.clone(), 0);
    let server = Server::start(call);
    let mut client = server.client();
    let saved = client.get("/v1/snapshot").await;
    assert_eq!((saved.status, saved.header("content-type")), (200, Some("application/x-gzip")));
    assert_eq!((saved.header("x-consul-index"), saved.header("x-consul-knownleader")), (Some("5"), Some("true")));
    let meta = archive::verify(&*saved.body, u64::MAX).unwrap();
    assert_eq!((meta.index, meta.term, meta.size), (5, 2, bytes(&image).len() as u64));

    let restored = client.request("PUT", "/v1/snapshot", &saved.body).await;
    assert_eq!((restored.status, restored.text()), (200, ""));
    let steps = steps.lock().unwrap();
    let (last, pieces) = steps.split_last().unwrap();
    let mut state = Vec::new();
    for (expected, (id, step)) in pieces.iter().enumerate() {
        let Step::Piece { number, bytes } = step else { panic!("{step:?}") };
        assert_eq!((*id, *number as usize), (last.0, expected));
        assert!(bytes.len() <= 256 << 10, "{}", bytes.len());
        state.extend_from_slice(bytes);
    }
    assert_eq!(last.1, Step::Finish { pieces: pieces.len() as u32 });
    assert!(state == bytes(&image), "the restored state differs from the image");
}

/// Starts a client agent's server. A former leader answers the second chunk of the first `mixed` downloads.
fn server_with_mixed_downloads(mixed: usize) -> Server {
    let chunks: Vec<Bytes> = image(vec![Bytes::from_static(b"the end")]).pieces().collect();
    let downloads = AtomicUsize::new(0);
    Server::start(move |call: Call| {
        ready(match call.request {
            api::Request::Snapshot(Request::Read { number, .. }) => {
                let is_last = number == 1;
                let index = Index(if is_last && downloads.fetch_add(1, Ordering::Relaxed) < mixed { 4 } else { 5 });
                let value = Piece { index, term: Term(2), bytes: chunks[number as usize].clone(), is_last };
                Ok(Response::SnapshotPiece(Read { meta: ReadMeta::default(), value }))
            }
            _ => Err(Error::NoStateHere([10, 0, 0, 1].into())),
        })
    })
}

#[tokio::test]
async fn download_restarts_if_a_chunk_comes_from_another_snapshot() {
    let server = server_with_mixed_downloads(2);
    let saved = server.client().get("/v1/snapshot").await;
    assert_eq!(archive::verify(&*saved.body, u64::MAX).unwrap().index, 5);
}

#[tokio::test]
async fn abandoned_download_is_cancelled_at_the_leader() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let server = Server::start(move |call: Call| {
        let seen = Arc::clone(&seen);
        async move {
            match call.request {
                api::Request::Snapshot(request @ (Request::Read { .. } | Request::Cancel { .. })) => {
                    seen.lock().unwrap().push(request);
                    std::future::pending().await
                }
                _ => Err(Error::NoStateHere([10, 0, 0, 1].into())),
            }
        }
    });
    let mut client = server.client();
    client.write(b"GET /v1/snapshot HTTP/1.1\r\nHost: x\r\n\r\n").await;
    client::until(|| requests.lock().unwrap().len() == 1).await;
    drop(client);
    client::until(|| requests.lock().unwrap().len() == 2).await;
    let requests = requests.lock().unwrap();
    assert!(
        matches!(&requests[..], [Request::Read { id, .. }, Request::Cancel { id: cancelled, .. }] if id == cancelled),
        "{requests:?}"
    );
}

#[tokio::test]
async fn download_waits_for_a_slot_at_the_leader() {
    let state = Bytes::from(bytes(&image(Vec::new())));
    let attempts = AtomicUsize::new(0);
    let server = Server::start(move |call: Call| {
        ready(match call.request {
            api::Request::Snapshot(Request::Read { .. }) if attempts.fetch_add(1, Ordering::Relaxed) == 0 => {
                Err(Error::Busy { what: lictor_core::error::Busy::Snapshots, limit: 8 })
            }
            api::Request::Snapshot(Request::Read { .. }) => {
                let value = Piece { index: Index(5), term: Term(2), bytes: state.clone(), is_last: true };
                Ok(Response::SnapshotPiece(Read { meta: ReadMeta::default(), value }))
            }
            _ => Err(Error::NoStateHere([10, 0, 0, 1].into())),
        })
    });
    assert_eq!(server.client().get("/v1/snapshot").await.status, 200);
}

#[tokio::test]
async fn download_fails_after_three_mixed_attempts() {
    let server = server_with_mixed_downloads(3);
    let failed = server.client().get("/v1/snapshot").await;
    assert!(failed.status >= 500, "{}", failed.status);
    assert!(failed.text().contains(&Error::SnapshotGone.to_string()), "{}", failed.text());
}

#[tokio::test]
async fn damaged_snapshot_does_not_reach_the_cluster() {
    let (steps, call) = cluster(image(vec![noise()]), 0);
    let server = Server::start(call);
    let mut client = server.client();
    let good = client.get("/v1/snapshot").await.body;
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 1;
    let mut foreign = Vec::new();
    archive::write(&Image::new(Index(5), Term(2), || Box::new([noise()].into_iter())), &mut foreign).unwrap();
    let cases: [(&[u8], &str); 5] = [
        (b"not an archive", "failed to decompress snapshot: gzip: invalid header"),
        (b"", "failed to decompress snapshot: EOF"),
        (&good[..good.len() / 2], "failed to decompress snapshot: unexpected EOF: the archive is truncated"),
        (&flipped, "failed to "),
        (&foreign, "failed to read snapshot: the data is not a Lictor snapshot"),
    ];
    for (body, why) in cases {
        let answer = client.request("PUT", "/v1/snapshot", body).await;
        assert_eq!(answer.status, 500);
        assert!(answer.text().starts_with(why), "{}", answer.text());
    }
    for method in ["POST", "DELETE"] {
        assert_eq!(client.request(method, "/v1/snapshot", b"").await.status, 405);
    }
    for method in ["GET", "PUT"] {
        let elsewhere = client.request(method, "/v1/snapshot?dc=nosuch", b"not an archive").await;
        assert_eq!((elsewhere.status, elsewhere.text()), (500, "No path to datacenter"));
    }
    assert!(steps.lock().unwrap().is_empty());
}

#[tokio::test]
async fn failed_restore_is_aborted() {
    let image = image(vec![noise()]);
    let mut saved = Vec::new();
    archive::write(&image, &mut saved).unwrap();
    for refuse in [1, 3, 6] {
        let (steps, call) = cluster(image.clone(), refuse);
        let answer = Server::start(call).client().request("PUT", "/v1/snapshot", &saved).await;
        assert_eq!((answer.status, answer.text()), (500, "No cluster leader"));
        let steps = steps.lock().unwrap();
        assert_eq!((steps.len(), &steps[refuse].1), (refuse + 1, &Step::Abort));
    }
}

#[tokio::test]
async fn oversized_archive_is_rejected() {
    let (steps, call) = cluster(image(vec![noise()]), 0);
    let server = Server::start_with(&Options { snapshot_bytes: 1 << 20, ..Options::default() }, call);
    let mut client = server.client();
    let saved = client.get("/v1/snapshot").await.body;
    let refused = client.request("PUT", "/v1/snapshot", &saved).await;
    assert_eq!((refused.status, refused.text()), (413, "the snapshot exceeds the limit of 1048576 bytes"));
    let many_zeros = Bytes::from(vec![0; 1 << 20]);
    let mut small = Vec::new();
    archive::write(&image(vec![many_zeros]), &mut small).unwrap();
    assert!(small.len() < 1 << 16, "the compressed archive is small");
    assert_eq!(client.request("PUT", "/v1/snapshot", &small).await.status, 413);
    assert!(steps.lock().unwrap().is_empty());
}

/// Counters for an image's chunks.
#[derive(Default)]
struct Counts {
    /// The number of chunks produced.
    made: AtomicUsize,
    /// The number of chunk iterators that have been created.
    begun: AtomicUsize,
    /// The number of chunk iterators that have been dropped.
    ended: AtomicUsize,
}

/// A drop guard that an iterator owns. It increments `Counts::ended`, so that the test can tell when the iterator has
/// been dropped.
struct Taken(Arc<Counts>);

impl Drop for Taken {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::SeqCst);
    }
}

/// Creates a snapshot image of `chunks` MiB. The returned counters track how many chunks it has produced and how many
/// of its iterators were dropped.
fn counted(chunks: u64) -> (Arc<Counts>, Image) {
    let counts = Arc::new(Counts::default());
    let (counting, piece) = (counts.clone(), noise());
    let image = Image::new(Index(5), Term(2), move || {
        counting.begun.fetch_add(1, Ordering::SeqCst);
        let (taken, piece) = (Taken(counting.clone()), piece.clone());
        Box::new((0..chunks).map(move |_| {
            taken.0.made.fetch_add(1, Ordering::SeqCst);
            piece.clone()
        }))
    });
    (counts, image)
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_client_is_disconnected_with_bounded_buffering() {
    let (counts, image) = counted(64);
    let (_, call) = cluster(image, 0);
    let server = Server::start_with(&Options { body_stall: Duration::from_millis(300), ..Options::default() }, call);
    let mut slow = server.client();
    slow.write(b"GET /v1/snapshot HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert_eq!(slow.read_head().await.unwrap().0, 200);
    // The chunks are iterated twice: once to compute the length and once to send them. The socket buffers determine how
    // many chunks can be in flight.
    client::until(|| counts.ended.load(Ordering::SeqCst) == 2).await;
    let in_flight = counts.made.load(Ordering::SeqCst) - 64;
    assert!(in_flight < 48, "{in_flight} chunks were produced ahead of the client");
    let mut rest = 0;
    while let Some(length) = slow.read_some().await {
        rest += length;
    }
    assert!((1 << 20..60 << 20).contains(&rest), "{rest}: the snapshot of a client that stopped is cut short");
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnected_client_frees_its_permit() {
    // The snapshot must not fit in the buffers, and the clients must outnumber the permits.
    let chunks = sweep(8, 64);
    let (counts, image) = counted(chunks);
    let (steps, call) = cluster(image, 0);
    let server = Server::start(call);
    for _ in 0..sweep(10, 20) {
        let mut client = server.client();
        client.write(b"GET /v1/snapshot HTTP/1.1\r\nHost: x\r\n\r\n").await;
        let (status, _) = client.read_head().await.unwrap();
        assert!(matches!(status, 200 | 503), "{status}");
        drop(client);
    }
    let mut last = server.client();
    let mut answer = last.get("/v1/snapshot").await;
    let deadline = Instant::now() + Duration::from_secs(30);
    while answer.status == 503 {
        assert!(Instant::now() < deadline, "no snapshot slot became free");
        tokio::time::sleep(Duration::from_millis(10)).await;
        answer = last.get("/v1/snapshot").await;
    }
    assert_eq!(archive::read(&*answer.body, u64::MAX, |_| Ok(())).unwrap().size, chunks << 20);
    client::until(|| counts.ended.load(Ordering::SeqCst) == counts.begun.load(Ordering::SeqCst)).await;
    assert!(steps.lock().unwrap().is_empty());
}
