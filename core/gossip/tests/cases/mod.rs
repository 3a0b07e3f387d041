//! Gossip integration tests, grouped by topic. They are compiled as part of `golden.rs`.

mod bounds;
mod direct;
mod encryption;
mod leaving;
mod names;
mod survivors;
