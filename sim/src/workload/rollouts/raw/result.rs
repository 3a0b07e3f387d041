//! Checks the output and the `exit` key of a finished raw job. A raw job is one that the test writes directly to the KV
//! store.

use bytes::Bytes;
use lictor_core::exec::child::Ended;
use lictor_core::time::{Duration, Instant};
use serde_json::{Value, json};

use super::job::{Job, truncation_notice};
use super::order::{HEALTHY_HOST, OUTPUT_BYTES};
use super::stream::{FLUSH, STORED_CHUNK_BYTES, STREAMED_CHUNK_BYTES};
use crate::check::CheckOutcome;
use crate::check::session::DRIFT_PERCENT;
use crate::kernel::World;
use crate::{require, violation};

impl Job {
    /// Returns the commit time and the value of the first write to the job's key `<node>/<rest>`.
    fn stored_key(&self, world: &World, rest: &str) -> Option<(Instant, Bytes)> {
        let key = format!("{}{}/{rest}", self.order.root, self.node);
        let version = world.record.model.versions(key.as_bytes()).first()?;
        Some((world.record.committed_at(version.index), version.row.as_ref()?.value.clone()))
    }

    pub(super) fn stored_chunk(&self, world: &World, number: u32) -> Option<(Instant, Bytes)> {
        self.stored_key(world, &format!("out/{number:05x}"))
    }

    /// Checks a job for which the agent has reported the exit code `code`.
    pub(super) fn check_result(&self, world: &World, code: i32) -> CheckOutcome {
        self.check_output(world)?;
        let value = self.stored_key(world, "exit").map(|(_, value)| String::from_utf8_lossy(&value).into_owned());
        let value = value.unwrap_or_default();
        let (first, details) = value.split_once('\n').unwrap_or((&value, "null"));
        let details: Option<Value> = serde_json::from_str(details).ok();
        let stated = details.as_ref().and_then(|details| details["Reason"].as_str());
        let expected = self.result(world, stated.unwrap_or("any reason"));
        require!(
            first == code.to_string()
                && expected.as_ref().is_some_and(|it| it.0 == code && Some(&it.1) == details.as_ref()),
            "rollouts/result",
            [Host(self.host)],
            "{} reported the exit code {code} and stored {value:?}, expected {expected:?} for {:?} of the job {:?}",
            self.node,
            self.command,
            self.order
        );
        Ok(())
    }

    /// Returns the exit code and the details, or `None` if the job must not have a result. `stated` is the
    /// reason to expect for a command that a signal has killed.
    fn result(&self, world: &World, stated: &str) -> Option<(i32, Value)> {
        let (order, command) = (&self.order, self.command.as_ref());
        let end = command.and_then(|command| command.end.as_ref());
        let is_terminated = command.is_some_and(|command| command.terminated_at.is_some());
        let (code, status, reason) = match (&self.failure, &self.gave_up) {
            (Some(reason), _) => (255, "CouldNotStart", reason.as_str()),
            (None, Some(reason)) if self.has_timed_out() => (124, "TimedOut", reason.as_str()),
            (None, Some(reason)) => (125, "Unhealthy", reason.as_str()),
            (None, None) if is_terminated && !world.hosts[self.host].is_stopping() => return None,
            (None, None) => match end?.1 {
                Ended::Exited { code: Some(0) } if order.health_timeout.is_some() && self.host != HEALTHY_HOST => {
                    return None;
                }
                Ended::Exited { code: Some(0) } => (0, "Succeeded", ""),
                Ended::Exited { code: Some(code) } => (code, "Failed", ""),

                Ended::Exited { code: None } => (-1, "Failed", stated),
                Ended::Failed { .. } => return None,
            },
        };
        if !order.has("Details") || reason.is_empty() && !order.has("Timeout") && !order.has("WaitHealthy") {
            return Some((code, Value::Null));
        }
        let mut details = json!({ "Status": status });
        if !reason.is_empty() {
            details["Reason"] = json!(reason);
        }
        if let Some((command, (ended_at, _))) = command.zip(end) {
            details["Millis"] = json!(ended_at.since(command.started_at).as_millis() as u64);
        }
        Some((code, details))
    }

    /// Checks that each chunk is stored or acknowledged, and that the chunks add up to the output.
    fn check_output(&self, world: &World) -> CheckOutcome {
        let mut expected = self.output[..self.output.len().min(OUTPUT_BYTES)].to_vec();
        let is_truncated = self.output.len() > OUTPUT_BYTES;
        if is_truncated {
            expected.extend(truncation_notice().bytes());
        }
        if let (Some(reason), None, false) = (&self.failure, &self.command, self.order.has("Details")) {
            expected = format!("{reason}\n").into();
        }
        let (mut output, mut previous) =
            (Vec::new(), self.stored_key(world, "ack").map_or(Instant::NEVER, |ack| ack.0));
        let threshold = world.hosts[self.host].config.exec.direct_after as usize;
        for number in 0.. {
            let chunk = match (self.stored_chunk(world, number), self.streamed.get(&number)) {
                (None, None) => break,
                (None, Some(sent)) if number < self.taken && sent.len() <= STREAMED_CHUNK_BYTES => sent.clone(),
                (Some((_, stored)), Some(sent)) if stored == *sent => stored,
                (Some((at, stored)), None) if stored.len() <= STORED_CHUNK_BYTES => {
                    if self.streamed.range(..number).next().is_none() {
                        let must_stream = self.order.has("Inbox") && output.len() >= threshold;
                        self.check_stored(
                            std::mem::replace(&mut previous, at),
                            at,
                            output.len(),
                            &stored,
                            must_stream,
                        )?;
                    }
                    stored
                }
                _ => {
                    let node = &self.node;
                    return Err(violation!("rollouts/output", [Host(self.host)], "{node} mishandled chunk {number}"));
                }
            };
            output.extend_from_slice(&chunk);
        }
        let is_discarded = self.command.as_ref().is_some_and(|command| command.is_discarded);
        require!(
            output == expected && self.is_truncated == is_truncated && is_discarded == is_truncated,
            "rollouts/output",
            [Host(self.host)],
            "{} delivered {} bytes that differ from the {} expected, or mishandled their truncation, in the job {:?}",
            self.node,
            output.len(),
            expected.len(),
            self.order
        );
        Ok(())
    }

    /// Checks that an output chunk was not written to the store too early. `offset` is the chunk's position in the
    /// output. `at` is the chunk's commit time, and `previous` is the commit time of the preceding chunk.
    fn check_stored(
        &self,
        previous: Instant,
        at: Instant,
        offset: usize,
        chunk: &[u8],
        must_stream: bool,
    ) -> CheckOutcome {
        let has_passed = |since: Instant, time: Duration| since + time * (100 - DRIFT_PERCENT) / 100 <= at;
        let is_heartbeat_due = has_passed(previous, self.order.wait);
        let is_flushed = self.writes.iter().any(|(end, written_at)| *end > offset && has_passed(*written_at, FLUSH));
        let has_ended = self.command.is_none() || self.command_ended_at <= at;
        let is_due = chunk.len() == STORED_CHUNK_BYTES || is_flushed || has_ended;
        require!(
            is_heartbeat_due || !chunk.is_empty() && is_due && !must_stream,
            "rollouts/output",
            [Host(self.host)],
            "{} stored {} bytes at {at}, after a chunk at {previous}, although no such chunk was due in the job {:?}",
            self.node,
            chunk.len(),
            self.order
        );
        Ok(())
    }
}
