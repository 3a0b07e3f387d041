//! Tests of the client over a scripted transport, on tokio's paused clock.

mod changes;
mod locks;
mod requests;
mod script;
mod watches;
