//! Cargo requires a target in each package. This one is a benchmark, because neither `cargo build` nor `cargo test`
//! builds those.

fn main() {}
