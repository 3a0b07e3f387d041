//! Tests the reports for a failure: the story (a text summary), the picture and the HTML page. The page is opened in a
//! browser without network access.

use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::{Request, Response, session};
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};
use lictor_sim::event_log::{Event, Kind};
use lictor_sim::explain::Explanation;
use lictor_sim::{Answer, Ask, CheckOutcome, Checker, OpenCall, Simulation, Workload, World};
use lictor_tests::browser::{Browser, Tab};
use serde_json::{Value, json};

use crate::plans::{explain, sized_locks};
use crate::{sized, sized_slow_clock, slow_clock, slow_writers};

/// An HTML injection payload. Without escaping, this text would end the page's data block and run a script.
const MARKUP: &str = "</script><!-- <img src=x onerror=\"document.title='broken'\"> & /*data*/ \u{1}";

/// A checker that deliberately fails at the second successful put. Just before failing, it floods the event log with as
/// many lines as `lines` specifies, and cites the first put as evidence.
#[derive(Debug)]
struct NoisyChecker {
    lines: usize,
    first: Option<CallId>,
}

impl Checker for NoisyChecker {
    fn handle_answer(&mut self, world: &mut World, id: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        if !matches!(
            (&call.call.request, answer),
            (Request::Kv(Kv::Put { .. }), Answer::Reply(Ok(Response::Done(true))))
        ) {
            return Ok(());
        }
        let Some(first) = self.first.replace(id) else { return Ok(()) };
        (0..self.lines).for_each(|_| world.log_line(MARKUP));
        world.cite(first);
        Err(MARKUP.to_owned())
    }
}

fn explain_with_log_lines(lines: usize) -> Explanation {
    Explanation::of(Simulation::new(slow_clock()).checker(NoisyChecker { lines, first: None }))
}

fn open<'a>(browser: &'a Browser, explanation: &Explanation) -> Tab<'a> {
    let file = tempfile::Builder::new().suffix(".html").tempfile().expect("there is room");
    std::fs::write(&file, explanation.page("lictor-sim run")).expect("there is room");
    browser.open(&format!("file://{}", file.path().display()))
}

#[track_caller]
fn wait_until(tab: &Tab<'_>, condition: &str) {
    tab.call("waitForSelector", &json!([condition, { "state": "attached" }]));
}

#[test]
fn story_contains_the_failing_call_and_the_cited_call() {
    let story = explain_with_log_lines(0).story();
    let puts: Vec<&str> = story.lines().filter(|line| line.contains(": PUT /v1/kv/")).collect();
    assert!(puts.len() == 2 && !puts[0].ends_with("<- violation") && puts[1].ends_with("<- violation"), "{story}");
}

#[test]
#[ignore = "slow"]
fn page_of_a_long_run_is_small_and_says_what_it_omits() {
    let explanation = explain_with_log_lines(30_000);
    let page = explanation.page("lictor-sim run");
    assert!(page.len() < 3_000_000 && page.contains("Calls are included from"), "{} bytes", page.len());
    assert!(!page.contains("<img") && !explanation.picture().contains("<img"));
}

#[test]
fn summary_says_how_long_clients_waited() {
    let stats = Simulation::new(sized_slow_clock()).run().stats;
    // The first election takes one or two election timeouts, and the first write waits for it.
    for waited in [stats.longest_without_leader, stats.longest_write] {
        assert!((Duration::from_millis(100)..Duration::from_secs(2)).contains(&waited), "{stats}");
    }
}

#[test]
fn page_opens_at_the_failure_and_can_be_zoomed_and_filtered() {
    let Some(browser) = Browser::start() else { return };
    let tab = open(&browser, &Explanation::of(Simulation::new(slow_clock())));
    tab.wait_for_text("h1", "found by Leases");
    tab.wait_for_text("#picture .label", "is isolated from all others");
    tab.wait_for_text("#cause", "beyond the 5 % drift that leases tolerate");
    tab.wait_for_text("#picture .on-lease", "lease until");
    tab.wait_for_text("#story .violation", "becomes leader in term");
    wait_until(&tab, "#picture circle.violation");
    tab.assert_sound();

    tab.click("#whole");
    tab.wait_for_text("#picture .label", "down");
    tab.wait_for_text("#notes", "messages are not drawn");
    tab.fill("#search", "PreVoteReply");
    wait_until(&tab, "#picture path.message");
    tab.click("input[name='roles and faults']");
    wait_until(&tab, "#picture:not(:has(rect.down))");
    tab.click("input[name=n1]");
    wait_until(&tab, "#picture:not(:has(.name:text-is('n1')))");
    tab.click("input[name=n1]");

    tab.click("#first");
    wait_until(&tab, "#picture circle.violation");
    tab.press("#picture", "+");
    // The place of the violation depends on the run, so move by the whole width, at 100 pixels per key press.
    let width = tab.evaluate("window.innerWidth").as_u64().expect("a number of pixels");
    (0..width.div_ceil(100)).for_each(|_| tab.press("#picture", "ArrowLeft"));
    wait_until(&tab, "#picture:not(:has(circle.violation))");
    tab.click("#story .violation");
    wait_until(&tab, "#picture circle.violation");
    tab.assert_sound();
}

#[test]
#[ignore = "slow"]
fn page_of_a_passing_run_opens_on_the_faults() {
    let plan = r#"{ "raft_multiplier": 1, "faults": [{ "at": "6s", "crash": "leader", "for": "2s" }] }"#;
    let explanation = explain(&sized(plan, json!({ "clients": slow_writers(1), "recovery": "1s" })));
    assert!(explanation.page("").contains(r#""view":[5500000,10000000]"#));
    let without_faults = sized(r#"{ "clients": 0 }"#, json!({ "servers": 1 }));
    assert!(explain(&without_faults).page("").contains(r#""view":[0,"#));

    let Some(browser) = Browser::start() else { return };
    let tab = open(&browser, &explanation);
    tab.wait_for_text("#story-title", "Faults and elections");
    tab.wait_for_text("#story", "becomes leader in term");
    tab.wait_for_text("#events tr:first-child", "(the leader) crashes");
    tab.assert_sound();
}

/// Returns the scene that the page of a plan draws.
fn scene_of(plan: &str) -> Value {
    let page = explain(plan).page("");
    let (_, rest) = page.split_once(r#"type="application/json">"#).expect("the page has data");
    let mut data: Value = serde_json::from_str(rest.split("</script>").next().unwrap_or_default()).expect("it is JSON");
    data["scene"].take()
}

/// Returns the lane of each shape of a class, with the milliseconds that the shape covers.
fn shapes(scene: &Value, class: &str) -> Vec<(u64, std::ops::RangeInclusive<u64>)> {
    let items = scene["items"].as_array().into_iter().flatten();
    let all = items.flat_map(|item| item["shapes"].as_array()).flatten();
    let number = |shape: &Value, key: &str| shape[key].as_u64().expect("a number");
    let chosen = all.filter(|shape| shape["class"] == class);
    chosen.map(|shape| (number(shape, "lane"), number(shape, "from") / 1_000..=number(shape, "to") / 1_000)).collect()
}

#[test]
#[ignore = "slow"]
fn timeline_tells_an_outage_from_a_healthy_period() {
    let scene = scene_of(
        r#"{ "raft_multiplier": 1, "scenario": "locks", "duration": "6s", "recovery": "0s",
          "faults": [{ "at": "2s", "crash": "n1", "for": "2s" }, { "at": "2s", "crash": "n2", "for": "2s" }] }"#,
    );
    let covers = |class: &str, millis: u64| shapes(&scene, class).iter().any(|(_, span)| span.contains(&millis));
    for (millis, is_outage) in [(1_800, false), (3_000, true), (5_800, false)] {
        assert_eq!([covers("outage", millis), covers("quorum", millis)], [is_outage, !is_outage], "{millis} ms");
    }
    for class in ["done", "unknown"] {
        assert!(shapes(&scene, class).iter().all(|(_, span)| span.end() - span.start() <= 50), "{class}");
    }
    assert!(covers("waiting", 3_000));

    let view_end = scene["view"][1].as_u64().unwrap() / 1_000;
    let holds = shapes(&scene, "lock");
    for (number, lane) in (0..).zip(scene["lanes"].as_array().unwrap()) {
        let is_used =
            holds.iter().any(|(other, span)| *other == number && *span.start() <= view_end && *span.end() >= 1_500);
        assert_eq!(lane["is_lock"], is_used, "{lane}");
    }
}

#[test]
fn sole_server_has_an_outage_only_while_it_is_down() {
    let scene = scene_of(r#"{ "servers": 1, "duration": "4s", "recovery": "0s", "faults": [{ "crash": "n1" }] }"#);
    let outages = shapes(&scene, "outage");
    assert!(matches!(&outages[..], [(_, span)] if *span.start() == 2_000 && *span.end() < 3_500), "{outages:?}");
}

#[test]
fn markup_is_escaped_in_the_page_and_the_picture() {
    let Some(browser) = Browser::start() else { return };
    let explanation = explain_with_log_lines(1);
    let tab = open(&browser, &explanation);
    tab.wait_for_text("h1", "</script><!-- <img src=x");
    tab.wait_for_text("#events", "& /*data*/");
    assert_eq!(tab.evaluate("document.images.length"), 0);
    let parsed = format!("new DOMParser().parseFromString({}, 'image/svg+xml')", json!(explanation.picture()));
    assert_eq!(tab.evaluate(&format!("{parsed}.querySelectorAll('parsererror, img, script').length")), 0);
    tab.assert_sound();
}

#[test]
#[ignore = "slow"]
fn lease_outlasts_a_partition_briefly_and_ends_with_a_crash() {
    let plan = r#"{ "raft_multiplier": 1, "clients": 0,
          "faults": [{ "at": "2s", "isolate": "leader" }, { "at": "5s", "crash": "leader" }] }"#;
    let explanation = explain(&sized(plan, json!({ "duration": "7s", "recovery": "0s" })));
    let end = |event: &Event| if let Kind::Lease { until } = event.kind { Some(until) } else { None };
    let ends: Vec<Instant> = explanation.report().recording.events.iter().filter_map(end).collect();
    assert!((Instant::from_millis(2_150)..=Instant::from_millis(2_180)).contains(&ends[0]), "{ends:?}");
    assert_eq!((ends[1], ends.len()), (Instant::from_millis(5_000), 3));
}

#[test]
#[ignore = "slow"]
fn page_shows_who_holds_each_lock() {
    let explanation = explain(&sized_locks());
    let events = &explanation.report().recording.events;
    let holds = events.iter().filter(|event| event.text.starts_with("\"lock/a\" is held by lock client"));
    let holds: Vec<_> = holds.map(|event| (event.at, event.kind)).collect();
    assert!(holds.len() > 1);
    assert!(holds.windows(2).all(|two| matches!(two[0].1, Kind::Lock { until } if until <= two[1].0)), "{holds:?}");

    let Some(browser) = Browser::start() else { return };
    let tab = open(&browser, &explanation);
    tab.wait_for_text("#picture .state", "\"lock/a\"");
    wait_until(&tab, "#picture rect.lock");
    assert_eq!(tab.evaluate("document.getElementById('cause').hidden"), true);
    tab.click("input[name=locks]");
    wait_until(&tab, "#picture:not(:has(rect.lock))");
    tab.assert_sound();
}

/// A workload that acquires a lock. The client's name, the key and the value all contain HTML markup.
#[derive(Debug)]
struct MarkupLocker;

impl Workload for MarkupLocker {
    fn name(&self) -> &'static str {
        "markup"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.name_client(0, "<img src=x>");
        world.set_timer(Duration::from_secs(1), 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        let new = session::NewSession { checks: Some(Vec::new()), ..Default::default() };
        world.ask(0, Ask::new(session::Request::Create(new)));
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, _: OpenCall, answer: Answer) -> CheckOutcome {
        match answer {
            Answer::Reply(Ok(Response::SessionCreated(id))) => {
                let mode = PutMode::Acquire(id.to_string());
                world.ask(0, Ask::new(Kv::Put { key: MARKUP.into(), value: MARKUP.into(), flags: 0, mode }));
                Ok(())
            }
            other => Err(format!("the test ends with {other:?}")),
        }
    }
}

#[test]
fn markup_in_keys_and_lock_holders_is_escaped() {
    let plan = r#"{ "clients": 0 }"#.parse().unwrap();
    let explanation = Explanation::of(Simulation::new(plan).workload(MarkupLocker));
    let picture = explanation.picture();
    assert!(picture.contains("held by &lt;img src=x&gt;") && !picture.contains("<img"), "{}", explanation.story());

    let Some(browser) = Browser::start() else { return };
    let tab = open(&browser, &explanation);
    tab.wait_for_text("#picture .state", "</script>");
    assert_eq!(tab.evaluate("document.images.length"), 0);
    tab.assert_sound();
}
