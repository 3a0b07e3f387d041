//! Tests of Raft state machines on an unreliable network.

mod group;

tests! {
    group: run * 8;
}
