//! Two versions of a worker that increments a counter while it holds a lock. Only one version uses fencing.

use std::error::Error;
use std::time::Duration;

use lictor_client::{Client, Op};

/// Increments the counter once per second while holding the lock.
///
/// This function has a bug: if the process is paused after the `is_lost` check, it writes an old count after losing the
/// lock.
pub async fn worker(client: Client) -> Result<(), Box<dyn Error + Send + Sync>> {
    loop {
        let guard = client.lock("jobs/leader").acquire().await?;
        while !guard.is_lost() {
            let count = read_counter(&client).await?;
            client.sleep(Duration::from_secs(1)).await;
            client.kv().put("counter", (count + 1).to_string()).await?;
        }
    }
}

/// Increments the counter like `worker`, but the servers apply each write only if the worker still holds the lock.
pub async fn fenced_worker(client: Client) -> Result<(), Box<dyn Error + Send + Sync>> {
    loop {
        let guard = client.lock("jobs/leader").acquire().await?;
        while !guard.is_lost() {
            let count = read_counter(&client).await?;
            client.sleep(Duration::from_secs(1)).await;
            let write = Op::set("counter", (count + 1).to_string());
            if !client.txn([guard.fence(), write]).await?.is_committed() {
                break;
            }
        }
    }
}

async fn read_counter(client: &Client) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let Some(entry) = client.kv().get("counter").await? else { return Ok(0) };
    Ok(entry.text().unwrap_or_default().parse()?)
}
