//! Tests changing data, views, and the options for servers. The thresholds of the rules have unit tests.

use lictor_tests::require_program;

use crate::{source, start_plan};

#[test]
fn views_follow_the_data_or_violate_a_rule() {
    if !require_program("python3") {
        return;
    }
    let balancer = source("tests/programs/subjects/balancer.py");
    let run = |fault, view, bug| {
        start_plan(
            fault,
            &["--copies=1", "--service=web=2", "--key=level=info,debug", view, "--", "python3", &balancer, bug],
        )
    };
    let faulty = run(r#"{ "outage": "all" }"#, "--view-line=^view:", "drops-all");
    let correct = run(r#"{ "index-advance": "all", "for": "1s" }"#, "--view=cat {home}/view", "none");
    faulty.finish().expect(1, "FAILED lost-view: ");
    correct.finish().expect(0, "Checked: stale-view, lost-view");
}

#[test]
fn addresses_instances_dns_and_checks_are_real() {
    if require_program("python3") {
        // The program never passes `--ready`, so the data does not change.
        let program = source("tests/programs/subjects/surroundings.py");
        start_plan("", &["--copies=1", "--service=web=1", "--ready=sleep 1000", "--", "python3", &program])
            .finish()
            .expect(2, "passed --ready before the run ended");
    }
}

#[test]
fn index_advances_and_a_restarted_agent_refuses_connections_and_forgets() {
    if !require_program("curl") {
        return;
    }
    let advanced = |path| {
        format!("index() {{ curl -sD- \"{{addr}}/v1/{path}?index=$1\" | sed -n 's/^x-consul-index: \\([0-9]*\\).*/\\1/Ip'; }}
        first=$(index 0); test $(index $first) -gt $first && echo seen; exit 1")
    };
    let restarted = r#"curl -sX PUT -d '{"Name": "api"}' {addr}/v1/agent/service/register
        until curl -s {addr}/v1/kv/a; test $? = 7; do sleep 0.2; done
        until curl -s {addr}/v1/agent/services | grep -x {}; do sleep 0.2; done; echo seen; exit 1"#;
    let cases = [
        (r#"{ "index-advance": "all" }"#, advanced("kv/a")),
        (r#"{ "index-advance": "all" }"#, advanced("health/service/a")),
        (r#"{ "agent-restart": "all", "for": "6s" }"#, restarted.to_owned()),
    ];
    let setup = "--setup=curl -sfX PUT {addr}/v1/kv/a";
    for run in cases.map(|(fault, script)| start_plan(fault, &["--copies=1", setup, "--", "sh", "-c", &script])) {
        run.finish().expect(1, "| seen");
    }
}

#[test]
fn server_needs_no_wrapper_and_a_job_is_repeated() {
    if !require_program("curl") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let template = folder.path().join("server");
    let lines = [
        "\u{feff}id=$(curl -sX PUT {addr}/v1/session/create | cut -d'\"' -f4)",
        "curl -sX PUT {addr}/v1/kv/lock?acquire=$id",
        "echo ' copy {copy} is up'; touch {home}/up; sleep 1000\r\n",
    ];
    std::fs::write(&template, lines.join("\r\n")).unwrap();
    let server = start_plan(
        "",
        &[
            "--copies=1",
            "--keep-logs",
            "--template",
            template.to_str().unwrap(),
            "--ready=mv {home}/up {home}/ready",
            "--workload=cp {home}/ready {home}/work",
            "--acts-if=test -e {home}/work",
            "--",
            "sh",
            "{home}/server",
        ],
    );
    let job = start_plan(
        r#"{ "rate-limit": "all" }"#,
        &["--copies=1", "--job", "--", "curl", "-sf", "{addr}/v1/catalog/services"],
    );
    assert!(server.finish().expect(0, "PASSED").read("logs/plan-plan/copy-1.log").contains("copy 1 is up"));
    job.finish().expect(0, "Faults: rate-limit 1");
}
