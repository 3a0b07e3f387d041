//! The agent's own part in access control: the tokens that clients give to it, and what it tells the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;

use super::action::Served;
use super::context::Context;
use super::file_tasks::WhenDurable;
use crate::api::acl::AgentToken;
use crate::api::{Error, Reply, Response};
use crate::config::DefaultPolicy;
use crate::disk::file::FileName;
use crate::id::{Index, Ticket};
use crate::io::Notice;
use crate::rules::acl::{self, BadRules};
use crate::state::authorize;
use crate::state::store::Store;
use crate::state::store::acl::flaw_of;
use crate::time::{Duration, Instant};

/// The state file with the tokens that were given.
const FILE: &str = "tokens";

/// The state file with the kinds of token that release 0.2.0 does not know. That release would reject all of [`FILE`] if they were
/// in it.
const LATER_FILE: &str = "more-tokens";

/// The file in the leader's data directory by which an operator allows another bootstrap.
pub(super) const RESET_FILE: &str = "acl-bootstrap-reset";

/// The time in which each refusal is reported once, …
const REPORT_PERIOD: Duration = Duration::from_secs(60);

/// … and the most refusals that are reported in it.
const MAX_REPORTS: usize = 64;

/// Given tokens, and what was reported.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// They count instead of those of the configuration.
    given: BTreeMap<AgentToken, String>,
    /// The tokens of the configuration, as of the start or the last reload.
    configured: BTreeMap<AgentToken, String>,
    /// Hashes of the refusals of this period.
    refusals: BTreeSet<u64>,
    period_ends: Instant,
    /// The tokens that were reported as useless, each with the index of its last change.
    useless: OrdMap<String, Index>,
}

impl Access {
    /// Takes up the tokens that a previous run was given.
    pub(super) fn restore(&mut self, cx: &mut Context, files: &BTreeMap<FileName, Bytes>) {
        self.configured = cx.config.acl.agent_tokens().collect();
        if cx.config.acl.persists_tokens {
            for file in [FILE, LATER_FILE] {
                let given: BTreeMap<AgentToken, String> = cx.read_state(files, file).unwrap_or_default();
                self.given.extend(given);
            }
            self.given.iter().for_each(|(which, secret)| Arc::make_mut(&mut cx.config).acl.set_token(*which, secret));
        }
    }

    /// Applies the tokens that have changed in the configuration. A stored token takes precedence, as it does at a start.
    /// Returns whether all changes took effect.
    pub(super) fn reload_tokens(&mut self, cx: &mut Context, tokens: Vec<(AgentToken, String)>) -> bool {
        let mut is_complete = true;
        for (which, secret) in tokens {
            if self.configured.insert(which, secret.clone()).as_ref() == Some(&secret) {
                continue;
            }
            match self.given.get(&which) {
                Some(stored) => is_complete &= *stored == secret,
                None => Arc::make_mut(&mut cx.config).acl.set_token(which, &secret),
            }
        }
        is_complete
    }

    /// Replaces one of the agent's tokens.
    pub(super) fn set_token(&mut self, cx: &mut Context, ticket: Ticket, which: AgentToken, secret: String) -> Served {
        if !cx.config.acl.is_on() {
            return Served::Now(Err(Error::AclDisabled));
        }
        Arc::make_mut(&mut cx.config).acl.set_token(which, &secret);
        if !cx.config.acl.persists_tokens {
            return Served::Now(Ok(Response::Done(true)));
        }
        self.given.insert(which, secret);
        self.given.retain(|_, secret| !secret.is_empty());
        let mut in_file = self.given.clone();
        in_file.retain(|other, _| file_of(*other) == file_of(which));
        cx.write_state(file_of(which), &in_file, WhenDurable::Answer(ticket));
        Served::Later(None)
    }

    /// Reports the cause of a reply that is a refusal.
    pub(super) fn report_refusal(&mut self, cx: &mut Context, reply: &Reply) {
        let Err(Error::Lacks { token, rule }) = reply else { return };
        if self.period_ends <= cx.now {
            (self.refusals, self.period_ends) = (BTreeSet::new(), cx.now + REPORT_PERIOD);
        }
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((token, rule));
        if self.refusals.len() < MAX_REPORTS && self.refusals.insert(hash) {
            cx.notify(Notice::Denied { token: token.clone(), rule: rule.clone() });
        }
    }

    /// Reports the tokens whose rules have become invalid. Once per batch, as a later entry may have mended them.
    pub(super) fn report_useless_tokens(&mut self, cx: &mut Context, store: &Store) {
        let useless = store.useless_tokens();
        if useless.is_empty() && self.useless.is_empty() || *useless == self.useless {
            return;
        }
        for (id, index) in useless.iter().filter(|(id, index)| self.useless.get(*id) != Some(index)) {
            let Some(token) = store.token(id) else { continue };
            let Some(BadRules(reason)) = flaw_of(token) else { continue };
            cx.notify(Notice::UselessToken { name: token.name.clone(), index: *index, reason });
        }
        self.useless = useless.clone();
    }
}

/// Returns the state file that stores a kind of token.
const fn file_of(which: AgentToken) -> &'static str {
    match which {
        AgentToken::Default | AgentToken::Agent | AgentToken::Recovery | AgentToken::Replication => FILE,
        AgentToken::Dns | AgentToken::ConfigFileRegistration => LATER_FILE,
    }
}

/// Tells how to get a management token if everybody is locked out. The store is that of a leader who has become ready.
pub(super) fn report_lockout(cx: &mut Context, store: &Store) {
    let config = &cx.config;
    let mut callers =
        store.tokens().filter_map(|token| authorize::authority(config, store, cx.now, Some(&token.id)).ok());
    let is_closed = authorize::keeps_tokens(config) && config.acl.by_default == DefaultPolicy::Deny;
    let is_locked_out = is_closed && !callers.any(|caller| caller.acl_access() >= acl::Access::Write);
    drop(callers);
    if is_locked_out {
        cx.notify(Notice::NoManagementToken { reset_index: store.reset_index() });
    }
}

/// Returns the index in a [`RESET_FILE`], in any of Unicode's encodings; 0 if it has none.
pub(super) fn reset_index_in(file: &[u8]) -> Index {
    let digits: String = file.iter().copied().filter(u8::is_ascii_graphic).map(char::from).collect();
    Index(digits.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::id::PeerId;

    #[test]
    fn reset_file_is_read_however_it_was_saved() {
        for file in [&b"13"[..], b" 13\r\n", b"\xef\xbb\xbf13\n", b"\xff\xfe1\x003\0\r\0\n\0"] {
            assert_eq!(reset_index_in(file), Index(13), "{file:?}");
        }
        assert_eq!([&b""[..], b"-13", b"index 13"].map(reset_index_in), [Index(0); 3]);
    }

    #[test]
    fn refusals_do_not_fill_the_log() {
        let config = Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap());
        let (mut cx, mut access) = (Context::new(Arc::new(config), Instant::ZERO), Access::default());
        let mut reported = |after, rules: usize| {
            cx.now = Instant::ZERO + after;
            for rule in 0..rules {
                access.report_refusal(&mut cx, &Err(Error::Lacks { token: "t".to_owned(), rule: rule.to_string() }));
            }
            std::iter::from_fn(|| cx.poll_output()).count()
        };
        assert_eq!(reported(Duration::ZERO, 2), 2);
        assert_eq!(reported(REPORT_PERIOD / 2, 3), 1);
        assert_eq!(reported(REPORT_PERIOD, 1000), MAX_REPORTS);
    }
}
