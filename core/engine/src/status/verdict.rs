//! The verdict on a datacenter that has a leader. `lictor status` and the UI's banner both show it.

use super::condition::{Kind, Level};
use super::summary::describe_writes;
use super::warnings::{Warning, headline};
use crate::api::operator::Writes;

/// The conclusion from the leader's report and the agents' warnings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verdict {
    /// Whether all servers are healthy, and no warning is a failure.
    pub is_healthy: bool,
    /// Whether the servers can commit.
    pub writes: Writes,
    /// Whether the quota refuses new keys.
    pub refuses_keys: bool,
    /// The sentence about the most important failure among the warnings.
    pub headline: Option<&'static str>,
    /// The sentence that says whether writes work.
    pub consequence: String,
}

impl Verdict {
    /// Judges a datacenter. `tolerance` is the number of further server failures that it survives, and `write_failure`
    /// is the reason why the leader cannot commit.
    #[must_use]
    pub fn new(
        servers: usize,
        unhealthy: usize,
        writes: Writes,
        tolerance: usize,
        write_failure: Option<&str>,
        warnings: &[Warning],
    ) -> Self {
        let is_failing = |kind| warnings.iter().any(|warning| warning.level == Level::Failing && warning.kind == kind);
        let refuses_keys = is_failing(Kind::Quota);
        let refuses_some = warnings.iter().any(|warning| warning.kind == Kind::WritesRefused);
        let can_commit = writes == Writes::Working;

        let consequence = match write_failure {
            Some(cause) => format!("Writes are failing: {cause}."),
            None if can_commit && refuses_keys => "New keys are refused until data is deleted.".to_owned(),
            None if can_commit && refuses_some => "Some writes are refused.".to_owned(),
            // Gossip does not say whether the agent has this setting.
            None if can_commit && is_failing(Kind::Audit) => {
                "The affected agents refuse writes if audit.refuse_writes_on_failure is set.".to_owned()
            }
            None => describe_writes(servers, unhealthy, writes, tolerance),
        };

        let headline = headline(warnings);
        Self { is_healthy: unhealthy == 0 && headline.is_none(), writes, refuses_keys, headline, consequence }
    }
}
