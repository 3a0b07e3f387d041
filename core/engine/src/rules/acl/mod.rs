//! ACL rules: parsing them and evaluating the permissions that they grant (see `docs/guide/acl.md`).
//!
//! A token's rules are written in HCL or JSON, and allow or deny reads and writes. Rules for resources such as keys,
//! services and nodes match by name or prefix. Other rules, such as `operator`, cover a whole area. The default policy
//! applies where no rule matches. A management token has all permissions.
//!
//! | file | subject |
//! |---|---|
//! | `policy.rs` | parsed rules, and their lookup by longest prefix |
//! | `rule.rs` | single rules, and the resources that they govern |
//! | `parse.rs` | the parser of rules |
//! | `translate.rs` | the translation of legacy token rules into policy rules |
//! | `templates.rs` | the rules of policy templates |
//! | `words.rs` | the detection of unknown words in rules |
//! | `commands.rs` | the keys, events and sessions that `command` rules govern |
//! | `authority.rs` | a token's rules combined with the default policy |
//! | `authority/explain.rs` | the reason why a token has or lacks a permission |
//!
//! Tokens are part of the replicated store (`store/acl/`). `authorize/` is the single place that decides which
//! permission each request needs.

mod authority;
mod commands;
mod key_range;
mod parse;
mod policy;
mod rule;
mod templates;
mod translate;
mod words;

pub(crate) use authority::Holder;
pub use authority::{Authority, Basis, Enforced};
pub(crate) use commands::{JOB_SESSION_TTL, command_of_job_key, command_of_key, rollout_lock, service_of_rollout_lock};
pub use commands::{NAMED_EVENT_PREFIX, NAMED_KEY_PREFIX, NAMED_SESSION_PREFIX};
pub(crate) use key_range::{KeyRange, Readable};
pub use parse::{BadRules, MAX_RULES_BYTES, Syntax};
pub(crate) use policy::is_policy_name;
pub use policy::{Access, Policy, Prefixes};
pub use rule::{Resource, Rule};
pub use templates::template_rules;
pub use translate::translate;
