//! etcd's alarms. They are kept with the permissions because they too decide which requests a node admits.

use std::collections::BTreeSet;

use kv_types::ClusterAlarm;

use super::{ACCESS_PREFIX, ALARMS, Access, Rejection, encode};
use crate::model::partitions::MetaRow;

const ALARMS_MAX: usize = 1_000;

impl Access {
    /// Returns the active alarms.
    #[inline]
    pub const fn alarms(&self) -> &BTreeSet<ClusterAlarm> {
        &self.alarms
    }

    pub(super) fn set_alarm(
        &mut self,
        alarm: ClusterAlarm,
        is_active: bool,
    ) -> Result<Vec<MetaRow>, Rejection> {
        if is_active {
            self.alarms.insert(alarm);
        } else {
            self.alarms.remove(&alarm);
        }
        if self.alarms.len() > ALARMS_MAX {
            return Err(Rejection::TooMany);
        }
        Ok(vec![(vec![ACCESS_PREFIX, ALARMS], Some(encode(&self.alarms)))])
    }
}
