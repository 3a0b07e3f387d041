//! Tests how each fault appears to a guest.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lictor_client::Client;
use lictor_sim::guest::{Action, Guest, GuestFault, Target};
use lictor_sim::{Sim, Test};

use crate::{on_each_runtime, plan_with};

/// The events that a guest has observed, each with its time in whole seconds.
#[derive(Clone, Default)]
struct Diary(Arc<Mutex<Vec<(u64, &'static str)>>>);

impl Diary {
    fn note(&self, client: &Client, what: &'static str) {
        self.0.lock().unwrap().push((client.now().as_secs(), what));
    }
}

/// A guard that writes a key when it is dropped. A killed guest must not be able to make that write.
struct WriteOnDrop(Client);

impl Drop for WriteOnDrop {
    fn drop(&mut self) {
        let client = self.0.clone();
        self.0.spawn(async move { drop(client.kv().put("dropped", "1").await) });
    }
}

/// Runs a guest that starts at 0 s, wakes at 10 s, writes once, and reads the value back.
async fn program(guest: Guest, diary: Diary) {
    let client = guest.client();
    let _guard = WriteOnDrop(client.clone());
    diary.note(&client, "started");
    client.sleep(Duration::from_secs(10)).await;
    diary.note(&client, "woke");
    match client.kv().put("key", "1").await {
        Ok(_) => diary.note(&client, "wrote"),
        Err(error) if error.may_have_been_applied() => diary.note(&client, "unknown"),
        Err(error) => panic!("{error}"),
    }
    assert!(client.kv().get("key").await.unwrap().is_some());
    std::future::pending::<()>().await;
}

/// Runs `program` and injects one fault after 8 s. Asserts that the program recorded exactly the `expected` events.
#[track_caller]
fn assert_diary(action: Action, ms: u64, expected: &[(u64, &str)]) {
    let fault = GuestFault::new(8_000, Target::Guest("app-1".to_owned()), action, ms);
    for test in on_each_runtime(Test::servers(1).replay(plan_with(25, &[fault]))) {
        let diary = Diary::default();
        let setup = |sim: &mut Sim| {
            let diary = diary.clone();
            sim.guests_with("app", 1, move |guest| program(guest, diary.clone()));
            sim.check_history("dropped", |_| Err("a killed guest wrote".to_owned()));
        };
        test.try_run(setup).unwrap();
        assert_eq!(*diary.0.lock().unwrap(), expected, "{test:?}");
    }
}

#[test]
fn paused_guest_runs_no_task() {
    assert_diary(Action::Pause, 7_000, &[(0, "started"), (15, "woke"), (15, "wrote")]);
}

#[test]
fn pause_ends_with_the_fault_phase() {
    assert_diary(Action::Pause, 700_000, &[(0, "started"), (25, "woke"), (25, "wrote")]);
}

#[test]
fn paused_reader_acts_on_the_old_response() {
    // The pause is longer than the request timeout, and the guest does not wait between the read and the write.
    let fault = GuestFault::new(0, Target::Reader, Action::Pause, 40_000);
    for test in on_each_runtime(Test::servers(1).replay(plan_with(50, &[fault]))) {
        let setup = |sim: &mut Sim| {
            sim.guests("app", 1, |client: Client| async move {
                client.sleep(Duration::from_secs(5)).await;
                client.kv().get("key").await.unwrap();
                let _ = client.kv().put("key", "1").await;
            });
            sim.check_at_end("key", |changes| match changes {
                [only] if only.at.as_secs() == 45 => Ok(()),
                other => Err(format!("{other:?}")),
            });
        };
        test.try_run(setup).unwrap();
    }
}

#[test]
fn killed_guest_starts_from_the_beginning() {
    assert_diary(Action::Kill, 4_000, &[(0, "started"), (12, "started"), (22, "woke"), (22, "wrote")]);
    assert_diary(Action::Restart, 0, &[(0, "started"), (8, "started"), (18, "woke"), (18, "wrote")]);
}

#[test]
fn write_is_applied_although_its_reply_is_dropped() {
    assert_diary(Action::DropReply, 0, &[(0, "started"), (10, "woke"), (10, "unknown")]);
}

#[test]
fn cut_off_guest_runs_but_reaches_no_agent() {
    let fault = GuestFault::new(8_000, Target::Guest("app-1".to_owned()), Action::CutOff, 6_500);
    for test in on_each_runtime(Test::servers(1).replay(plan_with(20, &[fault]))) {
        let setup = |sim: &mut Sim| {
            sim.guests("app", 1, |client: Client| async move {
                let client = client.with_timeout(Some(Duration::from_secs(1)));
                loop {
                    let _ = client.kv().put("key", client.now().as_secs().to_string()).await;
                    client.sleep(Duration::from_millis(300)).await;
                }
            });
            sim.check_at_end("key", |changes| {
                let sent_at = |second| changes.iter().any(|change| change.number() == Some(second));
                let seconds: Vec<i128> = [7, 9, 10, 11, 12, 15].into_iter().filter(|second| sent_at(*second)).collect();
                if seconds == [7, 15] { Ok(()) } else { Err(format!("the writes of {seconds:?} arrived")) }
            });
        };
        test.try_run(setup).unwrap();
    }
}

#[test]
fn guest_that_never_yields_is_reported() {
    let setup = |sim: &mut Sim| {
        sim.guests("app", 1, |_| {
            std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                std::task::Poll::<()>::Pending
            })
        });
    };
    let failure = Test::servers(1).without_madsim().replay(plan_with(5, &[])).try_run(setup).unwrap_err();
    assert_eq!(failure.violation.rule, "guest/spins");
}
