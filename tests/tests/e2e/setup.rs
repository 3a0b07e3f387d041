//! Tests of `lictor init` and `lictor enroll`: their files, their refusals, and enrolling again.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::{fs, io, thread};

use lictor_core::enrollment::JoinToken;
use lictor_test_require::require;
use lictor_tests::enrolled::{Machine, Node, Outcome, Site, files_below};
use lictor_tests::wait::until;

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o7777
}

/// Returns the files of a machine with their contents, except the lock file, in which each command notes its process ID.
fn contents(machine: &Machine) -> Vec<(PathBuf, Vec<u8>)> {
    let files = machine.files().into_iter().filter(|file| !file.ends_with("lock"));
    files.map(|file| (file.clone(), fs::read(file).unwrap())).collect()
}

/// Returns a join token that sends machines to another address.
fn redirected(join_token: &str, address: SocketAddr) -> String {
    JoinToken { servers: vec![address.to_string()], ..JoinToken::parse(join_token).unwrap() }.encode()
}

fn server_port(node: &Node) -> SocketAddr {
    (node.machine.ip, 8300).into()
}

/// Asserts that a new machine is refused for the expected reason, and keeps neither a file nor a directory.
#[track_caller]
fn assert_refused(machine: &Machine, join_token: &str, expected: &str) {
    let error = machine.enroll(join_token, &[]).failure();
    assert!(error.contains(expected), "{error}");
    assert!(join_token.is_empty() || !error.contains(join_token), "the error quotes the join token");
    assert_eq!(fs::read_dir(&machine.root).unwrap().count(), 0, "{:?}", machine.files());
}

fn wait_for_value(node: &Node, key: &str, value: &str) {
    until("the key has its value", || {
        (node.ask("GET", &format!("/v1/kv/{key}?raw"), "").text() == value).then_some(())
    });
}

#[test]
fn init_keeps_secrets_out_of_the_configuration_and_overwrites_nothing() {
    let site = Site::new();
    let machine = site.machine("s1");
    let output = machine.init(&["-http-port=8511", "-dns-port=-1"]).success();
    let token = machine.management_token();
    assert!(output.contains(&format!("export CONSUL_HTTP_ADDR={}:8511\n", machine.ip)), "{output}");
    let file = machine.config_dir().join("cluster.hcl");
    assert!(!output.contains(&token) && !fs::read_to_string(&file).unwrap().contains(&token));
    assert_eq!([&file, &machine.root.join("management.token")].map(|file| mode(file)), [0o640, 0o600]);
    assert_eq!([mode(&machine.data_dir()), mode(&machine.data_dir().join("identity"))], [0o700; 2]);
    let validated = Outcome::from_command(&mut machine.command(&["validate", "config"]), "").success();
    assert_eq!(validated, "Configuration is valid!\n");

    // Each of the three results stops a second run by itself.
    for (existing, expected) in [
        ("config", "a configuration for an enrolled agent already exists"),
        ("management.token", "management.token already exists"),
        ("data", "is not empty"),
    ] {
        let before = contents(&machine);
        let error = machine.init(&[]).failure();
        assert!(error.contains(expected), "{error}");
        assert_eq!(contents(&machine), before);
        fs::rename(machine.root.join(existing), machine.root.join(format!("{existing}.moved"))).unwrap();
    }
}

#[test]
fn failed_init_leaves_no_files() {
    let site = Site::new();
    let machine = site.machine("s1");
    let other = site.machine("ca");
    let create = ["tls", "ca", "create", "-name-constraint", "-domain=example"];
    Outcome::from_command(&mut other.command(&create), "").success();
    let ca_file = format!("-ca-file={}/example-agent-ca.pem", other.root.display());
    let key_file = format!("-ca-key-file={}/example-agent-ca-key.pem", other.root.display());

    for (options, expected) in [
        (&["-bind=nowhere"][..], "must be an IP address"),
        (&["-datacenter=old town"], "Datacenter must be"),
        (&["-snapshot=absent.snap"], "absent.snap"),
        (&[&ca_file], "need each other"),
        // This CA fails only when it signs, after the first files have been written.
        (&[&ca_file, &key_file], "server.dc1.consul"),
    ] {
        let error = machine.init(options).failure();
        assert!(error.contains(expected), "{options:?}: {error}");
        assert_eq!(fs::read_dir(&machine.root).unwrap().count(), 0, "{options:?}: {:?}", machine.files());
    }
}

#[test]
fn root_creates_the_files_for_the_owner_of_the_data_directory() {
    let site = Site::new();
    let first = site.found("s1");
    let [founder, client] = ["other", "c1"].map(|name| site.machine(name));
    for machine in [&founder, &client] {
        fs::create_dir(machine.data_dir()).unwrap();
        let Some(()) = require("root", chown(machine.data_dir(), Some(4321), Some(4322))) else { return };
        for directory in machine.root.ancestors().take(2) {
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();
        }
    }
    founder.init(&[]).success();
    client.enroll(&first.join_token(&[]), &[]).success();

    let owner = |path: &Path| path.metadata().map(|found| (found.uid(), found.gid())).unwrap();
    for machine in [founder, client] {
        for path in files_below(&machine.data_dir()).into_iter().chain([machine.data_dir().join("identity")]) {
            assert_eq!(owner(&path), (4321, 4322), "{}", path.display());
        }
        assert_eq!(owner(&machine.config_dir().join("cluster.hcl")), (0, 4322));
        assert_eq!((owner(&machine.config_dir()), mode(&machine.config_dir())), ((0, 4322), 0o2750));
    }
}

#[test]
fn expired_used_up_deleted_and_mistyped_tokens_are_refused() {
    let site = Site::new();
    let first = site.found("s1");
    let machine = site.machine("c1");
    let expiring = first.join_token(&["-ttl=1s"]);

    let used = first.join_token(&[]);
    site.machine("c2").enroll(&used, &[]).success();
    assert_refused(&machine, &used, "used up");

    let deleted = first.join_token(&[]);
    first.run(&["join-token", "delete", &JoinToken::parse(&deleted).unwrap().id.to_string()]).success();
    assert_refused(&machine, &deleted, "deleted");

    let valid = first.join_token(&[]);
    let mut mistyped = valid.clone();
    mistyped.replace_range(40..41, if &valid[40..41] == "A" { "B" } else { "A" });
    assert_refused(&machine, &mistyped, "mistyped");
    assert_refused(&machine, &valid[..valid.len() - 5], "incomplete");
    assert_refused(&machine, &first.token, "not a join token");
    assert_refused(&machine, "", "standard input is empty");
    assert_refused(&site.machine("s1"), &valid, "belongs to a");

    let id = JoinToken::parse(&expiring).unwrap().id.to_string();
    until("the join token has expired", || (!first.run(&["join-token", "list"]).success().contains(&id)).then_some(()));
    assert_refused(&machine, &expiring, "expired");

    // No refusal has cost the only use.
    machine.enroll(&valid, &[]).success();
}

#[test]
fn another_clusters_server_or_a_client_agent_at_the_address_is_refused() {
    let site = Site::new();
    let [first, foreign] = ["s1", "foreign"].map(|name| site.found(name));
    let client = site.join("c1", &first.join_token(&[]), &first);
    let join_token = first.join_token(&[]);
    let machine = site.machine("c2");

    assert_refused(&machine, &redirected(&join_token, server_port(&foreign)), "another cluster");
    assert_refused(&machine, &redirected(&join_token, client.agent.gossip()), "client agent");
    assert_refused(&machine, &redirected(&join_token, server_port(&client)), "refused");
    machine.enroll(&join_token, &[]).success();
}

#[test]
fn token_comes_from_a_file_as_editors_save_it_and_never_from_an_argument() {
    let site = Site::new();
    let first = site.found("s1");
    let join_token = first.join_token(&[]);
    let machine = site.machine("c1");
    let enroll = |last: &str| {
        let mut command = machine.command(&["enroll", "-config-dir=config"]);
        Outcome::from_command(command.args(machine.options()).arg(last), "")
    };
    for argument in [join_token.clone(), format!("-token-file={join_token}"), format!("-token={join_token}")] {
        let error = enroll(&argument).failure();
        assert!(error.contains("-token-file") && !error.contains(&join_token), "{error}");
    }

    // Each run after the first is a repeat with the same key.
    let utf16 = format!("\u{feff}{join_token}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [utf16, format!("\u{feff}\n  {join_token} \r\n\r\n").into_bytes()] {
        fs::write(machine.root.join("join.token"), saved).unwrap();
        enroll("-token-file=join.token").success();
    }
}

#[test]
fn enroll_refuses_existing_files_and_a_running_agent_without_spending_a_use() {
    let site = Site::new();
    let first = site.found("s1");
    let running = site.join("c1", &first.join_token(&[]), &first);
    let join_token = first.join_token(&[]);
    let error = running.machine.enroll(&join_token, &[]).failure();
    assert!(error.contains("is running") && error.contains("Stop the agent"), "{error}");

    let machine = site.machine("c2");
    fs::create_dir(machine.config_dir()).unwrap();
    for (name, text, expected) in [
        ("cluster.hcl", "# mine", "cluster.hcl already exists"),
        ("local.hcl", r#"acl { default_policy = "allow" }"#, "would contradict cluster.hcl"),
    ] {
        let file = machine.config_dir().join(name);
        fs::write(&file, text).unwrap();
        let error = machine.enroll(&join_token, &[]).failure();
        assert!(error.contains(expected), "{error}");
        assert_eq!(contents(&machine), [(file.clone(), text.into())]);
        fs::remove_file(file).unwrap();
    }
    machine.enroll(&join_token, &[]).success();
}

/// Relays one connection to `server`, but withholds what the server sends after its part of the TLS handshake.
fn lose_the_reply(listener: &TcpListener, server: SocketAddr) {
    let (machine, _) = listener.accept().unwrap();
    let server = TcpStream::connect(server).unwrap();
    let has_answered = AtomicBool::new(false);
    // The machine reacts first to the server's greeting, and then to its part of the handshake.
    let reactions = AtomicUsize::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut block = [0; 4096];
            while let Ok(count @ 1..) = (&machine).read(&mut block) {
                reactions.fetch_add(has_answered.swap(false, Ordering::SeqCst).into(), Ordering::SeqCst);
                let _ = (&server).write_all(&block[..count]);
            }
        });
        let mut block = [0; 4096];
        while let Ok(count @ 1..) = (&server).read(&mut block)
            && reactions.load(Ordering::SeqCst) < 2
        {
            has_answered.store(true, Ordering::SeqCst);
            (&machine).write_all(&block[..count]).unwrap();
        }
        let _ = io::copy(&mut &server, &mut io::sink());
        let _ = machine.shutdown(Shutdown::Both);
    });
}

#[test]
fn lost_reply_leaves_only_the_key_and_the_repeat_costs_no_use() {
    let site = Site::new();
    let first = site.found("s1");
    let join_token = first.join_token(&[]);
    let machine = site.machine("c1");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relayed = redirected(&join_token, listener.local_addr().unwrap());
    let server = server_port(&first);
    let relay = thread::spawn(move || lose_the_reply(&listener, server));

    let error = machine.enroll(&relayed, &[]).failure();
    assert_eq!(machine.files(), [machine.data_dir().join("identity/key.pem")], "{error}");
    relay.join().unwrap();
    assert_refused(&site.machine("c2"), &join_token, "used up");
    machine.enroll(&join_token, &[]).success();
}

#[test]
fn emptied_first_server_founds_no_cluster_and_enrolls_again() {
    let site = Site::new();
    let first = site.found("s1");
    first.run(&["operator", "autopilot", "set-config", "-server-stabilization-time=1s"]).success();
    let join_token = first.join_token(&["-server", "-uses=3"]);
    let others = ["s2", "s3"].map(|name| site.join(name, &join_token, &first));
    first.wait_for_voters(&["s1", "s2", "s3"]);
    first.run(&["kv", "put", "color", "blue"]).success();
    let Node { agent, machine, token } = first;
    drop(agent);

    fs::remove_dir_all(machine.data_dir()).unwrap();
    fs::remove_file(machine.root.join("management.token")).unwrap();
    assert!(machine.init(&[]).failure().contains("use `lictor enroll`"));
    let error = Outcome::from_command(&mut machine.agent_command(), "").failure();
    assert!(error.contains("lictor enroll"), "{error}");

    let join_token = until("the others have a leader", || {
        let outcome = others[0].run(&["join-token", "create", "-server"]);
        outcome.is_success.then_some(outcome.stdout)
    });
    let output = until("the cluster has noticed the failure", || {
        let outcome = machine.enroll(&join_token, &[]);
        outcome.is_success.then_some(outcome.stdout)
    });
    assert!(output.contains("Kept the configuration"), "{output}");
    let returned = machine.start(&token);
    returned.run(&["ready", "-wait=2m"]).success();
    wait_for_value(&returned, "color", "blue");
    returned.wait_for_voters(&["s1", "s2", "s3"]);
}

#[test]
fn machines_of_a_lost_cluster_enroll_in_the_one_that_its_snapshot_founds() {
    let site = Site::new();
    let lost = site.found("s1");
    let client = site.join("c1", &lost.join_token(&[]), &lost);
    client.run(&["services", "register", "-name=web"]).success();
    lost.run(&["kv", "put", "color", "blue"]).success();
    lost.run(&["snapshot", "save", "backup.snap"]).success();
    lost.run(&["kv", "put", "color", "red"]).success();
    let former_token = lost.token.clone();
    let [former_server, client] = [lost, client].map(|node| node.machine);

    let machine = site.machine("s2");
    let snapshot = format!("-snapshot={}/backup.snap", former_server.root.display());
    assert!(machine.init(&[&snapshot, "-datacenter=dc2"]).failure().contains("comes from datacenter \"dc1\""));
    machine.init(&[&snapshot]).success();
    let rebuilt = machine.start(&machine.management_token());
    wait_for_value(&rebuilt, "color", "blue");

    client.enroll(&rebuilt.join_token(&[]), &[]).success();
    let client = client.start(&former_token);
    wait_for_value(&client, "color", "blue");
    assert!(client.ask("GET", "/v1/agent/services", "").text().contains("web"));

    // A server's log changes only once the cluster has accepted the server.
    let join_token = rebuilt.join_token(&["-server"]);
    let before = contents(&former_server);
    former_server.enroll(&redirected(&join_token, server_port(&client)), &[]).failure();
    assert_eq!(contents(&former_server), before);
    let output = former_server.enroll(&join_token, &[]).success();
    assert!(output.contains("former-cluster-1") && former_server.data_dir().join("former-cluster-1/raft").exists());
    let former_server = former_server.start(&rebuilt.token);
    wait_for_value(&former_server, "color", "blue");
    rebuilt.wait_for_voters(&["s1", "s2"]);
}
