//! Reads of many rows run as background tasks, while the agent keeps serving writes.

use std::sync::Arc;

use super::{Driver, put};
use crate::api::changes::{self, Position, Selection};
use crate::api::txn::{KvOp, Verb};
use crate::api::{Consistency, ReadOptions, Reply, Request, Response, kv, txn};
use crate::id::Index;
use crate::io::Input;

const KEYS: usize = 8;

/// Returns an agent with so many keys under `a/` that it offloads reads of that prefix.
fn agent() -> Driver {
    let mut lone = Driver::lone();
    for n in 0..KEYS {
        let key = format!("a/{n}").into();
        lone.call(kv::Request::Put { key, value: "".into(), flags: 0, mode: kv::PutMode::Set });
    }
    Arc::make_mut(&mut lone.agent.cx.config).limits.offload_rows = Some(KEYS);
    lone
}

/// Runs background tasks until the agent stops starting new ones. Returns how many of the tasks were reads.
fn run_tasks(lone: &mut Driver) -> usize {
    let mut reads = 0;
    while let Some(task) = lone.tasks.pop() {
        if let Some(outcome) = task.run() {
            reads += 1;
            lone.input(Input::ReadDone(outcome));
        }
    }
    reads
}

fn list(index: Index) -> kv::Request {
    kv::Request::List { prefix: "a/".into(), read: ReadOptions { index, ..ReadOptions::default() } }
}

fn rows(reply: Option<Reply>) -> Option<usize> {
    reply.and_then(|reply| reply.expect("the read succeeds").rows())
}

#[test]
fn long_reads_return_the_state_at_their_start_and_do_not_delay_writes() {
    let read = || ReadOptions { consistency: Consistency::Consistent, ..ReadOptions::default() };
    let tree = KvOp {
        verb: Verb::GetTree,
        key: "a/".into(),
        value: "".into(),
        flags: 0,
        index: Index(0),
        session: String::new(),
    };
    let requests: [Request; 4] = [
        kv::Request::List { prefix: "a/".into(), read: read() }.into(),
        kv::Request::Keys { prefix: "a/".into(), separator: "".into(), read: read() }.into(),
        kv::Request::Page { page: Box::new(kv::PageRequest::entries("a/".into(), 100)), read: read() }.into(),
        txn::Request { ops: vec![tree.into()], read: read() }.into(),
    ];
    for request in requests {
        let mut lone = agent();
        let id = lone.call(request.clone());
        assert_eq!(lone.put("a/new", "1"), Some(Ok(Response::Done(true))));
        assert_eq!(lone.reply(id), None, "{request:?} was evaluated on the agent's thread");
        assert!(lone.agent.calls.poll_timeout().is_none_or(|due| due > lone.now), "the agent polls for the outcome");
        assert_eq!(run_tasks(&mut lone), 1);
        assert_eq!(rows(lone.reply(id)), Some(KEYS), "{request:?}");
    }
}

#[test]
fn write_during_the_task_wakes_a_blocking_query_only_if_it_has_the_prefix() {
    for (key, reads, answer) in [("a/new", 2, Some(KEYS + 1)), ("c", 1, None)] {
        let mut lone = agent();
        let index = lone.agent.store().kv_changed();
        // After this write, only a search shows that the listing is unchanged.
        lone.put("b", "1");
        let id = lone.call(list(index));
        lone.call(put(key, "1"));
        assert_eq!((run_tasks(&mut lone), rows(lone.reply(id))), (reads, answer), "{key}");
    }
}

#[test]
fn one_task_runs_at_a_time_and_a_hangup_does_not_stop_the_queue() {
    let mut lone = agent();
    let [first, second] = [(); 2].map(|()| lone.call(list(Index(0))));
    lone.input(Input::Hangup { id: first });
    assert_eq!(lone.tasks.len(), 1);
    assert_eq!(run_tasks(&mut lone), 2);
    assert_eq!((lone.reply(first), rows(lone.reply(second))), (None, Some(KEYS)));
}

#[test]
fn short_queued_read_overtakes_those_that_need_a_task() {
    let mut lone = agent();
    let long = [(); 2].map(|()| lone.call(list(Index(0))));
    // The first read of a stream is always queued.
    let selection = Selection::new(vec!["a/1".into()], Vec::new(), &[]).unwrap();
    let short = lone.call(changes::Request::new(selection, None, Consistency::Default));
    assert!(matches!(lone.reply(short), Some(Ok(Response::Changes(_)))));
    assert!(lone.agent.calls.poll_timeout().is_none_or(|due| due > lone.now), "the agent polls for the outcome");

    assert_eq!(run_tasks(&mut lone), 2);
    assert_eq!(long.map(|id| rows(lone.reply(id))), [Some(KEYS); 2]);
}

#[test]
fn outdated_result_is_not_shared() {
    let mut lone = agent();
    let index = lone.agent.store().kv_changed();
    let [first, second] = [(); 2].map(|()| lone.call(list(index)));
    lone.put("a/new", "1");
    lone.put("a/newer", "1");
    run_tasks(&mut lone);
    assert_eq!([first, second].map(|id| rows(lone.reply(id))), [Some(KEYS + 1), Some(KEYS + 2)]);
}

#[test]
fn stream_read_past_its_deadline_does_not_chase_later_writes() {
    let mut lone = agent();
    let position = Position::of_index(lone.agent.store().visible_index());
    // No journal exists yet, so only a search shows that this write is irrelevant.
    lone.put("b", "1");
    let read_at = lone.agent.store().visible_index();
    let selection = Selection::new(Vec::new(), vec!["a/".into()], &[]).unwrap();
    let id = lone.call(changes::Request::new(selection, Some(position), Consistency::Default));
    lone.put("b", "2");
    assert_eq!(run_tasks(&mut lone), 1);
    let Some(Ok(Response::Changes(read))) = lone.reply(id) else { panic!("the read was not answered") };
    assert_eq!((read.value.events.len(), read.value.position.index()), (0, read_at));
}
