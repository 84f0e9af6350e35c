//! Limits on the growth of the data: free disk space and the quota.

pub(crate) mod quota;
pub(crate) mod space;
pub(crate) mod urgency;
