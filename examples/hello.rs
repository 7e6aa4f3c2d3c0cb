//! The program of README: `cargo run -p demo --example hello`.
#![allow(missing_docs, reason = "`main` is public only for its test")]

use rumormill::Setup;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let first = Setup::at("127.0.0.1:0").tag("role", "web").peer().await?;
    let second = Setup::at("127.0.0.1:0").contacts([first.address()]).peer().await?;
    second.ready().await?;
    println!("members: {:?}", second.members().await?.now());

    let mut limits = first.store().watch_prefix_as::<u32>("limit/").await?;
    second.store().put_as("limit/web", &100).await?;
    println!("changed: {:?}", limits.next().await);

    let mut news = first.subscribe("news").await?;
    second.publish("news", "hello").await?;
    println!("received: {:?}", news.next().await);
    Ok(())
}
