//! Tests in virtual time which requests a fault reaches.

use std::time::Duration;

use http::Method;

use super::{ClusterState, Injector, Plan, Size, Treatment};
use crate::programs::exchange::Request;
use crate::programs::judge::{Judge, Settings};

fn read() -> Request {
    Request { is_local: false, ..Request::new(0, &Method::GET, &"/".parse().unwrap(), None) }
}

/// Injects a fault while a copy repeats a request. Returns the seconds at which the request was disturbed, and whether the
/// fault counted.
fn poll(fault: &str, request: &Request, interval: u64) -> (Vec<u64>, bool) {
    let plan = Plan::parse(&format!(r#"{{ "faults": [{fault}] }}"#), Size { servers: None, copies: Some(1) }).unwrap();
    let settings = Settings { patience: Duration::from_secs(30), ..Settings::default() };
    let (mut judge, mut injector) = (Judge::new(1, &settings), Injector::new(&plan, settings.patience));
    let (cluster, mut disturbed) = (ClusterState { servers: 3, leader: Some(1), is_healthy: true }, Vec::new());
    judge.handle_start(0);
    for second in 0..200 {
        judge.advance(Duration::from_secs(second), injector.has_active_faults());
        if second % interval == 0 {
            judge.handle_request(request);
            injector.handle_request(&judge.facts, cluster, request);
            let treatment = injector.treat(&judge.facts, request, Duration::ZERO, false);
            disturbed.extend((treatment != Treatment::Proceed).then_some(second));
        }
        let is_settled = judge.is_settled();
        injector.advance(&judge.facts, cluster, is_settled);
    }
    assert!(injector.is_done());
    (disturbed, injector.effective().count() == 1)
}

#[test]
fn faults_wait_for_a_slow_poller() {
    for fault in ["election-errors", "single-errors", "rate-limit", "reset", "stall", "hang", "outage"] {
        assert_eq!(poll(&format!(r#"{{ "{fault}": "all" }}"#), &read(), 60), (vec![60], true), "{fault}");
    }
    assert!(poll(r#"{ "crash": "leader" }"#, &read(), 60).1);
}

#[test]
fn planned_duration_is_kept() {
    assert_eq!(poll(r#"{ "reset": "all", "for": "30s" }"#, &read(), 20).0, [20, 40]);
    assert_eq!(poll(r#"{ "reset": "all", "for": "100s" }"#, &read(), 90).0, [90, 180]);
}

#[test]
fn fault_spares_other_routes_and_then_does_not_count() {
    let (local, stale) = (Request { is_local: true, ..read() }, Request { allows_stale: true, ..read() });
    for (fault, request) in
        [("rate-limit", &local), ("outage", &local), ("single-errors", &local), ("election-errors", &stale)]
    {
        assert_eq!(poll(&format!(r#"{{ "{fault}": "all" }}"#), request, 1), (vec![], false), "{fault}");
    }
}
