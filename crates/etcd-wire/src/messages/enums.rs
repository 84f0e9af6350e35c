//! The values of etcd's enum fields.
//!
//! The fields themselves are `i32`, because protobuf preserves unknown values. Convert with `i32::from` and `try_from`.

/// A value of [`Event::kind`](super::Event::kind).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum EventType {
    Put = 0,
    Delete = 1,
}

/// A value of [`Compare::result`](super::Compare::result).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum CompareResult {
    Equal = 0,
    Greater = 1,
    Less = 2,
    NotEqual = 3,
}

/// A value of [`Compare::target`](super::Compare::target).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum CompareTarget {
    Version = 0,
    Create = 1,
    Mod = 2,
    Value = 3,
    Lease = 4,
}

/// A value of [`RangeRequest::sort_order`](super::RangeRequest::sort_order).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum SortOrder {
    None = 0,
    Ascend = 1,
    Descend = 2,
}

/// A value of [`RangeRequest::sort_target`](super::RangeRequest::sort_target).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum SortTarget {
    Key = 0,
    Version = 1,
    Create = 2,
    Mod = 3,
    Value = 4,
}

/// A value of [`WatchCreateRequest::filters`](super::WatchCreateRequest::filters).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum FilterType {
    NoPut = 0,
    NoDelete = 1,
}

/// A value of [`AlarmRequest::action`](super::AlarmRequest::action).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum AlarmAction {
    Get = 0,
    Activate = 1,
    Deactivate = 2,
}

/// A value of [`AlarmRequest::alarm`](super::AlarmRequest::alarm) and
/// [`AlarmMember::alarm`](super::AlarmMember::alarm).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum AlarmType {
    None = 0,
    NoSpace = 1,
    Corrupt = 2,
}

/// A value of [`DowngradeRequest::action`](super::DowngradeRequest::action).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum DowngradeAction {
    Validate = 0,
    Enable = 1,
    Cancel = 2,
}

/// A value of [`Permission::perm_type`](super::Permission::perm_type).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum PermissionType {
    Read = 0,
    Write = 1,
    ReadWrite = 2,
}

/// A value of [`HealthResponse::status`](super::HealthResponse::status).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum ServingStatus {
    Unknown = 0,
    Serving = 1,
    NotServing = 2,
    ServiceUnknown = 3,
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use serde_json::{Value, value::Serializer};

    use super::*;
    use crate::json;

    /// Checks that `E` has exactly the values that the JSON mapping names, under the same names.
    fn check<E: TryFrom<i32> + Debug>(
        serialize: fn(&i32, Serializer) -> serde_json::Result<Value>,
    ) {
        for number in -1..8 {
            let json = serialize(&number, Serializer).unwrap();
            let variant = E::try_from(number).ok().map(|it| format!("{it:?}").to_uppercase());
            assert_eq!(variant, json.as_str().map(|name| name.replace('_', "")), "{number}");
        }
    }

    #[test]
    fn enums_match_the_json_names() {
        check::<EventType>(json::event::serialize);
        check::<CompareResult>(json::relation::serialize);
        check::<CompareTarget>(json::target::serialize);
        check::<SortOrder>(json::order::serialize);
        check::<SortTarget>(json::sort_target::serialize);
        check::<AlarmAction>(json::action::serialize);
        check::<AlarmType>(json::alarm::serialize);
        check::<DowngradeAction>(json::downgrade::serialize);
        check::<PermissionType>(json::permission::serialize);
        check::<ServingStatus>(json::health::serialize);
        let filters = json::filters::deserialize(serde_json::json!(["NOPUT", "NODELETE"])).unwrap();
        assert_eq!(filters, [FilterType::NoPut, FilterType::NoDelete].map(i32::from));
    }
}
