//! Browser tests that compare the UI's causes, filters and search with the API and with `lictor status`.

use std::collections::BTreeSet;

use lictor_tests::browser::{Browser, Tab};
use lictor_tests::cluster::{client, joining, server_of, status, wait_for_members};
use lictor_tests::{Agent, run_cases, until};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::ui::{register, write};
use crate::ui_browser::{url, window};
use crate::ui_overview::texts;

/// The only voter of a datacenter, and a browser.
struct Stage {
    agent: Agent,
    browser: Browser,
    directory: TempDir,
}

impl Stage {
    fn start() -> Option<Self> {
        let browser = Browser::start()?;
        let directory = tempfile::tempdir().unwrap();
        let mut options = server_of(1, "s1", directory.path());
        options.extend(["-ui", r#"-hcl=autopilot { server_stabilization_time = "1h" }"#].map(String::from));
        let agent = Agent::start_in(browser.namespace(), &options);
        agent.wait_for_catalog("");
        Some(Self { agent, browser, directory })
    }

    fn open(&self, page: &str) -> Tab<'_> {
        self.browser.open(&url(&self.agent, &format!("/ui/dc1/{page}")))
    }

    fn open_on_phone(&self, page: &str) -> Tab<'_> {
        self.browser.open_with(&url(&self.agent, &format!("/ui/dc1/{page}")), &window(390, 760, "light"))
    }

    fn join(&self, name: &str, options: &[&str]) -> Agent {
        let mut all = joining(client(name, self.directory.path()), &self.agent);
        all.extend(options.iter().map(ToString::to_string));
        let agent = Agent::start_in(self.browser.namespace(), &all);
        wait_for_members(&self.agent, &[name]);
        agent
    }

    fn add_check(&self, node: &str, check: &Value) {
        write(&self.agent, "/v1/catalog/register", &json!({ "Node": node, "Address": "10.0.1.9", "Check": check }));
    }

    /// Starts maintenance for the instance that [`register`] has created.
    fn pause(&self, service: &str, node: &str, reason: &str) {
        let id = format!("{service}-{node}");
        let check_id = format!("_service_maintenance:{id}");
        self.add_check(node, &json!({ "CheckID": check_id, "ServiceID": id, "Status": "critical", "Notes": reason }));
    }

    fn report(&self) -> Value {
        let mut command = self.browser.namespace().command(lictor_tests::binary::lictor());
        command.args(["status", "-format=json", &format!("-http-addr={}", self.agent.address())]);
        serde_json::from_slice(&command.output().unwrap().stdout).unwrap()
    }

    /// Asserts that the overview and `lictor status` list the same causes for a service, each as its severity, its text
    /// and its nodes.
    #[track_caller]
    fn assert_causes(&self, service: &str, expected: &[(&str, &str, &[&str])]) {
        let tab = self.open("overview");
        let row = format!(".causes > li:has(.subject a[href$='/{service}'])");
        let shown: Vec<_> = texts(&tab, &format!("{row} .badge"))
            .into_iter()
            .zip(texts(&tab, &format!("{row} .why > p")))
            .map(|(severity, text)| (severity.to_lowercase(), text))
            .collect();
        let rows = expected
            .iter()
            .map(|(severity, text, nodes)| (severity.to_string(), format!("{text} on {}", nodes.join(", "))));
        assert_eq!(shown, rows.collect::<Vec<_>>());

        let report = self.report();
        let causes = report["Causes"].as_array().unwrap().iter().filter(|cause| cause["Services"] == json!([service]));
        let printed: Value = causes.map(|cause| json!([cause["Severity"], cause["Reason"], cause["Nodes"]])).collect();
        assert_eq!(printed, json!(expected));
    }
}

#[test]
fn causes_and_filters_agree_with_the_api() {
    let Some(stage) = Stage::start() else { return };
    register_orders(&stage.agent);
    run_cases!(
        &stage,
        [
            each_cause_has_its_own_nodes_and_severity,
            cause_begins_with_the_start_of_the_output,
            maintenance_of_the_last_instance_is_down,
            names_that_differ_in_case_are_counted_alike,
            phone_counts_the_down_services_that_it_omits,
            long_reason_fits_a_phone,
            instance_filter_gives_the_list_of_the_api,
            empty_list_names_the_filter_that_hides_its_rows,
            search_finds_instance_ids_and_metadata,
            activity_filter_and_search_find_the_words_of_the_list,
            member_that_has_left_has_no_link,
            overview_uses_the_longer_record_and_says_how_long_it_is,
        ]
    );
}

fn each_cause_has_its_own_nodes_and_severity(stage: &Stage) {
    for (node, answer) in [("c2", "503 Busy"), ("c3", "500 Oops"), ("c4", "503 Busy")] {
        register(
            &stage.agent,
            "lookup",
            node,
            "critical",
            &format!("HTTP GET http://{node}/: {answer} Output: {node}"),
        );
    }
    register(&stage.agent, "lookup", "c5", "warning", "memory at 81%");
    for (node, reason) in [("c6", "new disk"), ("c7", "new kernel")] {
        register(&stage.agent, "lookup", node, "passing", "");
        stage.pause("lookup", node, reason);
    }
    stage.assert_causes(
        "lookup",
        &[
            ("degraded", "HTTP GET …: 503 Busy", &["c2", "c4"]),
            ("degraded", "HTTP GET http://c3/: 500 Oops", &["c3"]),
            ("degraded", "memory at 81%", &["c5"]),
            ("maintenance", "new disk", &["c6"]),
            ("maintenance", "new kernel", &["c7"]),
        ],
    );
}

fn cause_begins_with_the_start_of_the_output(stage: &Stage) {
    for (service, output) in [
        ("postgres", "CRITICAL - replication stopped, WAL disk is full on /var/lib/postgresql (last checkpoint: 12s)"),
        ("docker", "DISK CRITICAL - free space: /var/lib/docker 120 MB (1% inode=99%); warning at: 20%"),
        ("broker", r#"{"status": "DOWN", "reason": "broker disk alarm is active", "uptime_seconds": 86400}"#),
    ] {
        register(&stage.agent, service, "c2", "critical", output);
        stage.assert_causes(service, &[("down", output, &["c2"])]);
        assert_eq!(texts(&stage.open(&format!("services?q={service}")), "td.soft"), [format!("c2: {output}")]);
    }
}

fn maintenance_of_the_last_instance_is_down(stage: &Stage) {
    let down = || stage.report()["ServiceStates"]["down"].as_u64().unwrap_or(0);
    let before = down();
    for (service, node) in [("ledger", "vault"), ("audit", "vault"), ("audit", "c2")] {
        register(&stage.agent, service, node, "passing", "");
    }
    stage.add_check("vault", &json!({ "CheckID": "_node_maintenance", "Status": "critical", "Notes": "new disk" }));
    assert_eq!(down(), before + 1);

    let tab = stage.open("overview");
    let row = ".causes > li:has(a[href$='/nodes/vault'])";
    assert_eq!(texts(&tab, &format!("{row} :is(.badge, .tag)")), ["Down", "ledger is down", "audit"]);
    tab.wait_for_text(row, "maintenance: new disk");
    tab.click(&format!(".tiles p:first-child >> text={} down", before + 1));
    tab.wait_for_text("tr[data-key=ledger]", "Down");
    assert!(texts(&tab, "tr[data-key=audit]").is_empty());
    tab.click("td >> text=ledger");
    tab.wait_for_text(".lead", "Down · 0 of 1 instance available");
    stage.open("services/audit").wait_for_text(".lead", "Maintenance · 1 of 2 instances available");
}

fn names_that_differ_in_case_are_counted_alike(stage: &Stage) {
    register(&stage.agent, "Mixed", "c2", "critical", "it broke");
    register(&stage.agent, "mixed", "c3", "passing", "");
    let tab = stage.open("services?q=mixed");
    assert_eq!(texts(&tab, "tbody .badge"), ["Degraded"; 2]);
    assert_eq!(texts(&tab, ".chips a"), ["All 2", "Down 0", "Degraded 2", "Maintenance 0", "Not failing 0"]);
    let degraded = stage.report()["ServiceStates"]["degraded"].clone();
    assert_eq!(texts(&stage.open("services?state=degraded"), "tbody tr").len(), degraded);
}

fn phone_counts_the_down_services_that_it_omits(stage: &Stage) {
    (0..20).for_each(|number| register(&stage.agent, &format!("job{number}"), "crowded", "passing", ""));
    stage.add_check("crowded", &json!({ "Name": "disk", "Status": "critical" }));
    let shown = stage.open_on_phone("overview").text(".causes > li:has(a[href$='/nodes/crowded']) .affected");
    assert!(shown.matches("is down").count() == 16 && shown.ends_with("and 4 more down"), "{shown}");
}

fn long_reason_fits_a_phone(stage: &Stage) {
    let reason = format!("https://tickets.example.com/{}", "0a".repeat(32));
    register(&stage.agent, "mail", "ticketed", "passing", "");
    stage.pause("mail", "ticketed", &reason);
    stage.add_check("ticketed", &json!({ "CheckID": "_node_maintenance", "Status": "critical", "Notes": reason }));
    for page in ["services/mail", "nodes/ticketed", "overview", "activity"] {
        let tab = stage.open_on_phone(page);
        tab.wait_for_text("main", &reason);
        assert_eq!(tab.evaluate("document.documentElement.scrollWidth"), 390, "{page}");
    }
}

/// Registers 40 instances of `orders`, of which the first 14 fail. Their tags, versions and shards contain each other,
/// and each ID contains a tag.
fn register_orders(agent: &Agent) {
    for number in 0..40 {
        let id = format!("orders-production-{number}");
        let mut tags = vec![["prod", "preprod"][number % 2], ["inactive", "active"][number % 2]];
        let is_canary = number % 20 == 13;
        tags.extend(is_canary.then_some("canary"));
        let version = if is_canary { "2.15.0-rc.1" } else { ["1.2.1", "1.2.10"][number % 2] };
        let meta = json!({ "version": version, "shard": (number % 20).to_string() });
        let body = json!({
            "Node": format!("host{}", number % 8),
            "Address": "10.0.2.1",
            "NodeMeta": { "rack": format!("r{}", number % 4) },
            "Service": { "ID": id, "Service": "orders", "Tags": tags, "Meta": meta },
            "Check": { "Name": id, "ServiceID": id, "Status": if number < 14 { "critical" } else { "passing" }, "Output": "timeout" },
        });
        write(agent, "/v1/catalog/register", &body);
    }
}

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn instance_filter_gives_the_list_of_the_api(stage: &Stage) {
    let tab = stage.open("services/orders");
    for (state, input, expression, count) in [
        ("down", "canary version=2.15", r#"canary in Service.Tags and Service.Meta.version matches "^2.15""#, 1),
        ("down", "preprod version=1.2.10", r#"preprod in Service.Tags and Service.Meta.version == "1.2.10""#, 6),
        ("down", "prod", "prod in Service.Tags", 7),
        ("down", "active", "active in Service.Tags", 7),
        ("down", "version=1.2.1", r#"Service.Meta.version == "1.2.1""#, 7),
        ("", "shard=1", r#"Service.Meta.shard == "1""#, 2),
        ("", "tag:prod, rack=r2", r#"prod in Service.Tags and Node.Meta.rack == "r2""#, 10),
        ("", "tion-1 ost2", r#"Service.ID matches "tion-1" and Node.Node matches "ost2""#, 2),
        ("", "prod active", "prod in Service.Tags and active in Service.Tags", 0),
    ] {
        let of_state = if state.is_empty() { "" } else { " and Checks.Status == critical" };
        let filter = encoded(&format!("{expression}{of_state}"));
        let answer = stage.agent.get(&format!("/v1/health/service/orders?filter={filter}")).json();
        let ids = answer.as_array().unwrap().iter().map(|it| it["Service"]["ID"].as_str().unwrap().to_owned());
        let expected: BTreeSet<_> = ids.collect();
        assert_eq!(expected.len(), count, "{expression}");

        tab.go(&url(&stage.agent, &format!("/ui/dc1/services/orders?state={state}&q={}", encoded(input))));
        assert_eq!(BTreeSet::from_iter(texts(&tab, ".instances > li > .line strong")), expected, "{input}");
    }

    tab.fill("#filter [type=search]", "shard=1");
    tab.wait_for_text(".chips [aria-current]", "All 2");
    tab.wait_for_text(".instances .tag", "shard=1");
}

fn empty_list_names_the_filter_that_hides_its_rows(stage: &Stage) {
    let tab = stage.open("services/orders?q=canary&state=maintenance");
    assert_eq!(tab.text(".empty"), "The selected filter hides 2 instances matching “canary”. Show all");
    tab.click("text=Show all");
    tab.wait_for_text(".chips [aria-current]", "All 2");
    assert_eq!(stage.open("services/orders?q=absent&state=down").text(".empty"), "No instances match “absent”.");
}

fn search_finds_instance_ids_and_metadata(stage: &Stage) {
    let tab = stage.open("find?q=version%3D2.15");
    assert_eq!(texts(&tab, ".list .name"), ["orders-production-33", "orders-production-13"]);

    tab.fill("#find input", "orders-production-1");
    tab.press("#find input", "Enter");
    tab.wait_for_text("h2", "Instances 11");
    tab.click(".list a:has(.name:text-is('orders-production-1'))");
    tab.wait_for_text(".instances > li:only-child", "orders-production-1 on host1");
    stage.open("find?q=version%3D9").wait_for_text(".empty", "match “version=9”");
}

fn activity_filter_and_search_find_the_words_of_the_list(stage: &Stage) {
    register(&stage.agent, "batch", "retired", "critical", "exit code 3");
    write(&stage.agent, "/v1/catalog/deregister", &json!({ "Node": "retired" }));
    let tab = stage.open("activity");
    for (input, expected) in [
        ("leader", &["s1 became the leader"][..]),
        ("removed retired", &["Node retired was removed from the catalog"]),
        ("critical batch code", &["batch on retired · ready became critical: exit code 3"]),
        ("href", &[]),
    ] {
        for page in ["activity", "find"] {
            tab.go(&url(&stage.agent, &format!("/ui/dc1/{page}?q={}", encoded(input))));
            assert_eq!(texts(&tab, ".events .name"), expected, "{input} on {page}");
        }
    }
}

fn member_that_has_left_has_no_link(stage: &Stage) {
    let leaver = stage.join("leaver", &[]);
    leaver.ask("PUT", "/v1/agent/leave", b"");
    until("the member has left", || (status(&stage.agent, "leaver") == Some("left")).then_some(()));
    let tab = stage.open("servers");
    tab.wait_for_text("tr[data-key=leaver]", "left");
    assert_eq!(texts(&tab, "[aria-label=Members] td.title a"), ["s1"]);
}

/// A server that joins lacks the earlier events, as a server does after a restart.
fn overview_uses_the_longer_record_and_says_how_long_it_is(stage: &Stage) {
    register(&stage.agent, "early", "c2", "critical", "it broke early");
    let late = stage.join("s2", &["-server", "-ui"]);
    late.wait_for_leader();
    let tab = stage.browser.open(&url(&late, "/ui/dc1/overview"));
    tab.wait_for_text(".causes > li:has-text('it broke early')", "since");
    tab.wait_for_text(".events", "it broke early");
    tab.wait_for_text("main", "Events and times come from one server");
}
