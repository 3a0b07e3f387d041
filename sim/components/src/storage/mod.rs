//! Tests of the log's files, recovery, snapshots and downloads.

mod directory;
mod downloads;
mod follower;
mod format;
mod history;
mod leader_storage;
mod log_damage;
mod losses;
mod recovery;
mod writer;

tests! {
    downloads: run * 8;
    follower: run * 16;
    leader_storage: transfers, unhealthy_disk, snapshot_spacing;
    recovery: run * 64;
    writer: run * 24;
}
