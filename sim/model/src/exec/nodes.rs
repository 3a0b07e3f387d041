//! Checks that the coordinator reports each node's acknowledgement, output and exit code once, and in that order.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::{Request, kv};
use lictor_core::exec::layout::{JobKey, NOT_RUN};
use lictor_core::time::{Duration, Instant};

use super::{Judge, Verdict};

/// The maximum length of the first line of an `exit` key.
const MAX_CODE_BYTES: usize = 16;

/// What the coordinator has received and reported about one node.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) is_acknowledged: bool,
    pub(super) is_reminded: bool,
    /// The time of the node's start or of its latest event.
    pub(super) active_at: Instant,
    /// The chunks that the coordinator has received but not reported, by number.
    unreported: BTreeMap<u32, Bytes>,
    /// The number that follows the last reported chunk.
    next_chunk: u32,
    received_code: Option<i32>,
    /// The exit code that the coordinator has reported.
    pub(super) code: Option<i32>,
    /// Whether the node was unhealthy or missing in the catalog after its command had succeeded.
    pub(super) has_relapsed: bool,
}

impl Node {
    /// Records a chunk, which may have arrived before by the other route.
    pub(super) fn receive(&mut self, number: u32, output: &Bytes) {
        if number >= self.next_chunk {
            self.unreported.entry(number).or_insert_with(|| output.clone());
        }
    }

    /// Returns whether the coordinator must still wait for the node's exit code. `wait` is the job's idle timeout.
    pub(super) fn is_awaited(&self, now: Instant, wait: Duration) -> bool {
        let timeout = if self.is_acknowledged { 2 * wait } else { wait };
        self.code.is_none() && now < self.active_at + timeout
    }
}

fn exit_code_in(value: &[u8]) -> i32 {
    let line = value.split(|byte| *byte == b'\n').next().filter(|line| line.len() <= MAX_CODE_BYTES);
    line.and_then(|line| std::str::from_utf8(line).ok()?.parse().ok()).unwrap_or(NOT_RUN)
}

impl Judge {
    pub(super) fn node(&mut self, name: &str) -> &mut Node {
        self.nodes.entry(name.to_owned()).or_default()
    }

    fn read_key<'a>(&self, key: &'a [u8]) -> Option<JobKey<'a>> {
        self.path.as_ref()?.read(key)
    }

    /// Records the value of one of the job's keys.
    pub(super) fn handle_value(&mut self, key: &[u8], value: &Bytes) {
        match self.read_key(key) {
            Some(JobKey::Output { node, number }) => self.node(node).receive(number, value),
            Some(JobKey::Exit { node }) => self.node(node).received_code = Some(exit_code_in(value)),
            _ => {}
        }
    }

    pub(super) fn check_acknowledgement(&mut self, now: Instant, name: &str) -> Verdict {
        let node = self.node(name);
        let is_first = !node.is_acknowledged;
        node.is_acknowledged = true;
        node.active_at = now;

        require!(self, is_first, "exec/acknowledged-once", "{name} acknowledges the job twice");
        Ok(())
    }

    fn check_running(&self, name: &str) -> Verdict {
        let node = self.nodes.get(name);
        let is_acknowledged = node.is_some_and(|node| node.is_acknowledged);
        require!(self, is_acknowledged, "exec/acknowledged-before-output", "{name} has not acknowledged the job");

        let is_running = node.is_some_and(|node| node.code.is_none());
        require!(self, is_running, "exec/no-output-after-exit", "{name} has an event after its exit code");
        Ok(())
    }

    /// Checks a reported chunk. An empty chunk is a heartbeat.
    pub(super) fn check_output(&mut self, now: Instant, name: &str, output: &[u8]) -> Verdict {
        self.check_running(name)?;

        let node = self.node(name);
        let expected = node.next_chunk;
        let first = node.unreported.pop_first();
        let number = first.as_ref().map(|(number, _)| *number);
        let is_same = first.is_some_and(|(_, chunk)| chunk[..] == *output);
        // Once the command has exited, no missing chunk will arrive.
        let is_due = number == Some(expected) || node.received_code.is_some();
        node.next_chunk = number.unwrap_or(expected).saturating_add(1);
        node.active_at = now;

        require!(
            self,
            is_same && is_due,
            "exec/output-in-order",
            "{} bytes of {name} are reported while chunk {expected} is due, and the first received chunk is {number:?}",
            output.len()
        );
        Ok(())
    }

    pub(super) fn check_exit(&mut self, name: &str, code: i32) -> Verdict {
        self.check_running(name)?;

        let is_reading = self.pending.values().any(|request| {
            let Request::Kv(kv::Request::Get { key, .. }) = request else { return false };
            matches!(self.read_key(key), Some(JobKey::Output { node, .. }) if node == name)
        });
        let node = self.node(name);
        let has_more_output = is_reading || !node.unreported.is_empty();
        let received = node.received_code;
        node.code = Some(code);

        require!(self, !has_more_output, "exec/output-in-order", "the exit code of {name} precedes some of its output");
        require!(self, received == Some(code), "exec/exit-code", "{name} stored {received:?}, but {code} is reported");
        Ok(())
    }
}
