//! One HTTP request, with full control of its head.

use raft_rpc::{Connector, Io};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// An HTTP response whose body has not been read yet.
pub struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub(crate) body: BufReader<Io>,
}

impl HttpResponse {
    /// Sends a request on a new connection. `head` has the request line and the headers, except for the length.
    pub async fn to(connector: &dyn Connector, address: &str, head: &str, body: &[u8]) -> Self {
        let head = format!("{head}content-length: {}\r\n\r\n", body.len());
        let mut io = BufReader::new(connector.connect(address).await.unwrap());
        io.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
        io.flush().await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(io.read_line(&mut head).await.unwrap(), 0, "closed after {head:?}");
        }
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Self { status, head, body: io }
    }

    /// Reads a body whose length is given in the head.
    pub async fn text(&mut self) -> String {
        let head = self.head.to_lowercase();
        let length = head.lines().find_map(|it| it.strip_prefix("content-length:")).unwrap();
        let mut text = String::new();
        (&mut self.body)
            .take(length.trim().parse().unwrap())
            .read_to_string(&mut text)
            .await
            .unwrap();
        text
    }
}
