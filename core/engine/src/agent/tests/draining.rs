//! Tests of an agent that is about to restart.

use super::{Lone, get, value};
use crate::api::{Consistency, Response};
use crate::id::Index;
use crate::io::{Incoming, Input};

fn drain(lone: &mut Lone) {
    lone.agent.handle(lone.now, Incoming::Drain);
    lone.input(Input::Timeout);
}

/// Writes the key `a`, and returns its index.
fn write(lone: &mut Lone) -> Index {
    assert_eq!(lone.put("a", "1"), Some(Ok(Response::Done(true))));
    let id = lone.call(get("a", Index(0), Consistency::Default));
    value(lone.reply(id)).1
}

#[test]
fn open_and_later_blocking_queries_return_the_current_result() {
    for consistency in [Consistency::Default, Consistency::Consistent, Consistency::Stale] {
        let mut lone = Lone::new();
        let index = write(&mut lone);
        let open = lone.call(get("a", index, consistency));
        assert_eq!(lone.reply(open), None);

        drain(&mut lone);
        let later = lone.call(get("a", index, consistency));
        for id in [open, later] {
            assert_eq!(value(lone.reply(id)), (Some("1".into()), index));
        }
        assert_eq!(lone.put("a", "2"), Some(Ok(Response::Done(true))));
    }
}

#[test]
fn queries_of_other_agents_keep_blocking() {
    let mut lone = Lone::new();
    let index = write(&mut lone);
    lone.hear_call(2, get("a", index, Consistency::Default));
    drain(&mut lone);
    lone.hear_call(3, get("a", index, Consistency::Default));
    assert_eq!(lone.agent.open_calls().0, 2);
}
