//! Chooses the ACL token that the agent uses on behalf of a service or check.

use super::registry::Origin;
use crate::api::acl::ANONYMOUS;
use crate::config::Acl;

/// The agent's fallback tokens for services and checks that have no token.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    pub(super) default: Option<String>,
    config_file: Option<String>,
}

impl Tokens {
    /// Copies the agent's current tokens.
    pub(super) fn update(&mut self, acl: &Acl) {
        self.default.clone_from(&acl.token);
        self.config_file.clone_from(&acl.config_file_token);
    }

    /// Returns the token for writing a service or check to the catalog. The first available token in this list is used:
    ///
    /// - `own`, the item's own token;
    /// - the token for configuration files, if the item came from a file;
    /// - the default token.
    ///
    /// If none is available, returns an empty string, which selects the agent's token.
    pub(super) fn of<'a>(&'a self, own: &'a str, origin: Origin) -> &'a str {
        if !own.is_empty() {
            return own;
        }
        let of_file = self.config_file.as_deref().filter(|_| origin == Origin::File);
        of_file.or(self.default.as_deref()).unwrap_or_default()
    }

    /// Returns the ACL token with which an alias check reads the health of another node. If a client registered the
    /// check, the fallback is the anonymous token, never the agent's token.
    pub(super) fn of_alias<'a>(&'a self, own: &'a str, origin: Origin) -> &'a str {
        match self.of(own, origin) {
            "" if origin == Origin::Client => ANONYMOUS,
            token => token,
        }
    }
}
