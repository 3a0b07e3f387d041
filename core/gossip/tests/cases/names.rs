//! Tests of member names that differ only in case.

use lictor_gossip::Status;

use crate::pool::{Pool, address};
use crate::seconds;

#[test]
fn replacement_member_is_listed_with_its_own_capitalization() {
    let mut pool = Pool::joined(1, 2);
    pool.start("N0", address(9), false);
    pool.join("N0", "n1");
    pool.run_until(seconds(20), Pool::agree);
    pool.kill("N0");
    pool.run_until(seconds(60), |pool| pool.all_see("N0", Status::Failed));
    pool.start("n0", address(8), false);
    pool.join("n0", "n1");
    // `Pool::agree` compares names case-sensitively.
    pool.run_until(seconds(60), Pool::agree);
}
