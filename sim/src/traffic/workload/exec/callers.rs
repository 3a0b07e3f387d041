//! The users' narrowly scoped tokens, which exist only in plans with access control.

use lictor_core::api::acl::{Change, Grants, Link, Policy, Request, RuleSet, TokenSpec};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::controls::GRANTED;
use crate::check::access::Ledger;
use crate::world::kernel::{Ask, World};

/// The timeout of a request that creates a policy or a token.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A user with a narrowly scoped token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    /// A user whose token allows the named command [`GRANTED`]. The token has no ACL rules for keys, sessions or
    /// events.
    Operator,
    /// A user who may write the keys under `_rexec`, all sessions and all events, but may not run any named command.
    Forger,
}

impl Caller {
    /// Returns the name of the caller's policy and token.
    const fn name(self) -> &'static str {
        match self {
            Self::Operator => "exec-operator",
            Self::Forger => "exec-forger",
        }
    }

    pub(super) fn secret(self) -> String {
        Uuid::new_v5(&Uuid::NAMESPACE_OID, self.name().as_bytes()).to_string()
    }

    fn rules(self) -> String {
        let reads = ["agent_prefix", "node_prefix", "service_prefix"].map(|resource| (resource, "", "read"));
        let writes: &[_] = match self {
            Self::Operator => &[("command", GRANTED, "write")],
            Self::Forger => {
                &[("key_prefix", "_rexec", "write"), ("event_prefix", "", "write"), ("session_prefix", "", "write")]
            }
        };
        let rule = |(resource, name, access): &(&str, &str, &str)| {
            format!("{resource} \"{name}\" {{ policy = \"{access}\" }}\n")
        };
        reads.iter().chain(writes).map(rule).collect::<Vec<_>>().concat()
    }

    /// Returns the next ACL change needed to set up this caller. The policy is created first, and then the token.
    /// Returns `None` if both exist.
    fn missing(self, ledger: &Ledger) -> Option<Change> {
        let name = self.name().to_owned();
        if !ledger.has_named(&name) {
            let rules = RuleSet::new(self.rules(), Vec::new());
            return Some(Change::SetPolicy(Policy { name, rules, ..Policy::default() }));
        }
        let grants = Grants { policies: vec![Link { id: Uuid::nil(), name }], ..Grants::default() };
        let token = TokenSpec { secret: self.secret(), grants, ..TokenSpec::default() };
        (!ledger.has_token(&token.secret)).then_some(Change::CreateToken(token))
    }
}

/// Requests the missing policies and tokens.
pub(super) fn create_tokens(world: &mut World) {
    let changes: Vec<Change> = {
        let ledger = world.record.shared.lock::<Ledger>();
        [Caller::Operator, Caller::Forger].iter().filter_map(|caller| caller.missing(&ledger)).collect()
    };

    if let Some(leader) = world.leader() {
        for change in changes {
            world.ask(leader, Ask::new(Request::Change(Box::new(change))).within(TIMEOUT));
        }
    }
}
