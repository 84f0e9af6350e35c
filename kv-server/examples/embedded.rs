//! Embeds a replicated store in a program, with three nodes in one process.

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use kv_server::Node;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = tempfile::tempdir()?;
    let members = [(1, 4731, 3731), (2, 4732, 3732), (3, 4733, 3733)];
    let mut nodes = Vec::new();
    for (id, _, _) in members {
        let mut builder = Node::builder(id, dir.path().join(id.to_string()))?;
        for (id, peer, client) in members {
            let (peer, client) = (format!("127.0.0.1:{peer}"), format!("127.0.0.1:{client}"));
            builder = builder.member(id, &peer, &client)?;
        }
        nodes.push(builder.start().await?);
    }
    let kv = nodes[0].client();
    let written = kv.put("greeting", "hello from within").await?;
    println!("stored at revision {}", written.revision);
    for node in nodes {
        let found = node.client().get("greeting").await?;
        println!("node {} has {:?}", node.id(), found.map(|found| found.value));
        node.shutdown().await?;
    }
    Ok(())
}
