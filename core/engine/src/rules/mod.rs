//! ACL rules, and the parsers that rules and configuration files need: HCL, JWTs and regular expressions.

pub mod acl;
pub mod hcl;
pub mod jwt;
pub mod pattern;
