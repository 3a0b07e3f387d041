//! Tests change streams that either read another datacenter's data or use a token from another datacenter.

use lictor_core::api::acl::{NewToken, Request as Acl};
use lictor_core::api::changes::{EventKind, ResetReason};
use lictor_core::api::{Consistency, Error};
use lictor_core::config::{self, DefaultPolicy};
use lictor_sim::Cluster;

use super::joined_datacenters;
use crate::changes::{accept, kinds, stream};
use crate::support::{ClusterExt as _, DONE, SECOND, put};

#[test]
#[ignore = "slow"]
fn stream_follows_another_datacenter_and_its_cursor_is_valid_only_there() {
    let mut cluster = joined_datacenters(1, |_| {});
    cluster.run(SECOND * 5);
    let mut stream = stream(Consistency::Default, None);
    let state = cluster.ask_in(4, "dc2", stream.clone());
    assert_eq!(kinds(&accept(&mut stream, state)), [EventKind::State]);

    let call = cluster.call_in(4, "dc2", stream.clone());
    assert_eq!(cluster.put_at(4, "app/local", "1"), DONE);
    assert_eq!(cluster.put_at(14, "app/remote", "1"), DONE);
    let batch = accept(&mut stream, cluster.wait_for_reply(call));
    assert_eq!((kinds(&batch), &batch.events[0].entries[0].key), (vec![EventKind::Change], &"app/remote".into()));

    let heartbeat = cluster.ask(14, stream.clone());
    assert_eq!(kinds(&accept(&mut stream, heartbeat)), []);
    let reset = cluster.ask(4, stream.clone());
    assert_eq!(kinds(&accept(&mut stream, reset)), [EventKind::Reset(ResetReason::Selectors)]);
}

#[test]
fn stream_in_a_secondary_datacenter_reacts_to_token_changes() {
    let mut cluster = joined_datacenters(2, |config| {
        config.acl = config::Acl {
            datacenter: Some("dc1".to_owned()),
            by_default: DefaultPolicy::Deny,
            master_token: Some("root".to_owned()),
            ttl: Some(SECOND * 2),
            ..config::Acl::default()
        };
    });
    let allow = |cluster: &mut Cluster, prefix: &str| {
        let rules = format!(r#"key "{prefix}" {{ policy = "read" }}"#);
        let token = NewToken { id: "t".to_owned(), kind: "client".to_owned(), rules, ..NewToken::default() };
        cluster.ask_as(1, "root", Acl::Set(token)).unwrap();
    };
    allow(&mut cluster, "other/");
    cluster.run(SECOND * 5);
    assert_eq!(cluster.ask_as(14, "root", put("app/a", "1")), DONE);
    let mut stream = stream(Consistency::Default, None);
    let state = cluster.ask_as(14, "t", stream.clone());
    assert_eq!(accept(&mut stream, state).events[0].entries.len(), 0);

    let call = cluster.call_as(14, "t", stream.clone());
    allow(&mut cluster, "app/");
    let batch = accept(&mut stream, cluster.wait_for_reply(call));
    assert_eq!((kinds(&batch), batch.events[0].entries.len()), (vec![EventKind::Reset(ResetReason::Permissions)], 1));

    let call = cluster.call_as(14, "t", stream);
    assert_eq!(cluster.ask_as(1, "root", Acl::Destroy { id: "t".to_owned() }), DONE);
    assert_eq!(cluster.wait_for_reply(call), Err(Error::UnknownToken));
}
