//! The engine's integration tests, in one binary: each more would link the whole engine once more.

mod log_text;
mod registrations;
mod storage;
mod store;
mod wire;
