//! The engine's integration tests, in one binary: each more would link the whole engine once more.

mod cluster;
mod log_text;
mod pool;
mod registrations;
mod storage;
mod store;
mod wan;
mod wire;
mod world;
