//! Tests how `lock`, watches, remote execution and script checks run and stop their commands.

#![cfg(target_os = "linux")]

mod fixture;
mod stopping;
#[path = "../support/mod.rs"]
mod support;
mod terminal;
