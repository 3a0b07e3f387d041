//! A worker that increments a counter while it holds a lock, and correctly handles errors, pauses and lost sessions.

use std::error::Error;
use std::time::Duration;

use lictor_client::{Client, Op};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new(&std::env::var("CONSUL_HTTP_ADDR")?);
    loop {
        if let Err(error) = lead(&client).await {
            println!("will retry: {error}");
        }
        client.sleep(Duration::from_secs(1)).await;
    }
}

/// Acquires the lock, and increments the counter until the lock is lost or a request fails.
async fn lead(client: &Client) -> Result<(), Box<dyn Error>> {
    let guard = client.lock("job/leader").acquire().await?;
    while !guard.is_lost() {
        let entry = client.kv().get("counter").await?.unwrap_or_default();
        let count: u64 = entry.text().and_then(|text| text.parse().ok()).unwrap_or(0);
        println!("acting on {count}");
        let write = Op::cas("counter", (count + 1).to_string(), entry.modify_index);
        if !client.txn([guard.fence(), write]).await?.is_committed() {
            break;
        }
        client.sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
