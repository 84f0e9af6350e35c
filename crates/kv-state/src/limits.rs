//! How large and how many things may be: fixed limits, and those that are settings.

/// Longest key, in bytes. Not a setting: it is part of the data model.
pub const KEY_BYTES_MAX: usize = 4096;

/// No setting allows a longer value, in bytes.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// No setting allows more keys and values in a transaction, in bytes.
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;

/// The maximum number of operations and comparisons in a transaction, including nested ones.
pub const OPERATIONS_MAX: usize = 100_000;

/// The shortest time a lease may be given, in milliseconds: shorter ones would end by a slow network.
pub const TTL_MS_MIN: u64 = 500;

/// The longest, in milliseconds: a year.
pub const TTL_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1000;

/// The longest of those whose id a client chooses, in milliseconds: what etcd takes.
pub const LONG_TTL_MS_MAX: u64 = 9_000_000_000_000;

/// Most items of a page.
pub const PAGE_ITEMS_MAX: usize = 65_536;

/// What is refused for its size or number. An error names the setting, as `limits.value`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Largest value in bytes, at most 16 MiB.
    pub value_bytes: usize,
    /// Keys and values of a transaction together in bytes, at most 16 MiB.
    pub transaction_bytes: usize,
    /// Operations and comparisons of a transaction.
    pub operations: usize,
    /// Where a page of a range ends, in bytes of keys and values; a single larger item still fits.
    pub page_bytes: usize,
    /// Client requests that wait in the node; beyond it a request is answered "overloaded".
    pub queue: usize,
    /// Client connections open at once; beyond it, connections idle for a minute are closed to make room.
    pub connections: usize,
    /// Requests under way on one connection.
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
