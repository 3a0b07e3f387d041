//! Tests of the `lictor` binary that need no running agent: help, validation, certificates and command-line errors.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Output};
use std::thread;

use lictor_test_signals as _;

fn lictor(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_lictor")).args(args).output().expect("the binary runs")
}

fn output_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

#[test]
fn version_names_program_and_release() {
    let output = lictor(&["version"]);
    assert!(output.status.success());
    assert!(output_of(&output).contains(concat!("v", env!("CARGO_PKG_VERSION"))), "{}", output_of(&output));
}

#[test]
fn unknown_option_is_reported_and_nothing_starts() {
    for args in [["agent", "-no-such-option"], ["agent", "--no-such-option"]] {
        let output = lictor(&args);
        assert!(!output.status.success(), "{args:?}");
        assert!(output_of(&output).contains("no-such-option"), "{}", output_of(&output));
    }
}

#[test]
fn invalid_command_line_is_not_a_verdict() {
    for (words, status) in [
        ("health", 3),
        ("health -no-such-option web", 3),
        ("health -since=never web", 3),
        ("acl check", 2),
        ("acl check key:read a -no-such-option", 2),
        ("acl token list -no-such-option", 1),
    ] {
        let output = lictor(&words.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status.code(), Some(status), "{words}: {}", output_of(&output));
    }
}

#[test]
fn configuration_files_are_tested_without_an_agent() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.json");
    let option = format!("-config-file={}", file.display());
    let tested = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let output = lictor(&["configtest", &option]);
        (output.status.code(), output_of(&output).replace(&file.display().to_string(), "F"))
    };
    assert_eq!(tested(r#"{"datacenter": "dc1", "data_dir": "x"}"#), (Some(0), String::new()));
    let refused = |text: &str| (Some(1), format!("Config validation failed: Error decoding 'F': {text}\n"));
    assert_eq!(tested("{"), refused("unexpected EOF"));
    assert_eq!(tested(r#"{"nosuch_option": 1}"#), refused("Config has invalid keys: nosuch_option"));
    assert!(!lictor(&["configtest"]).status.success());
}

#[test]
fn commands_report_an_unreachable_agent() {
    // A socket that is bound but not listening refuses connections, and keeps other tests from taking the port.
    let refusing = tokio::net::TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = refusing.local_addr().unwrap();
    for command in ["members", "leave", "reload", "info", "monitor"] {
        let output = lictor(&[command, &format!("-http-addr={address}")]);
        assert_eq!(output.status.code(), Some(1), "{command}");
        let expected = format!("Error connecting to Lictor agent: dial tcp {address}: connect: connection refused");
        assert!(output_of(&output).contains(&expected), "{command}: {}", output_of(&output));
    }
}

#[test]
fn event_help_says_that_the_service_filter_matches_ids() {
    let help = output_of(&lictor(&["event", "-h"]));
    let service = help.split("-service=<").nth(1).expect("the option is there");
    assert!(service.lines().nth(1).is_some_and(|line| line.contains("IDs")), "{service}");
}

#[test]
fn requested_help_exits_successfully() {
    for (args, expected) in [(&["help"][..], "Run an agent:"), (&["help", "kv", "get"], " kv get [options] [KEY]")] {
        let output = lictor(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
    assert_eq!(lictor(&["help", "nosuch"]).status.code(), Some(1));
}

#[test]
fn validation_rejects_an_unknown_key_of_a_service() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), r#"{"service": {"name": "web", "prot": 80}}"#).unwrap();
    let path = file.path().to_str().unwrap();
    for args in [&["validate", path][..], &["validate", "-strict", path]] {
        let output = lictor(args);
        assert!(!output.status.success() && output_of(&output).contains("unknown key prot"), "{output:?}");
    }
}

#[test]
fn tls_commands_accept_consul_options() {
    let directory = tempfile::tempdir().unwrap();
    let tls = |args: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
        let output = command.arg("tls").args(args.split(' ')).current_dir(directory.path()).output().unwrap();
        (output.status.success(), output_of(&output))
    };
    let contains = |file: &str, text: &str| {
        let certificates = lictor_runtime::tls::certificates(&directory.path().join(file)).unwrap();
        certificates[0].windows(text.len()).any(|window| window == text.as_bytes())
    };
    assert!(tls("ca create -additional-name-constraint=a.test").1.contains("requires -name-constraint"));
    assert!(tls("ca create -name-constraint -additional-name-constraint=a.test -cluster-id=c1 -common-name=Ours").0);
    for text in ["a.test", "localhost", "spiffe://c1.consul", "Ours"] {
        assert!(contains("consul-agent-ca.pem", text), "{text}");
    }
    assert!(tls("cert create -client -node=n1").1.contains("-node requires -server"));
    assert!(!tls("cert create -server -node=*").0);
    assert!(tls("cert create -server -node=n1").0);
    assert!(contains("dc1-server-consul-0.pem", "n1.server.dc1.consul"));

    assert!(tls("cert create -client -additional-dnsname=*.a.test -additional-ipaddress=10.0.0.1").0);
    for (options, names) in [
        ("-additional-dnsname=ui.consul -additional-dnsname=ba.test", "forbid \"ba.test\", so"),
        ("-domain=other -ca=consul-agent-ca.pem -key=consul-agent-ca-key.pem", "forbid \"cli.dc1.other\", so"),
    ] {
        let (is_created, output) = tls(&format!("cert create -cli {options}"));
        assert!(!is_created && output.contains(names), "{output}");
    }
    assert!(!directory.path().join("dc1-cli-consul-0.pem").exists());
}

/// Starts a server that answers every request with `status` and a reason, and returns its address.
fn failing_agent(status: u16) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // A response must not precede the request. Reading to the end keeps the closing from causing a reset.
            let _ = stream.read(&mut [0]);
            let _ = write!(stream, "HTTP/1.1 {status} Failed\r\nContent-Length: 10\r\n\r\nthe reason");
            thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
        }
    });
    address
}

#[test]
fn commands_print_the_reason_for_status_500() {
    let run = |address: SocketAddr, line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_lictor"));
        command.args(line.split(' ')).env("CONSUL_HTTP_ADDR", address.to_string()).output().unwrap()
    };
    let address = failing_agent(500);
    let others = "acl bootstrap, acl policy list, acl token list, catalog nodes, catalog services, event -name=a, \
                  exec true, force-leave a, info, join a, keyring -list, kv delete a, kv export, kv get -at=1 a, \
                  kv history a, kv put a b, leave, lock a true, logout -token=a, maint, members, migrate check, monitor, \
                  operator autopilot state, operator raft list-peers, operator storage, ready, reload, rtt a, \
                  services register -name=a, snapshot save -, status, watch -type=nodes, join-token create, \
                  join-token list, join-token machines, tls rotate-ca";
    for line in others.split(", ") {
        let output = run(address, line);
        assert!(!output.status.success() && output_of(&output).contains("the reason"), "{line}: {output:?}");
    }

    for line in ["kv get a", "kv get -keys a", "kv get -recurse a"] {
        let prefix = "Error querying Lictor agent: Unexpected response code:";
        for (address, rest) in [(address, "500 (the reason)"), (failing_agent(403), "403")] {
            let output = run(address, line);
            assert_eq!((output.status.code(), output_of(&output)), (Some(1), format!("{prefix} {rest}\n")), "{line}");
        }
    }
    let status = output_of(&run(address, "status"));
    assert!(status.contains("cannot read the members: Unexpected response code: 500 (the reason)"), "{status}");
}

#[test]
fn configuration_errors_quote_no_secret() {
    let directory = tempfile::tempdir().unwrap();
    let watch = |fields: &str| format!("watches = [{{ type = \"nodes\" {fields} }}]");
    let hcl = [
        r#"retry_join = [{ provider = "aws", secret_access_key = "hunter2" }]"#,
        r#"retry_join_wan = [["hunter2"]]"#,
        r#"start_join = ["exec=discover hunter2", 1]"#,
        r#"retry_interval { token = "hunter2" }"#,
        r#"acl { tokens = "hunter2" }"#,
        r#"acl { tokens = [{ agent = "hunter2" }, { default = "hunter2" }] }"#,
        r#"acl { tokens { agent = ["hunter2"] } }"#,
        "acl { tokens { agent = hunter2 } }",
        "encrypt = hunter2",
        r#"encrypt = "a"1hunter2"b""#,
        r#"http_config { response_headers { Authorization = ["hunter2"] } }"#,
        r#"services = ["hunter2"] check = "hunter2""#,
        r#"exec { commands = [{ name = "a", args = "login hunter2" }] }"#,
        &watch(r#"handler = "cat" token { id = "hunter2" }"#),
        &watch(r#"handler_type = "http" http_handler_config { path = "http://a" header { A = ["hunter2", 1] } }"#),
    ];
    let json = [
        r#"{"retry_join": [{"provider": "aws", "secret_access_key": "hunter2"}]}"#,
        r#"{"service": [{"token": "hunter2"}, {"token": "hunter2"}]}"#,
        r#"{"watches": "hunter2"}"#,
        r#"{"encrypt": hunter2}"#,
    ];
    for (name, text) in hcl.iter().map(|text| ("a.hcl", text)).chain(json.iter().map(|text| ("a.json", text))) {
        let file = directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        let said = output_of(&lictor(&["validate", file.to_str().unwrap()]));
        assert!(said.contains("Error decoding") && !said.contains("hunter2"), "{text}: {said}");
    }
}
