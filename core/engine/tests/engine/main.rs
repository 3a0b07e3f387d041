//! The engine's integration tests. They share one binary, because each additional binary would link the whole engine
//! again.

mod log_text;
mod registrations;
mod storage;
mod store;
mod wire;
