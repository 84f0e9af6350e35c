//! The manifest: the tables that make up the store, and the position up to which they hold all writes.
//!
//! ```text
//! CURRENT.<iteration>.<n>   an empty file; the highest iteration names the current manifest
//! MANIFEST-<n>              header | snapshot parts | snapshot end | edit | edit | …
//! ```
//!
//! * [`mod@edit`]: the encoding of one atomic change.
//! * [`mod@state`]: the result of applying all edits.
//! * [`mod@file`]: reading and appending to the file.
//! * [`mod@current`]: markers, and switching between manifests.
//! * [`mod@version`]: the open tables by level, as readers see them.
//! * [`mod@blobs`]: the blob files of a version, and the references to them.
//! * [`mod@edited`]: deriving the next version from an edit.
//! * [`mod@catalog`]: the current manifest of an open store, which allocates file numbers and commits edits.
//!
//! Invariants:
//! 1. A manifest starts with the full state. The file and its directory entry are synced before a marker refers to it.
//!    Markers have no content that could be torn.
//! 2. Every edit is synced before it takes effect, and each record promises that the preceding ones are durable. Damage
//!    before the last record is therefore corruption, never a torn tail.
//! 3. If an edit may or may not have reached the disk, a new manifest resolves the uncertainty.

pub(crate) mod blobs;
pub(crate) mod catalog;
pub(crate) mod current;
pub(crate) mod edit;
pub(crate) mod edited;
pub(crate) mod file;
pub(crate) mod state;
pub(crate) mod version;
