//! Tests that drive each of the agent's state machines in isolation, without an `Agent` or raft.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::agent::action::{Action, Served};
use crate::agent::context::Context;
use crate::agent::leadership::{Leadership, Proposal};
use crate::agent::membership::{self, Membership};
use crate::agent::name_holders::NameHolders;
use crate::agent::raft_view::RaftView;
use crate::agent::restored_nodes::RestoredNodes;
use crate::agent::services::Services;
use crate::agent::storage::Storage;
use crate::api::catalog::{Node, Registration};
use crate::api::health::CRITICAL;
use crate::api::{Error, agent};
use crate::config::Config;
use crate::gossip::{Member, Profile, Status};
use crate::id::{Index, PeerId, Term, Ticket, WriteSeq};
use crate::io::Output;
use crate::protocol::Protocol;
use crate::raft::{Configuration, Position, Progress, SnapshotMeta};
use crate::recovery::Recovered;
use crate::rng::Rng;
use crate::rules::acl::Authority;
use crate::state::store::{Command, Store};
use crate::time::{Duration, Instant};

/// Returns a context and a raft configuration for a cluster of two servers. The context belongs to the first server.
fn server() -> (Context, Arc<Configuration>) {
    let servers = [1, 2].map(|n| (PeerId::numbered(n), format!("10.0.0.{n}:8300").parse().unwrap()));
    let config = Config::new(servers[0].0, "n1", servers[0].1);
    (Context::new(Arc::new(config), Instant::ZERO), Arc::new(Configuration::new(servers)))
}

fn leading(members: &Arc<Configuration>) -> RaftView<'_> {
    static FOLLOWERS: BTreeMap<PeerId, Progress> = BTreeMap::new();
    RaftView {
        term: Term(1),
        leader: Some(PeerId::numbered(1)),
        members,
        members_index: Index(1),
        followers: Some(&FOLLOWERS),
        last_index: Index(1),
        commit: Index(1),
        durable: Index(1),
        persisted_seq: WriteSeq(1),
        is_caught_up: true,
        is_blank: false,
        is_disk_unhealthy: false,
        now: Instant::ZERO,
    }
}

fn pool(cx: &Context) -> Membership {
    let gossip = membership::gossip(&cx.config, Rng::seeded(1), cx.now);
    Membership::new(&cx.config, gossip, &BTreeMap::new(), (Rng::seeded(2), Rng::seeded(3)), cx.now)
}

fn writes_files(cx: &mut Context) -> bool {
    std::iter::from_fn(|| cx.poll_output()).any(|output| matches!(output, Output::Job(_)))
}

#[test]
fn join_of_an_unknown_host_is_answered_by_an_action() {
    let (mut cx, _) = server();
    let mut membership = pool(&cx);
    let join = agent::Request::Join { addresses: vec!["n2.example".to_owned()], wan: false };
    assert!(matches!(membership.serve(&mut cx, Ticket(7), &join.into()), Some(Served::Later(None))));
    assert!(matches!((cx.poll_output(), cx.poll_action()), (Some(Output::Resolve { .. }), None)));
    membership.handle_resolved(&mut cx, "n2.example", &[]);
    assert!(matches!(cx.poll_action(), Some(Action::Reply(Ticket(7), Err(Error::JoinFailed(_))))));
}

#[test]
fn leaving_leader_asks_for_a_transfer_until_the_timeout() {
    let (mut cx, members) = server();
    let mut membership = pool(&cx);
    membership.serve(&mut cx, Ticket(1), &agent::Request::Leave.into());
    for (seconds, transfers) in [(0, 1), (9, 1), (10, 0)] {
        cx.now = Instant::ZERO + Duration::from_secs(seconds);
        membership.poll(&mut cx, &leading(&members));
        let actions = std::iter::from_fn(|| cx.poll_action());
        assert_eq!(actions.filter(|action| matches!(action, Action::TransferLeadership)).count(), transfers);
    }
}

#[test]
fn new_leader_proposes_its_own_node_once_it_has_caught_up() {
    let (mut cx, members) = server();
    let mut gossip = membership::gossip(&cx.config, Rng::seeded(1), cx.now);
    let mut store = Store::default();
    let (holders, restored) = (NameHolders::default(), RestoredNodes::default());
    let (mut leadership, raft) = (Leadership::default(), leading(&members));
    leadership.become_leader(&cx, Protocol::BASE);
    assert_eq!(
        leadership.reconcile(
            &mut cx,
            &RaftView { is_caught_up: false, ..raft },
            &mut gossip,
            &holders,
            &restored,
            &store
        ),
        []
    );
    let proposals = leadership.reconcile(&mut cx, &raft, &mut gossip, &holders, &restored, &store);
    let [Proposal::Command(command)] = &proposals[..] else { panic!("{proposals:?}") };
    store.apply(Index(2), (**command).clone());
    assert!(store.node("n1").is_some());
    assert_eq!(leadership.reconcile(&mut cx, &raft, &mut gossip, &holders, &restored, &store), []);
}

#[test]
fn own_registration_after_a_leave_gets_a_critical_check() {
    let (cx, _) = server();
    let mut gossip = membership::gossip(&cx.config, Rng::seeded(1), cx.now);
    let agent = PeerId::numbered(9);
    let tags = Arc::new([("id".to_owned(), agent.0.to_string())].into());
    gossip.restore_member(cx.now, "n9".into(), Profile { address: "10.0.0.9:8301".parse().unwrap(), tags }, false);
    gossip.force_leave_unseen(cx.now, "n9", false);
    assert_eq!(gossip.member("n9").map(Member::status), Some(Status::Left));

    let node = Node { name: "n9".into(), id: agent.0.to_string(), ..Node::default() };
    for (caller, expected) in [(Some(agent), Some(CRITICAL)), (None, None)] {
        let mut command = Command::Register(Box::new(Registration { node: node.clone(), ..Registration::default() }));
        Leadership::complete_command(&mut command, caller, &Authority::everything(), &gossip, &Store::default())
            .unwrap();
        let Command::Register(registration) = command else { panic!("{command:?}") };
        assert_eq!(registration.checks.first().map(|check| check.status.as_str()), expected);
    }
}

#[test]
fn maintenance_is_not_answered_before_it_is_written() {
    let (mut cx, _) = server();
    let mut services = Services::new(&cx.config, &BTreeMap::new(), Rng::seeded(1), cx.now);
    let request = agent::Request::NodeMaintenance { enable: true, reason: String::new() };
    assert_eq!(
        services.serve_registrations(&mut cx, Ticket(1), ("", &Authority::everything()), request),
        Served::Later(None)
    );
    assert!(writes_files(&mut cx));
}

#[test]
fn no_snapshot_is_taken_before_the_log_is_durable() {
    let (mut cx, members) = server();
    let mut storage = Storage::new(&cx.config, &Recovered::default());
    let meta = || SnapshotMeta {
        position: Position::default(),
        configuration: Configuration::clone(&members),
        configuration_index: Index(0),
    };
    storage.snapshots.note_applied(1, &Store::default());
    for (persisted_seq, is_taken) in [(WriteSeq(0), false), (WriteSeq(1), true)] {
        let raft = RaftView { persisted_seq, ..leading(&members) };
        storage.snapshots.poll(&mut cx, &raft, &Store::default(), meta, true);
        assert_eq!(writes_files(&mut cx), is_taken);
    }
}
