//! The HTTP endpoints, grouped by subject. Each module parses the requests and serializes the responses for its routes.

pub(crate) mod acl;
pub(crate) mod activity;
pub(crate) mod agent;
pub(crate) mod catalog;
pub(crate) mod catalog_json;
pub(crate) mod changes;
pub(crate) mod coordinate;
pub(crate) mod enrollment;
pub(crate) mod event;
pub mod exec;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod keyring;
pub(crate) mod kv;
pub(crate) mod locks;
pub(crate) mod mesh;
pub(crate) mod openapi;
pub(crate) mod operator;
pub(crate) mod query;
pub(crate) mod server_tasks;
pub(crate) mod session;
pub(crate) mod status;
pub(crate) mod txn;
