//! The agent-local part of access control. It manages the agent's own tokens, which clients set through the API, and
//! reports ACL warnings to the operator.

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
use crate::disk::state_file::seal;
use crate::id::{Index, Ticket};
use crate::io::Notice;
use crate::rules::acl::{self, BadRules};
use crate::services::registrations::StateFileChange;
use crate::state::authorize;
use crate::state::store::Store;
use crate::state::store::acl::flaw_of;
use crate::time::{Duration, Instant};

/// The state file that holds the tokens set through the API.
const FILE: &str = "tokens";

/// The state file for agent tokens whose kind is unknown to release 0.2.0. These tokens cannot go into the main token
/// file ([`FILE`]), because 0.2.0 would then reject the whole file.
const LATER_FILE: &str = "more-tokens";

/// The ACL reset file. An operator creates this file in the leader's data directory to allow another ACL bootstrap.
pub(super) const RESET_FILE: &str = "acl-bootstrap-reset";

/// The period within which identical ACL denials are reported only once.
const REPORT_PERIOD: Duration = Duration::from_secs(60);

/// The maximum number of denials reported in one `REPORT_PERIOD`.
const MAX_REPORTS: usize = 64;

/// The agent's tokens, and the state that deduplicates ACL warnings.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// The tokens set through the API. They take precedence over those in the configuration.
    given: BTreeMap<AgentToken, String>,
    /// The tokens from the configuration, as read at startup or at the last reload.
    configured: BTreeMap<AgentToken, String>,
    /// The tokens that the agent has received by enrollment. They apply where no other token is set.
    enrolled: BTreeMap<AgentToken, String>,
    /// The hashes of the denials reported in the current period.
    refusals: BTreeSet<u64>,
    period_ends: Instant,
    /// The tokens that have been reported as unparsable, each with its modify index.
    unparsable: OrdMap<String, Index>,
}

impl Access {
    /// Loads the agent's ACL tokens that were set through the API before the last restart. They are loaded only if
    /// token persistence is enabled.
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

    /// Applies the agent tokens that changed in a configuration reload.
    ///
    /// As at startup, a persisted token from the API takes precedence over the configured token. Returns `false` if a
    /// change was ignored for that reason.
    pub(super) fn reload_tokens(&mut self, cx: &mut Context, tokens: Vec<(AgentToken, String)>) -> bool {
        let mut is_complete = true;
        for (which, secret) in tokens {
            if self.configured.insert(which, secret.clone()).as_ref() == Some(&secret) {
                continue;
            }
            match self.given.get(&which) {
                Some(stored) => is_complete &= *stored == secret,
                None => self.apply(cx, which, &secret),
            }
        }
        is_complete
    }

    /// Replaces a token from enrollment. The token takes effect unless the operator has set another.
    pub(super) fn set_enrolled(&mut self, cx: &mut Context, which: AgentToken, secret: String) {
        let previous = self.enrolled.insert(which, secret).unwrap_or_default();
        let is_replaceable = |current: &str| current.is_empty() || current == previous;
        if cx.config.acl.agent_tokens().any(|(kind, current)| kind == which && is_replaceable(&current)) {
            self.apply(cx, which, "");
        }
    }

    /// Puts a token into effect. An empty secret selects the token from enrollment, if there is one.
    fn apply(&self, cx: &mut Context, which: AgentToken, secret: &str) {
        let enrolled = self.enrolled.get(&which).filter(|_| secret.is_empty());
        Arc::make_mut(&mut cx.config).acl.set_token(which, enrolled.map_or(secret, String::as_str));
    }

    /// Replaces one of the agent's tokens.
    pub(super) fn set_token(&mut self, cx: &mut Context, ticket: Ticket, which: AgentToken, secret: String) -> Served {
        if !cx.config.acl.is_on() {
            return Served::Now(Err(Error::AclDisabled));
        }
        self.apply(cx, which, &secret);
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

    /// Reports a permission denial, naming the token and the missing rule. Does nothing for other replies.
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

    /// Reports tokens whose rules can no longer be parsed. Call this method once per batch instead of after each log
    /// entry, because a later entry in the batch may fix the rules.
    pub(super) fn report_unparsable_tokens(&mut self, cx: &mut Context, store: &Store) {
        let unparsable = store.unparsable_tokens();
        if unparsable.is_empty() && self.unparsable.is_empty() || *unparsable == self.unparsable {
            return;
        }
        for (id, index) in unparsable.iter().filter(|(id, index)| self.unparsable.get(*id) != Some(index)) {
            let Some(token) = store.token(id) else { continue };
            let Some(BadRules(reason)) = flaw_of(token) else { continue };
            cx.notify(Notice::UselessToken { name: token.name.clone(), index: *index, reason });
        }
        self.unparsable = unparsable.clone();
    }
}

/// Returns the state files for tokens that were set through Consul's API.
pub(crate) fn imported_tokens(tokens: &BTreeMap<AgentToken, String>) -> [StateFileChange; 2] {
    [FILE, LATER_FILE].map(|file| {
        let mut in_file = tokens.clone();
        in_file.retain(|which, _| file_of(*which) == file);
        StateFileChange { name: file.to_owned(), content: Some(seal(&in_file)) }
    })
}

/// Returns the state file that stores a kind of token.
const fn file_of(which: AgentToken) -> &'static str {
    match which {
        AgentToken::Default | AgentToken::Agent | AgentToken::Recovery | AgentToken::Replication => FILE,
        AgentToken::Dns | AgentToken::ConfigFileRegistration => LATER_FILE,
    }
}

/// Warns the operator if no token has permission to manage ACLs. Call this function only on a leader that is ready to
/// serve.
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

/// Parses the index in a [`RESET_FILE`]. The file may use any Unicode encoding. Returns 0 if the file contains no valid
/// index.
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
    fn reset_file_is_read_in_any_encoding() {
        for file in [&b"13"[..], b" 13\r\n", b"\xef\xbb\xbf13\n", b"\xff\xfe1\x003\0\r\0\n\0"] {
            assert_eq!(reset_index_in(file), Index(13), "{file:?}");
        }
        assert_eq!([&b""[..], b"-13", b"index 13"].map(reset_index_in), [Index(0); 3]);
    }

    #[test]
    fn enrolled_token_applies_where_no_other_is_set() {
        let config = Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap());
        let (mut cx, mut access) = (Context::new(Arc::new(config), Instant::ZERO), Access::default());
        for (is_reload, secret, expected) in [
            (false, "first", "first"),
            (false, "renewed", "renewed"),
            (true, "", "renewed"),
            (true, "own", "own"),
            (false, "latest", "own"),
            (true, "", "latest"),
        ] {
            if is_reload {
                access.reload_tokens(&mut cx, vec![(AgentToken::Agent, secret.to_owned())]);
            } else {
                access.set_enrolled(&mut cx, AgentToken::Agent, secret.to_owned());
            }
            assert_eq!(cx.config.acl.agent_token.as_deref(), Some(expected));
        }
    }

    #[test]
    fn denials_do_not_flood_the_log() {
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
