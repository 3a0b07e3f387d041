//! End-to-end tests: real agents and commands as processes, with real sockets and disks. They are one binary, as each
//! further one would be linked and run on its own.

mod acl;
mod acl_page;
mod acl_rules;
mod agent;
mod ages;
mod checks;
mod clients;
mod cluster;
mod commands;
mod configuration;
mod disk_full;
mod dns;
mod durability;
mod exec;
mod formats;
mod guard;
mod keyring;
mod kv;
mod limits;
mod locks;
mod log_loss;
mod logs;
mod metrics;
mod netns;
mod operator;
mod replace;
mod resolvers;
mod security_page;
mod start_page;
mod status;
mod tls;
mod ui;
mod ui_browser;
mod upgrade;
mod wan;
