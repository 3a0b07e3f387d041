//! Tests finding, shrinking, explaining and replaying failures of guest programs.

use std::time::Duration;

use lictor_client::endpoints::agent::NewService;
use lictor_client::{Client, LockError};
use lictor_sim::guest::{Action, Guest, GuestFault, Target};
use lictor_sim::{Sim, Test};
use lictor_tests::sweep;

use crate::outside_worker::{fenced_worker, worker};
use crate::{on_each_runtime, plan_with};

fn unfenced(sim: &mut Sim) {
    sim.guests("worker", 2, worker);
    sim.never_decreases("counter");
}

fn fenced(sim: &mut Sim) {
    sim.guests("worker", 2, fenced_worker);
    sim.always_increases("counter");
    sim.written_under_lock("counter", "jobs/leader");
}

#[test]
#[ignore = "slow"]
fn seeds_find_the_write_after_a_lost_lock() {
    let search = Test::servers(1).seeds(0..200).shrink_time(Duration::from_secs(sweep(0, 1)));
    // Without madsim, an earlier seed fails.
    for test in sweep(vec![search.clone().without_madsim().jobs(1)], on_each_runtime(search)) {
        let failure = test.try_run(unfenced).unwrap_err();
        println!("{failure}");
        assert_eq!(failure.violation.rule, "guest/never-decreases/counter");
        let plan = serde_json::from_str(&failure.plan_json()).unwrap();
        assert_eq!(test.replay(plan).try_run(unfenced).unwrap_err().story, failure.story);
    }
}

#[test]
fn shrunk_plan_has_one_pause_and_the_story_has_the_real_values() {
    let pause = GuestFault::new(sweep(1_000, 9_000), Target::Reader, Action::Pause, 65_000);
    let noise = GuestFault::new(sweep(200, 2_000), Target::Holder, Action::Pause, 200);
    for test in sweep(vec![Test::servers(1)], on_each_runtime(Test::servers(1))) {
        let options = lictor_sim::shrink::Options { jobs: sweep(1, 2), time_limit: None };
        let plan = plan_with(sweep(67, 80), &[noise.clone(), pause.clone()]);
        let shrunk = lictor_sim::shrink::shrink(&plan, options, |plan| test.simulation(plan, unfenced), |_, _| {});
        let plan = shrunk.expect("the plan fails").plan;
        let actions: Vec<Action> = GuestFault::of(&plan).unwrap().iter().map(|fault| fault.action).collect();
        assert_eq!(actions, [Action::Pause]);

        let failure = test.replay(plan).try_run(unfenced).unwrap_err();
        let words: Vec<&str> = failure.violation.text.split(' ').collect();
        let [name, "wrote", new, "over", old, ..] = words[..] else { panic!("{failure}") };
        let mut rest = failure.story.as_str();
        for line in [
            format!("{name} acquires the lock \"jobs/leader\""),
            format!("{name} is paused"),
            format!("{name} loses the lock \"jobs/leader\""),
            "acquires the lock \"jobs/leader\"".to_owned(),
            format!("writes \"counter\" = \"{old}\""),
            format!("{name} writes \"counter\" = \"{new}\""),
        ] {
            rest = rest.split_once(&line).unwrap_or_else(|| panic!("`{line}` is missing or misplaced:\n{failure}")).1;
        }
    }
}

#[test]
#[ignore = "slow"]
fn fenced_worker_passes_and_is_deterministic() {
    let test = Test::servers(sweep(1, 3)).seeds(0..sweep(1, 2)).fault_phase(Duration::from_secs(60));
    for test in on_each_runtime(test.check_determinism()) {
        test.try_run(fenced).unwrap();
    }
}

#[test]
fn guests_are_part_of_the_trace() {
    for test in on_each_runtime(Test::servers(1)) {
        let trace = |setup: fn(&mut Sim)| test.simulation(plan_with(5, &[]), setup).run().trace;
        assert_eq!(trace(fenced), trace(fenced));
        assert_ne!(trace(fenced), trace(unfenced));
    }
}

#[test]
#[ignore = "slow"]
fn guests_use_client_agents_and_access_control() {
    let test = Test::servers(1).client_agents(1).access_control().fault_phase(Duration::from_secs(10)).seeds(0..1);
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |client: Client| async move {
            client.agent().register_service(&NewService::new("web", 80)).await?;
            let mut instances = client.catalog().service("web").watch();
            while instances.next().await?.value.is_empty() {}
            let denied = client.clone().with_token("unknown").kv().put("found", "0").await.unwrap_err();
            if denied.status().is_none_or(|status| status != 403) {
                return Err(denied);
            }
            client.kv().put("found", "1").await.map(drop)
        });
        sim.never_decreases("found");
    };
    test.try_run(setup).unwrap();
}

#[test]
fn custom_checks_see_every_change() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |client: Client| async move {
            // A guest may write the same binary value twice, even though the value looks like those of the simulator's
            // built-in clients.
            client.kv().put("key", 7_u64.to_le_bytes()).await?;
            client.kv().put("key", 7_u64.to_le_bytes()).await?;
            client.kv().delete_tree("k").await
        });
        sim.check_history("key", |changes| match changes {
            [_, _, last] if last.value.is_none() => Err(format!("deleted by {:?}", last.writer)),
            _ => Ok(()),
        });
    };
    let failure = Test::servers(1).replay(plan_with(5, &[])).try_run(setup).unwrap_err();
    assert_eq!(failure.violation.text, "deleted by Some(\"app-1\")");
}

#[test]
fn guest_that_stops_working_fails_the_progress_check() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |client: Client| async move { client.kv().put("key", "1").await });
        sim.keeps_changing("key");
    };
    let failure = Test::servers(1).replay(plan_with(10, &[])).try_run(setup).unwrap_err();
    assert_eq!(failure.violation.rule, "guest/keeps-changing/key");
}

#[test]
fn misspelt_key_and_unknown_guest_are_reported() {
    let setup = |sim: &mut Sim| {
        sim.guests("worker", 1, fenced_worker);
        sim.never_decreases("cuonter");
    };
    let test = Test::servers(1).fault_phase(Duration::from_secs(2)).seeds(0..1);
    assert!(test.try_run(setup).unwrap_err().violation.text.contains("no run wrote \"cuonter\""));
    let plan = plan_with(5, &[GuestFault::new(0, Target::Guest("worker-2".to_owned()), Action::Restart, 0)]);
    assert!(test.replay(plan).try_run(setup).unwrap_err().violation.text.contains("names the guest `worker-2`"));
}

#[test]
fn panic_of_a_guest_fails_the_run() {
    for test in on_each_runtime(Test::servers(1).replay(plan_with(5, &[]))) {
        let setup = |sim: &mut Sim| {
            sim.guests("app", 1, |client: Client| async move {
                client.sleep(Duration::from_secs(1)).await;
                assert!(client.now().is_zero(), "time has passed");
            });
        };
        let text = test.try_run(setup).unwrap_err().violation.text;
        assert!(text.contains("time has passed") && text.contains("reports.rs"), "{text}");
    }
}

#[test]
fn report_of_a_panic_has_the_name_and_the_log_of_the_guest() {
    for test in on_each_runtime(Test::servers(1).replay(plan_with(5, &[]))) {
        let setup = |sim: &mut Sim| {
            sim.guests_with("app", 2, |guest: Guest| async move {
                guest.log("about to panic");
                assert_eq!(guest.copy(), 0);
            });
        };
        let failure = test.try_run(setup).unwrap_err();
        assert!(failure.violation.text.starts_with("app-2 panicked at"), "{failure}");
        assert!(failure.story.contains("app-2 logs: about to panic"), "{failure}");
        assert!(!failure.story.contains("app-1 logs"), "{failure}");
    }
}

#[test]
fn report_of_an_unwritten_key_has_the_last_errors() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |_: Client| async { Err::<(), _>("bad config") });
        sim.may_keep_failing("app");
        sim.never_decreases("counter");
    };
    let test = Test::servers(1).fault_phase(Duration::from_secs(2)).seeds(0..1);
    let text = test.try_run(setup).unwrap_err().violation.text;
    assert!(text.contains("last error of app-1 (seed 0): bad config"), "{text}");
}

#[test]
fn guest_that_keeps_failing_fails_the_run_unless_it_may() {
    for test in on_each_runtime(Test::servers(1).replay(plan_with(5, &[]))) {
        let run = |exempt: &str| {
            test.try_run(|sim| {
                sim.guests("app", 2, |_: Client| async { Err::<(), _>("bad config") });
                sim.may_keep_failing(exempt);
            })
        };
        let violation = run("app-1").unwrap_err().violation;
        assert_eq!(violation.rule, "guest/keeps-failing");
        assert!(violation.text.starts_with("app-2 ") && violation.text.contains("bad config"), "{violation:?}");
        run("app").unwrap();
    }
}

#[test]
fn guest_whose_request_always_gets_status_500_fails_the_run() {
    let setup =
        |sim: &mut Sim| {
            sim.guests("app", 1, |client: Client| async move {
                client.kv().put("key", "1").acquire("no-such-session").await
            });
        };
    // A server error counts only once the cluster has been calm for a few seconds.
    let test = Test::servers(1).fault_phase(Duration::from_secs(1)).seeds(0..1).shrink_time(Duration::ZERO);
    let failure = test.try_run(setup).unwrap_err();
    assert_eq!(failure.violation.rule, "guest/keeps-failing", "{failure}");
}

#[test]
fn errors_during_the_faults_and_two_afterwards_pass() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |client: Client| async move {
            if client.now() < Duration::from_millis(6_500) { Err("not yet") } else { Ok(()) }
        });
    };
    Test::servers(1).replay(plan_with(5, &[])).try_run(setup).unwrap();
}

#[test]
#[ignore = "slow"]
fn guest_that_only_passes_on_the_errors_of_the_cluster_passes() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 3, |client: Client| async move {
            client.with_timeout(Some(Duration::from_secs(1))).kv().put("key", "1").await?;
            std::future::pending::<lictor_client::Result<()>>().await
        });
    };
    let test = Test::servers(3).client_agents(1).fault_phase(Duration::from_secs(10));
    test.seeds(0..2).try_run(setup).unwrap();
}

#[test]
#[should_panic(expected = "no guest is named `wroker`")]
fn exemption_of_an_unknown_guest_is_refused() {
    let mut sim = Sim::default();
    sim.guests("worker", 1, fenced_worker);
    sim.may_keep_failing("wroker");
}

#[test]
fn semaphore_contender_is_not_called_a_lock_holder() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 2, |client: Client| async move {
            let guard = client.semaphore("jobs/sem", 1).acquire().await?;
            guard.lost().await;
            Ok::<(), LockError>(())
        });
        sim.check_at_end("key", |_| Err("always wrong".to_owned()));
    };
    let story = Test::servers(1).replay(plan_with(5, &[])).try_run(setup).unwrap_err().story;
    assert!(story.contains("contends for the semaphore \"jobs/sem\""), "{story}");
    assert!(!story.contains("the lock \"jobs/sem"), "{story}");
}

#[test]
fn semaphore_without_slots_is_an_error() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |client: Client| async move {
            let semaphore = client.semaphore("z", 0);
            assert!(matches!(semaphore.acquire_within(Duration::from_secs(1)).await, Err(LockError::ZeroLimit)));
        });
    };
    Test::servers(1).replay(plan_with(5, &[])).try_run(setup).unwrap();
}

#[test]
fn state_shared_between_runs_is_reported_as_nondeterminism() {
    static RUNS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |client: Client| async move {
            client.kv().put("key", RUNS.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string()).await
        });
    };
    let test = Test::servers(1).fault_phase(Duration::from_secs(2)).seeds(0..1).check_determinism();
    assert_eq!(test.try_run(setup).unwrap_err().violation.rule, "run/deterministic");
}

#[test]
#[should_panic(expected = "replay the seed:  LICTOR_SEED=4 cargo test")]
fn run_panics_with_the_command_for_a_replay() {
    Test::servers(1).fault_phase(Duration::from_secs(1)).seeds(4..6).run(|sim| {
        sim.check_at_end("key", |_| Err("always wrong".to_owned()));
    });
}
