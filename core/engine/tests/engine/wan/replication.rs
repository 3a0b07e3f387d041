//! Replication of tokens, policies and roles from `dc1` to `dc2`.

use lictor_core::api::acl::{Change, Policy, Replication, Request, RuleSet, TokenSpec};
use lictor_core::api::{Call, Error, ReadOptions, Response, snapshot};
use lictor_core::io::ServerEvent;
use lictor_core::protocol::Protocol;
use lictor_core::store::Candidate;
use uuid::Uuid;

use super::outage::{ROOT, replicating, with_policy};
use super::{agent_in, neighbours};
use crate::world::{DONE, SECOND, World, expecting_server};

impl World {
    fn replication(&mut self) -> Replication {
        match self.ask(14, Request::Replication) {
            Ok(Response::TokenReplication(status)) => status,
            other => panic!("{other:?}"),
        }
    }

    fn await_replication(&mut self) {
        self.wait_for("dc2 is up to date", SECOND * 90, |world| {
            let listed = world.ask_as(1, ROOT, Request::List { read: ReadOptions::default() });
            let status = world.ask(14, Request::Replication);
            matches!((listed, status), (Ok(Response::Tokens(all)), Ok(Response::TokenReplication(status)))
                if status.index == all.meta.index && status.error.is_none())
        });
    }

    fn leader_among(&self, servers: [u64; 3]) -> u64 {
        servers.into_iter().find(|n| self.is_running(*n) && self.agent(*n).raft().is_leader()).unwrap()
    }
}

#[test]
fn policy_is_stored_once_and_its_changes_survive_new_leaders() {
    let mut world = neighbours(1, replicating);
    let policy = world.create_policy("app");
    let token = world.create_token(with_policy("app"));
    world.await_replication();
    let replica = world.agent(world.leader_among([11, 12, 13])).store().contents();
    assert_eq!(replica.policies.len(), 1);
    assert!(replica.tokens.iter().all(|token| token.details.as_ref().is_some_and(|it| it.resolved.is_none())));
    for servers in [[1, 2, 3], [11, 12, 13]] {
        world.restart(world.leader_among(servers));
    }
    world.run(SECOND * 10);
    world.change_acl(Change::SetPolicy(Policy { rules: RuleSet::new(String::new(), vec![]), ..policy }));
    world.await_replication();
    world.cut_off_primary();
    (11..=14).for_each(|at| assert!(matches!(world.use_token(at, &token.id), Err(Error::Lacks { .. }))));
}

#[test]
fn list_is_used_until_both_datacenters_are_upgraded() {
    for (old, servers) in [("dc1", 1..=3), ("dc2", 11..=13)] {
        let mut world = neighbours(2, |config| {
            replicating(config);
            if config.datacenter == old {
                config.protocol = Protocol::V9;
            }
        });
        world.create_policy("app");
        let [kept, deleted] = [(); 2].map(|()| world.create_token(with_policy("app")));
        world.await_replication();
        world.await_copy(&kept.id, true);
        assert!(world.agent(11).store().replica_cursor().is_none());
        world.change_acl(Change::DeleteToken(deleted.accessor()));
        world.await_copy(&deleted.id, false);
        for n in servers {
            let mut config = agent_in(old, expecting_server(n, 3));
            replicating(&mut config);
            world.start(config);
            world.run(SECOND * 5);
        }
        world.wait_for("the policy is replicated", SECOND * 120, |world| {
            (11..=13).all(|n| world.agent(n).store().contents().policies.len() == 1)
        });
        world.cut_off_primary();
        assert_eq!(world.use_token(14, &kept.id), DONE, "{old}");
    }
}

#[test]
fn failure_is_reported_with_its_cause() {
    let mut world = neighbours(3, replicating);
    world.await_replication();
    world.set_replication_token("mistyped");
    world.run(SECOND * 30);
    assert!(world.replication().error.is_some_and(|cause| cause.contains("acl.tokens.replication")));
    let repeats = world.server_events().filter_map(|(_, event)| match event {
        ServerEvent::ReplicationFailed { reason, is_repeated, .. } if reason.contains("ACL not found") => {
            Some(*is_repeated)
        }
        _ => None,
    });
    let repeats: Vec<bool> = repeats.collect();
    assert!(repeats.len() > 3 && !repeats[0] && repeats[1..].iter().all(|is_repeated| *is_repeated), "{repeats:?}");
    world.set_replication_token(ROOT);
    world.await_replication();
}

#[test]
fn snapshots_of_a_secondary_have_no_tokens() {
    let mut world = neighbours(4, replicating);
    let local = world.create_token(TokenSpec { local_to: Some("dc2".to_owned()), ..with_policy("global-management") });
    world.await_copy(&local.id, true);
    let count_tokens = |pieces: Vec<bytes::Bytes>| {
        let mut candidate = Candidate::default();
        pieces.iter().for_each(|piece| candidate.feed(piece).unwrap());
        candidate.finish().unwrap().tokens().count()
    };
    for (at, token, has_tokens) in [(11, &*local.id, false), (12, &local.id, false), (13, ROOT, false), (1, ROOT, true)]
    {
        let saved = world.ask_as(at, token, snapshot::Request::Save { read: ReadOptions::default() });
        let Ok(Response::Snapshot(image)) = saved else { panic!("{saved:?}") };
        assert_eq!(count_tokens(image.value.pieces().collect()) > 0, has_tokens, "{at}");
    }
    for at in [14, 4] {
        let mut pieces = Vec::new();
        for number in 0.. {
            let read = snapshot::Request::Read { id: Uuid::from_u128(at.into()), number, read: ReadOptions::default() };
            let call = Call { datacenter: Some("dc2".to_owned()), token: Some(local.id.clone()), ..Call::new(read) };
            let call = world.call_with(at, call);
            let Ok(Response::SnapshotPiece(piece)) = world.wait_for_reply(call) else { panic!("{at}") };
            pieces.push(piece.value.bytes);
            if piece.value.is_last {
                break;
            }
        }
        assert_eq!(count_tokens(pieces), 0, "{at}");
    }
    let changes = Request::Changes { cursor: Box::default(), read: ReadOptions::default() };
    assert_eq!(world.ask_as(14, &local.id, changes), Err(Error::UnknownToken));
}

#[test]
fn recreated_management_token_is_reported() {
    let mut world = neighbours(5, replicating);
    let other = world.create_token(with_policy("global-management"));
    assert_eq!(world.ask_as(1, &other.id, Request::Destroy { id: ROOT.to_owned() }), DONE);
    world.crash(world.leader_among([1, 2, 3]));
    world.wait_for("the new leader reports it", SECOND * 20, |world| {
        world.server_events().any(|(_, event)| *event == ServerEvent::InitialTokenCreated)
    });
}
