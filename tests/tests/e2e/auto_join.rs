//! Tests `retry_join = ["provider=..."]` against a scripted server. `.ci/auto-join` verifies the signatures with moto.
//!
//! No test may reach AWS or the metadata service of the machine that runs the tests. Each agent therefore runs in a
//! network namespace without a route, with an environment that sets all endpoints to the scripted server.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use lictor_tests::agent::Process;
use lictor_tests::binary::lictor;
use lictor_tests::netns::Net;
use lictor_tests::wait::TIMEOUT;
use lictor_tests::{Agent, cluster, until};
use tempfile::TempDir;

const ENTRY: &str = "provider=aws tag_key=role tag_value=\"a b\"";
const KEY: &str = "access_key_id=KEY secret_access_key=hunter2";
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
        self.agent_with(entry, &[])
    }

    /// Starts an agent like [`agent`](Self::agent), with further environment variables.
    fn agent_with(&self, entry: &str, variables: &[(&str, &str)]) -> Agent {
        let mut wrapper = self.wrapper();
        wrapper.envs(variables.iter().copied());
        let join = format!("-retry-join={entry}");
        let options =
            ["-dev", "-node=a", "-log-level=trace", "-serf-lan-port=8301", "-retry-max=9", "-retry-interval=1h", &join];
        Agent::start_by(wrapper, &options)
    }

    /// Installs a program named `discover` that runs a shell script. The program first appends its arguments to a file,
    /// whose path is returned.
    fn install_discover(&self, script: &str) -> PathBuf {
        let program = self.programs.path().join("discover");
        fs::write(&program, format!("#!/bin/sh\nprintf '%s\\n' \"$*\" >>\"$0.arguments\"\n{script}\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let arguments = program.with_extension("arguments");
        fs::write(&arguments, "").unwrap();
        arguments
    }

    /// Returns the output of an agent that must refuse to start with an entry.
    fn refusal(&self, entry: &str) -> String {
        let mut command = self.wrapper();
        command.arg(lictor()).args(["agent", "-dev", &format!("-retry-join={entry}")]);
        let mut refused = Process::run(command);
        assert_eq!(refused.wait().code(), Some(1));
        refused.output()
    }

    /// Answers the requests for the instance's region.
    fn answer_region(&self, region: &str) {
        self.answer(&["PUT /latest/api/token"], 200, "hunter2-session");
        self.answer(&["GET /latest/meta-data/placement/region"], 200, region);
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
        agent.wait_for_output(text);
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
fn own_region_is_searched_if_the_region_of_the_environment_has_no_servers() {
    isolated(|cloud| {
        for (variable, address, outcome) in [
            ("AWS_REGION", "127.0.0.1", "Join completed"),
            ("AWS_DEFAULT_REGION", "", "no running instance in us-east-1 or eu-west-1"),
        ] {
            let agent = cloud.agent_with(&format!("{ENTRY} {KEY}"), &[(variable, "us-east-1")]);
            cloud.answer(&["/us-east-1/ec2/"], 200, &page("", ""));
            cloud.answer_region("eu-west-1");
            cloud.answer(&["/eu-west-1/ec2/"], 200, &page(address, ""));
            cloud.expect_outcome(&agent, outcome);
        }
    });
}

#[test]
fn no_other_search_is_widened() {
    isolated(|cloud| {
        let start = |pair: &str| cloud.agent_with(&format!("{ENTRY} {KEY} {pair}"), &[("AWS_REGION", "us-east-1")]);
        for (pair, region, status, body, outcome) in [
            ("region=r", "/r/ec2/", 200, page("", ""), "no running instance in r has"),
            ("", "/us-east-1/ec2/", 200, page("127.0.0.1", ""), "Join completed"),
            ("", "/us-east-1/ec2/", 403, error("UnauthorizedOperation"), "the region comes from AWS_REGION"),
        ] {
            let agent = start(pair);
            cloud.answer(&[region], status, &body);
            cloud.expect_outcome(&agent, outcome);
        }

        let agent = start("");
        cloud.answer(&["/us-east-1/ec2/"], 200, &page("", ""));
        cloud.answer_region("us-east-1");
        cloud.expect_outcome(&agent, "no running instance in us-east-1 has");
        drop(agent);

        // A machine outside AWS does not wait for retries.
        let agent = start("");
        cloud.answer(&["/us-east-1/ec2/"], 200, &page("", ""));
        cloud.answer(&["PUT /latest/api/token"], 503, "");
        cloud.expect_outcome(&agent, "this machine's region is unknown");
    });
}

/// `.ci/auto-join` tests a list that times out, which takes 30 seconds.
#[test]
fn incomplete_list_is_used_unless_it_is_empty() {
    isolated(|cloud| {
        for (address, outcome) in [("127.0.0.1", "Join completed"), ("", "failed: EC2 responded with status 400")] {
            let agent = cloud.agent(&format!("{ENTRY} {KEY} region=r"));
            cloud.answer(&["MaxResults=1000"], 200, &page(address, "second"));
            cloud.answer(&["NextToken=second"], 400, &error("InvalidPaginationToken"));
            cloud.expect_outcome(&agent, outcome);
            assert_eq!(agent.output().contains("uses an incomplete list"), !address.is_empty());
        }
    });
}

#[test]
fn oversized_page_is_requested_again_with_fewer_instances() {
    isolated(|cloud| {
        let agent = cloud.agent(&format!("{ENTRY} {KEY} region=r"));
        cloud.answer(&["MaxResults=1000"], 200, &" ".repeat((16 << 20) + 1));
        cloud.answer(&["MaxResults=256"], 200, &page("127.0.0.1", ""));
        cloud.expect_outcome(&agent, "Join completed");
    });
}

#[test]
fn ignored_credentials_are_named_at_startup_and_in_the_error() {
    isolated(|cloud| {
        let agent = cloud.agent_with(&format!("{ENTRY} region=r"), &[("AWS_WEB_IDENTITY_TOKEN_FILE", "/hunter2")]);
        cloud.answer(&["GET /container"], 200, &role("KEY"));
        cloud.answer(&["Credential=KEY/"], 403, &error("UnauthorizedOperation"));
        cloud.expect_outcome(&agent, "IAM policy. Lictor ignores AWS_WEB_IDENTITY_TOKEN_FILE");
        cloud.expect_outcome(&agent, "for provider=aws, Lictor ignores AWS_WEB_IDENTITY_TOKEN_FILE");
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
            let agent = cloud.agent(&format!("{ENTRY} region=r {KEY}"));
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
        let output = cloud.refusal(&entry);
        assert!(output.contains("Install go-discover") && !output.contains(SECRET), "{output}");

        for (script, outcome) in [
            ("echo 127.0.0.1", "Join completed"),
            ("echo \"$*\" >&2; exit 3", "exited with code 3: \"-q addrs provider=gce"),
            ("echo \"$*\"", "other than addresses"),
        ] {
            let arguments = cloud.install_discover(script);
            let agent = cloud.agent(&entry);
            cloud.expect_outcome(&agent, outcome);
            assert_eq!(fs::read_to_string(arguments).unwrap(), format!("-q addrs {entry}\n"));
            assert!(!agent.output().contains("cannot join"), "{}", agent.output());
        }
    });
}

#[test]
fn error_of_discover_is_shown_although_its_quiet_mode_hides_it() {
    isolated(|cloud| {
        cloud.install_discover(
            r#"[ "$1" = -q ] || printf '[DEBUG] %s\ndenied for %s\n' "$*" "$CLOUD_TOKEN" >&2; exit 1"#,
        );
        let agent = cloud.agent_with(&format!("provider=gce key={SECRET}"), &[("CLOUD_TOKEN", "hunter2-token")]);
        cloud.expect_outcome(&agent, "`discover` exited with code 1: \"denied for ***\"");
    });
}

#[test]
fn entries_that_discover_cannot_look_up_cause_a_warning() {
    isolated(|cloud| {
        let output = cloud.refusal("provider=k8s");
        assert!(output.contains("has the provider k8s") && !output.contains("Install"), "{output}");

        for (provider, script, warning) in [
            ("k8s", "exit 1", "has the provider k8s"),
            ("hcp", "exit 1", "has the provider hcp"),
            ("gce", "exit 1 # libdiscover.so.2", "is Debian's hardware tool"),
        ] {
            cloud.install_discover(script);
            let agent = cloud.agent(&format!("provider={provider} key={SECRET}"));
            cloud.expect_outcome(&agent, warning);
            cloud.expect_outcome(&agent, "exited with code 1");
        }
    });
}
