//! The decisions of the request pipeline.
//!
//! Time is an argument and nothing here waits, so each can be tested without a runtime.

mod contention;
mod fair_writes;
mod freshness;
mod held_writes;
mod range_index;
mod rate_queue;
mod retry;
mod session_pool;
mod throttle;
mod token_bucket;
mod wait_list;
mod write_window;

pub use fair_writes::{Claim, FairWrites, Offered, Sent, Writer};
pub use freshness::{Freshness, Lag};
pub use held_writes::HeldWrites;
pub use rate_queue::{Demand, Place, RateQueue, Shortage, Toll, Verdict};
pub use retry::{Attempt, Decision, RETRY_TIME_MAX, RequestKind, Retries, retry_time};
pub use session_pool::SessionPool;
pub use throttle::{Source, Throttle};
pub use wait_list::{Offer, WaitList, WatchId, Woken, is_compacted};
