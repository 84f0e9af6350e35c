//! A counter shared by many processes, which hands out each number once. Start it several times at once against a
//! cluster (`kv-server dev`).

#![expect(clippy::print_stdout, reason = "examples print their results")]

use kv_client::Client;

#[tokio::main]
async fn main() -> kv_client::Result<()> {
    let kv = Client::from_env().await?;
    for _ in 0..100 {
        println!("number {}", kv.increment("example/counter", 1).await?);
    }
    Ok(())
}
