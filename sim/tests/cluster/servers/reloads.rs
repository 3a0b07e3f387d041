//! Tests the engine settings that a configuration reload changes.

use std::collections::BTreeMap;

use lictor_core::agent::Agent;
use lictor_core::api::acl::AgentToken;
use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::{Consistency, Response};
use lictor_core::config::{Config, DownPolicy};
use lictor_core::recovery::Recovered;
use lictor_core::state_file;
use lictor_core::time::Instant;
use lictor_sim::Cluster;

use super::guarded::{CLIENT, ROOT, guarded};
use crate::quiet::three_servers;
use crate::support::{DONE, SECOND, get, put};

/// Applies `change` to a configuration and reloads the agent with it.
fn reload(cluster: &mut Cluster, n: u64, config: &mut Config, change: impl FnOnce(&mut Config)) -> Response {
    change(config);
    cluster.ask_as(n, ROOT, Request::Reconfigure(Box::new(Reloadable::of(config)))).unwrap()
}

#[test]
fn node_metadata_reaches_the_catalog_within_seconds() {
    let mut cluster = three_servers(1);
    let follower = cluster.follower();
    let mut config = cluster.agent(follower).view().config().clone();
    for meta in [vec![("rack", "1"), ("zone", "a")], vec![("rack", "2")], vec![]] {
        let meta = meta.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        reload(&mut cluster, follower, &mut config, |config| config.local.node_meta = meta);
        cluster.wait_for("the catalog has the metadata", SECOND * 5, |cluster| {
            cluster.agent(1).store().node(&config.name).is_some_and(|node| node.meta == config.local.node_meta)
        });
    }
}

#[test]
fn only_tokens_that_changed_in_the_configuration_are_applied() {
    let mut cluster = guarded(1, DownPolicy::ExtendCache);
    let mut config = cluster.agent(CLIENT).view().config().clone();
    let may_write = |cluster: &mut Cluster| cluster.ask(CLIENT, put("k", "1")) == DONE;
    assert!(!may_write(&mut cluster));
    reload(&mut cluster, CLIENT, &mut config, |config| config.acl.token = Some(ROOT.to_owned()));
    assert!(may_write(&mut cluster));
    reload(&mut cluster, CLIENT, &mut config, |config| config.acl.token = None);
    assert!(!may_write(&mut cluster));

    let set = Request::SetToken { which: AgentToken::Default, secret: ROOT.to_owned() };
    assert_eq!(cluster.ask_as(CLIENT, ROOT, set), DONE);
    reload(&mut cluster, CLIENT, &mut config, |_| {});
    assert!(may_write(&mut cluster), "a token that was set through the API stays");
}

#[test]
fn stored_token_takes_precedence_over_a_reloaded_one() {
    let mut cluster = guarded(2, DownPolicy::ExtendCache);
    let mut config = cluster.agent(CLIENT).view().config().clone();
    config.acl.persists_tokens = true;
    cluster.power_off(CLIENT);
    cluster.start(config.clone());
    cluster.run(SECOND * 5);
    let set = Request::SetToken { which: AgentToken::Default, secret: ROOT.to_owned() };
    assert_eq!(cluster.ask_as(CLIENT, ROOT, set), DONE);
    let reply = reload(&mut cluster, CLIENT, &mut config, |config| config.acl.token = Some("unknown".to_owned()));
    assert_eq!(reply, Response::Done(false));
    cluster.ask(CLIENT, get("k", Consistency::Default)).unwrap();
}

#[test]
fn first_view_after_a_start_has_the_stored_tokens() {
    let mut config = guarded(2, DownPolicy::ExtendCache).agent(CLIENT).view().config().clone();
    config.acl.persists_tokens = true;
    config.acl.token = Some("configured".to_owned());
    let stored = state_file::seal(&BTreeMap::from([(AgentToken::Default, "stored".to_owned())]));
    let files = BTreeMap::from([(format!("{}tokens", state_file::FOLDER), stored.into())]);
    let agent = Agent::start(config, 1, Recovered { files, ..Recovered::default() }, Instant::ZERO);
    assert_eq!(agent.view().config().acl.token.as_deref(), Some("stored"));
}
