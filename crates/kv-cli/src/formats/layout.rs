//! Chooses how a list or an empty map is stored. A guess could turn off a feature: Traefik ignores both in JSON.

use super::sink::Stop;
use crate::args::{Layout, Lists, Reading};

pub(crate) const LAYOUT_FIX: &str = "pass --lists keys for a key per item, as Traefik and confd need, or --lists json for one value in JSON";

/// Returns the layout for `name` that the user or the destination has chosen.
pub(crate) fn layout(options: &Reading, name: &[u8]) -> Result<Layout, Stop> {
    match (options.lists, &options.stored_lists) {
        (Some(chosen), _) => Ok(Layout::Known(chosen)),
        (None, _) if options.json_values => Ok(Layout::Known(Lists::Json)),
        (None, Some(stored)) => stored.layout(name).map_err(Stop::Failed),
        (None, None) => Ok(Layout::Unknown),
    }
}
