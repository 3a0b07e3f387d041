//! Tests the replication of tokens, policies and roles from `dc1` to `dc2`.

use lictor_core::api::acl::{Change, Policy, Replication, Request, RuleSet, TokenSpec};
use lictor_core::api::agent::{self, Reloadable};
use lictor_core::api::{Call, Error, ReadOptions, Response, snapshot};
use lictor_core::config::Config;
use lictor_core::io::ServerEvent;
use lictor_core::store::Candidate;
use lictor_sim::Cluster;
use lictor_sim::cluster::in_datacenter;
use uuid::Uuid;

use super::joined_datacenters;
use super::outage::Tokens as _;
use super::outage::{ROOT, replicating, with_policy};
use crate::quiet::{client, expecting_server};
use crate::support::{ClusterExt as _, DONE, SECOND};

/// Test helpers that inspect token replication.
trait Replicas {
    fn replication(&mut self) -> Replication;

    fn await_replication(&mut self);

    fn leader_among(&self, servers: [u64; 3]) -> u64;
}

impl Replicas for Cluster {
    fn replication(&mut self) -> Replication {
        match self.ask(14, Request::Replication) {
            Ok(Response::TokenReplication(status)) => status,
            other => panic!("{other:?}"),
        }
    }

    fn await_replication(&mut self) {
        self.wait_for("dc2 is up to date", SECOND * 90, |cluster| {
            let listed = cluster.ask_as(1, ROOT, Request::List { read: ReadOptions::default() });
            let status = cluster.ask(14, Request::Replication);
            matches!((listed, status), (Ok(Response::Tokens(all)), Ok(Response::TokenReplication(status)))
                if status.index == all.meta.index && status.error.is_none())
        });
    }

    fn leader_among(&self, servers: [u64; 3]) -> u64 {
        servers.into_iter().find(|n| self.is_running(*n) && self.agent(*n).raft().is_leader()).unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn policy_is_stored_once_and_its_changes_survive_new_leaders() {
    let mut cluster = joined_datacenters(1, replicating);
    let policy = cluster.create_policy("app");
    let token = cluster.create_token(with_policy("app"));
    cluster.await_replication();
    let replica = cluster.agent(cluster.leader_among([11, 12, 13])).store().contents();
    assert_eq!(replica.policies.iter().map(|it| &*it.name).collect::<Vec<_>>(), ["builtin/global-read-only", "app"]);
    assert!(replica.tokens.iter().all(|token| token.details.as_ref().is_some_and(|it| it.resolved.is_none())));
    for servers in [[1, 2, 3], [11, 12, 13]] {
        cluster.restart(cluster.leader_among(servers));
    }
    cluster.run(SECOND * 10);
    cluster.change_acl(Change::SetPolicy(Policy { rules: RuleSet::new(String::new(), vec![]), ..policy }));
    cluster.await_replication();
    cluster.cut_off_primary();
    (11..=14).for_each(|at| assert!(matches!(cluster.use_token(at, &token.id), Err(Error::Lacks { .. }))));
}

#[test]
#[ignore = "slow"]
fn failure_is_reported_with_its_cause() {
    let mut cluster = joined_datacenters(3, replicating);
    cluster.await_replication();
    cluster.set_replication_token("mistyped");
    cluster.run(SECOND * 30);
    assert!(cluster.replication().error.is_some_and(|cause| cause.contains("acl.tokens.replication")));
    let repeats = cluster.server_events().filter_map(|(_, event)| match event {
        ServerEvent::ReplicationFailed { reason, is_repeated, .. } if reason.contains("ACL not found") => {
            Some(*is_repeated)
        }
        _ => None,
    });
    let repeats: Vec<bool> = repeats.collect();
    assert!(repeats.len() > 3 && !repeats[0] && repeats[1..].iter().all(|is_repeated| *is_repeated), "{repeats:?}");
    cluster.set_replication_token(ROOT);
    cluster.await_replication();
}

/// Returns the configuration of an agent of `dc2` as a secondary datacenter.
fn secondary(host: u64) -> Config {
    let mut config = in_datacenter("dc2", if host == 14 { client(host) } else { expecting_server(host, 3) });
    replicating(&mut config);
    config
}

#[test]
#[ignore = "slow"]
fn former_primary_waits_for_confirmation_and_keeps_its_local_tokens() {
    let mut cluster = joined_datacenters(6, |config| {
        replicating(config);
        config.acl.datacenter = Some(config.datacenter.clone());
    });
    let [global, local] = [None, Some("dc2".to_owned())].map(|local_to| {
        let secret = cluster.rng().uuid().to_string();
        let spec = TokenSpec { secret: secret.clone(), local_to, ..with_policy("global-management") };
        cluster.ask_as(11, ROOT, Request::Change(Box::new(Change::CreateToken(spec)))).unwrap();
        secret
    });

    (11..=14).for_each(|host| cluster.start(secondary(host)));
    for _ in 0..2 {
        cluster.run(SECOND * 90);
        let cause = cluster.replication().error.unwrap();
        assert!(cause.contains("tokens: 1,") && cause.contains("acl.replace_own_tokens"), "{cause}");
        cluster.await_copy(&global, true);
        assert_eq!(cluster.use_token(14, &local), DONE);
        cluster.restart(cluster.leader_among([11, 12, 13]));
    }

    cluster.run(SECOND * 20);
    for host in 11..=13 {
        let mut config = secondary(host);
        config.acl.replaces_own_tokens = true;
        assert_eq!(cluster.ask_as(host, ROOT, agent::Request::Reconfigure(Box::new(Reloadable::of(&config)))), DONE);
    }
    cluster.await_replication();
    cluster.await_copy(&global, false);
    assert_eq!(cluster.use_token(12, &local), DONE);
}

#[test]
fn snapshots_of_a_secondary_have_no_tokens() {
    let mut cluster = joined_datacenters(4, replicating);
    let local =
        cluster.create_token(TokenSpec { local_to: Some("dc2".to_owned()), ..with_policy("global-management") });
    cluster.await_copy(&local.id, true);
    let count_tokens = |pieces: Vec<bytes::Bytes>| {
        let mut candidate = Candidate::default();
        pieces.iter().for_each(|piece| candidate.feed(piece).unwrap());
        candidate.finish().unwrap().tokens().count()
    };
    for (at, token, has_tokens) in [(11, &*local.id, false), (12, &local.id, false), (13, ROOT, false), (1, ROOT, true)]
    {
        let saved = cluster.ask_as(at, token, snapshot::Request::Save { read: ReadOptions::default() });
        let Ok(Response::Snapshot(image)) = saved else { panic!("{saved:?}") };
        assert_eq!(count_tokens(image.value.pieces().collect()) > 0, has_tokens, "{at}");
    }
    for at in [14, 4] {
        let mut pieces = Vec::new();
        for number in 0.. {
            let read = snapshot::Request::Read { id: Uuid::from_u128(at.into()), number, read: ReadOptions::default() };
            let call = Call { datacenter: Some("dc2".to_owned()), token: Some(local.id.clone()), ..Call::new(read) };
            let call = cluster.call_with(at, call);
            let Ok(Response::SnapshotPiece(piece)) = cluster.wait_for_reply(call) else { panic!("{at}") };
            pieces.push(piece.value.bytes);
            if piece.value.is_last {
                break;
            }
        }
        assert_eq!(count_tokens(pieces), 0, "{at}");
    }
    let changes = Request::Changes { cursor: Box::default(), read: ReadOptions::default() };
    assert_eq!(cluster.ask_as(14, &local.id, changes), Err(Error::UnknownToken));
}

#[test]
fn recreated_management_token_is_reported() {
    let mut cluster = joined_datacenters(5, replicating);
    let other = cluster.create_token(with_policy("global-management"));
    assert_eq!(cluster.ask_as(1, &other.id, Request::Destroy { id: ROOT.to_owned() }), DONE);
    cluster.power_off(cluster.leader_among([1, 2, 3]));
    cluster.wait_for("the new leader reports it", SECOND * 20, |cluster| {
        cluster.server_events().any(|(_, event)| *event == ServerEvent::InitialTokenCreated)
    });
}
