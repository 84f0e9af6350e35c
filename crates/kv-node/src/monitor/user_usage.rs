//! [`UserUse`]: this node's share of the resources that users have limits on.

use kv_types::Resource;

use super::Monitor;

/// A user's usage of a limited resource.
pub(super) struct UserUse {
    pub(super) user: String,
    pub(super) resource: Resource,
    pub(super) used: u64,
    pub(super) max: u64,
}

/// Returns the usage of the users who have limits, and either a lease or a history of requests at this node.
pub(super) fn of_users(monitor: &Monitor) -> Vec<UserUse> {
    let live = &monitor.auth.live;
    let (access, limits, mut all) = (live.now(), live.limits(), Vec::new());
    let mut add = |user, resource, used| {
        let Some(user) = access.limited_name(user) else { return };
        all.extend(limits.max(user, resource).map(|max| UserUse {
            user: user.to_owned(),
            resource,
            used,
            max,
        }));
    };
    for (user, usage) in monitor.clients.users() {
        let resources = Resource::ALL.into_iter().filter(|it| it.is_per_node());
        resources.for_each(|resource| add(user, resource, usage.used(resource)));
    }
    live.lease_counts().into_iter().for_each(|(user, count)| add(user, Resource::Leases, count));
    all
}
