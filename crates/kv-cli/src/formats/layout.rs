//! Chooses how a list or an empty map is stored. A guess could turn off a feature: Traefik ignores both in JSON.

use super::sink::Stop;
use crate::args::{Lists, Reading};

pub(crate) const LAYOUT_FIX: &str = "pass --lists keys for a key per item, as Traefik and confd need, or --lists json for one value in JSON";

/// Returns the layout for `name`, unless neither the user nor the destination has chosen one.
pub(crate) fn layout(options: &Reading, name: &[u8]) -> Result<Option<Lists>, Stop> {
    match (options.lists, &options.stored_lists) {
        (None, _) if options.json_values => Ok(Some(Lists::Json)),
        (None, Some(stored)) => stored.layout(name).map_err(Stop::Failed),
        (chosen, _) => Ok(chosen),
    }
}
