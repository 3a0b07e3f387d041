//! A worker that increments a counter while it holds a lock. It has two bugs, which `lictor-sim test` finds.

use std::error::Error;
use std::time::Duration;

use lictor_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::new(&std::env::var("CONSUL_HTTP_ADDR")?);
    loop {
        let guard = client.lock("job/leader").acquire().await?;
        while !guard.is_lost() {
            let entry = client.kv().get("counter").await?.unwrap_or_default();
            let count: u64 = entry.text().and_then(|text| text.parse().ok()).unwrap_or(0);
            println!("acting on {count}");
            client.kv().put("counter", (count + 1).to_string()).await?;
            client.sleep(Duration::from_secs(1)).await;
        }
    }
}
