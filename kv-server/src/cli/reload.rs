//! Reloads the configuration file on SIGHUP. The reload is rejected as a whole if it has any error, or
//! changes a setting that requires a restart.

use std::{env, path::PathBuf};

use kv_config::settings::{
    configure::{Configured, configure},
    needing_restart,
};

use super::logging::ChangeFilter;
use crate::config::{Given, Missing, OperationsConfig, ServerConfig, variables};

/// The state needed to reload the configuration.
pub(super) struct Reload {
    pub(super) file: PathBuf,
    pub(super) flags: Vec<Given>,
    /// The settings currently in effect.
    pub(super) given: Vec<Given>,
    pub(super) change_filter: ChangeFilter,
}

impl Reload {
    /// Reads and validates the settings, and passes them to `apply`. The log filter changes only if `apply` succeeds.
    ///
    /// # Errors
    /// Returns every configuration error, or every changed setting that requires a restart.
    pub(super) fn read(
        &mut self,
        apply: impl FnOnce(&ServerConfig, &OperationsConfig) -> Result<(), String>,
    ) -> Result<(), Vec<String>> {
        let variables = variables::read(env::vars_os());
        let configured =
            configure(Some(&self.file), variables, self.flags.clone(), Missing::Refused);
        let Configured { resolved, operations, given, .. } = configured
            .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        let restart = needing_restart(&self.given, &given);
        if !restart.is_empty() {
            let names = restart.iter().map(|setting| setting.name);
            return Err(names
                .map(|name| format!("{name} takes effect only after a restart"))
                .collect());
        }
        let Some(server) = resolved.server else { return Ok(()) };
        apply(&server, &operations).map_err(|error| vec![error])?;
        (self.change_filter)(&resolved.log.filter).map_err(|error| vec![error])?;
        self.given = given;
        Ok(())
    }
}
