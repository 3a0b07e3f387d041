//! Compiles mimalloc without its large pages, from the sources of `libmimalloc-sys`. `src/allocator.rs` links the result.
//!
//! Large pages reserve 4 MiB per thread for each size between 80 and 512 KiB. With values of mixed sizes, that costs about
//! 100 MiB of a limit such as `ulimit -d`. Only a C macro disables them. `libmimalloc-sys` has no feature for that macro,
//! and `cargo install --git` ignores the `CFLAGS` of `.cargo/config.toml`.

use std::env::{self, VarError};
use std::path::PathBuf;

fn main() -> Result<(), VarError> {
    let headers = PathBuf::from(env::var("DEP_MIMALLOC_INCLUDE_DIR")?);
    let sources = headers.with_file_name("src");

    let mut build = cc::Build::new();
    build.include(&headers).include(&sources).file(sources.join("static.c"));
    build.define("MI_ENABLE_LARGE_PAGES", "0");

    // These are the options of `libmimalloc-sys` with the feature `no_thp`.
    build.define("MI_NO_THP", "1").define("MI_DEBUG", "0").define("MI_BUILD_RELEASE", None).define("NDEBUG", None);
    build.flag("-ftls-model=initial-exec").flag("-Wno-error=date-time").warnings(false);

    // This package is optimized for size, but every request uses the allocator.
    if env::var("OPT_LEVEL")? != "0" {
        build.opt_level(3);
    }

    // Cargo would link the archive into this package's library, whose users choose their own allocator.
    build.cargo_metadata(false).compile("lictor_mimalloc");
    println!("cargo::rustc-link-search=native={}", env::var("OUT_DIR")?);
    println!("cargo::rerun-if-changed=build.rs");
    Ok(())
}
