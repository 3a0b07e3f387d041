//! Validates ACL token writes and converts them into commands.

use super::{WriteValidator, acl_change};
use crate::agent::login;
use crate::api::Error;
use crate::api::acl::{self, ANONYMOUS, Kind, NewToken, Request, Token, is_built_in};
use crate::id::Index;
use crate::peers::wire;
use crate::rules::acl::{MAX_RULES_BYTES, Policy};
use crate::state::store::Command;
use crate::state::store::acl::{Command as Change, Stamp};

/// The maximum size of a token in bytes: the limit for its rules, plus ample space for its ID and name.
const TOKEN_BYTES: usize = MAX_RULES_BYTES + (4 << 10);

/// Rejects a token or login that is too large. This check runs before the request is routed.
pub(crate) fn check_token(request: &Request) -> Result<(), Error> {
    if let Request::Auth(change) = request
        && let acl::AuthChange::Login(login) = &**change
    {
        login::check_size(login)?;
    }
    let rules = if let Request::Set(wanted) = request { wanted.rules.len() } else { 0 };
    let limit = match wire::size(request) {
        _ if rules > MAX_RULES_BYTES => MAX_RULES_BYTES,
        size if size > TOKEN_BYTES => TOKEN_BYTES,
        _ => return Ok(()),
    };
    Err(Error::TokenTooLarge { limit })
}

/// Returns whether a request needs a randomly generated ID for a new ACL object.
pub(super) fn needs_fresh_id(request: &Request) -> bool {
    match request {
        Request::Set(wanted) => wanted.id.is_empty(),
        Request::Clone { .. } | Request::Change(_) => true,
        Request::Destroy { .. }
        | Request::Info { .. }
        | Request::Resolve { .. }
        | Request::List { .. }
        | Request::Query { .. }
        | Request::Changes { .. }
        | Request::Auth(_)
        | Request::Permit(_)
        | Request::Hold(_)
        | Request::Check { .. }
        | Request::Replication => false,
    }
}

impl WriteValidator<'_> {
    /// Returns the command for an ACL write.
    pub(super) fn acl(&self, request: &Request) -> Result<Command, Error> {
        let change = match request {
            Request::Set(wanted) => Change::Set(self.token(wanted)?),
            Request::Clone { id } => Change::Clone { source: id.clone(), id: self.fresh.to_string() },
            Request::Destroy { id } if id == ANONYMOUS => return Err(Error::AnonymousStays),
            Request::Destroy { id } => Change::Destroy { id: id.clone() },
            Request::Change(change) => {
                let stamp = self.stamp(change)?;
                Change::Change {
                    change: Box::new(acl_change::validated(change, self.store, self.time_of_day, self.limits)?),
                    stamp,
                }
            }
            other => unreachable!("{other:?} is not a write request"),
        };
        Ok(Command::Acl(change))
    }

    fn stamp(&self, change: &acl::Change) -> Result<Stamp, Error> {
        let reset_index = if let acl::Change::Bootstrap { .. } = change { self.store.reset_index() } else { Index(0) };
        if reset_index != self.reset_index && self.reset_index > Index(0) {
            let given = self.reset_index;
            let rule = format!(
                "the correct index in acl-bootstrap-reset: the file contains {given} (reset index: {reset_index})"
            );
            return Err(Error::Lacks { token: "ACL bootstrap no longer allowed: the leader".to_owned(), rule });
        }
        if reset_index != self.reset_index {
            // Anyone may request a bootstrap, so reject it here instead of using space in the log.
            return Err(Error::Bootstrapped { reset_index });
        }
        Ok(Stamp { reset_index, ..Stamp::new(self.fresh, self.time_of_day) })
    }

    fn token(&self, wanted: &NewToken) -> Result<Token, Error> {
        let NewToken { id, name, kind, rules } = wanted;
        let kind = Kind::parse(kind).ok_or(Error::BadTokenKind)?;
        if is_built_in(id) {
            return Err(Error::RootStays);
        }
        Policy::parse(rules).map_err(|bad| Error::BadRules(bad.0))?;
        Ok(Token {
            id: if id.is_empty() { self.fresh.to_string() } else { id.clone() },
            name: name.clone(),
            kind,
            rules: rules.clone(),
            ..Token::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::agent::leadership::lock_delays::LockDelays;
    use crate::config::Limits;
    use crate::rules::acl::Authority;
    use crate::state::store::Store;
    use crate::time::Instant;

    fn validated(request: &Request) -> Result<Command, Error> {
        check_token(request)?;
        let (limits, store, lock_delays) = (Limits::default(), Store::default(), LockDelays::default());
        let fresh = Uuid::from_u128(7);
        let validator = WriteValidator {
            now: Instant::ZERO,
            limits: &limits,
            store: &store,
            lock_delays: &lock_delays,
            authority: &Authority::everything(),
            fresh,
            reset_index: Index(0),
            time_of_day: None,
        };
        validator.acl(request)
    }

    fn set(id: &str, kind: &str, rules: &str) -> Request {
        Request::Set(NewToken {
            id: id.to_owned(),
            name: "n".to_owned(),
            kind: kind.to_owned(),
            rules: rules.to_owned(),
        })
    }

    #[test]
    fn token_gets_an_id_unless_it_has_one() {
        for (id, expected) in [("", "00000000-0000-0000-0000-000000000007"), ("own", "own")] {
            let request = set(id, "management", "# none");
            assert_eq!(needs_fresh_id(&request), id.is_empty());
            let Ok(Command::Acl(Change::Set(token))) = validated(&request) else { panic!("{id}") };
            assert_eq!((token.id.as_str(), token.kind, token.rules.as_str()), (expected, Kind::Management, "# none"));
        }
        let (source, id) = ("own".to_owned(), "00000000-0000-0000-0000-000000000007".to_owned());
        let request = Request::Clone { id: source.clone() };
        assert!(needs_fresh_id(&request));
        assert_eq!(validated(&request), Ok(Command::Acl(Change::Clone { source, id })));
    }

    #[test]
    fn invalid_token_is_rejected_before_the_log() {
        assert_eq!(validated(&set("a", "", "{{")), Err(Error::BadTokenKind), "the kind is looked at first");
        assert_eq!(validated(&set("manage", "client", "")), Err(Error::RootStays));
        let bad = "Invalid key policy: acl.KeyPolicy{Prefix:\"\", Policy:\"bogus\"}".to_owned();
        assert_eq!(validated(&set("a", "client", "key \"\" { policy = \"bogus\" }")), Err(Error::BadRules(bad)));
        assert!(matches!(validated(&set("a", "management", "{{")), Err(Error::BadRules(_))));
        assert_eq!(validated(&Request::Destroy { id: ANONYMOUS.to_owned() }), Err(Error::AnonymousStays));
        let id = "nosuch".to_owned();
        assert_eq!(validated(&Request::Destroy { id: id.clone() }), Ok(Command::Acl(Change::Destroy { id })));
    }

    #[test]
    fn token_size_is_limited() {
        let comment = |bytes: usize| format!("#{}", "x".repeat(bytes - 1));
        assert!(validated(&set("a", "client", &comment(MAX_RULES_BYTES))).is_ok());
        let limit = MAX_RULES_BYTES;
        assert_eq!(validated(&set("a", "client", &comment(limit + 1))), Err(Error::TokenTooLarge { limit }));
        let limit = TOKEN_BYTES;
        assert_eq!(validated(&set(&comment(limit), "client", "")), Err(Error::TokenTooLarge { limit }));
        assert_eq!(validated(&Request::Clone { id: comment(limit) }), Err(Error::TokenTooLarge { limit }));
    }
}
