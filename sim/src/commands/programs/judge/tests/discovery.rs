//! Tests the rules about views, registrations and silent connections.

use super::*;
use crate::programs::exchange::Scope;
use crate::programs::judge::{Content, Health, Item, Sample};

const BOTH: &str = "127.0.0.100 127.0.0.101";

impl Scene {
    /// Starts one copy, which shows two healthy instances.
    fn with_view() -> Self {
        let mut scene = Self::started(1, None, Settings { has_view: true, ..Settings::default() });
        (0..2).for_each(|number| scene.set_health(number, Health::Passing));
        scene.show(BOTH, 5);
        assert!(scene.0.is_settled());
        scene
    }

    fn set_health(&mut self, number: u8, health: Health) {
        let content = Content::Instance(([127, 0, 0, 100 + number], 9000 + u16::from(number)).into(), health);
        self.0.handle_item(number.into(), Item { name: "web".to_owned(), content, index: 10 });
    }

    fn show(&mut self, view: &str, seconds: u64) {
        for _ in 0..seconds {
            self.0.handle_view(0, Sample { text: Ok(view.to_owned()), taken: Some(self.0.facts.now) });
            self.pass(1_000);
        }
    }

    fn send(&mut self, scope: Scope) {
        self.call_for(&Request { scope, ..request(0, Kind::Read) }, Meaning::Data(None), Some(11));
    }
}

#[test]
fn view_has_time_for_a_poll_or_a_backoff_unless_the_copy_has_read_the_change() {
    for (has_read, outage, limit) in [(true, 0, 30), (false, 0, 65), (false, 60, 90)] {
        let mut scene = Scene::with_view();
        scene.set_health(1, Health::Removed);
        scene.0.advance(scene.0.facts.now + Duration::from_secs(outage), true);
        if has_read {
            scene.send(Scope::Service { name: "web".to_owned(), is_healthy_only: true });
        }
        scene.show(BOTH, limit);
        assert_eq!((scene.broken(), scene.0.is_settled()), (None, false));
        scene.show(BOTH, 4);
        assert_eq!(scene.broken(), Some(RuleName::StaleView));
    }
}

#[test]
fn failing_instance_is_stale_only_for_a_program_that_wants_healthy_ones() {
    for (is_healthy_only, view, broken) in
        [(true, BOTH, Some(RuleName::StaleView)), (true, "[9000]", None), (false, BOTH, None)]
    {
        let mut scene = Scene::with_view();
        scene.set_health(1, Health::Failing);
        scene.send(Scope::Service { name: "web".to_owned(), is_healthy_only });
        scene.show(view, 100);
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn one_empty_sample_or_a_restart_does_not_lose_the_view() {
    for (samples, restarts, broken) in [(1, false, None), (3, true, None), (3, false, Some(RuleName::LostView))] {
        let mut scene = Scene::with_view();
        if restarts {
            scene.0.handle_start(0);
            scene.send(Scope::Other);
        }
        scene.show("", samples);
        scene.act(&[], 100);
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn service_must_return_and_pass_unless_the_copy_withdraws_it() {
    let register = Scope::Register { id: "a".to_owned(), name: "api".to_owned(), period: Duration::ZERO };
    for (is_wiped, reaction, is_broken) in [
        (true, Scope::Other, true),
        (true, register.clone(), false),
        (true, Scope::Deregister("a".to_owned()), false),
        (false, Scope::Other, true),
        (false, Scope::Report { check: "service:a".to_owned(), is_critical: true }, false),
    ] {
        let mut scene = Scene::started(1, None, Settings::default());
        scene.send(register.clone());
        scene.0.facts.copies[0].services.insert("api".to_owned(), true);
        scene.pass(1_000);
        match is_wiped {
            true => scene.0.handle_wipe(0),
            false => drop(scene.0.facts.copies[0].services.insert("api".to_owned(), false)),
        }
        scene.act(&[], 60);
        scene.send(reaction);
        scene.act(&[], 10);
        assert_eq!(scene.broken(), is_broken.then_some(RuleName::Unregistered));
    }
}

#[test]
fn silent_watch_must_time_out_after_its_wait() {
    for (is_repeated, broken) in [(true, None), (false, Some(RuleName::GaveUp))] {
        let (mut scene, watch) = (Scene::started(1, None, Settings::default()), request(0, Kind::Watch));
        scene.0.handle_request(&watch);
        scene.0.handle_silence(&watch);
        scene.act(&[], 380);
        if is_repeated {
            scene.0.handle_request(&watch);
        }
        scene.act(&[], 10);
        assert_eq!(scene.broken(), broken);
    }
}

impl Scene {
    fn set_key(&mut self, number: usize, values: [&str; 2], index: u64) {
        let content = Content::Values(values.map(str::to_owned).into());
        self.0.handle_item(number, Item { name: number.to_string(), content, index });
    }
}

#[test]
fn each_key_must_follow_and_must_not_fall_back_during_a_fault() {
    for (before, during, broken) in [
        ("off off", "off off", None),
        ("off on", "off on", Some(RuleName::StaleView)),
        ("off off", "on on", Some(RuleName::LostView)),
    ] {
        let mut scene = Scene::started(1, None, Settings { has_view: true, ..Settings::default() });
        for (index, values) in [(1, ["on", "off"]), (2, ["off", "on"])] {
            (0..2).for_each(|key| scene.set_key(key, values, index));
            scene.show("on on", 3);
        }
        scene.show(before, 70);
        scene.0.handle_view(0, Sample { text: Ok(during.to_owned()), taken: None });
        (0..2).for_each(|_| scene.0.advance(scene.0.facts.now + Duration::from_secs(1), true));
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn view_with_all_values_is_untestable() {
    let mut scene = Scene::started(1, None, Settings { has_view: true, ..Settings::default() });
    scene.set_key(0, ["on", "off"], 1);
    scene.show("on off", 1);
    assert!(matches!(scene.0.verdict, Some(Verdict::Untestable { .. })));
}

#[test]
fn standby_needs_no_view_until_it_leads() {
    let mut scene = Scene::started(2, None, Settings { has_view: true, ..Settings::default() });
    scene.set_key(0, ["on", "off"], 1);
    scene.acquire(0);
    scene.show("on", 100);
    assert_eq!((scene.broken(), scene.0.is_settled()), (None, true));
    scene.take_over();
    scene.show("", 70);
    assert_eq!(scene.broken(), Some(RuleName::StaleView));
}
