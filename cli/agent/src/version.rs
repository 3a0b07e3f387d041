//! The version of this build.

/// The version of this build.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of this build, or an empty string if it was not known at build time.
pub const REVISION: &str = match option_env!("LICTOR_REVISION") {
    Some(revision) => revision,
    None => "",
};
