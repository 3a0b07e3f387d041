//! Checks the errors of writes while the leader cannot commit, because disks are full or have stalled.

use lictor_core::api::{Call, Error, Response};
use lictor_core::error::CommitFailure;
use lictor_core::io::Input;
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::put;
use crate::harness::{CheckOutcome, RngExt as _};

/// Checks that each error gives the cause, and tells whether the write may still be committed.
pub(super) fn failures(rng: &mut Rng) -> CheckOutcome {
    let (servers, is_full) = (*rng.pick(&[1, 3]), !rng.one_in(3));
    let mut cluster = Cluster::start(rng, Shape::of(servers, 1), |_| {})?;
    let (leader, client) = (cluster.leader(), servers);
    // A leader with followers keeps its free space, because it would otherwise try to transfer leadership.
    let faulty: Vec<usize> = (0..servers).filter(|host| !is_full || servers == 1 || *host != leader).collect();
    let names = faulty.iter().map(|host| format!("n{}", host + 1)).collect();
    let cause = if is_full { CommitFailure::NoSpace(names) } else { CommitFailure::Stalled(names) };
    let cannot_commit = |is_in_log| Error::CannotCommit { cause: cause.clone(), is_in_log };

    cluster.is_holding = true;
    let pending: Vec<_> = (0..=client).map(|host| cluster.send(host, Call::new(put(&format!("k{host}"), 1)))).collect();
    cluster.run(millis(rng.between(200, 400)));
    for host in &faulty {
        cluster.feed(*host, Input::DiskSpace { is_available: !is_full });
    }
    for (host, id) in pending.into_iter().enumerate() {
        same!(
            "commit/pending",
            cluster.wait(id)?.1,
            Err(cannot_commit(true)),
            "a write in the log, sent to host {host}"
        );
    }
    for host in 0..=client {
        let error = if is_full && servers == 1 { Error::DiskFull } else { cannot_commit(false) };
        let id = cluster.send(host, Call::new(put("rejected", 1)));
        same!("commit/rejected", cluster.wait(id)?.1, Err(error), "a new write on host {host}, with {servers} servers");
    }

    for host in faulty {
        cluster.feed(host, Input::DiskSpace { is_available: true });
    }
    cluster.release();
    cluster.run(millis(2_000));
    let id = cluster.send(leader, Call::new(put("k0", 2)));
    same!("commit/resumes", cluster.wait(id)?.1, Ok(Response::Done(true)), "a write after the disks have recovered");
    same!("commit/effect", cluster.agents[leader].store().kv_len(), servers + 1, "the number of keys");
    Ok(())
}
