//! The choice of the token that acts for a service or check.

use super::registry::Origin;
use crate::api::acl::ANONYMOUS;
use crate::config::Acl;

/// The agent's tokens that stand in for the token of a service or check.
#[derive(Debug, Default)]
pub(super) struct Tokens {
    pub(super) default: Option<String>,
    config_file: Option<String>,
}

impl Tokens {
    /// Copies the tokens that the agent has now.
    pub(super) fn update(&mut self, acl: &Acl) {
        self.default.clone_from(&acl.token);
        self.config_file.clone_from(&acl.config_file_token);
    }

    /// Returns the token that writes a service or check to the catalog: its `own`, else the one for configuration files if it
    /// comes from there, else the default token. An empty result stands for the agent's token.
    pub(super) fn of<'a>(&'a self, own: &'a str, origin: Origin) -> &'a str {
        if !own.is_empty() {
            return own;
        }
        let of_file = self.config_file.as_deref().filter(|_| origin == Origin::File);
        of_file.or(self.default.as_deref()).unwrap_or_default()
    }

    /// Returns the token with which an alias check reads another node. A client's check never reads with the agent's token.
    pub(super) fn of_alias<'a>(&'a self, own: &'a str, origin: Origin) -> &'a str {
        match self.of(own, origin) {
            "" if origin == Origin::Client => ANONYMOUS,
            token => token,
        }
    }
}
