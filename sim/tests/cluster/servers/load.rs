//! Tests the table of the callers that cause a server's load.

use lictor_core::api::load::Load;
use lictor_core::api::{Consistency, Error, ReadOptions, Response, refined};
use lictor_core::config::DownPolicy;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;

use super::guarded::{CLIENT, READ_ALL, ROOT, guarded, health_of, register, set_token};

fn load_of(cluster: &mut Cluster, token: &str, server: Option<u64>) -> Result<Load, Error> {
    match cluster.ask_as(CLIENT, token, refined::Request::load(server.map(peer_id), Consistency::Default))? {
        Response::Activity(activity) => Ok(activity.load.unwrap()),
        other => panic!("no load: {other:?}"),
    }
}

#[test]
fn heaviest_caller_is_named_to_operators() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    set_token(&mut cluster, "app", READ_ALL);
    set_token(&mut cluster, "operator", r#"operator = "read""#);
    set_token(&mut cluster, "viewer", r#"operator = "read" node "n" { policy = "read" }"#);
    register(&mut cluster, "x", "db");
    for _ in 0..50 {
        cluster.ask_as(CLIENT, "app", health_of("db", ReadOptions::default())).unwrap();
    }
    let accessor = cluster.agent(1).store().token("app").unwrap().accessor();
    for (token, agent, shown) in [(ROOT, "n9", Some(accessor)), ("viewer", "n9", None), ("operator", "", None)] {
        let top = load_of(&mut cluster, token, None).unwrap().callers.remove(0);
        assert_eq!(
            (&*top.agent, top.accessor, &*top.endpoint, top.cost.requests),
            (agent, shown, "health/service", 50)
        );
    }
    assert!(load_of(&mut cluster, "app", None).unwrap_err().is_permission_denied());
    for server in 1..=3 {
        assert_eq!(load_of(&mut cluster, "viewer", Some(server)).unwrap().server, format!("n{server}"));
        let hidden = load_of(&mut cluster, "operator", Some(server)).unwrap();
        assert!(hidden.server.is_empty() && hidden.callers.iter().all(|caller| caller.agent.is_empty()), "{hidden:?}");
    }
    assert!(matches!(load_of(&mut cluster, ROOT, Some(7)), Err(Error::NoSuchPeerId(_))));
}
