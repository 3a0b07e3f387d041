//! The rules of access control, and the language in which they and configurations are written.

pub mod acl;
pub mod hcl;
pub mod jwt;
pub mod pattern;
