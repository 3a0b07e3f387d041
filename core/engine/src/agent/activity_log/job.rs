//! The command and the result of a remote execution job, as far as the job's keys show them.

use super::truncated;
use crate::api::kv::Key;
use crate::id::SessionId;
use crate::services::exec::layout::{CommandSpec, JobKey, JobPath, Spec, decode_exit};

/// The number of failed nodes that a result names.
const NAMED_FAILURES: usize = 3;

/// A running job.
#[derive(Debug)]
pub(super) struct Job {
    path: JobPath,
    /// The command, truncated.
    pub(super) command: String,
    acknowledged: usize,
    succeeded: usize,
    failed: usize,
    /// The first failed nodes, each with its exit code.
    failures: Vec<String>,
}

impl Job {
    /// Returns the job that a key of `session` defines, or `None` if the key is not a job's definition.
    pub(super) fn from_entry(session: SessionId, key: &[u8], value: &[u8]) -> Option<Self> {
        let prefix = std::str::from_utf8(key).ok()?.strip_suffix(&format!("{session}/job"))?;
        let command = match Spec::decode(value).ok()?.order {
            CommandSpec::Command(line) => line,
            CommandSpec::Program(words) => words.join(" "),
            CommandSpec::Script(_) => "a script".to_owned(),
            CommandSpec::Named { name, .. } => name,
        };
        Some(Self {
            path: JobPath::new(prefix, session),
            command: truncated(&command),
            acknowledged: 0,
            succeeded: 0,
            failed: 0,
            failures: Vec::new(),
        })
    }

    /// Returns the common prefix of the job's keys.
    pub(super) fn root(&self) -> Key {
        self.path.root().into()
    }

    /// Counts a new key, if it is a node's acknowledgement or exit code.
    pub(super) fn observe_entry(&mut self, key: &[u8], value: &[u8]) {
        match self.path.read(key) {
            Some(JobKey::Ack { .. }) => self.acknowledged += 1,
            Some(JobKey::Exit { node }) => match decode_exit(value) {
                Ok(0) => self.succeeded += 1,
                Ok(code) => {
                    self.failed += 1;
                    if self.failures.len() < NAMED_FAILURES {
                        self.failures.push(format!("{} (exit code {code})", truncated(node)));
                    }
                }
                Err(_) => {}
            },
            _ => {}
        }
    }

    /// Describes the command and the nodes' exit codes.
    pub(super) fn result(&self) -> String {
        let nodes = |count: usize| format!("{count} node{}", if count == 1 { "" } else { "s" });
        let unnamed = self.failed - self.failures.len();
        let unfinished = self.acknowledged.saturating_sub(self.succeeded + self.failed);

        let mut parts = Vec::new();
        if self.failed > 0 {
            let more = if unnamed > 0 { format!(" and {unnamed} more") } else { String::new() };
            parts.push(format!("failed on {}{more}", self.failures.join(", ")));
        }
        if unfinished > 0 {
            parts.push(format!("did not finish on {}", nodes(unfinished)));
        }
        if self.succeeded > 0 {
            parts.push(format!("succeeded on {}", nodes(self.succeeded)));
        }
        if parts.is_empty() {
            parts.push("ran on no node".to_owned());
        }
        format!("{} · {}", self.command, parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

    #[test]
    fn result_counts_the_nodes_and_names_the_first_failures() {
        let session = SessionId::parse(SESSION).unwrap();
        let key = |rest: &str| format!("jobs/{SESSION}/{rest}").into_bytes();
        let definition = br#"{"Args": ["df", "-h"]}"#;
        assert!(Job::from_entry(session, &key("n1/ack"), definition).is_none());
        let mut job = Job::from_entry(session, &key("job"), definition).unwrap();
        assert_eq!(job.result(), "df -h · ran on no node");

        for (node, exit) in ["1", "0", "2", "3\n{}", "4", "invalid", "0"].into_iter().enumerate() {
            job.observe_entry(&key(&format!("n{node}/ack")), b"");
            job.observe_entry(&key(&format!("n{node}/out/00000")), b"5");
            job.observe_entry(&key(&format!("n{node}/exit")), exit.as_bytes());
        }
        assert_eq!(
            job.result(),
            "df -h · failed on n0 (exit code 1), n2 (exit code 2), n3 (exit code 3) and 1 more; \
             did not finish on 1 node; succeeded on 2 nodes"
        );
    }
}
