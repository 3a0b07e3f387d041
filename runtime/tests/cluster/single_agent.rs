//! Tests a single agent with a full disk, a corrupt log, a locked data directory, invalid frames and a graceful
//! shutdown.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::harness::{
    Cluster, TIMEOUT, agent_info, config, eventually, get, get_call, put, put_call, start, try_put, value, with_timeout,
};
use lictor_core::api::{Call, Consistency, Error, Response};
use lictor_core::error::CommitFailure;
use lictor_core::id::{CallId, Index, PeerId};
use lictor_core::raft::Configuration;
use lictor_core::rpc::{Body, Envelope};
use lictor_core::wire;
use lictor_runtime::{DataDir, Handle, StartError, Storage};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_memory_agent_serves_calls() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let id = PeerId::numbered(1);
    let config = config(id, address, Configuration::new([(id, address)]));
    let server = start(config, Storage::Memory, listener, 1).unwrap();
    assert_eq!(server.address(), address);
    let handle = server.handle();
    put(&handle, "key", "value").await;
    // The write has been acknowledged, so even a stale read must see it.
    assert_eq!(get(&handle, "key", Consistency::Stale).await.as_deref(), Some("value"));
    assert_eq!(get(&handle, "key", Consistency::Default).await.as_deref(), Some("value"));
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_a_call_cancels_it() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let id = PeerId::numbered(1);
    let mut config = config(id, address, Configuration::new([(id, address)]));
    config.limits.blocked_queries = 1;
    let server = start(config, Storage::Memory, listener, 1).unwrap();
    let handle = server.handle();
    put(&handle, "key", "old").await;
    let index = crate::harness::read(&handle, get_call("key", Consistency::Stale, Index(0))).await.unwrap().meta.index;
    // Calls reach the agent in the order in which they were started.
    let query = || Box::pin(handle.call(get_call("key", Consistency::Default, index)));
    let mut first = query();
    begin(&mut first).await;
    let refused = with_timeout("a query is refused", query()).await.reply;
    assert!(matches!(refused, Err(Error::Busy { .. })), "unexpected: {refused:?}");
    drop(first);
    let mut second = query();
    begin(&mut second).await;
    put(&handle, "key", "new").await;
    let woken = with_timeout("the query wakes", second).await.reply.unwrap();
    let Response::KvEntries(read) = woken else { panic!("unexpected: {woken:?}") };
    assert_eq!(value(&read).as_deref(), Some("new"));
    server.shutdown().await;
}

/// Polls a future once and asserts that it is still pending.
async fn begin<F: Future + Unpin>(future: &mut F) {
    let once = |context: &mut Context<'_>| Poll::Ready(Pin::new(&mut *future).poll(context).is_pending());
    assert!(std::future::poll_fn(once).await, "the future completed on its first poll");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_refuses_writes_and_serves_reads() {
    let cluster = Cluster::start(1).await;
    let handle = cluster.handle(0);
    put(&handle, "kept", "value").await;
    cluster.quotas[0].set(0);
    let large = "v".repeat(256 << 10);
    let mut acknowledged = 0;
    eventually("writes are refused", || {
        let (handle, large) = (handle.clone(), large.clone());
        acknowledged += 1;
        let key = format!("fill/{acknowledged}");
        async move {
            match try_put(&handle, &key, &large).await {
                Ok(()) => None,
                Err(Error::DiskFull) => Some(()),
                Err(other) => panic!("{other}"),
            }
        }
    })
    .await;
    acknowledged -= 1;
    for mode in [Consistency::Default, Consistency::Consistent, Consistency::Stale] {
        assert_eq!(get(&handle, "kept", mode).await.as_deref(), Some("value"));
    }
    cluster.quotas[0].set(u64::MAX);
    put(&handle, "afterwards", &large).await;
    for n in 1..=acknowledged {
        assert!(get(&handle, &format!("fill/{n}"), Consistency::Default).await.is_some(), "fill/{n} is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_flood_on_full_disk_loses_nothing_acknowledged() {
    let mut cluster = Cluster::start(1).await;
    let handle = cluster.handle(0);
    put(&handle, "kept", "value").await;
    // The quota leaves only a little space beyond what is already reserved.
    cluster.quotas[0].set(3 << 20);
    let large = "v".repeat(400 << 10);
    let begun = std::time::Instant::now();
    let mut flood: Vec<_> = (0..40)
        .map(|n| {
            let (handle, large) = (handle.clone(), large.clone());
            tokio::spawn(async move { (n, handle.call(put_call(&format!("flood/{n}"), large)).await.reply) })
        })
        .collect();
    // Send small writes until the agent reports a full disk. The last few writes before that may block.
    for n in 40.. {
        let call = handle.clone();
        let mut small = tokio::spawn(async move { (n, call.call(put_call(&format!("flood/{n}"), "x")).await.reply) });
        match tokio::time::timeout(std::time::Duration::from_millis(50), &mut small).await {
            Ok(answered) if answered.as_ref().unwrap().1 == Err(Error::DiskFull) => break,
            Ok(_) => {}
            Err(_) => flood.push(small),
        }
        assert!(begun.elapsed() < TIMEOUT, "the agent never said that the disk is full");
    }
    assert_eq!(get(&handle, "kept", Consistency::Default).await.as_deref(), Some("value"));
    cluster.quotas[0].set(u64::MAX);
    let mut acknowledged = Vec::new();
    for write in flood {
        match with_timeout("every write is answered", write).await.unwrap() {
            (n, Ok(_)) => acknowledged.push(format!("flood/{n}")),
            // A write that is in the log waits for space, but only for a few seconds.
            (_, Err(Error::CannotCommit { cause: CommitFailure::NoSpace(_), .. })) => {}
            (_, Err(error)) => assert_eq!(error, Error::DiskFull),
        }
    }
    put(&handle, "afterwards", "x").await;
    cluster.kill(0).await;
    cluster.restart(0).await;
    for key in acknowledged {
        assert!(get_after_election(&cluster.handle(0), &key).await.is_some(), "{key} is lost");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_log_prevents_start() {
    let mut cluster = Cluster::start(1).await;
    for n in 0..50 {
        put(&cluster.handle(0), &format!("key/{n}"), &"v".repeat(100)).await;
    }
    cluster.stop(0).await;
    let segment = cluster.directory(0).join("raft/wal-00000000000000000001");
    let intact = std::fs::read(&segment).unwrap();
    let damage = intact.windows(6).position(|bytes| bytes == b"key/25").unwrap();
    let mut damaged = intact.clone();
    damaged[damage] ^= 0x10;
    std::fs::write(&segment, &damaged).unwrap();

    let error = cluster.try_restart(0).await.unwrap_err();
    let StartError::CorruptLog { path, corrupt } = &error else { panic!("unexpected: {error}") };
    assert_eq!(*path, cluster.directory(0));
    // The reported offset is the start of the write that contains the corrupt byte.
    let offset = usize::try_from(corrupt.offset).unwrap();
    assert!(offset <= damage && damage < offset + 512, "byte {damage} was damaged, byte {offset} is named");
    let said = error.to_string();
    assert!(said.contains("raft/wal-00000000000000000001") && said.contains(&offset.to_string()), "{said}");
    assert_eq!(std::fs::read(&segment).unwrap(), damaged, "a refusal to start changed the log");

    std::fs::write(&segment, &intact).unwrap();
    cluster.restart(0).await;
    assert!(get_after_election(&cluster.handle(0), "key/49").await.is_some());
}

async fn get_after_election(handle: &Handle, key: &str) -> Option<String> {
    eventually("there is a leader", || crate::harness::leader_known_to(handle)).await;
    get(handle, key, Consistency::Default).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_directory_is_locked() {
    let mut cluster = Cluster::start(1).await;
    let error = DataDir::open(cluster.directory(0)).unwrap_err();
    let said = error.to_string();
    assert!(matches!(error, StartError::Locked { .. }), "{said}");
    assert!(said.contains(cluster.directory(0).to_str().unwrap()), "{said}");
    assert!(said.contains(&format!("process {}", std::process::id())), "{said}");
    cluster.stop(0).await;
    DataDir::open(cluster.directory(0)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_keeps_acknowledged_writes() {
    let mut cluster = Cluster::start(1).await;
    let handle = cluster.handle(0);
    put(&handle, "key", "value").await;
    let index = crate::harness::read(&handle, get_call("key", Consistency::Stale, Index(0))).await.unwrap().meta.index;
    let blocked = {
        let handle = handle.clone();
        tokio::spawn(async move { handle.call(get_call("key", Consistency::Default, index)).await.reply })
    };
    let writes: Vec<_> = (0..100)
        .map(|n| {
            let handle = handle.clone();
            tokio::spawn(async move { (n, handle.call(put_call(&format!("late/{n}"), "x")).await.reply) })
        })
        .collect();
    with_timeout("the agent stops", cluster.stop(0)).await;
    assert_eq!(with_timeout("the query ends", blocked).await.unwrap(), Err(Error::ShuttingDown));
    assert_eq!(handle.call(get_call("key", Consistency::Stale, Index(0))).await.reply, Err(Error::ShuttingDown));
    assert_eq!(try_put(&handle, "key", "x").await, Err(Error::ShuttingDown));

    cluster.restart(0).await;
    let handle = cluster.handle(0);
    assert_eq!(get_after_election(&handle, "key").await.as_deref(), Some("value"));
    for write in writes {
        let (n, reply) = with_timeout("a write is answered", write).await.unwrap();
        match reply {
            Ok(_) => assert!(get(&handle, &format!("late/{n}"), Consistency::Default).await.is_some(), "late/{n}"),
            Err(error) => assert_eq!(error, Error::ShuttingDown),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_and_foreign_frames_are_rejected_and_counted() {
    let cluster = Cluster::start(1).await;
    let (handle, address) = (cluster.handle(0), cluster.address(0));
    put(&handle, "key", "value").await;
    let foreign = Envelope {
        from: PeerId::numbered(77),
        to: PeerId::numbered(1),
        address,
        cluster: wire::cluster_tag("another-datacenter"),
        body: Body::CancelForward { id: CallId(1), origin: 1 },
        knows: lictor_core::protocol::Protocol::NEWEST,
        reads: lictor_core::protocol::Protocol::NEWEST,
    };
    let good = wire::encode_packet(&foreign.into()).to_vec();
    let mut flipped = good.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let mut oversized = good[..wire::HEADER_BYTES].to_vec();
    oversized[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
    let mut future = good.clone();
    future[4] = 99;
    let bad = [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), vec![0; 64], flipped, oversized, future];

    let mut counted = dropped(&handle).await;
    for bytes in &bad {
        let closed = talk(address, bytes);
        assert!(with_timeout("the connection is closed", closed).await, "{bytes:?} was answered");
        counted += 1;
        eventually("the message is counted", || async { (dropped(&handle).await == counted).then_some(()) }).await;
    }
    // The engine rejects a well-formed message from another cluster. The connection may stay open.
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(&good).unwrap();
    eventually("the foreign message is counted", || async { (dropped(&handle).await == counted + 1).then_some(()) })
        .await;
    // A connection that closes in the middle of a frame must not affect the agent.
    drop(TcpStream::connect(address).unwrap().write_all(&good[..20]));
    put(&handle, "key", "after").await;
    assert_eq!(get(&handle, "key", Consistency::Default).await.as_deref(), Some("after"));
}

/// Sends `bytes` and waits for the connection to close. Returns `true` if there was no response.
async fn talk(address: SocketAddr, bytes: &[u8]) -> bool {
    let bytes = bytes.to_vec();
    tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&bytes).unwrap();
        let mut answer = Vec::new();
        // A reset also counts as closed. It occurs when the peer closes the connection with unread data.
        let _ = stream.read_to_end(&mut answer);
        answer.is_empty()
    })
    .await
    .unwrap()
}

async fn dropped(handle: &Handle) -> u64 {
    agent_info(handle).await.stats["peers"]["dropped_messages"].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unwritable_log_ends_the_process() {
    const MARK: &str = "LICTOR_TEST_DIES_IN";
    const TEST: &str = "single_agent::unwritable_log_ends_the_process";
    if let Some(directory) = std::env::var_os(MARK) {
        return write_until_it_ends(Path::new(&directory)).await;
    }
    let root = tempfile::tempdir().unwrap();
    let program = std::env::current_exe().unwrap();
    let mut child = std::process::Command::new(program);
    child.args(["--exact", TEST, "--nocapture"]).env(MARK, root.path());
    let output = tokio::task::spawn_blocking(move || child.output().unwrap()).await.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("raft/wal-") && said.contains("stopping the agent"), "{said}");
}

/// Starts an agent, puts directories in the way of its next segments, and keeps writing. The agent eventually fails to create a new log file
/// and exits the process.
async fn write_until_it_ends(directory: &Path) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let data = DataDir::open(directory).unwrap();
    let id = data.node_id();
    let config = config(id, address, Configuration::new([(id, address)]));
    let server = start(config, data.into(), listener, 1).unwrap();
    let handle = server.handle();
    put(&handle, "key", "value").await;
    let segments = (1..10).map(|number| directory.join(lictor_core::wal::segment_name(number)));
    // The first names are taken by segments.
    segments.for_each(|path| drop(std::fs::create_dir(path)));
    let large = vec![1; 500 << 10];
    with_timeout("the process ends", async {
        loop {
            let _: Result<Response, Error> = handle.call(put_call("key", large.clone())).await.reply;
        }
    })
    .await;
}

/// Checks that a `Handle` can be shared between threads, as the HTTP server and other front ends require.
#[test]
fn handle_is_usable_on_any_thread() {
    fn check<T: Send + Sync + Clone + 'static>() {}
    fn check_future<T: Send>(_: impl FnOnce(Handle, Call) -> T) {}
    check::<Handle>();
    check_future(|handle, call| async move { handle.call(call).await.reply });
}
