//! The version of this build, and the name under which the program was started.

use std::path::Path;

use lictor_core::config::COMPATIBLE_BUILD;

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of this build, or an empty string if it was not known at build time.
pub const REVISION: &str = match option_env!("LICTOR_REVISION") {
    Some(revision) => revision,
    None => "",
};

/// Returns the Consul version that this build is compatible with. The HTTP API reports the same version.
#[must_use]
pub fn consul_version() -> &'static str {
    COMPATIBLE_BUILD.split_once(':').map_or(COMPATIBLE_BUILD, |(version, _)| version)
}

/// Returns whether this program was started under the name `consul`. If so, the program prints its version and startup
/// lines in Consul's format, because deployment tools and test libraries expect that format.
#[must_use]
pub fn is_named_consul() -> bool {
    std::env::args_os().next().is_some_and(|name| Path::new(&name).file_name().is_some_and(|name| name == "consul"))
}
