//! `kv-server etcd`: runs a node from etcd's flags, variables or configuration file, as `etcd-compat` translates them.

use std::{env, ffi::OsString, path::Path, sync::Arc};

use etcd_compat::{Flags, Invocation, Plan, Restore, plan};

use super::{exit, output, run};

/// Returns the arguments for this command, if the program is named `etcd` or its first argument is.
pub(super) fn arguments() -> Option<Vec<OsString>> {
    let mut arguments = env::args_os();
    let is_named = Path::new(&arguments.next()?).file_name()? == "etcd";
    (is_named || arguments.next()? == "etcd").then(|| arguments.collect())
}

/// Runs the node. As with etcd, the exit code is 2 for a malformed command line and 1 for an invalid configuration.
pub(super) fn run(arguments: Vec<OsString>) -> exit::Code {
    let print = |text: String| {
        output::out(&text);
        exit::DONE
    };
    let flags = match Flags::parse(arguments) {
        Ok(Invocation::Help) => return print(etcd_compat::help()),
        Ok(Invocation::Version) => return print(etcd_compat::version()),
        Ok(Invocation::Run(flags)) => flags,
        Err(error) => {
            output::report(&[error]);
            return exit::USAGE;
        }
    };
    let plan = plan(flags, &env::vars_os().collect::<Vec<_>>())
        .and_then(|plan| Ok((plan.create_files().map_err(|error| vec![error])?, plan)));
    match plan {
        Ok((outputs, plan)) => super::with_detached_output(outputs, || start(plan)),
        Err(errors) => {
            output::report(&errors);
            exit::REFUSED
        }
    }
}

fn start(Plan { configured, restore, ignored, warnings, .. }: Plan) -> exit::Code {
    let mut process = match run::Process::prepare(configured) {
        Ok(process) => process,
        Err(code) => return code,
    };
    if !ignored.is_empty() {
        tracing::info!(flags = ignored.join(", "), "these flags of etcd have no effect here");
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let dir = process.settings.0.data_dir.clone();
    process.etcd = match restore.prepare(&process.settings.0, &mut process.settings.1) {
        Ok(source) => source,
        Err(error) => {
            return run::refuse(&format!("cannot use data directory {}: {error}", dir.display()));
        }
    };
    process.serve(None, false, &|server| {
        let (service, address) = (Arc::clone(server.service()), server.client_addr());
        server.spawn(Restore::finish(dir.clone(), service, address, server.in_process()));
    })
}
