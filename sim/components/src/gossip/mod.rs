//! Tests of the gossip state machine.

mod broadcasts;
mod capacity;
mod claims;
mod conflicts;
mod coordinates;
mod exchanges;
mod joins;
mod key_races;
mod keys;
mod probes;
mod wire;

tests! {
    broadcasts: rounds * 6, leave * 4, events * 4;
    capacity: datagrams * 2, tables;
    claims: merging * 14;
    conflicts: vote * 16, duplicate_id * 6;
    coordinates: updates * 3, directions;
    exchanges: join * 4, intervals * 3, newcomers * 3, profiles;
    joins: long_list * 2;
    key_races: overlaps * 3, slow_disk, interruptions * 3;
    keys: keyring * 2, operation * 12;
    probes: schedule * 4, answers * 4, suspicion * 6;
    wire: field_limits, refusals * 3;
}
