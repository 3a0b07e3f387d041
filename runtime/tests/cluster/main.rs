//! Integration tests that run agents in this process, using real sockets and disks.

mod exec;
mod four;
mod gossip;
mod harness;
mod load;
mod one;
mod recovery;
mod three;

use lictor_test_signals as _;
