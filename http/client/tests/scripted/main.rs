//! Tests the client over a scripted transport, with tokio's clock paused.

mod changes;
mod locks;
mod requests;
mod script;
mod watches;
