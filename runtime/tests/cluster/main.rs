//! Integration tests that run agents in this process, using real sockets and disks.

mod crashes;
mod exec;
mod extensions;
mod gossip;
mod harness;
mod load;
mod membership;
mod recovery;
mod single_agent;

use lictor_test_signals as _;
