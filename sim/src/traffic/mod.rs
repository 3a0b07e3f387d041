//! The sources of requests: the built-in workloads, their HTTP encoder, and the guest programs of users.

pub mod guest;
mod rest;
pub mod workload;
