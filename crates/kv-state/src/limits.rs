//! Fixed and configurable limits on sizes and counts.

/// The maximum key size in bytes. It is part of the data model, and not configurable.
pub const KEY_BYTES_MAX: usize = 4096;

/// The upper bound for [`Limits::value_bytes`].
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The upper bound for [`Limits::transaction_bytes`].
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;

/// The maximum number of operations and comparisons in a transaction, including nested ones.
pub const OPERATIONS_MAX: usize = 100_000;

/// The minimum TTL of a lease in milliseconds. A slow network would expire shorter ones.
pub const TTL_MS_MIN: u64 = kv_types::ttl::TTL_MS_MIN;

/// The maximum TTL of a lease in milliseconds: one year.
pub const TTL_MS_MAX: u64 = kv_types::ttl::TTL_MS_MAX;

/// The maximum TTL of a lease with a client-chosen id in milliseconds, as in etcd.
pub const LONG_TTL_MS_MAX: u64 = kv_types::ttl::LONG_TTL_MS_MAX;

/// The maximum number of items in a page.
pub const PAGE_ITEMS_MAX: usize = 65_536;

/// The configurable limits. An error names the setting that was exceeded, such as `limits.value`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum value size in bytes, at most 16 MiB.
    pub value_bytes: usize,
    /// The maximum total size of a transaction's keys and values in bytes, at most 16 MiB.
    pub transaction_bytes: usize,
    /// The maximum number of operations and comparisons in a transaction.
    pub operations: usize,
    /// The size of keys and values at which a page ends. A single larger item is still returned.
    pub page_bytes: usize,
    /// The maximum number of queued client requests. Further ones are rejected as overloaded.
    pub queue: usize,
    /// The maximum number of client connections. At the limit, connections that have been idle for a minute are closed.
    pub connections: usize,
    /// The maximum number of requests in flight on one connection.
    pub requests_per_connection: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            value_bytes: 1 << 20,
            transaction_bytes: TRANSACTION_BYTES_MAX,
            operations: 10_000,
            page_bytes: 1 << 20,
            queue: 16_384,
            connections: 10_000,
            requests_per_connection: 1_024,
        }
    }
}
