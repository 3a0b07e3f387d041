//! Checks what follows from the servers' memory: the default quota, its suspension at an upgrade, and restores.

use bytes::Bytes;
use lictor_core::api::snapshot::{self, Step};
use lictor_core::api::storage::{Settings, default_quota};
use lictor_core::api::{kv, operator};
use lictor_core::id::Index;
use lictor_core::io::Input;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::status::{Inspection, Kind, Level};
use lictor_core::store::image::{Decoder, Encoder};
use lictor_core::store::{Command, Store, kv as stored};
use lictor_core::time::Duration;

use super::quota::{QUOTA, conditions, configure, is_refused};
use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::requests::{bytes, put};

/// The memory limit whose default quota is [`QUOTA`].
const SMALL: Option<u64> = Some(16 * QUOTA);

const LARGE: Option<u64> = Some(1 << 30);

fn quota(cluster: &Cluster) -> Option<(u64, bool)> {
    cluster.agents[cluster.leader()].quota().map(|it| (it.bytes, it.is_enforced))
}

/// Checks that the default follows a quorum of the voters.
pub(super) fn value(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(3, 1), |_| {})?;
    same!("quota/default", [256 << 20, 1 << 30].map(default_quota), [48 << 20, 336 << 20], "the usual defaults");
    same!("quota/default", quota(&cluster), None, "the quota without a known limit");

    let first = rng.below(3) as usize;
    configure(&mut cluster, 3, Some(1), None);
    for (step, (limit, expected)) in [(LARGE, 336 << 20), (SMALL, 336 << 20), (SMALL, QUOTA)].into_iter().enumerate() {
        configure(&mut cluster, (first + step) % 3, limit, None);
        cluster.run(millis(3_000));
        same!("quota/default", quota(&cluster), Some((expected, true)), "the quota after report {step}");
    }

    require!(is_refused(&mut cluster, 3, put("large", 100 << 10))?, "quota/default", "the default is not enforced");
    let leader = cluster.leader();
    configure(&mut cluster, leader, LARGE, Some(0));
    cluster.must(3, put("large", 100 << 10)).map(drop)
}

/// Checks that one small server refuses no write, and is named at 80 % of its own default quota.
pub(super) fn small_server(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::of(3, 0), |_| {})?;
    let small = rng.below(3) as usize;
    (0..3).for_each(|host| configure(&mut cluster, host, if host == small { SMALL } else { LARGE }, None));
    cluster.run(millis(3_000));
    let warnings = |cluster: &mut Cluster, host: usize| -> Vec<String> {
        cluster.feed(host, Input::Inspection(Box::<Inspection>::default()));
        cluster.agents[host].conditions().iter().map(|it| it.describe("", Duration::ZERO)).collect()
    };
    let leader = cluster.leader();

    cluster.must(0, put("a", 40 << 10))?;
    same!("quota/small-server", warnings(&mut cluster, leader), [""; 0], "the warnings below 80 %");
    cluster.must(0, put("b", 40 << 10))?;
    cluster.run(millis(500));
    for host in 0..3 {
        let texts = warnings(&mut cluster, host);
        let is_named = matches!(&texts[..], [text] if text.starts_with(&format!("Server n{} ", small + 1)));
        same!("quota/small-server", is_named, host == small || host == leader, "the warning of {host} in {texts:?}");
    }

    // The loss of a large voter must not make the small one decisive.
    let lost = (0..3).find(|host| *host != small && *host != leader).ok_or("no follower")?;
    cluster.agents.remove(&lost);
    cluster.run(millis(20_000));
    cluster.must(leader, put("c", 100 << 10)).map(drop)
}

/// Checks that an upgrade decides once whether the default quota is enforced, whatever is deleted later.
pub(super) fn upgrade(rng: &mut Rng) -> CheckOutcome {
    let is_above = !rng.one_in(3);
    let value = vec![7; if is_above { 100 << 10 } else { 10 << 10 }].into();
    let write = stored::Command::Put { key: bytes("large/1"), value, flags: 0, mode: stored::Mode::Set };
    let log = vec![Command::Upgrade { to: Protocol::V11 }, Command::Kv(write)];
    let mut cluster = Cluster::start_from_log(rng, Shape::of(3, 0), log, |_| {})?;
    let limit_memory = |cluster: &mut Cluster, quota| (0..3).for_each(|host| configure(cluster, host, SMALL, quota));

    // Late reports delay the decision until after the deletion.
    let reports_late = rng.one_in(2);
    if !reports_late {
        limit_memory(&mut cluster, None);
    }
    cluster.run(millis(2_000));
    cluster.must(0, kv::Request::DeleteTree { prefix: bytes("large/") })?;
    limit_memory(&mut cluster, None);
    cluster.run(millis(2_000));
    cluster.must(0, operator::Request::TransferLeader { to: None })?;
    cluster.run(millis(12_000));

    let is_enforced = is_refused(&mut cluster, 0, put("large/1", 100 << 10))?;
    same!("quota/grace", is_enforced, !is_above, "the refusal after an upgrade");
    let store = cluster.agents[cluster.leader()].store().clone();
    let mut decoder = Decoder::new();
    Encoder::new(Bytes::new(), store.clone(), 500).try_for_each(|it| decoder.feed(&it)).map_err(|it| it.to_string())?;
    require!(decoder.finish().is_ok_and(|(_, it)| it == store), "quota/grace", "a snapshot has lost the decision");

    if is_above {
        same!("quota/grace", conditions(&mut cluster), [(Level::Warning, Kind::QuotaSuspended)], "the conditions");
        limit_memory(&mut cluster, Some(QUOTA));
        require!(is_refused(&mut cluster, 0, put("large/2", 1_000))?, "quota/grace", "a setting is not enforced");
    }
    Ok(())
}

/// Restores a snapshot of `protocol` with values of 4 KiB, and returns whether that was refused.
fn restore(cluster: &mut Cluster, protocol: Protocol, keys: u64, is_forced: bool) -> Result<bool, String> {
    let mut image = Store::default();
    image.apply(Index(1), Command::Upgrade { to: protocol });
    for number in 2..keys + 2 {
        let key = bytes(&number.to_string());
        let write = stored::Command::Put { key, value: vec![7; 4_096].into(), flags: 0, mode: stored::Mode::Set };
        image.apply(Index(number), Command::Kv(write));
    }
    let image = Encoder::new(Bytes::new(), image, 20_000).collect::<Vec<_>>().concat();
    let chunks = image.chunks(30_000).map(Bytes::copy_from_slice);

    let generation = cluster.agents[0].store().restored_at();
    let id = snapshot::foreign_id(generation, 7, is_forced);
    let finish = Step::Finish { pieces: chunks.len() as u32 };
    for step in (0..).zip(chunks).map(|(number, bytes)| Step::Piece { number, bytes }).chain([finish]) {
        if is_refused(cluster, 0, snapshot::Request::Restore { id, step })? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks that a restore replaces nothing if it exceeds an enforced quota or the memory, unless it is forced.
pub(super) fn restores(rng: &mut Rng) -> CheckOutcome {
    let (new, old) = (Protocol::NEWEST, Protocol::V11);
    // The memory has room for a restore of about 150 keys, and 5/4 of the quota for 28.
    let cases = [
        // The cluster's memory and its setting; the snapshot's protocol and keys; whether it is refused.
        (SMALL, None, new, 26, false),
        (SMALL, None, new, 30, true),
        (SMALL, None, old, 120, false),
        (SMALL, None, old, 200, true),
        (SMALL, Some(0), new, 120, false),
        (SMALL, Some(0), new, 200, true),
        (None, Some(QUOTA), old, 26, false),
        (None, Some(QUOTA), old, 30, true),
        (None, None, new, 200, false),
    ];
    for case @ (memory_limit, setting, protocol, keys, is_too_large) in cases {
        let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
        configure(&mut cluster, 0, memory_limit, setting);
        cluster.must(0, put("own", 80 << 10))?;

        let is_forced = rng.one_in(4);
        let found = (restore(&mut cluster, protocol, keys, is_forced)?, cluster.agents[0].store().kv_len());
        let expected = if is_too_large && !is_forced { (true, 1) } else { (false, keys as usize) };
        same!("quota/restore", found, expected, "the refusal and the keys after the restore {case:?}");
    }
    Ok(())
}

/// Checks that a snapshot from before the quota suspends the default like an upgrade, and only if it exceeds it.
pub(super) fn restored_suspension(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::start(rng, Shape::LONE, |_| {})?;
    configure(&mut cluster, 0, SMALL, None);
    for (protocol, keys, is_enforced) in
        [(Protocol::V11, 10, true), (Protocol::NEWEST, 26, true), (Protocol::V11, 60, false)]
    {
        restore(&mut cluster, protocol, keys, false)?;
        cluster.run(millis(2_000));
        same!("quota/grace", quota(&cluster), Some((QUOTA, is_enforced)), "the quota after restoring {keys} keys");
    }
    Ok(())
}

/// Checks that a soft memory limit lowers the quota of a new cluster, and only causes a warning for older data.
pub(super) fn soft_limits(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "quota/soft-limit";
    let mut settings = Settings::default();
    settings.memory_limit = LARGE;
    settings.soft_memory_limit = SMALL;

    for founded_in in [Protocol::V12, Protocol::NEWEST] {
        let log = vec![Command::Upgrade { to: founded_in }];
        let mut cluster = Cluster::start_from_log(rng, Shape::of(3, 0), log, |_| {})?;
        (0..3).for_each(|host| cluster.feed(host, Input::Quota(settings)));
        cluster.run(millis(20_000));
        same!(RULE, cluster.agents[0].store().protocol(), Protocol::NEWEST, "the active protocol");

        let is_new = founded_in == Protocol::NEWEST;
        same!(RULE, is_refused(&mut cluster, 0, put("large", 100 << 10))?, is_new, "the refusal in {founded_in}");
        if is_new {
            require!(!restore(&mut cluster, Protocol::V12, 60, false)?, RULE, "an older backup was refused");
        }
        same!(RULE, quota(&cluster), Some((336 << 20, true)), "the quota for older data");
        same!(RULE, conditions(&mut cluster), [(Level::Warning, Kind::QuotaSuspended)], "the conditions");

        let store = cluster.agents[cluster.leader()].store().clone();
        let mut decoder = Decoder::new();
        let mut chunks = Encoder::new(Bytes::new(), store.clone(), 500);
        chunks.try_for_each(|it| decoder.feed(&it)).map_err(|it| it.to_string())?;
        require!(decoder.finish().is_ok_and(|(_, it)| it == store), RULE, "a snapshot has lost the age of the data");
    }
    Ok(())
}
