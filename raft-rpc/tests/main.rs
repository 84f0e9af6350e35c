//! Black-box tests of the protocol: wire format, connections, and interoperability between releases.

mod connections;
mod golden;
mod messages;
mod mutation;
mod nodes;
mod slow_links;
mod stub;
mod versions;
