//! Runs the examples of `docs/guide/clients.md`, and checks its table of errors. `.ci/openapi` runs the
//! example with a generated client.

use std::process::Command;

use lictor_api::response::{HttpResponse, failed, is_transient};
use lictor_core::api::Error;
use lictor_core::error::{Busy, CommitFailure};
use lictor_tests::{Agent, require, require_program};

use super::page::{Runner, examples};

const PAGE: &str = include_str!("../../../docs/guide/clients.md");

/// The heading that follows the examples with `curl`.
const LIBRARY: &str = "\n## Use a Consul library\n";

/// Returns the part of the page whose examples need only a shell.
fn requests() -> &'static str {
    PAGE.split_once(LIBRARY).unwrap().0
}

/// Removes white space, and the values of `CreateIndex` and `ModifyIndex`.
fn normalize(text: &str) -> String {
    let mut kept = String::new();
    for character in text.chars().filter(|character| !character.is_whitespace()) {
        let is_index = kept.ends_with("CreateIndex\":") || kept.ends_with("ModifyIndex\":");
        if !(is_index && character.is_ascii_digit()) {
            kept.push(character);
        }
    }
    kept
}

#[test]
fn requests_return_the_documented_responses() {
    if !["curl", "jq"].into_iter().all(require_program) {
        return;
    }
    let agent = Agent::start(&["-dev", "-node=one"]);
    agent.wait_for_catalog("");
    let directory = tempfile::tempdir().unwrap();
    let mut runner = Runner::start(directory.path(), normalize);
    for example in examples(&requests().replace("localhost:8500", &agent.address().to_string())) {
        // A registration waits only briefly for its catalog write.
        if example.commands.contains("/health/") {
            runner.poll(&example);
        } else {
            runner.run(&example);
        }
    }

    // The page states these results without an example.
    for (arguments, status, text) in [
        ("$api/health/service/web?passing", "200", "[]"),
        ("-X PUT $api/kv/counter?cas=0", "200", "false"),
        ("-X PUT $api/kv/empty", "200", "true"),
        ("$api/kv/empty", "200", r#""Value":null"#),
        ("-X PUT $api/kv/a?dc=nowhere", "500", "No path to datacenter"),
        ("-X PUT $api/kv/a?acquire=00000000-0000-0000-0000-000000000001", "500", "invalid session"),
        ("-X PUT -d nonsense $api/txn", "400", ""),
        ("$api/kv/a", "404", ""),
    ] {
        let printed = runner.output(&format!("curl -s -w '%{{http_code}}' {arguments}"));
        assert!(printed.contains(text) && printed.ends_with(status), "{arguments}: {printed}");
    }
}

#[test]
fn py_consul_example_prints_the_documented_output() {
    let loaded = Command::new("python3").args(["-c", "import consul"]).output().ok().filter(|it| it.status.success());
    let Some(_) = require("py-consul", loaded.ok_or("python3 or the library is not installed")) else { return };
    let agent = Agent::dev_with_leader();
    let (_, section) = PAGE.split_once(LIBRARY).unwrap();
    let mut blocks = section.split("\n```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
    let (program, output) = (blocks.next().unwrap(), blocks.next().unwrap());
    let program = program.replace("8500", &agent.address().port().to_string());
    let directory = tempfile::tempdir().unwrap();
    let printed = Runner::start(directory.path(), normalize).output(&format!("python3 <<'END'\n{program}\nEND"));
    assert_eq!(printed, output);
}

#[test]
fn openapi_description_is_served_without_a_token() {
    let agent = Agent::start(&["-dev", r#"-hcl=acl { enabled = true default_policy = "deny" }"#]);
    let answer = agent.get("/v1/openapi.json");
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/json")));
    assert!(answer.json()["paths"]["/v1/kv/{key}"]["put"].is_object());
    assert_eq!(agent.ask("PUT", "/v1/openapi.json", b"").status, 405);
}

#[test]
fn watch_loop_resets_its_index_and_keeps_its_result_after_errors() {
    let directory = tempfile::tempdir().unwrap();
    let mut runner = Runner::start(directory.path(), normalize);
    // The loop's first pause selects the next scripted response, and `curl` reports the index that was requested.
    runner.output(
        r#"responses=('200 9 a' '200 9 a' '200 4 b' '200 4 b' '500 0 error' '200 4 b' '404 5' '200 6 c')
        sleep() { [ $1 = 1 ] || { reply=${responses[turn++]}; [ "$reply" ]; }; }
        curl() { grep -o 'index=[0-9]*' <<<"$*" >&2; printf 'HTTP/1.1 %s\r\nX-Consul-Index: %s\r\n\r\n%s' $reply; }"#,
    );
    let watch = examples(requests()).into_iter().find(|example| example.commands.starts_with("watch_key")).unwrap();
    assert_eq!(
        runner.output(&format!("{}\nwait", watch.commands)).replace('\n', ", "),
        "index=0, color is a, index=9, index=9, color is b, index=0, index=4, index=0, index=4, color is missing, \
         index=5, color is c"
    );
}

#[test]
fn retry_table_agrees_with_the_engine() {
    let (_, retries) = PAGE.split_once("\n## Retries").unwrap();
    let rows: Vec<Vec<&str>> =
        retries.lines().filter_map(|line| line.strip_prefix("| ")).map(|row| row.split(" | ").collect()).collect();
    // Other crates cannot construct this variant directly.
    let over_quota = serde_json::from_str(r#"{"OverQuota": {"quota": 1, "stored": 1}}"#).unwrap();
    for error in [
        Error::NoLeader,
        Error::NoServers,
        Error::NoPathToDatacenter,
        Error::DatacenterUnreachable("dc2".into()),
        Error::LeadershipLost,
        Error::LeaderUnreachable,
        Error::DatacenterSilent("dc2".into()),
        Error::CannotCommit { cause: CommitFailure::Stalled(Vec::new()), is_in_log: true },
        Error::CannotCommit { cause: over_quota, is_in_log: false },
        Error::Busy { what: Busy::ClientRate, limit: 1 },
        Error::ShuttingDown,
        Error::PermissionDenied,
        Error::ValueTooLarge { limit: 1 },
    ] {
        let response: HttpResponse = failed(&error);
        let status = response.status();
        let describes_error = |result: &str| match result.strip_prefix("500 with ") {
            Some(texts) => {
                status == 500 && texts.split('`').skip(1).step_by(2).any(|text| error.to_string().contains(text))
            }
            None => result.contains(status.as_str()) || result == "Another 4xx" && status.is_client_error(),
        };
        let row = rows.iter().find(|row| describes_error(row[0])).unwrap();
        assert_eq!(row[1], if error.is_outcome_unknown() { "**unknown**" } else { "no" }, "{error}");
        assert_eq!(!row[2].starts_with("No"), is_transient(&error), "{error}");
        assert_eq!(row[2].contains("Retry-After"), response.headers().contains_key("Retry-After"), "{error}");
    }
}
