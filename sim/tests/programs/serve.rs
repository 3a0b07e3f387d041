//! Tests `lictor-sim serve`, which runs a simulated cluster for manual testing.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use lictor_tests::{Answer, Http, until};
use rustix::process::Signal;

use crate::start;

/// Sends a request with additional header lines. Returns `None` if the connection is closed without a response.
fn ask(address: SocketAddr, line: &str, headers: &str) -> Option<Answer> {
    let mut http = Http::connect(address).unwrap();
    http.write(format!("{line} HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n").as_bytes()).unwrap();
    http.read().ok()
}

#[test]
fn both_names_of_the_action_isolate_an_agent() {
    for action in ["isolate", "cut"] {
        let mut serve = start("", &["serve", "--port=0", "--agents=0"]);
        let mut lines = BufReader::new(serve.child().stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let address = |line: String| line.strip_prefix("Control page: http://")?.trim_end_matches('/').parse().ok();
        let control = lines.find_map(address).unwrap();
        let text = |line: &str| ask(control, line, "").unwrap().text().to_owned();

        assert_eq!(text(&format!("POST /{action}/n2")), "n2 is isolated\n");
        assert_eq!(text(&format!("POST /{action}/n2")), "n2 is already isolated\n");
        let status = text("GET /status");
        assert!(status.lines().nth(1).unwrap().ends_with("isolated") && status.lines().count() == 4, "{status}");
    }
}

#[test]
fn actions_take_effect_and_are_saved_as_a_plan() {
    let mut serve = start("", &["serve", "--port=0", "--agents=1"]);
    let mut lines = BufReader::new(serve.child().stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let agents: Vec<SocketAddr> =
        lines.by_ref().take(4).map(|line| line.split_whitespace().nth(1).unwrap().parse().unwrap()).collect();
    let control =
        lines.find_map(|line| line.strip_prefix("Control page: http://")?.trim_end_matches('/').parse().ok()).unwrap();
    let status = |address, line: &str| ask(address, line, "").map(|answer| answer.status);

    assert_eq!(status(agents[3], "PUT /v1/kv/a"), Some(200));
    assert_eq!(ask(control, "POST /crash/n1", "Origin: http://example.com\r\n").unwrap().status, 403);
    assert_eq!(
        ["POST /crash/n9", "GET /crash/n1", "POST /restart/n1"].map(|line| status(control, line)),
        [404, 404, 409].map(Some)
    );
    let shows = |text: &str| ask(control, "GET /status", "").unwrap().text().contains(text);
    assert!(shows("Writes work, and the cluster can tolerate 1 more server failure."));
    assert_eq!(["POST /crash/n1", "POST /isolate/n2"].map(|line| status(control, line)), [Some(200); 2]);
    assert_eq!(status(control, "POST /cut/n2"), Some(409), "the released name is accepted");
    assert!(shows("Writes fail: a quorum needs 2 connected servers, and the cluster has 1."));
    assert_eq!(status(agents[0], "GET /v1/kv/a"), None);
    assert_eq!(status(agents[2], "GET /v1/kv/a?consistent"), Some(500), "there is no quorum");
    assert!(ask(control, "GET /", "").unwrap().text().contains("/restart/n1"));
    assert_eq!(status(control, "POST /heal"), Some(200));
    until("the cluster recovers", || status(agents[0], "GET /v1/kv/a").filter(|status| *status == 200));

    serve.signal(Signal::INT);
    let plan = serve.finish().expect(0, "saved the faults").read("serve-plan.json");
    assert!(plan.contains(r#""crash": "n1""#) && plan.contains(r#""isolate": "n2""#), "{plan}");
    start(&plan, &["run", "--plan=plan.json"]).finish().expect(0, "passed");
}

#[test]
fn latency_delays_the_responses_of_one_agent_until_it_is_healed() {
    let mut serve = start("", &["serve", "--port=0", "--agents=0"]);
    let mut lines = BufReader::new(serve.child().stdout.as_mut().unwrap()).lines().map(Result::unwrap);
    let agents: Vec<SocketAddr> =
        lines.by_ref().take(3).map(|line| line.split_whitespace().nth(1).unwrap().parse().unwrap()).collect();
    let control =
        lines.find_map(|line| line.strip_prefix("Control page: http://")?.trim_end_matches('/').parse().ok()).unwrap();
    let post = |path: &str| ask(control, &format!("POST {path}"), "").unwrap().status;
    let time_at = |host: usize| {
        let begin = Instant::now();
        assert_eq!(ask(agents[host], "GET /v1/status/leader", "").unwrap().status, 200);
        begin.elapsed()
    };

    assert_eq!(["/latency/n1/300", "/latency/n1/2m", "/latency/n9/1s"].map(post), [400, 400, 404]);
    assert_eq!(["/latency/n1/300ms", "/latency/n2/1m"].map(post), [200; 2]);
    assert!(time_at(0) >= Duration::from_millis(290));
    assert!(time_at(2) < Duration::from_secs(50));
    assert_eq!(post("/heal/n2"), 200);
    assert!(time_at(1) < Duration::from_secs(50));

    serve.signal(Signal::INT);
    let plan = serve.finish().expect(0, "saved the faults").read("serve-plan.json");
    assert!(plan.contains(r#""latency": "n1", "by": "300ms""#), "{plan}");
}
