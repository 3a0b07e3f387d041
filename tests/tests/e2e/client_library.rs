//! Tests every part of the client library against a real agent. Also tests against Consul if `LICTOR_TEST_CONSUL` names
//! a Consul binary.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use lictor_client::endpoints::acl::{Kind, Link, Record};
use lictor_client::endpoints::agent::{NewCheck, NewService, Pool, Status};
use lictor_client::endpoints::catalog::Registration;
use lictor_client::endpoints::session::NewSession;
use lictor_client::endpoints::txn::Verb;
use lictor_client::http::StatusCode;
use lictor_client::types::{Check, Node, Service};
use lictor_client::watch::Subject;
use lictor_client::{Client, LockError, LockOptions, Op};
use lictor_tests::agent::Process;
use lictor_tests::cluster::own_address;
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, require};
use serde_json::{Value, json};

const ROOT: &str = "5b6e3f0a-7c1d-4e2f-9a3b-0c4d5e6f7a8b";
const GOSSIP_KEY: &str = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=";
const SECOND_GOSSIP_KEY: &str = "HS5lJ+XuTlYKWaeGYyG+/A==";
const NODE: &str = "library";
const MINUTE: Duration = Duration::from_secs(60);

/// Writes the configuration that Lictor and Consul both use, with the `extra` settings added. Returns the option that
/// loads the configuration.
fn config_option(directory: &Path, mut extra: Value) -> String {
    extra["node_name"] = NODE.into();
    extra["encrypt"] = GOSSIP_KEY.into();
    extra["acl"] = json!({ "enabled": true, "default_policy": "allow", "tokens": { "master": ROOT } });
    let file = directory.join("config.json");
    std::fs::write(&file, extra.to_string()).unwrap();
    format!("-config-file={}", file.display())
}

#[test]
fn the_library_works_against_lictor() {
    let directory = tempfile::tempdir().unwrap();
    let agent = Agent::start(&["-dev", &config_option(directory.path(), json!({}))]);
    use_everything(&agent.address().to_string());
}

#[test]
fn the_library_works_against_consul() {
    let binary = std::env::var("LICTOR_TEST_CONSUL").map_err(|_| "LICTOR_TEST_CONSUL does not name its binary");
    let Some(binary) = require("consul", binary) else { return };
    // No other test uses this address, so its free ports stay free.
    let bind = own_address();
    let ip = bind.trim_start_matches("-bind=");
    let listeners = [(); 4].map(|()| TcpListener::bind((ip, 0)).unwrap());
    let [http, server, serf_lan, serf_wan] = listeners.map(|listener| listener.local_addr().unwrap().port());
    let ports =
        json!({ "http": http, "server": server, "serf_lan": serf_lan, "serf_wan": serf_wan, "dns": -1, "grpc": -1 });
    let settings = json!({ "ports": ports, "client_addr": ip, "disable_update_check": true });
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(binary);
    command.args(["agent", "-dev", "-log-level=warn", &bind, &config_option(directory.path(), settings)]);
    let _consul = Process::run(command);
    use_everything(&format!("http://{ip}:{http}"));
}

#[tokio::test]
async fn the_library_connects_through_a_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let address = format!("unix://{}", directory.path().join("http.sock").display());
    let settings = json!({ "addresses": { "http": address } });
    let _agent = Process::agent(&["-dev", &config_option(directory.path(), settings)]);
    let client = Client::new(&address);
    eventually("a write succeeds", async || client.kv().put("a", "1").await.ok()).await;
    assert_eq!(client.kv().get("a").await.unwrap().unwrap().text(), Some("1"));
}

#[tokio::test]
async fn a_write_to_an_unreachable_agent_was_not_applied() {
    let directory = tempfile::tempdir().unwrap();
    let client = Client::new(&format!("unix://{}", directory.path().join("missing.sock").display()));
    let error = client.kv().put("a", "1").await.unwrap_err();
    assert!(error.is_transient() && !error.may_have_been_applied(), "{error}");
}

/// Polls until `attempt` returns a value.
async fn eventually<T>(what: &str, attempt: impl AsyncFn() -> Option<T>) -> T {
    let polling = async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, polling).await.unwrap_or_else(|_| panic!("timed out until {what}"))
}

fn use_everything(address: &str) {
    let client = Client::new(address).with_token(ROOT);
    let all = async {
        // Sessions need the check `serfHealth`, which the leader may register after the agent has registered its node.
        eventually("the node has its check", async || client.health().node(NODE).await.ok()?.pop()).await;
        keys(&client).await;
        transactions(&client).await;
        sessions(&client).await;
        catalog(&client).await;
        agent(&client).await;
        watches(&client).await;
        locks(&client).await;
        semaphores(&client).await;
        access_control(&client).await;
        operator(&client).await;
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(client.timeout(4 * TIMEOUT, all)).expect("no request hangs");
}

async fn keys(client: &Client) {
    let kv = client.kv();
    assert_eq!(kv.get("k/a b").await.unwrap(), None);
    assert!(kv.put("k/a b", b"\xff\0").flags(u64::MAX).cas(0).await.unwrap());
    assert!(!kv.put("k/a b", "again").cas(0).await.unwrap());
    let first = kv.get("k/a b").consistent().indexed().await.unwrap();
    let entry = first.value.unwrap();
    assert_eq!((&*entry.key, &*entry.value, entry.flags), ("k/a b", &b"\xff\0"[..], u64::MAX));
    assert!(first.known_leader && first.index >= entry.modify_index);

    let (changed, written) =
        tokio::join!(kv.get("k/a b").after(first.index), kv.put("k/a b", "").cas(entry.modify_index));
    assert!(written.unwrap() && changed.unwrap().unwrap().value.is_empty());

    kv.put("k/d/e", "1").await.unwrap();
    assert_eq!(kv.keys("k/", "/").stale().await.unwrap(), ["k/a b", "k/d/"]);
    assert_eq!(kv.list("k/").await.unwrap().len(), 2);
    assert!(!kv.delete("k/a b").cas(entry.modify_index).await.unwrap());
    assert!(kv.delete("k/a b").await.unwrap() && kv.delete_tree("k/").await.unwrap());
    assert_eq!(kv.list("k/").await.unwrap(), []);
}

async fn transactions(client: &Client) {
    let writes = [Op::check_not_exists("t/a"), Op::set("t/a", "1").flags(7), Op::cas("t/b", "2", 0)];
    let index = client.txn(writes).await.unwrap().entries().next().unwrap().modify_index;
    let read = client.txn([Op::get("t/a"), Op::get_tree("t/b")]).await.unwrap();
    assert_eq!(
        read.entries().map(|entry| (entry.text(), entry.flags)).collect::<Vec<_>>(),
        [(Some("1"), 7), (Some("2"), 0)]
    );

    let failed = client.txn([Op::delete("t/a"), Op::check_index("t/b", index + 1)]).await.unwrap();
    assert!(!failed.is_committed() && failed.errors[0].op_index == 1, "{failed:?}");
    assert!(client.txn([Op::delete_cas("t/a", index), Op::delete_tree("t/")]).await.unwrap().is_committed());
    assert_eq!(client.kv().list("t/").await.unwrap(), []);

    let (mut node, mut service, mut check) = (Node::default(), Service::default(), Check::default());
    (node.node, node.address) = ("txn".into(), "127.0.0.9".into());
    (service.id, service.service) = ("queue".into(), "queue".into());
    (check.node, check.id, check.name, check.status) = ("txn".into(), "c".into(), "c".into(), "passing".into());
    let ops = [Op::node(Verb::Set, node), Op::service(Verb::Set, "txn", service), Op::check(Verb::Set, check)];
    let outcome = client.txn(ops).await.unwrap();
    assert_eq!(outcome.results.len(), 3, "{outcome:?}");
    assert_eq!(outcome.results[1].service.as_ref().unwrap().service, "queue");
    client.catalog().deregister_node("txn").await.unwrap();
}

async fn sessions(client: &Client) {
    let sessions = client.sessions();
    let new = NewSession::new("mine").ttl(MINUTE).lock_delay(Duration::from_secs(2)).delete_keys();
    let id = sessions.create(&new).await.unwrap();
    let session = sessions.renew(&id).await.unwrap().unwrap();
    assert_eq!((&*session.name, &*session.node, session.lock_delay), ("mine", NODE, Duration::from_secs(2)));
    assert_eq!(sessions.get(&id).await.unwrap().unwrap().behavior, "delete");
    assert_eq!(sessions.list().await.unwrap(), sessions.on_node(NODE).await.unwrap());

    assert!(client.kv().put("s", "").acquire(&id).await.unwrap());
    assert!(client.kv().put("s", "").release(&id).await.unwrap());
    assert!(
        client
            .txn([Op::lock("s", "", &id), Op::unlock("s", "", &id), Op::lock("s", "", &id)])
            .await
            .unwrap()
            .is_committed()
    );
    assert!(client.kv().get("s").await.unwrap().unwrap().is_held_by(&id));
    sessions.destroy(&id).await.unwrap();
    assert_eq!((sessions.renew(&id).await.unwrap(), sessions.get(&id).await.unwrap()), (None, None));
    assert_eq!(client.kv().get("s").await.unwrap(), None);
}

async fn catalog(client: &Client) {
    let (catalog, health) = (client.catalog(), client.health());
    let (mut service, mut check) = (Service::default(), Check::default());
    (service.id, service.service, service.port, service.tags) = ("db1".into(), "db".into(), 5432, vec!["main".into()]);
    (check.id, check.name, check.service_id, check.status) = ("up".into(), "up".into(), "db1".into(), "warning".into());
    catalog
        .register(&Registration::new("ext", "127.0.0.8").meta("rack", "a").service(service).check(check))
        .await
        .unwrap();

    assert_eq!(catalog.datacenters().await.unwrap(), ["dc1"]);
    assert_eq!(catalog.nodes().near("_agent").await.unwrap().len(), 2);
    assert_eq!(catalog.nodes().node_meta("rack", "a").await.unwrap()[0].address, "127.0.0.8");
    assert_eq!(catalog.nodes().filter(r#"Node != "ext""#).await.unwrap()[0].node, NODE);
    assert_eq!(catalog.services().await.unwrap()["db"], ["main"]);
    assert_eq!(catalog.service("db").tag("main").await.unwrap()[0].service_port, 5432);
    assert_eq!(catalog.node("ext").await.unwrap().unwrap().services["db1"].weights.passing, 1);
    assert_eq!(health.service("db").await.unwrap()[0].host(), "127.0.0.8");
    assert_eq!(health.service("db").passing().await.unwrap(), []);
    assert_eq!(health.checks("db").await.unwrap(), health.state("warning").await.unwrap());
    assert_eq!(catalog.wan_coordinates().await.unwrap()[0].datacenter, "dc1");
    assert!(catalog.coordinates().await.unwrap().iter().all(|node| node.coord.vector.len() == 8));

    catalog.deregister_check("ext", "up").await.unwrap();
    assert_eq!(health.node("ext").await.unwrap(), []);
    catalog.deregister_service("ext", "db1").await.unwrap();
    assert_eq!(catalog.service("db").await.unwrap(), []);
    catalog.deregister_node("ext").await.unwrap();
    assert_eq!(catalog.node("ext").await.unwrap(), None);
}

async fn agent(client: &Client) {
    let agent = client.agent();
    let info = agent.info().await.unwrap();
    assert_eq!((&*info.config.node_name, info.stat("raft", "state")), (NODE, Some("Leader")));
    assert_eq!(agent.members(Pool::Lan).all_tags().await.unwrap()[0].status_name(), "alive");
    assert_eq!(agent.members(Pool::Wan).await.unwrap()[0].name, format!("{NODE}.dc1"));
    agent.join(Pool::Lan, &format!("{}:{}", info.member.addr, info.member.port)).await.unwrap();

    let api = NewService::new("api", 80).id("api1").tag("v1").meta("a", "b").check(NewCheck::ttl("beat", MINUTE));
    agent.register_service(&api).await.unwrap();
    let gossip = format!("{}:{}", info.member.addr, info.member.port);
    let tcp = NewCheck::tcp("port", &gossip, 60 * MINUTE).name("Port").service("api1").status(Status::Passing);
    agent.register_check(&tcp.timeout(MINUTE).deregister_after(MINUTE)).await.unwrap();
    agent.update_check("beat", Status::Warning, "slow").await.unwrap();
    agent.service_maintenance("api1", true, "upgrade").await.unwrap();
    agent.node_maintenance(true, "disk").await.unwrap();
    let checks = agent.checks().await.unwrap();
    assert_eq!((&*checks["beat"].status, &*checks["beat"].output, &*checks["port"].name), ("warning", "slow", "Port"));
    assert_eq!((&*checks["_service_maintenance:api1"].notes, &*checks["_node_maintenance"].notes), ("upgrade", "disk"));
    assert_eq!(agent.services().await.unwrap()["api1"].meta["a"], "b");

    agent.node_maintenance(false, "").await.unwrap();
    agent.deregister_check("port").await.unwrap();
    agent.deregister_service("api1").await.unwrap();
    assert!(agent.checks().await.unwrap().is_empty());
    assert_eq!(agent.reload().await.unwrap().restart_required, [""; 0]);
    assert_eq!(agent.monitor("loud").await.unwrap_err().status(), Some(StatusCode::BAD_REQUEST));
}

async fn watches(client: &Client) {
    let mut key = client.kv().get("w/a").watch();
    assert_eq!(key.next().await.unwrap().value, None);
    client.kv().put("w/a", "1").await.unwrap();
    assert_eq!(key.next().await.unwrap().value.unwrap().text(), Some("1"));

    let mut healthy = client.health().service("web").passing().watch();
    assert_eq!(healthy.next().await.unwrap().value, []);
    let web = NewService::new("web", 80).tag("v1").check(NewCheck::ttl("alive", 60 * MINUTE));
    client.agent().register_service(&web).await.unwrap();
    client.agent().update_check("alive", Status::Passing, "").await.unwrap();
    assert_eq!(healthy.next().await.unwrap().value[0].service.port, 80);

    let mut events = client.events().named("deploy").watch();
    assert_eq!(events.next().await.unwrap().value, []);
    for payload in ["first", "second"] {
        let fired = client.events().fire("deploy", payload).node(NODE).await.unwrap();
        let received = events.next().await.unwrap().value;
        assert_eq!(
            received.iter().map(|event| (&event.id, &*event.payload)).collect::<Vec<_>>(),
            [(&fired.id, payload.as_bytes())]
        );
    }

    for (subject, part) in [
        (Subject::Key("w/a".into()), r#"{"Key":"w/a","CreateIndex":"#),
        (Subject::KeyPrefix("w/".into()), r#""Value":"MQ==","Session":""}]"#),
        (Subject::Services, r#""web""#),
        (Subject::Nodes, NODE),
        (Subject::Service { name: "web".into(), tags: vec!["v1".into()], passing: true }, "alive"),
        (Subject::ChecksOf("web".into()), "alive"),
        (Subject::ChecksIn("passing".into()), "serfHealth"),
        (Subject::Event("deploy".into()), "c2Vjb25k"),
    ] {
        let json = client.watch_json(&subject).next().await.unwrap().value;
        assert!(json.contains(part), "{subject:?}: {json}");
    }
}

async fn locks(client: &Client) {
    let lock = client.lock("leader").with(LockOptions::default().value("me").lock_delay(Duration::from_millis(1)));
    let first = lock.acquire().await.unwrap();
    assert_eq!(client.kv().get("leader").await.unwrap().unwrap().text(), Some("me"));
    assert!(lock.acquire_within(Duration::from_millis(50)).await.unwrap().is_none());
    assert!(matches!(lock.clean_up().await, Err(LockError::InUse(_))));
    assert!(!first.is_lost() && client.txn([first.fence(), Op::set("fenced", "1")]).await.unwrap().is_committed());

    client.sessions().destroy(first.session()).await.unwrap();
    first.lost().await;
    let second = lock.acquire().await.unwrap();
    assert!(second.sequencer().unwrap().index > first.sequencer().unwrap().index);
    assert!(first.is_lost() && !client.txn([first.fence(), Op::set("fenced", "2")]).await.unwrap().is_committed());
    first.release().await.unwrap();
    assert!(client.txn([second.fence()]).await.unwrap().is_committed(), "a former holder releases only its own lock");

    drop(second);
    lock.acquire().await.unwrap().release().await.unwrap();
    lock.clean_up().await.unwrap();
    assert_eq!(client.kv().get("leader").await.unwrap(), None);
    eventually("no session is left", async || client.sessions().list().await.unwrap().is_empty().then_some(())).await;
}

async fn semaphores(client: &Client) {
    let semaphore = client.semaphore("slots", 2);
    let (first, second) = (semaphore.acquire().await.unwrap(), semaphore.acquire().await.unwrap());
    assert!(semaphore.acquire_within(Duration::from_millis(200)).await.unwrap().is_none());
    assert!(matches!(client.semaphore("slots", 3).acquire().await, Err(LockError::Limit { theirs: 2, ours: 3 })));
    assert!(matches!(client.lock("slots/.lock").acquire().await, Err(LockError::Conflict(_))));

    let (third, destroyed) = tokio::join!(semaphore.acquire(), client.sessions().destroy(first.session()));
    destroyed.unwrap();
    first.lost().await;
    assert!(!client.txn([first.fence()]).await.unwrap().is_committed());
    assert!(client.txn([second.fence()]).await.unwrap().is_committed());
    for guard in [first, second, third.unwrap()] {
        guard.release().await.unwrap();
    }
    semaphore.clean_up().await.unwrap();
    assert_eq!(client.kv().get("slots/.lock").await.unwrap(), None);
}

async fn access_control(client: &Client) {
    let acl = client.acl();
    let mut policy =
        acl.create(Kind::Policy, &Record::policy("reader", r#"key "x" { policy = "read" }"#)).await.unwrap();
    policy.description = Some("read only".into());
    let id = policy.id.clone().unwrap();
    assert_eq!(acl.update(Kind::Policy, &id, &policy).await.unwrap().description, policy.description);
    assert!(acl.list(Kind::Policy).await.unwrap().iter().any(|listed| listed.id == policy.id));

    let token = acl.create(Kind::Token, &Record::token([Link::named("reader")])).await.unwrap();
    let reader = client.clone().with_token(token.secret_id.unwrap());
    assert_eq!(reader.acl().get(Kind::Token, "self").await.unwrap().policies[0].id, id);
    let denied = reader.kv().put("x", "1").await.unwrap_err();
    assert!(denied.status() == Some(StatusCode::FORBIDDEN) && !denied.may_have_been_applied(), "{denied}");

    let clone = acl.clone_token(&token.accessor_id.unwrap(), Some("copy")).await.unwrap();
    assert_eq!((clone.description.as_deref(), &clone.policies), (Some("copy"), &token.policies));
    acl.delete(Kind::Token, &clone.accessor_id.unwrap()).await.unwrap();
    acl.set_agent_token("agent", ROOT).await.unwrap();
    assert!(!acl.replication().await.unwrap().enabled);
}

async fn operator(client: &Client) {
    let operator = client.operator();
    let leader = operator.leader().await.unwrap().unwrap();
    assert_eq!(operator.peers().await.unwrap(), [&*leader]);
    assert_eq!(operator.raft_configuration().await.unwrap().servers[0].address, leader);
    let health =
        eventually("the server is healthy", async || operator.health().await.ok().filter(|it| it.healthy)).await;
    assert_eq!(health.servers[0].name, NODE);

    let mut settings = operator.autopilot().await.unwrap();
    settings.max_trailing_logs = 77;
    assert!(operator.set_autopilot(&settings).await.unwrap() && !operator.set_autopilot(&settings).await.unwrap());
    assert_eq!(operator.autopilot().await.unwrap().max_trailing_logs, 77);

    operator.install_key(SECOND_GOSSIP_KEY).await.unwrap();
    operator.use_key(SECOND_GOSSIP_KEY).await.unwrap();
    operator.remove_key(GOSSIP_KEY).await.unwrap();
    assert_eq!(operator.keyrings().await.unwrap()[0].keys.keys().collect::<Vec<_>>(), [SECOND_GOSSIP_KEY]);

    let archive = operator.save_snapshot().await.unwrap().collect(1 << 20).await.unwrap();
    client.kv().put("after", "").await.unwrap();
    assert_eq!(operator.restore_snapshot(archive.into(), None).await.unwrap(), None);
    assert_eq!(client.kv().get("after").await.unwrap(), None);
}
