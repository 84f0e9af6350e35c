//! Kills the nodes of the example, each a process of its own, and checks that no acknowledged command is lost.

#[path = "../examples/tally.rs"]
#[expect(dead_code, reason = "the test calls `run` instead of `main`")]
mod example;

#[cfg(test)]
mod tests {
    use std::{
        env,
        io::{Read as _, Write as _},
        net::TcpStream,
        process::{self, Child, Command, Stdio},
        thread,
        time::{Duration, Instant},
    };

    use tempfile::TempDir;

    /// Makes this program run as a node, with these arguments, one per line.
    const ARGUMENTS: &str = "TALLY_ARGUMENTS";
    const TIMEOUT: Duration = Duration::from_secs(120);

    struct Cluster {
        dir: TempDir,
        nodes: [Option<Child>; 3],
        /// The number of commands that were acknowledged, and that were not rejected.
        acknowledged: u64,
        sent: u64,
    }

    /// Returns an address of a node. Every process has a loopback address of its own, so its ports are free.
    fn address(port: usize) -> String {
        let [_, high, middle, low] = process::id().to_be_bytes();
        format!("127.{}.{middle}.{low}:{port}", 128 | high)
    }

    impl Cluster {
        fn start(&mut self, node: usize) {
            let dir = self.dir.path().join(node.to_string());
            // A node that is killed during its first start may have no log yet.
            let mut arguments =
                Vec::from_iter((!dir.join("state").exists()).then(|| "--new".to_owned()));
            arguments.extend([dir.display().to_string(), (node + 1).to_string()]);
            arguments.extend(
                (0..3).map(|at| format!("{}/{}", address(7_001 + at), address(8_001 + at))),
            );
            let mut command = Command::new(env::current_exe().unwrap());
            command.args(["--exact", "tests::acknowledged_commands_survive_kills", "--nocapture"]);
            self.nodes[node] = Some(
                command.env(ARGUMENTS, arguments.join("\n")).stdout(Stdio::null()).spawn().unwrap(),
            );
        }

        fn kill(&mut self, node: usize) {
            if let Some(mut child) = self.nodes[node].take() {
                child.kill().unwrap();
                child.wait().unwrap();
            }
        }

        /// Sends a command to one node. Returns the new count if it was applied.
        fn try_count(&mut self, node: usize) -> Option<u64> {
            let (mut socket, mut response) =
                (TcpStream::connect(address(8_001 + node)).ok()?, String::new());
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            self.sent += 1;
            socket
                .write_all(b"apple\n")
                .and_then(|()| socket.read_to_string(&mut response))
                .ok()?;
            self.sent -= u64::from(response.starts_with("try "));
            response.trim().parse().ok()
        }

        /// Has a command acknowledged, and returns the leader.
        fn count(&mut self) -> usize {
            let deadline = Instant::now() + TIMEOUT;
            for node in (0..3).cycle().take_while(|_| Instant::now() < deadline) {
                if let Some(count) = self.try_count(node) {
                    self.acknowledged += 1;
                    assert!(
                        (self.acknowledged..=self.sent).contains(&count),
                        "{count}, with {} acknowledged and {} sent",
                        self.acknowledged,
                        self.sent
                    );
                    return node;
                }
                let exit = self.nodes[node].as_mut().and_then(|child| child.try_wait().unwrap());
                assert_eq!(exit, None, "node {node} has failed");
                thread::park_timeout(Duration::from_millis(5));
            }
            panic!("no leader within {TIMEOUT:?}");
        }
    }

    impl Drop for Cluster {
        fn drop(&mut self) {
            (0..3).for_each(|node| self.kill(node));
        }
    }

    #[test]
    fn lost_log_is_not_created_again() {
        let dir = TempDir::new().unwrap();
        let arguments = [dir.path().to_str().unwrap(), "1", "127.0.0.1:0/127.0.0.1:0"];
        let error = crate::example::run(&arguments.map(str::to_owned)).unwrap_err();
        assert_eq!(error.to_string(), "the directory holds no log");
    }

    #[test]
    fn acknowledged_commands_survive_kills() {
        if let Ok(arguments) = env::var(ARGUMENTS) {
            return crate::example::run(&arguments.lines().map(str::to_owned).collect::<Vec<_>>())
                .unwrap();
        }
        let mut cluster = Cluster {
            dir: TempDir::new().unwrap(),
            nodes: [None, None, None],
            acknowledged: 0,
            sent: 0,
        };
        (0..3).for_each(|node| cluster.start(node));
        let first = cluster.count();
        cluster.kill(first);
        let second = (0..200).map(|_| cluster.count()).last().unwrap();

        // The quorum now depends on the first leader, whose missing entries are compacted.
        cluster.start(first);
        cluster.kill(3 - first - second);
        cluster.count();
        assert!(
            cluster.dir.path().join(format!("{first}/staged")).exists(),
            "it has fetched a snapshot"
        );

        for _ in 0..3 {
            (0..3).for_each(|node| cluster.kill(node));
            (0..3).for_each(|node| cluster.start(node));
            (0..10).for_each(|_| _ = cluster.count());
        }
    }
}
