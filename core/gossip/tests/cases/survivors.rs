//! Tests of pools in which most members have failed.

use lictor_base::time::Duration;
use lictor_gossip::Event;

use crate::pool::Pool;

#[test]
fn event_reaches_the_only_other_survivor() {
    let mut pool = Pool::joined(1, 40);
    (3..=40).for_each(|n| pool.kill(&format!("n{n}")));
    pool.run_until(Duration::from_secs(1_000), |pool| pool.up().all(|(_, gossip)| gossip.live() == 2));
    for number in 0..50 {
        pool.clear_events();
        pool.fire("n1", "deploy");
        pool.run(Duration::from_secs(2));
        assert_eq!(pool.count(|event| matches!(event, Event::UserEvent(_))), 2, "event {number}");
    }
}
