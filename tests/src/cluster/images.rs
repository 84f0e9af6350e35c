//! Images of data directories, and the marks by which the other nodes recognize them.

use std::{
    fs,
    path::{Path, PathBuf},
};

use raft_core::NodeId;

use super::Cluster;
use crate::process::{run, wait_for};

impl Cluster {
    /// Returns the directory of a node's image.
    #[must_use]
    pub fn image(&self, id: NodeId) -> PathBuf {
        self.directory(id).with_extension("image")
    }

    /// Copies a node's data directory. A running node is frozen meanwhile.
    pub fn take_image(&self, id: NodeId) {
        let (image, process) = (self.image(id), self.nodes[&id].process.as_ref());
        let arguments = ["-a", self.directory(id).to_str().unwrap(), image.to_str().unwrap()];
        process.inspect(|it| it.freeze());
        assert!(run(Path::new("cp"), &arguments).status.success());
        process.inspect(|it| it.thaw());
    }

    /// Kills a node, and replaces its data directory with its image.
    pub fn roll_back(&mut self, id: NodeId) {
        self.kill(id);
        self.replace_with_image(id);
    }

    /// Replaces the data directory of a stopped node with the result of `kv-server recover` on `from`.
    pub fn recover(&self, id: NodeId, from: &Path) {
        let into = self.image(id);
        let arguments =
            ["recover", "--data-dir", from.to_str().unwrap(), "--into", into.to_str().unwrap()];
        let recovered = run(&self.programs.node, &arguments);
        assert!(recovered.status.success(), "{}", String::from_utf8_lossy(&recovered.stderr));
        self.replace_with_image(id);
    }

    fn replace_with_image(&self, id: NodeId) {
        fs::remove_dir_all(self.directory(id)).unwrap();
        #[expect(clippy::disallowed_methods, reason = "an operator moves the directory")]
        fs::rename(self.image(id), self.directory(id)).unwrap();
    }

    /// Returns the mark that `witness` has saved of a node: its start, term and index.
    #[must_use]
    pub fn mark(&self, witness: NodeId, id: NodeId) -> Option<String> {
        let marks = fs::read_to_string(self.directory(witness).join("MARKS")).ok()?;
        let prefix = format!("node_{id} = ");
        marks.lines().find_map(|line| line.strip_prefix(&prefix)).map(str::to_owned)
    }

    /// Waits until `witness` has saved the `number`th start of a node.
    pub fn wait_for_start(&self, witness: NodeId, id: NodeId, number: u64) {
        let is_saved = || self.mark(witness, id).filter(|it| it.starts_with(&format!("{number}:")));
        wait_for(&format!("node {witness} to see a start of {id}"), is_saved);
    }

    /// Waits until `witness` has saved marks of the nodes `ids` that cover everything that is committed now.
    pub fn wait_for_marks(&self, witness: NodeId, ids: &[NodeId]) {
        let status = self.json(witness, "status").unwrap();
        let nodes = status["nodes"].as_array().unwrap().iter();
        let committed = nodes.filter_map(|it| it["commit_index"].as_u64()).max().unwrap();
        for id in ids {
            let index = || self.mark(witness, *id)?.rsplit(' ').next()?.parse::<u64>().ok();
            wait_for("a mark beyond the image", || index().filter(|it| *it >= committed));
        }
    }
}
