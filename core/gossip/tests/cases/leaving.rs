//! Tests of a leave that overlaps with a join.

use lictor_base::time::Duration;
use lictor_gossip::member::IntentKind;

use crate::pool::{Pool, address};

#[test]
fn reply_to_a_join_does_not_revoke_a_leave() {
    for (leaves, expected) in [(true, IntentKind::Leave), (false, IntentKind::Stay)] {
        let mut pool = Pool::joined(1, 3);
        pool.with("n1", |gossip, now| {
            gossip.join(now, [address(2)]);
            if leaves {
                gossip.leave(now);
            }
        });
        pool.run(Duration::from_secs(3));

        let intent = pool.with("n2", |gossip, _| gossip.member("n1").unwrap().intent());
        assert_eq!(intent.map(|intent| intent.kind), Some(expected));
    }
}
