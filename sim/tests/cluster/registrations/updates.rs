//! Tests updates of a service's tags, metadata and weights. The random clients cover their effect and their durability.

use lictor_core::api::agent::{Definitions, Request, ServiceDefinition};
use lictor_core::api::catalog::Service;
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{Call, Error, ReadOptions, Reply, ServiceUpdate, acl};
use lictor_core::rpc::Body;
use lictor_core::wire;
use lictor_sim::Cluster;

use super::guarded::{ME, NODE, ROOT, checked, register, start_client, start_cluster};
use super::{service, ttl};
use crate::support::{DONE, SECOND};

type Edit = fn(&mut ServiceUpdate);

fn update(cluster: &mut Cluster, token: &str, id: &str, change: impl FnOnce(&mut ServiceUpdate)) -> Reply {
    let mut update = ServiceUpdate { id: id.to_owned(), ..ServiceUpdate::default() };
    change(&mut update);
    let call = Call { token: Some(token.to_owned()), ..Call::new(Request::UpdateService(Box::new(update))) };
    let call = cluster.call_with(ME, call);
    cluster.wait_for_reply(call)
}

fn add_tag(cluster: &mut Cluster, token: &str, id: &str, tag: &str) -> Reply {
    update(cluster, token, id, |update| update.add_tags.push(tag.to_owned()))
}

fn in_catalog(cluster: &Cluster, id: &str) -> Service {
    Service::clone(cluster.agent(1).store().service(NODE, id).expect("the service is in the catalog"))
}

fn tags(cluster: &Cluster, id: &str) -> Vec<String> {
    in_catalog(cluster, id).tags.unwrap_or_default()
}

/// Replaces the tags of the service `web` in the catalog.
fn retag(cluster: &mut Cluster, tag: &str) {
    let retagged = Service { tags: Some(vec![tag.into()]), ..in_catalog(cluster, "web") };
    let op = CatalogOp { verb: CatalogVerb::Set, record: Record::Service(retagged.into()) };
    cluster.ask_as(1, ROOT, txn::Request { ops: vec![op.into()], read: ReadOptions::default() }).unwrap();
}

#[test]
fn update_needs_write_access_and_reveals_no_hidden_service() {
    let mut cluster = start_cluster(|_| {});
    let while_absent = add_tag(&mut cluster, "web", "i7", "a");
    assert_eq!(cluster.ask_as(ME, "pay", register(checked("i7", "pay"))), DONE);
    assert_eq!(add_tag(&mut cluster, "web", "i7", "a"), while_absent);
    for token in ["web", "reader", "node", ""] {
        let error = add_tag(&mut cluster, token, "i7", "a").unwrap_err();
        assert!(error.to_string().starts_with("Permission denied"), "{token}: {error}");
    }
    assert_eq!(add_tag(&mut cluster, "pay", "i7", "b"), DONE);
    assert_eq!(tags(&cluster, "i7"), ["b"]);

    assert_eq!(add_tag(&mut cluster, "web", "web", "a"), Err(Error::ServiceNotRegistered("web".into())));
    assert_eq!(cluster.agent(ME).local().services().count(), 1);
}

#[test]
fn service_keeps_its_token_when_that_of_an_update_is_deleted() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(service("", "web"))), DONE);
    assert_eq!(add_tag(&mut cluster, "operator", "web", "a"), DONE);
    cluster.ask_as(1, ROOT, acl::Request::Destroy { id: "operator".into() }).unwrap();
    cluster.restart(ME);
    cluster.run(SECOND * 5);
    assert_eq!(add_tag(&mut cluster, "reader", "web", "b"), DONE);
    cluster.run(SECOND * 5);
    assert_eq!(tags(&cluster, "web"), ["a", "b"]);
}

#[test]
fn update_is_published_after_the_services_token_was_deleted() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "operator", register(checked("web", "web"))), DONE);
    cluster.ask_as(1, ROOT, acl::Request::Destroy { id: "operator".into() }).unwrap();
    for (tag, expected) in [("a", &["a"][..]), ("b", &["a", "b"])] {
        assert_eq!(add_tag(&mut cluster, "web", "web", tag), DONE);
        cluster.run(SECOND * 5);
        assert_eq!(tags(&cluster, "web"), expected);
    }
}

#[test]
fn servers_judge_the_callers_token_if_the_agent_enforces_no_rules() {
    let mut cluster = start_cluster(|config| config.acl.enforced.version_8 = false);
    assert_eq!(cluster.ask_as(ME, "web", register(service("", "web"))), DONE);
    assert_eq!(add_tag(&mut cluster, "pay", "web", "a"), DONE);
    cluster.run(SECOND * 5);
    assert_eq!(tags(&cluster, "web"), [""; 0]);
}

#[test]
fn invalid_update_changes_nothing() {
    let mut cluster = start_cluster(|_| {});
    assert_eq!(cluster.ask_as(ME, "web", register(service("", "web"))), DONE);
    let before = cluster.agent(ME).local().service("web").cloned();
    let mistakes: [Edit; 5] = [
        |update| update.remove_tags.push("a".into()),
        |update| update.add_tags.push("x".repeat(128 << 10)),
        |update| update.passing_weight = Some(0),
        |update| update.set_meta.extend((0..65).map(|number| (number.to_string(), String::new()))),
        |update| {
            update.set_meta.insert("k".into(), "v".into());
            update.remove_meta.push("k".into());
        },
    ];
    for mistake in mistakes {
        let reply = update(&mut cluster, "web", "web", |update| {
            update.add_tags.push("a".into());
            mistake(update);
        });
        assert!(matches!(reply, Err(Error::BadDefinition(_))), "{reply:?}");
    }
    assert_eq!(cluster.agent(ME).local().service("web").cloned(), before);
}

#[test]
#[ignore = "slow"]
fn update_of_a_service_from_a_file_lasts_until_its_definition_changes() {
    let web = ServiceDefinition { token: "web".into(), tags: Some(vec!["file".into()]), ..checked("web", "web") };
    let files = |services| Definitions { services, checks: Vec::new() };
    let original = files(vec![web.clone()]);
    let mut cluster = start_cluster(|config| config.local.definitions = original.clone());
    let load = |cluster: &mut Cluster, definitions: &Definitions, restarts: bool| {
        if restarts {
            cluster.kill(ME);
            start_client(cluster, |config| config.local.definitions = definitions.clone());
        } else {
            assert_eq!(cluster.ask(ME, Request::Redefine(Box::new(definitions.clone()))), DONE);
            cluster.run(SECOND);
        }
    };

    for other in [files(vec![ServiceDefinition { port: 81, ..web }]), files(Vec::new())] {
        for restarts in [false, true] {
            assert_eq!(add_tag(&mut cluster, "web", "web", "a"), DONE);
            for restarts in [false, true, false] {
                load(&mut cluster, &original, restarts);
                assert_eq!(tags(&cluster, "web"), ["file", "a"]);
            }

            load(&mut cluster, &other, restarts);
            assert_eq!(cluster.agent(ME).local().services().count(), other.services.len());
            load(&mut cluster, &original, true);
            assert_eq!(tags(&cluster, "web"), ["file"]);
        }
    }
}

#[test]
#[ignore = "slow"]
fn tag_override_loses_neither_the_catalogs_tags_nor_unpublished_ones() {
    let mut cluster = start_cluster(|_| {});
    let web = ServiceDefinition { enable_tag_override: true, ..service("", "web") };
    assert_eq!(cluster.ask_as(ME, "web", register(web)), DONE);

    retag(&mut cluster, "outside");
    assert_eq!(update(&mut cluster, "web", "web", |update| update.passing_weight = Some(5)), DONE);
    cluster.run(SECOND);
    assert_eq!(tags(&cluster, "web"), ["outside"]);
    assert_eq!(in_catalog(&cluster, "web").details.unwrap().weights.passing, 5);

    // The agent compares its services with the catalog before it retries a failed write.
    cluster.isolate(ME);
    assert_eq!(add_tag(&mut cluster, "web", "web", "a"), DONE);
    assert_eq!(update(&mut cluster, "web", "web", |update| update.passing_weight = Some(6)), DONE);
    cluster.run(SECOND * 20);
    cluster.heal();
    cluster.run(SECOND * 120);
    assert_eq!(tags(&cluster, "web"), ["outside", "a"]);

    retag(&mut cluster, "again");
    cluster.run(SECOND * 150);
    assert_eq!(cluster.agent(ME).local().service("web").unwrap().tags, Some(vec!["again".to_owned()]));
}

#[test]
fn single_tags_change_the_catalogs_current_tags_and_survive_a_reload() {
    let tagged = ServiceDefinition { tags: Some(vec!["file".into()]), ..service("web", "web") };
    let web = ServiceDefinition { token: "web".into(), enable_tag_override: true, ..tagged };
    let definitions = Definitions { services: vec![web], checks: Vec::new() };
    let mut cluster = start_cluster(|config| config.local.definitions = definitions.clone());
    cluster.run(SECOND * 5);

    let steps: [(Edit, &[&str]); 5] = [
        (|update| update.add_tags = vec!["z".into(), "a".into()], &["outside0", "z", "a"]),
        (|update| update.add_tags = vec!["a".into()], &["outside1", "a"]),
        (|update| update.remove_tags = vec!["outside2".into()], &[]),
        (|update| update.tags = Some(vec!["all".into()]), &["all"]),
        (|update| update.passing_weight = Some(5), &["outside4"]),
    ];
    for (number, (change, expected)) in steps.into_iter().enumerate() {
        retag(&mut cluster, &format!("outside{number}"));
        assert_eq!(update(&mut cluster, "web", "web", change), DONE);
        cluster.run(SECOND);
        assert_eq!(tags(&cluster, "web"), expected);
    }

    retag(&mut cluster, "last");
    assert_eq!(cluster.ask(ME, Request::Redefine(Box::new(definitions))), DONE);
    cluster.run(SECOND);
    assert_eq!(tags(&cluster, "web"), ["last"]);
    assert_eq!(in_catalog(&cluster, "web").weights().passing, 5);
}

#[test]
#[ignore = "slow"]
fn update_sends_the_same_bytes_however_many_services_the_agent_has() {
    let forwarded_bytes = |count: usize| {
        let instance = |number| {
            let id = if number == 0 { "web".to_owned() } else { format!("web-{number}") };
            ServiceDefinition { token: "web".into(), enable_tag_override: true, ..service(&id, "web") }
        };
        let services = (0..count).map(instance).collect();
        let mut cluster = start_cluster(|config| config.local.definitions.services = services);
        cluster.run(SECOND * 5);
        retag(&mut cluster, "outside");

        cluster.record_messages();
        assert_eq!(add_tag(&mut cluster, "web", "web", "a"), DONE);
        assert_eq!(tags(&cluster, "web"), ["outside", "a"]);
        let sent = cluster.take_messages().into_iter().map(|(_, envelope)| envelope);
        let forwarded = sent.filter(|envelope| matches!(envelope.body, Body::Forward(_) | Body::ForwardReply { .. }));
        forwarded.map(|envelope| wire::encode(&envelope).len()).sum::<usize>()
    };

    let few = forwarded_bytes(2);
    let many = forwarded_bytes(200);
    assert!(few > 0 && many < 2 * few, "{few} bytes with 2 services, and {many} bytes with 200");
}

#[test]
fn checks_that_stay_count_towards_the_limit_on_repeated_tags() {
    let large = || vec!["t".repeat(120 << 10)];
    let checks = || (0..280).map(|_| ttl("", 3_600)).collect();
    let in_file = ServiceDefinition { tags: Some(large()), checks: checks(), ..service("file", "web") };
    let mut cluster = start_cluster(|config| {
        config.local.sync_interval = std::time::Duration::ZERO;
        config.local.definitions.services = vec![in_file];
    });
    assert_eq!(cluster.ask_as(ME, "web", register(ServiceDefinition { checks: checks(), ..service("", "web") })), DONE);

    let tagged = ServiceDefinition { tags: Some(large()), ..service("", "web") };
    let refusals = [
        update(&mut cluster, "web", "web", |update| update.add_tags = large()),
        cluster.ask_as(ME, "web", register(tagged)),
        add_tag(&mut cluster, "web", "file", "a"),
    ];
    for refusal in refusals {
        assert!(matches!(&refusal, Err(Error::BadDefinition(text)) if text.contains("280 checks")), "{refusal:?}");
    }

    assert_eq!(add_tag(&mut cluster, "web", "web", "a"), DONE);
    // A service that is already above the limit accepts an update that adds nothing.
    assert_eq!(update(&mut cluster, "web", "file", |update| update.passing_weight = Some(5)), DONE);
}
