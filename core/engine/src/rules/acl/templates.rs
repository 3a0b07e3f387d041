//! The rules of Consul's policy templates, for logins and for the import of templated policies.

/// The policy templates that take no variables, each with its ACL rules.
const TEMPLATES: [(&str, &str); 3] = [
    (
        "builtin/dns",
        "node_prefix \"\" { policy = \"read\" }\nquery_prefix \"\" { policy = \"read\" }\n\
         service_prefix \"\" { policy = \"read\" }\n",
    ),
    (
        "builtin/nomad-client",
        "agent_prefix \"\" { policy = \"read\" }\nkey_prefix \"\" { policy = \"read\" }\n\
         node_prefix \"\" { policy = \"read\" }\nservice_prefix \"\" { policy = \"write\" }\n",
    ),
    (
        "builtin/nomad-server",
        "acl = \"write\"\nagent_prefix \"\" { policy = \"read\" }\nnode_prefix \"\" { policy = \"read\" }\n\
         service_prefix \"\" { policy = \"write\" }\n",
    ),
];

/// Returns the rules of a policy template that takes no variables, such as `builtin/dns`.
///
/// # Errors
/// Fails with a message that lists the supported templates.
pub fn template_rules(name: &str) -> Result<&'static str, String> {
    TEMPLATES.into_iter().find(|(known, _)| *known == name).map(|(_, rules)| rules).ok_or_else(|| {
        let known = TEMPLATES.map(|(known, _)| known).join(", ");
        format!("the template {name:?} is not supported: use builtin/service, builtin/node, {known}")
    })
}
