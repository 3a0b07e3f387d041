//! Tests the effects of a restore. A restore is applied only once. It invalidates sessions, starts their lock delays,
//! and makes agents sync the catalog again.

use lictor_core::api::snapshot::{Request, Step, conditional_id};
use lictor_core::api::{Error, ReadOptions, Reply, Response, agent, history, kv, session, txn};
use lictor_core::config::DownPolicy;
use lictor_core::id::Index;
use lictor_sim::Cluster;
use uuid::Uuid;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::support::{DONE, SECOND, put};

pub(super) fn save(cluster: &mut Cluster) -> Vec<Step> {
    let Ok(Response::Snapshot(image)) = cluster.ask_as(1, ROOT, Request::Save { read: ReadOptions::default() }) else {
        panic!("no snapshot")
    };
    let mut steps: Vec<Step> =
        (0..).zip(image.value.pieces()).map(|(number, bytes)| Step::Piece { number, bytes }).collect();
    steps.push(Step::Finish { pieces: steps.len() as u32 });
    steps
}

/// Returns the store's restore generation. Reads the generation in the same way as the HTTP API and the CLI do.
fn generation(cluster: &mut Cluster) -> Index {
    let request = session::Request::Info { id: Uuid::nil().to_string(), read: ReadOptions::default() };
    let Ok(Response::Sessions(read)) = cluster.ask(CLIENT, request) else { panic!("no index") };
    read.meta.index
}

pub(super) fn restore(cluster: &mut Cluster, id: Uuid, steps: &[Step]) -> Reply {
    steps
        .iter()
        .try_fold(Response::Done(true), |_, step| cluster.ask_as(1, ROOT, Request::Restore { id, step: step.clone() }))
}

fn restore_now(cluster: &mut Cluster, steps: &[Step]) -> Uuid {
    let id = conditional_id(generation(cluster), 1);
    assert_eq!(cluster.ask_as(1, ROOT, put("ordinary", "write")), DONE);
    assert_eq!(restore(cluster, id, steps), DONE);
    id
}

#[test]
fn superseded_restore_has_no_effect() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    let steps = save(&mut cluster);
    let abandoned = conditional_id(generation(&mut cluster), 2);
    let [first, _, last] = [(); 3].map(|()| restore_now(&mut cluster, &steps));
    assert_eq!(cluster.ask_as(1, ROOT, put("after", "1")), DONE);
    for late in [abandoned, first] {
        assert!(matches!(restore(&mut cluster, late, &steps), Err(Error::Invalid(_))));
    }
    assert_eq!(restore(&mut cluster, last, &steps), DONE);
    cluster.run(SECOND);
    assert_eq!(cluster.agent(1).store().kv_len(), 1);
}

#[test]
#[ignore = "slow"]
fn locks_removed_by_a_restore_get_their_lock_delay() {
    let mut cluster = guarded(2, DownPolicy::ExtendCache);
    let steps = save(&mut cluster);
    let lock = |cluster: &mut Cluster| {
        let new = session::NewSession { lock_delay: SECOND * 15, checks: Some(Vec::new()), ..Default::default() };
        let Ok(Response::SessionCreated(id)) = cluster.ask_as(1, ROOT, session::Request::Create(new)) else {
            panic!("no session")
        };
        let mode = kv::PutMode::Acquire(id.to_string());
        cluster.ask_as(1, ROOT, kv::Request::Put { key: "job".into(), value: "".into(), flags: 0, mode })
    };
    assert_eq!(lock(&mut cluster), DONE);
    // The second restore does not cancel the lock delay that the first restore started.
    for _ in 0..2 {
        restore_now(&mut cluster, &steps);
        cluster.run(SECOND * 10);
        assert_eq!(lock(&mut cluster), Ok(Response::Done(false)));
    }
    cluster.run(SECOND * 6);
    assert_eq!(lock(&mut cluster), DONE);
}

#[test]
fn agents_resynchronize_within_five_seconds() {
    let mut cluster = guarded(3, DownPolicy::ExtendCache);
    let steps = save(&mut cluster);
    let web = agent::ServiceDefinition { name: "web".to_owned(), ..Default::default() };
    cluster.ask_as(CLIENT, ROOT, agent::Request::RegisterService(Box::new(web))).unwrap();
    let has_web = |cluster: &Cluster| cluster.agent(1).store().service("n9", "web").is_some();
    for _ in 0..3 {
        assert!(cluster.run_until(SECOND * 5, has_web));
        restore_now(&mut cluster, &steps);
        assert!(cluster.run_until(SECOND, |cluster| !has_web(cluster)));
    }
}

#[test]
fn purged_value_is_in_no_later_snapshot() {
    const SECRET: &str = "stored-by-mistake";
    let has_secret = |bytes: &[u8]| bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes());
    let chunk = |step| if let Step::Piece { bytes, .. } = step { bytes } else { bytes::Bytes::new() };
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    assert_eq!(cluster.ask_as(1, ROOT, put("secret", SECRET)), DONE);

    // An unfinished restore and the result of a forwarded transaction both hold the value.
    let mut earlier = save(&mut cluster);
    earlier.pop();
    assert!(earlier.iter().any(|step| has_secret(&chunk(step.clone()))));
    for step in earlier {
        cluster.ask_as(1, ROOT, Request::Restore { id: Uuid::from_u128(1), step }).unwrap();
    }
    let op = |verb, key: &'static str| {
        txn::KvOp { verb, key: key.into(), value: "".into(), flags: 0, index: Index(0), session: String::new() }.into()
    };
    let ops = vec![op(txn::Verb::Get, "secret"), op(txn::Verb::Set, "other")];
    cluster.ask_as(CLIENT, ROOT, txn::Request { ops, read: ReadOptions::default() }).unwrap();
    let purge = history::Request::Purge { scope: history::Scope::Key("secret".into()), delete: true, cas: None };
    assert_eq!(cluster.ask_as(1, ROOT, purge), DONE);

    assert!(!save(&mut cluster).into_iter().any(|step| has_secret(&chunk(step))));
    for number in 0.. {
        let download = Request::Read { id: Uuid::from_u128(2), number, read: ReadOptions::default() };
        let Ok(Response::SnapshotPiece(read)) = cluster.ask_as(CLIENT, ROOT, download) else { panic!("no chunk") };
        assert!(!has_secret(&read.value.bytes));
        if read.value.is_last {
            break;
        }
    }
}
