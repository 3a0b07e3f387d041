//! Tests that a step of the wall clock neither shortens nor extends the TTL of a check.

use super::driver::{Driver, config};
use crate::api::agent::{CheckDefinition, Request};
use crate::disk::state_file::FOLDER;
use crate::io::Input;
use crate::recovery::Recovered;
use crate::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const EPOCH: Duration = Duration::from_secs(1_000_000);

/// Steps in seconds, both shorter and longer than the TTL.
const STEPS: [i64; 4] = [-300, -20, 20, 300];

fn start(time_of_day: Duration, recovered: Recovered) -> Driver {
    let mut config = config(0);
    config.server = false;
    config.local.time_of_day = Some(time_of_day);
    let mut driver = Driver::start(config, recovered);
    driver.input(Input::Timeout);
    driver
}

/// Returns an agent with a passing check whose TTL is 120 seconds.
fn with_check() -> Driver {
    let mut driver = start(EPOCH, Recovered::default());
    let check = CheckDefinition { name: "a".to_owned(), ttl: SECOND * 120, ..CheckDefinition::default() };
    driver.call(Request::RegisterCheck(Box::new(check)));
    pass(&mut driver);
    driver
}

fn pass(driver: &mut Driver) {
    driver.call(Request::UpdateCheck { id: "a".to_owned(), status: "passing".to_owned(), output: String::new() });
}

fn step(driver: &mut Driver, seconds: i64) {
    let before = driver.agent.time_of_day(driver.now).unwrap().as_secs();
    driver.input(Input::TimeOfDay(Duration::from_secs(before.saturating_add_signed(seconds))));
}

fn restart(old: Driver, downtime: Duration) -> Driver {
    let states = old.files.iter().filter(|(name, _)| name.starts_with(FOLDER));
    let files = states.map(|(name, bytes)| (name.clone(), bytes.clone().into())).collect();
    let time_of_day = old.agent.time_of_day(old.now).unwrap() + downtime;
    let mut new = start(time_of_day, Recovered { files, ..Recovered::default() });
    new.files = old.files.into_iter().chain(std::mem::take(&mut new.files)).collect();
    new
}

/// Waits until the check is critical, and returns the number of seconds that this takes.
fn seconds_left(mut driver: Driver) -> u32 {
    let mut seconds = 0;
    while seconds < 1_000 && driver.agent.local().check("a").unwrap().status == "passing" {
        driver.wait_until(driver.now + SECOND);
        seconds += 1;
    }
    seconds
}

#[test]
fn running_ttl_ignores_a_step() {
    for seconds in STEPS {
        let mut driver = with_check();
        step(&mut driver, seconds);
        assert_eq!(seconds_left(driver), 120, "a step of {seconds} s");
    }
}

#[test]
fn update_after_a_step_keeps_its_deadline_across_a_restart() {
    for seconds in STEPS {
        let mut driver = with_check();
        step(&mut driver, seconds);
        driver.wait_until(driver.now + SECOND * 40);
        pass(&mut driver);
        assert_eq!(seconds_left(restart(driver, SECOND * 10)), 110, "a step of {seconds} s");
    }
}

#[test]
fn update_before_a_step_keeps_its_deadline_across_restarts() {
    for seconds in STEPS {
        let mut driver = with_check();
        // The second step moves a deadline that the agent has only read from its disk.
        for _ in 0..2 {
            driver.wait_until(driver.now + SECOND * 30);
            step(&mut driver, seconds);
            driver = restart(driver, SECOND * 10);
        }
        assert_eq!(seconds_left(driver), 40, "steps of {seconds} s");
    }
}

#[test]
fn step_back_does_not_revive_a_check_that_expired_during_a_downtime() {
    let mut driver = restart(with_check(), SECOND * 130);
    step(&mut driver, -300);
    assert_eq!(seconds_left(restart(driver, SECOND)), 0);
}
