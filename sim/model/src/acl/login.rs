//! Auth methods, binding rules, logins and locally stored tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lictor_core::api::Error;
use lictor_core::api::acl::{BindingRule, Grants, Link, Records, Syntax, Token};
use lictor_core::id::Index;
use lictor_core::store::acl::{AuthCommand, Stamp, VerifiedLogin};
use uuid::Uuid;

use super::changes::Written;
use super::queries::Names;
use super::{Tables, refuse_if, rows};

const MOST_METHODS: usize = 128;
const MOST_BINDINGS: usize = 1_024;

/// The mapped claims of a JWT.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Claims {
    /// The claims that binding rules see as `value.NAME`.
    pub values: BTreeMap<&'static str, &'static str>,
    /// The claims that binding rules see as `list.NAME`.
    pub lists: BTreeMap<&'static str, Vec<&'static str>>,
}

impl Claims {
    /// Evaluates a selector that is empty, or has the form `"NAME" in value` or `"ITEM" in list.NAME`.
    fn satisfy(&self, selector: &str) -> bool {
        let Some((item, set)) = selector.split_once(" in ") else { return selector.is_empty() };
        let item = item.trim_matches('"');
        match set.strip_prefix("list.") {
            Some(name) => self.lists.get(name).is_some_and(|list| list.contains(&item)),
            None => self.values.contains_key(item),
        }
    }

    fn fill(&self, template: &str) -> String {
        self.values.iter().fold(template.to_owned(), |text, (name, value)| {
            text.replace(&format!("${{value.{name}}}"), &value.to_lowercase())
        })
    }
}

impl Tables {
    /// Returns the service identities that the binding rules of an auth method grant for these claims.
    #[must_use]
    pub fn bound_services(&self, method: &str, claims: &Claims) -> BTreeSet<String> {
        let rules = rows(&self.bindings).filter(|rule| rule.auth_method == method && rule.bind_type == "service");
        rules.filter(|rule| claims.satisfy(&rule.selector)).map(|rule| claims.fill(&rule.bind_name)).collect()
    }

    pub(super) fn change_auth(&mut self, index: Index, command: AuthCommand, stamp: Stamp) -> Written {
        match command {
            AuthCommand::SetMethod(mut method) => {
                let before = self.methods.get(&method.name);
                refuse_if(before.is_none() && self.methods.len() >= MOST_METHODS, "")?;
                method.create_index = before.map_or(index, |before| before.create_index);
                method.modify_index = index;
                let method = Arc::new(method);
                self.methods.insert(method.name.clone(), Arc::clone(&method));
                return Ok(Some(Records::AuthMethods(vec![method])));
            }
            AuthCommand::DeleteMethod(name) => {
                self.methods.remove(&name);
                self.bindings =
                    self.bindings.clone().into_iter().filter(|(_, rule)| rule.auth_method != name).collect();
                for token in rows(&self.tokens.clone()).filter(|token| token.auth_method() == Some(&name)) {
                    // A replicated token comes from the primary's method of the same name.
                    if token.is_stored_locally() || self.replica.is_none() {
                        self.delete_token(index, &token.id);
                    }
                }
            }
            AuthCommand::SetRule(rule) => return self.set_binding(index, rule, stamp.id),
            AuthCommand::DeleteRule(id) => drop(self.bindings.remove(&id)),
            AuthCommand::Login(login) => return Ok(Some(self.write_token(index, self.login_token(login, stamp)?))),
            AuthCommand::CreateLocalToken(spec) => {
                return Ok(Some(self.write_token(index, self.new_token(spec, stamp, true)?)));
            }
            AuthCommand::ExpireLocalTokens => self.expire(index, stamp.time, Token::is_stored_locally),
            AuthCommand::ShareKeys(_) => {}
            other => panic!("the model has no rule for the command `{other}`"),
        }
        Ok(None)
    }

    fn set_binding(&mut self, index: Index, mut rule: BindingRule, fresh: Uuid) -> Written {
        if let Some(before) = self.bindings.get(&rule.id) {
            refuse_if(!rule.auth_method.is_empty() && rule.auth_method != before.auth_method, "is immutable")?;
            rule.auth_method.clone_from(&before.auth_method);
            rule.create_index = before.create_index;
        } else {
            refuse_if(!rule.id.is_nil(), "cannot find binding rule")?;
            refuse_if(rule.auth_method.is_empty(), "no AuthMethod")?;
            refuse_if(!self.methods.contains_key(&rule.auth_method), "cannot find auth method")?;
            refuse_if(self.bindings.len() >= MOST_BINDINGS, "")?;
            rule.id = fresh;
            rule.create_index = index;
        }
        rule.modify_index = index;
        let rule = Arc::new(rule);
        self.bindings.insert(rule.id, Arc::clone(&rule));
        Ok(Some(Records::BindingRules(vec![rule])))
    }

    fn login_token(&self, login: VerifiedLogin, stamp: Stamp) -> Result<Token, Error> {
        let VerifiedLogin { token: mut spec, rules, method_created, .. } = login;
        if self.methods.get(&spec.auth_method).map(|method| method.create_index) != Some(method_created) {
            return Err(Error::LoginDenied("ACL not found".to_owned()));
        }
        let existing = |names: Names<'_>, links: &[Link]| -> Vec<Link> {
            links
                .iter()
                .filter_map(|link| names.find(link))
                .collect::<BTreeSet<_>>()
                .into_iter()
                .map(Link::from)
                .collect()
        };
        spec.grants.policies = existing(self.policy_names(), &spec.grants.policies);
        spec.grants.roles = existing(self.role_names(), &spec.grants.roles);
        if spec.grants == Grants::default() && rules.is_empty() {
            return Err(Error::LoginDenied("Permission denied".to_owned()));
        }
        let is_local = spec.local_to.is_some();
        let syntax = if rules.is_empty() { Syntax::TOKEN } else { Syntax::POLICY };
        Ok(Token { rules, syntax, ..self.new_token(spec, stamp, is_local)? })
    }
}
