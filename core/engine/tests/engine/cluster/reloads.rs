//! Settings that a reload changes in the core.

use lictor_core::api::acl::AgentToken;
use lictor_core::api::agent::{Reloadable, Request};
use lictor_core::api::{Consistency, Response};
use lictor_core::config::{Config, DownPolicy};

use super::guarded::{CLIENT, ROOT, guarded};
use crate::world::{DONE, SECOND, World, get, put};

/// Reloads an agent with its configuration as `change` leaves it.
fn reload(world: &mut World, n: u64, config: &mut Config, change: impl FnOnce(&mut Config)) -> Response {
    change(config);
    world.ask_as(n, ROOT, Request::Reconfigure(Box::new(Reloadable::of(config)))).unwrap()
}

#[test]
fn node_metadata_reaches_the_catalog_within_seconds() {
    let mut world = World::three_servers(1);
    let follower = world.follower();
    let mut config = world.agent(follower).view().config().clone();
    for meta in [vec![("rack", "1"), ("zone", "a")], vec![("rack", "2")], vec![]] {
        let meta = meta.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        reload(&mut world, follower, &mut config, |config| config.local.node_meta = meta);
        world.wait_for("the catalog has the metadata", SECOND * 5, |world| {
            world.agent(1).store().node(&config.name).is_some_and(|node| node.meta == config.local.node_meta)
        });
    }
}

#[test]
fn only_tokens_that_changed_in_the_configuration_are_applied() {
    let mut world = guarded(1, DownPolicy::ExtendCache);
    let mut config = world.agent(CLIENT).view().config().clone();
    let may_write = |world: &mut World| world.ask(CLIENT, put("k", "1")) == DONE;
    assert!(!may_write(&mut world));
    reload(&mut world, CLIENT, &mut config, |config| config.acl.token = Some(ROOT.to_owned()));
    assert!(may_write(&mut world));
    reload(&mut world, CLIENT, &mut config, |config| config.acl.token = None);
    assert!(!may_write(&mut world));

    let set = Request::SetToken { which: AgentToken::Default, secret: ROOT.to_owned() };
    assert_eq!(world.ask_as(CLIENT, ROOT, set), DONE);
    reload(&mut world, CLIENT, &mut config, |_| {});
    assert!(may_write(&mut world), "a token that was set through the API stays");
}

#[test]
fn stored_token_takes_precedence_over_a_reloaded_one() {
    let mut world = guarded(2, DownPolicy::ExtendCache);
    let mut config = world.agent(CLIENT).view().config().clone();
    config.acl.persists_tokens = true;
    world.crash(CLIENT);
    world.start(config.clone());
    world.run(SECOND * 5);
    let set = Request::SetToken { which: AgentToken::Default, secret: ROOT.to_owned() };
    assert_eq!(world.ask_as(CLIENT, ROOT, set), DONE);
    let reply = reload(&mut world, CLIENT, &mut config, |config| config.acl.token = Some("unknown".to_owned()));
    assert_eq!(reply, Response::Done(false));
    world.ask(CLIENT, get("k", Consistency::Default)).unwrap();
}
