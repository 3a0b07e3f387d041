//! The Lictor agent as a library.
//!
//! [`Agent`] starts a complete agent inside the current process, on free ports, and stops it when it is dropped. Use it to test
//! code that talks to Lictor or Consul:
//!
//! ```
//! let agent = lictor_agent::Agent::dev()?;
//! println!("CONSUL_HTTP_ADDR={}", agent.http_address().expect("HTTP is enabled by default"));
//! # Ok::<(), lictor_agent::Error>(())
//! ```
//!
//! [`Builder`] configures access control, data directories and clusters of several agents. The [`daemon`] module runs an agent
//! that owns its process, and implements `lictor agent`.

// Each module imports only modules that come before it in this order:
//
// 1. `version`, `blocking`, `support`, `notify`, `pid_file`, `registered`: small helpers
// 2. `watch`: watch definitions and handlers
// 3. `settings`: the table of settings, and the parsers of files and options
// 4. `log`, `audit`, `backup`, `inspector`, `metrics`
// 5. `plan`, `inputs`, `auto_ports`, `socket_store`: defaults, validation, and the sockets of the previous run
// 6. `running`, `configtest`, `config_dir`: sockets, certificates, and the start of the servers
// 7. `instance`: reloads
// 8. `embedded`, `daemon`: the two entry points
mod audit;
mod auto_ports;
mod backup;
mod blocking;
mod config_dir;
mod configtest;
pub mod daemon;
mod embedded;
mod inputs;
mod inspector;
mod instance;
mod ipv6_only;
mod log;
mod memory_limit;
mod memory_shares;
mod metrics;
mod notify;
mod pid_file;
mod plan;
mod registered;
mod running;
mod settings;
mod socket_store;
#[doc(hidden)]
pub mod support;
mod version;
#[doc(hidden)]
pub mod watch;

pub use embedded::{Agent, Builder, Error};
#[cfg(test)]
use lictor_test_signals as _;
#[doc(hidden)]
pub use settings::service_files;
pub use version::{REVISION, VERSION};
#[doc(hidden)]
pub use version::{consul_version, is_named_consul};
