//! Evaluates binding rules: turns the mapped claims of a JWT into the permissions of a token.

use crate::api::acl::{BindingRule, Grants, JwtConfig, Link, NodeIdentity, ServiceIdentity};
use crate::api::filter::Selector;
use crate::rules::acl::{is_policy_name, template_rules};
use crate::rules::jwt::Identity;

/// The maximum length of a computed name.
const MAX_NAME_BYTES: usize = 256;

/// The kind of object that a rule grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Service,
    Node,
    Role,
    Policy,
    /// A policy template that has no variables, represented by its ACL rules.
    Rules(&'static str),
}

/// A compiled binding rule.
#[derive(Debug)]
pub(super) struct Binding {
    selector: Selector,
    target: Target,
    /// The binding rule's bind name, before its variables are replaced with the JWT's claims. It is empty for
    /// [`Target::Rules`].
    name: String,
}

/// The combined permissions from all matching binding rules. Policies and roles are linked by name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) grants: Grants,
    templates: Vec<&'static str>,
}

impl Bound {
    /// Returns the combined ACL rules of all granted policy templates. Where two templates overlap, `write` takes
    /// precedence over `read`.
    pub(super) fn rules(&self) -> String {
        let mut lines: Vec<&str> = self.templates.iter().flat_map(|rules| rules.split_inclusive('\n')).collect();
        lines.sort_unstable();
        lines.dedup();
        let is_superseded = |line: &str| line.contains("read") && lines.contains(&&*line.replace("read", "write"));
        lines.iter().copied().filter(|line| !is_superseded(line)).collect()
    }
}

impl BindingRule {
    /// Checks that Lictor can evaluate the rule.
    ///
    /// # Errors
    /// Returns a description of the problem if the selector, the bind type or the template is not supported.
    pub fn check(&self) -> Result<(), String> {
        Binding::compile(self).map(drop)
    }
}

impl Binding {
    /// Compiles a rule. Fails if the selector, the bind type or the template is invalid.
    pub(super) fn compile(rule: &BindingRule) -> Result<Self, String> {
        let selector = Selector::parse(&rule.selector).map_err(|why| format!("Selector is invalid: {why}"))?;
        let (name, variable) = (&*rule.bind_name, &*rule.bind_vars_name);
        let (target, name) = match (&*rule.bind_type, name) {
            ("", _) => return Err("no BindType is set".to_owned()),
            (_, "") => return Err("no BindName is set".to_owned()),
            ("templated-policy", "builtin/service" | "builtin/node") if variable.is_empty() => {
                return Err(format!("the template {name} needs BindVars.Name"));
            }
            ("templated-policy", "builtin/service") => (Target::Service, variable),
            ("templated-policy", "builtin/node") => (Target::Node, variable),
            ("templated-policy", _) => (Target::Rules(template_rules(name)?), ""),
            (_, _) if !variable.is_empty() => {
                return Err("BindVars needs BindType to be \"templated-policy\": change BindType, or remove BindVars"
                    .to_owned());
            }
            ("service", _) => (Target::Service, name),
            ("node", _) => (Target::Node, name),
            ("role", _) => (Target::Role, name),
            ("policy", _) => (Target::Policy, name),
            (other, _) => {
                return Err(format!("unknown BindType {other:?}: use service, node, role, policy or templated-policy"));
            }
        };
        Ok(Self { selector, target, name: name.to_owned() })
    }

    /// Checks that the rule would produce a valid name, assuming that every mapped claim has a valid value.
    pub(super) fn check_name(&self, config: &JwtConfig) -> Result<(), String> {
        self.computed_name(config, |_| "fake").map(drop)
    }

    /// Applies this binding rule to a login. If the rule's selector matches `identity`, adds the granted permissions to
    /// `bound`. Fails if the rule's name template expands to an invalid name.
    pub(super) fn apply(
        &self,
        config: &JwtConfig,
        identity: &Identity,
        datacenter: &str,
        bound: &mut Bound,
    ) -> Result<(), String> {
        if !self.selector.matches(identity) {
            return Ok(());
        }
        let name = self.computed_name(config, |name| identity.values.get(name).map_or("", String::as_str))?;
        let Grants { policies, roles, services, nodes } = &mut bound.grants;
        match self.target {
            Target::Service => add(services, ServiceIdentity { name, datacenters: Vec::new() }),
            Target::Node => add(nodes, NodeIdentity { name, datacenter: datacenter.to_owned() }),
            Target::Role => add(roles, Link { name, ..Link::default() }),
            Target::Policy => add(policies, Link { name, ..Link::default() }),
            Target::Rules(rules) => add(&mut bound.templates, rules),
        }
        Ok(())
    }

    /// Replaces each `${value.NAME}` with its value in lowercase, and validates the result.
    fn computed_name<'v>(&self, config: &JwtConfig, value_of: impl Fn(&str) -> &'v str) -> Result<String, String> {
        let (mut name, mut rest) = (String::new(), self.name.as_str());
        while let Some((before, after)) = rest.split_once("${").filter(|_| name.len() <= MAX_NAME_BYTES) {
            let (variable, after) = after.split_once('}').ok_or("invalid BindName: a `${` has no closing `}`")?;
            let mapped = variable.trim().strip_prefix("value.").filter(|mapped| config.maps_value(mapped));
            let mapped = mapped.ok_or_else(|| {
                format!(
                    "invalid BindName: unknown variable {variable:?}: use value.NAME with a name from ClaimMappings"
                )
            })?;
            name.extend([before, &value_of(mapped).to_ascii_lowercase()]);
            rest = after;
        }
        name.push_str(rest);
        let has_only = |is_allowed: fn(&u8) -> bool| {
            (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(|c| is_allowed(&c) || b"-_".contains(&c))
        };
        let (is_valid, allowed) = match self.target {
            Target::Rules(_) => return Ok(name),
            Target::Role => (has_only(u8::is_ascii_alphanumeric), "letters, digits, '-' and '_'"),
            Target::Policy => {
                // A claim must not supply the slash, or a JWT could select a policy under another prefix.
                let has_own_slash = !name.contains('/') || self.name.contains('/');
                let is_valid = is_policy_name(&name, MAX_NAME_BYTES) && has_own_slash;
                (is_valid, "letters, digits, '-' and '_', and at most one '/' that is not part of a claim")
            }
            Target::Service | Target::Node => (
                has_only(|c| c.is_ascii_lowercase() || c.is_ascii_digit()) && name.trim_matches(['-', '_']) == name,
                "lowercase letters, digits, '-' and '_', with a letter or digit at both ends",
            ),
        };
        if is_valid {
            return Ok(name);
        }
        let shown: String = name.chars().take(MAX_NAME_BYTES).collect();
        Err(format!(
            "invalid BindName: the computed name {shown:?} must be 1 to {MAX_NAME_BYTES} characters long and contain \
             only {allowed}"
        ))
    }
}

fn add<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::acl::{AuthMethod, Syntax};
    use crate::rules::acl::Policy;

    fn config() -> JwtConfig {
        let config = r#"{"JWKSURL": "https://a", "ClaimMappings": {"a": "task", "b": "team"}}"#.to_owned();
        AuthMethod { name: "m".into(), kind: "jwt".into(), config, ..AuthMethod::default() }.jwt_config().unwrap()
    }

    fn compile(kind: &str, name: &str, variable: &str) -> Result<Binding, String> {
        let (bind_type, bind_name, bind_vars_name) = (kind.into(), name.into(), variable.into());
        Binding::compile(&BindingRule { bind_type, bind_name, bind_vars_name, ..BindingRule::default() })
    }

    fn bind(task: &str, rules: &[(&str, &str, &str)]) -> Result<Bound, String> {
        let (mut identity, mut bound) = (Identity::default(), Bound::default());
        identity.values.insert("task".to_owned(), task.to_owned());
        for (kind, name, variable) in rules {
            compile(kind, name, variable)?.apply(&config(), &identity, "dc2", &mut bound)?;
        }
        Ok(bound)
    }

    #[test]
    fn matching_rules_are_combined() {
        let rules = [
            ("service", "${value.task}", ""),
            ("templated-policy", "builtin/service", "${ value.task }"),
            ("node", "n-${value.task}", ""),
            ("role", "Team-${value.team}", ""),
        ];
        let Grants { services, nodes, roles, .. } = bind("Web", &rules).unwrap().grants;
        assert_eq!(services, [ServiceIdentity { name: "web".into(), datacenters: Vec::new() }]);
        assert_eq!(nodes, [NodeIdentity { name: "n-web".into(), datacenter: "dc2".into() }]);
        assert_eq!(roles, [Link { name: "Team-".into(), ..Link::default() }]);
    }

    #[test]
    fn claim_cannot_inject_rules_or_variables() {
        for task in ["", "-a", "a\" { policy = \"write\" }", "${value.team}", "\u{212a}", &"a".repeat(257)] {
            assert!(bind(task, &[("service", "${value.task}", "")]).is_err(), "{task}");
        }
    }

    #[test]
    fn only_the_rule_supplies_the_slash_of_a_policy_name() {
        assert!(bind("app", &[("policy", "team/${value.task}", "")]).is_ok());
        assert!(bind("builtin/global-read-only", &[("policy", "${value.task}", "")]).is_err());
    }

    #[test]
    fn overlapping_templates_keep_the_greater_access() {
        let names = ["builtin/dns", "builtin/nomad-client", "builtin/nomad-server"];
        let rules = bind("a", &names.map(|name| ("templated-policy", name, ""))).unwrap().rules();
        assert_eq!(rules.lines().filter(|line| line.starts_with("service")).count(), 1);
        assert!(rules.contains("service_prefix \"\" { policy = \"write\" }") && rules.contains("query_prefix"));
        Policy::parse_as(&rules, Syntax::POLICY).unwrap();
    }

    #[test]
    fn invalid_rule_is_rejected_when_written() {
        for (kind, name, variable, part) in [
            ("service", "${value.other}", "", "unknown variable"),
            ("service", "${list.task}", "", "unknown variable"),
            ("service", "${value.task", "", "closing"),
            ("service", "Web", "", "lowercase"),
            ("service", "web", "x", "BindVars"),
            ("group", "web", "", "unknown BindType"),
            ("templated-policy", "builtin/node", "", "BindVars.Name"),
            ("templated-policy", "builtin/api-gateway", "x", "not supported"),
        ] {
            let why = compile(kind, name, variable).and_then(|binding| binding.check_name(&config())).unwrap_err();
            assert!(why.contains(part), "{kind} {name}: {why}");
        }
    }
}
