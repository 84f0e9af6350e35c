//! A real S3 server with versioning and Object Lock, and a proxy that stalls and cuts the connections to it.

use std::{
    net::Ipv4Addr,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use kv_test_client::require;
use lsm_store::rng::SplitMix64;
use tempfile::TempDir;
use tests::{
    cluster::free_ports,
    process::{Process, wait_for},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, copy},
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::outcome::block_on;

const KEY_ID: &str = "backup";
const SECRET: &str = "backup-secret";
/// The timeout of `kvctl`'s requests, which is the price of a stall.
const TIMEOUT: Duration = Duration::from_secs(3);
const LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
    <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

/// A MinIO server with the bucket `backups`.
pub(crate) struct Minio {
    _server: Process,
    port: u16,
    _root: TempDir,
}

impl Minio {
    pub(crate) fn start() -> Self {
        let is_installed = Command::new("minio").arg("--version").output().is_ok();
        require::that(is_installed, "minio (conda-forge: minio-server)");
        let (root, port) = (TempDir::new().unwrap(), free_ports(1));
        let line = format!(
            "MINIO_ROOT_USER={KEY_ID} MINIO_ROOT_PASSWORD={SECRET} MINIO_BROWSER=off MINIO_UPDATE=off HOME={0} \
             minio server --quiet --address 127.0.0.1:{port} {0}/data",
            root.path().display()
        );
        let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
        let log = root.path().join("log");
        let mut server = Process::start(Path::new("env"), &arguments, &log, Stdio::null());
        for (path, body) in [("backups", ""), ("backups?object-lock=", LOCK)] {
            wait_for("MinIO", || {
                assert!(server.ended().is_none(), "{}", server.log());
                let mut curl = Command::new("curl");
                curl.args([
                    "-q",
                    "--fail",
                    "--noproxy",
                    "*",
                    "--max-time",
                    "10",
                    "--request",
                    "PUT",
                ]);
                curl.args([
                    "--aws-sigv4",
                    "aws:amz:us-east-1:s3",
                    "--user",
                    &format!("{KEY_ID}:{SECRET}"),
                ]);
                curl.args(["--header", "x-amz-bucket-object-lock-enabled: true"]);
                curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
                curl.args(["--header", "Content-Type: text/xml", "--data-raw", body]);
                let output = curl.arg(format!("http://127.0.0.1:{port}/{path}")).output().unwrap();
                output.status.success().then_some(())
            });
        }
        Self { _server: server, port, _root: root }
    }

    /// Starts a proxy on the current runtime, and returns the variables with which `kvctl` uses it, and contacts no other host.
    pub(crate) fn unreliable_proxy(&self) -> String {
        let listener = block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(listener, self.port));
        format!(
            "AWS_ENDPOINT_URL=http://{address} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={SECRET} \
             AWS_CHECKSUM_ALGORITHM=sha256 AWS_TIMEOUT={}s",
            TIMEOUT.as_secs()
        )
    }
}

async fn serve(listener: TcpListener, port: u16) {
    let mut random = SplitMix64::new(0);
    while let Ok((mut client, _address)) = listener.accept().await {
        // Each direction of every sixth connection fails within its first requests, and a quarter of those by stalling.
        let mut limit = || if random.below(6) == 0 { random.below(20_000) } else { u64::MAX };
        let (sent_max, received_max, stalls) = (limit(), limit(), random.below(4) == 0);
        tokio::spawn(async move {
            let Ok(mut server) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await else {
                return;
            };
            drop((client.set_nodelay(true), server.set_nodelay(true)));
            let ((from_client, to_client), (from_server, to_server)) =
                (client.split(), server.split());
            let has_failed = tokio::select! {
                has_failed = forward(from_client, to_server, sent_max) => has_failed,
                has_failed = forward(from_server, to_client, received_max) => has_failed,
            };
            if has_failed && stalls {
                sleep(2 * TIMEOUT).await;
            }
        });
    }
}

/// Returns whether the limit was reached.
async fn forward(
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    limit: u64,
) -> bool {
    copy(&mut from.take(limit), &mut to).await.is_ok_and(|bytes| bytes == limit)
}
