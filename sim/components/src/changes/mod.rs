//! Tests of change streams.

mod batches;
mod journal;
mod selections;

tests! {
    batches: key_batches, catch_up, merges, many_services;
    journal: overflow;
    selections: check;
}
