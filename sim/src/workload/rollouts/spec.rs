//! Generates random jobs, and defines the output and exit code of their commands on each node.

use lictor_core::exec::coordinator::{Canary, LONGEST_WAIT, Options, OptionsError};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::kernel::remote::datacenter_name;
use crate::kernel::rng::RngExt as _;

/// Maximum length of a displayed line. Longer lines are split.
pub(super) const MAX_LINE_BYTES: usize = 16 << 10;
/// A datacenter that does not exist.
pub(super) const UNKNOWN_DATACENTER: &str = "nowhere";
/// The ID of the service that some agents run.
pub(super) const SERVICE: &str = "file-rollout";

/// Node filters, each with the names that it matches. `None` stands for all names.
const NODE_FILTERS: [(&str, Option<&[&str]>); 6] = [
    ("", None),
    ("", None),
    (".", None),
    ("^n[124]$", Some(&["n1", "n2", "n4"])),
    ("^n1$", Some(&["n1"])),
    ("^none$", Some(&[])),
];

/// Key prefixes as a user might write them, each with its normalized form.
const PREFIXES: [(&str, &str); 5] = [
    ("_rexec", "_rexec"),
    ("_rexec", "_rexec"),
    ("_rexec//", "_rexec"),
    ("x/../_rexec/.", "_rexec"),
    ("_rexec/nested", "_rexec/nested"),
];

/// The specification of a job.
#[derive(Clone, Debug)]
pub(super) struct Spec {
    /// A random number that identifies the job, and determines the output of its commands.
    pub(super) id: u64,
    pub(super) command: CommandSpec,
    pub(super) options: Options,
    /// The normalized key prefix.
    pub(super) prefix: &'static str,
    /// The number of canaries, and whether that number is a percentage.
    canary: Option<(usize, bool)>,
    /// The names that the node filter matches, or `None` if it matches all names.
    nodes: Option<&'static [&'static str]>,
}

impl Spec {
    /// Generates a valid job.
    pub(super) fn draw(rng: &mut Rng, datacenters: usize) -> Self {
        let id = rng.u64();
        let command = match rng.below(3) {
            0 => CommandSpec::Command(format!("task {id}")),
            1 => CommandSpec::Program(vec!["task".to_owned(), String::new(), id.to_string()]),
            _ => CommandSpec::Script([&b"\xff\n"[..], &id.to_le_bytes()].concat().into()),
        };
        let canary = match rng.below(4) {
            0 => Some((rng.between(1, 6) as usize, false)),
            1 => Some((*rng.pick(&[1, 34, 50, 100]), true)),
            _ => None,
        };
        let ((node, nodes), (prefix, normal_prefix)) = (*rng.pick(&NODE_FILTERS), *rng.pick(&PREFIXES));
        let (service, tag) = *rng.pick(&[("", ""), ("", ""), ("", ""), (SERVICE, ""), (SERVICE, "blue")]);
        let datacenter = match rng.below(20) {
            0 => Some(UNKNOWN_DATACENTER.to_owned()),
            1..=10 => Some(datacenter_name(rng.below(datacenters as u64) as usize)),
            _ => None,
        };
        let options = Options {
            prefix: prefix.to_owned(),
            node: node.to_owned(),
            service: service.to_owned(),
            tag: tag.to_owned(),
            wait: Duration::from_millis(*rng.pick(&[1_000, 2_000])),
            wait_repl: Duration::from_millis(*rng.pick(&[0, 50, 200])),
            datacenter,
            token: None,
            stale: rng.one_in(4),
            max_parallel: rng.one_in(3).then(|| rng.between(1, 3) as usize),
            canary: canary.and_then(|(count, is_percent)| {
                Canary::parse(&format!("{count}{}", if is_percent { "%" } else { "" }))
            }),
            ..Options::default()
        };
        Self { id, command, options, prefix: normal_prefix, canary, nodes }
    }

    /// Makes the job invalid. Returns a predicate for the expected error.
    pub(super) fn invalidate(&mut self, rng: &mut Rng) -> fn(&OptionsError) -> bool {
        let (options, too_long) = (&mut self.options, LONGEST_WAIT + Duration::from_nanos(1));
        match rng.below(6) {
            0 => {
                let empty = [
                    CommandSpec::Command(String::new()),
                    CommandSpec::Program(Vec::new()),
                    CommandSpec::Program(vec![String::new(), "argument".to_owned()]),
                    CommandSpec::Script(bytes::Bytes::new()),
                ];
                self.command = rng.pick(&empty).clone();
                |error| *error == OptionsError::NoCommand
            }
            1 => {
                (options.service, options.tag) = (String::new(), "blue".to_owned());
                |error| *error == OptionsError::TagAlone
            }
            2 => {
                "(".clone_into(if rng.one_in(2) { &mut options.node } else { &mut options.service });
                |error| matches!(error, OptionsError::Filter { .. })
            }
            3 => {
                options.wait = too_long;
                |error| *error == OptionsError::TooLong("wait")
            }
            4 => {
                options.wait_repl = too_long;
                |error| *error == OptionsError::TooLong("wait-repl")
            }
            _ => {
                options.max_parallel = Some(0);
                |error| *error == OptionsError::NoParallel
            }
        }
    }

    pub(super) const fn is_rolling(&self) -> bool {
        self.canary.is_some() || self.options.max_parallel.is_some()
    }

    /// Returns how many nodes must succeed before the job starts on the remaining nodes. `all` is the total number of
    /// nodes.
    pub(super) fn canaries(&self, all: usize) -> usize {
        match self.canary {
            None => 0,
            Some((count, false)) => count.min(all),
            Some((percent, true)) => (0..all).find(|count| count * 100 >= all * percent).unwrap_or(all),
        }
    }

    pub(super) fn matches_name(&self, node: &str) -> bool {
        self.nodes.is_none_or(|nodes| nodes.contains(&node))
    }

    /// Returns whether the service filters match a node. `tags` holds the tags of [`SERVICE`] on that node, or `None`
    /// if the node does not run the service.
    pub(super) fn matches_service(&self, tags: Option<&[String]>) -> bool {
        let Options { service, tag, .. } = &self.options;
        service.is_empty() || tags.is_some_and(|tags| tag.is_empty() || tags.contains(tag))
    }

    /// Returns the output and the exit code of the command on a node.
    pub(super) fn result_on(&self, node: &str) -> (Vec<u8>, i32) {
        let mut rng = Rng::seeded(self.id ^ u64::from(crc32c::crc32c(node.as_bytes())));
        let mut output = Vec::new();
        for _ in 0..rng.below(5) {
            let length = match rng.below(20) {
                0 => MAX_LINE_BYTES * rng.between(1, 2) as usize + rng.below(3) as usize - 1,
                1..=4 => 0,
                _ => rng.below(40) as usize,
            };
            let first = rng.below(26) as usize;
            output.extend((first..first + length).map(|at| b'a' + (at % 23) as u8));
            output.push(b'\n');
        }
        if rng.one_in(3) {
            output.pop();
        }
        (output, if rng.one_in(7) { 3 } else { 0 })
    }
}

/// Splits a command's complete output into lines as the coordinator displays them.
pub(super) fn lines_of(output: &[u8]) -> Vec<Vec<u8>> {
    let mut lines = Vec::new();
    for line in output.split_inclusive(|byte| *byte == b'\n') {
        match line.strip_suffix(b"\n").unwrap_or(line) {
            [] => lines.push(Vec::new()),
            line => lines.extend(line.chunks(MAX_LINE_BYTES).map(<[u8]>::to_vec)),
        }
    }
    lines
}
