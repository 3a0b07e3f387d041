//! Access control: the rules of tokens (`http-api.txt`, "ACL").
//!
//! The rules of a token, in HCL or JSON, allow or deny reading and writing: of keys, services, nodes and the like by prefix, and of other things as a whole. Where no rule matches, the default policy decides. A management
//! token may do everything.
//!
//! | file | subject |
//! |---|---|
//! | `policy.rs` | rules for lookup: the longest prefix decides |
//! | `parse.rs` | parser of rules |
//! | `translate.rs` | the rules of a token, written as those of a policy |
//! | `words.rs` | words of rules that mean nothing here |
//! | `commands.rs` | the keys, events and sessions that rules for named commands govern |
//! | `authority.rs` | the rules of a token, combined with the default policy |
//!
//! Tokens are replicated (`store/acl/`). `authorize/` decides in one place which permission each request needs.

mod authority;
mod commands;
mod parse;
mod policy;
mod translate;
mod words;

pub(crate) use authority::Holder;
pub use authority::{Authority, Enforced};
pub(crate) use commands::command_of_job_key;
pub use commands::{NAMED_EVENT_PREFIX, NAMED_KEY_PREFIX, NAMED_SESSION_PREFIX};
pub use parse::{BadRules, MAX_RULES_BYTES, Syntax};
pub(crate) use policy::without_case;
pub use policy::{Access, Policy, Prefixes};
pub use translate::translate;
