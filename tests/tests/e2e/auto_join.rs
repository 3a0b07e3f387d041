//! Tests `retry_join = ["provider=..."]` against a scripted server. `.ci/auto-join` verifies the signatures with moto.
//!
//! No test may reach AWS or the metadata service of the machine that runs the tests. Each agent therefore runs in a
//! network namespace without a route, with an environment that sets all endpoints to the scripted server.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use lictor_tests::agent::Process;
use lictor_tests::binary::lictor;
use lictor_tests::netns::Net;
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, cluster, until};
use tempfile::TempDir;

const ENTRY: &str = "provider=aws tag_key=role tag_value=\"a b\"";
/// A part of every secret in these tests.
const SECRET: &str = "hunter2";

/// The server that stands in for EC2 and the metadata services.
struct Cloud {
    listener: TcpListener,
    /// The only directory on the agent's `PATH`.
    programs: TempDir,
}

/// Runs a test in a namespace that has only a loopback interface. Child processes inherit the namespace.
fn isolated(test: impl FnOnce(&Cloud) + Send) {
    let Some(net) = Net::require(1) else { return };
    let node = net.node(0);
    assert!(node.command("ip").args(["link", "delete", "eth0"]).status().unwrap().success());
    assert!(node.command("ip").arg("route").output().unwrap().stdout.is_empty());
    node.within(|| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        test(&Cloud { listener, programs: tempfile::tempdir().unwrap() });
    });
}

impl Cloud {
    /// Returns a wrapper command that runs a program with this server's environment.
    fn wrapper(&self) -> Command {
        let url = format!("http://{}", self.listener.local_addr().unwrap());
        let mut command = Command::new("/usr/bin/env");
        command.env_clear().env("PATH", self.programs.path());
        command.env("AWS_ENDPOINT_URL_EC2", &url).env("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url);
        command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{url}/container"));
        command.env("AWS_CONTAINER_AUTHORIZATION_TOKEN", "hunter2-container");
        command
    }

    /// Starts an agent that makes a single attempt to join.
    fn agent(&self, entry: &str) -> Agent {
        let join = format!("-retry-join={entry}");
        let options =
            ["-dev", "-node=a", "-log-level=trace", "-serf-lan-port=8301", "-retry-max=9", "-retry-interval=1h", &join];
        Agent::start_by(self.wrapper(), &options)
    }

    /// Answers the next request, which must contain all `expected` texts.
    fn answer(&self, expected: &[&str], status: u16, body: &str) {
        let (stream, _) = until(&format!("a request with {expected:?}"), || self.listener.accept().ok());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut reader = BufReader::new(&stream);
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            assert_ne!(reader.read_line(&mut request).unwrap(), 0, "{request}");
        }
        let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        reader.take(length.unwrap_or(0)).read_to_string(&mut request).unwrap();

        assert!(expected.iter().all(|text| request.contains(text)), "{expected:?} in {request}");
        let response = format!("HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        (&stream).write_all(response.as_bytes()).unwrap();
    }

    /// Waits for a line in the agent's log. Then checks that the agent has sent no further request and shows no secret.
    fn expect_outcome(&self, agent: &Agent, text: &str) {
        until(text, || agent.output().contains(text).then_some(()));
        assert!(self.listener.accept().is_err());
        assert!(!agent.output().contains(SECRET), "{}", agent.output());
        assert!(!agent.get("/v1/agent/self").text().contains(SECRET));
    }
}

fn role(key_id: &str) -> String {
    format!(r#"{{"AccessKeyId": "{key_id}", "SecretAccessKey": "hunter2-key", "Token": "hunter2-{key_id}"}}"#)
}

fn page(address: &str, next_token: &str) -> String {
    format!(
        "<DescribeInstancesResponse><reservationSet><item><instancesSet><item><privateIpAddress>{address}\
         </privateIpAddress></item></instancesSet></item></reservationSet><nextToken>{next_token}</nextToken>\
         </DescribeInstancesResponse>"
    )
}

fn error(code: &str) -> String {
    format!("<Response><Errors><Error><Code>{code}</Code><Message>{SECRET}</Message></Error></Errors></Response>")
}

#[test]
fn lookup_survives_empty_pages_throttling_and_expiry() {
    isolated(|cloud| {
        let directory = tempfile::tempdir().unwrap();
        let mut options = cluster::client("other", directory.path());
        options.extend(["-bind=127.0.0.2", "-serf-lan-port=8301"].map(str::to_owned));
        let _other = Agent::start_by(cloud.wrapper(), &options);

        let agent = cloud.agent(&format!("{ENTRY} region=r"));
        cloud.answer(&["GET /container", "Authorization: hunter2-container"], 200, &role("OLD"));
        cloud.answer(&["Credential=OLD/", "=tag%3Arole&", "=a+b&", "=running&"], 200, &page("", "a+&amp;="));
        cloud.answer(&["NextToken=a%2B%26%3D"], 503, &error("RequestLimitExceeded"));
        cloud.answer(&["NextToken=a%2B%26%3D"], 400, &error("RequestExpired"));
        cloud.answer(&["GET /container"], 200, &role("NEW"));
        cloud.answer(&["Credential=NEW/", "Token: hunter2-NEW", "NextToken=a%2B"], 200, &page("127.0.0.2", "last"));
        cloud.answer(&["NextToken=last"], 200, &page("", ""));
        cloud.expect_outcome(&agent, "Join completed");
        cluster::wait_for_members(&agent, &["other"]);
    });
}

#[test]
fn instance_provides_the_region_and_the_role() {
    isolated(|cloud| {
        let agent = cloud.agent(ENTRY);
        cloud.answer(&["PUT /latest/api/token", "ttl-seconds: "], 403, "");
        cloud.answer(&["GET /latest/meta-data/placement/region"], 401, "");
        cloud.answer(&["PUT /latest/api/token"], 200, "hunter2-session");
        cloud.answer(&["/placement/region", "token: hunter2-session"], 200, "eu-west-1");
        cloud.answer(&["GET /container"], 404, "");
        cloud.answer(&["/iam/security-credentials/ ", "token: hunter2-session"], 200, "servers\n");
        cloud.answer(&["/iam/security-credentials/servers "], 200, &role("KEY"));
        cloud.answer(&["Credential=KEY/", "/eu-west-1/ec2/"], 200, &page("", ""));
        cloud.expect_outcome(&agent, "no running instance in eu-west-1");
    });
}

#[test]
fn lasting_failures_end_the_lookup() {
    isolated(|cloud| {
        for (status, body, requests, why) in [
            (401, error("AuthFailure"), 1, "check the credentials"),
            (403, error("UnauthorizedOperation"), 1, "allow ec2:DescribeInstances"),
            (400, error("Throttling"), 5, "status 400 (Throttling)"),
            (200, page("", "again"), 2, "the same page twice"),
        ] {
            let agent = cloud.agent(&format!("{ENTRY} region=r access_key_id=KEY secret_access_key={SECRET}"));
            for _ in 0..requests {
                cloud.answer(&["Credential=KEY/"], status, &body);
            }
            cloud.expect_outcome(&agent, why);
        }

        let agent = cloud.agent(&format!("{ENTRY} region=r"));
        cloud.answer(&["GET /container"], 403, SECRET);
        cloud.expect_outcome(&agent, "metadata service responded with status 403");
    });
}

#[test]
fn join_request_cannot_start_a_lookup() {
    isolated(|cloud| {
        let agent = Agent::start_by(cloud.wrapper(), &["-dev", "-log-level=trace"]);
        let target = format!("/v1/agent/join/provider=aws%20tag_key=a%20tag_value=b%20secret_access_key={SECRET}");
        let answer = agent.ask("PUT", &target, b"");
        assert!(answer.text().contains("allowed only in") && !answer.text().contains(SECRET), "{}", answer.text());
        cloud.expect_outcome(&agent, "/v1/agent/join/");
    });
}

#[test]
fn other_providers_need_discover() {
    isolated(|cloud| {
        let entry = format!("provider=gce tag_value=\"it's $(a) {{{{b}}}}\" key={SECRET}");
        let mut command = cloud.wrapper();
        command.arg(lictor()).args(["agent", "-dev", &format!("-retry-join={entry}")]);
        let mut refused = Process::run(command);
        assert_eq!(refused.wait().code(), Some(1));
        let output = refused.output();
        assert!(output.contains("Install go-discover") && !output.contains(SECRET), "{output}");

        let program = cloud.programs.path().join("discover");
        for (script, outcome) in [
            ("echo 127.0.0.1", "Join completed"),
            ("echo \"$*\" >&2; exit 3", "exited with code 3"),
            ("echo \"$*\"", "other than addresses"),
        ] {
            fs::write(&program, format!("#!/bin/sh\nprintf %s \"$*\" >\"$0.arguments\"\n{script}\n")).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
            cloud.expect_outcome(&cloud.agent(&entry), outcome);
            assert_eq!(fs::read_to_string(program.with_extension("arguments")).unwrap(), format!("-q addrs {entry}"));
        }
    });
}
