//! Tests of an agent that is about to restart.

use super::{Driver, get, value};
use crate::api::agent::{CheckDefinition, Request};
use crate::api::{Consistency, Response};
use crate::id::Index;
use crate::io::Input;
use crate::time::Duration;

/// Writes the key `a`, and returns its index.
fn write(lone: &mut Driver) -> Index {
    assert_eq!(lone.put("a", "1"), Some(Ok(Response::Done(true))));
    let id = lone.call(get("a", Index(0), Consistency::Default));
    value(lone.reply(id)).1
}

#[test]
fn open_and_later_blocking_queries_return_the_current_result() {
    for consistency in [Consistency::Default, Consistency::Consistent, Consistency::Stale] {
        let mut lone = Driver::lone();
        let index = write(&mut lone);
        let open = lone.call(get("a", index, consistency));
        assert_eq!(lone.reply(open), None);

        lone.input(Input::Drain);
        let later = lone.call(get("a", index, consistency));
        for id in [open, later] {
            assert_eq!(value(lone.reply(id)), (Some("1".into()), index));
        }
        assert_eq!(lone.put("a", "2"), Some(Ok(Response::Done(true))));
    }
}

#[test]
fn queries_of_other_agents_keep_blocking() {
    let mut lone = Driver::lone();
    let index = write(&mut lone);
    lone.hear_call(2, get("a", index, Consistency::Default));
    lone.input(Input::Drain);
    lone.hear_call(3, get("a", index, Consistency::Default));
    assert_eq!(lone.agent.open_calls().0, 2);
}

#[test]
fn missing_result_fails_a_check_unless_the_agent_is_stopping() {
    for (is_stopping, expected) in [(false, "critical"), (true, "passing")] {
        let mut lone = Driver::lone();
        let check = CheckDefinition {
            name: "c".into(),
            tcp: "127.0.0.1:80".into(),
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            status: "passing".into(),
            ..Default::default()
        };
        lone.call(Request::RegisterCheck(Box::new(check)));
        if is_stopping {
            lone.call(Request::StepDown);
        }

        for _ in 0..10 {
            lone.wait_until(lone.now + Duration::from_secs(1));
        }
        assert_eq!(lone.agent.local().check("c").unwrap().status, expected);
    }
}
