//! The `AWS_*` variables. They are read once, so that the client and the name of the backup's record agree.

use std::{collections::BTreeMap, env, sync::LazyLock};

/// The variables that name the server, in order of precedence.
const ENDPOINT_NAMES: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The values by name, without the white space that `echo` or an editor leaves around a secret; `None` if one is not UTF-8.
pub(crate) static SETTINGS: LazyLock<BTreeMap<String, Option<String>>> = LazyLock::new(|| {
    let all = env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let own = all.filter(|(name, _value)| name.starts_with("AWS_"));
    own.map(|(name, value)| (name, value.to_str().map(|it| it.trim().to_owned()))).collect()
});

/// Returns the variable that names the server, and its value.
pub(crate) fn endpoint() -> Option<(&'static str, &'static str)> {
    ENDPOINT_NAMES.into_iter().find_map(|name| Some((name, SETTINGS.get(name)?.as_deref()?)))
}
