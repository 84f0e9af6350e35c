//! `kv-server run`: runs one node until it is stopped or fails.
//!
//! The command reads the configuration (exit code 2 on errors), installs the logger and the panic hook, and starts the
//! node (exit code 1 on failure). It then waits for a signal, for standard input to close if requested, or for the
//! node to fail (exit code 3). A node that detects corruption restarts in process and recovers from its peers. A takeover
//! restarts it in the same way.

use std::{
    collections::VecDeque,
    env,
    path::PathBuf,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use clap::ArgMatches;
use kv_config::settings::configure::{Configured, configure};
use kv_node::discovery::EtcdSource;
use kv_replica::{Halted, OpenError, Progress, ReplicaFailure, fd_budget};
use parking_lot::Mutex;
use tokio::{runtime, sync::oneshot};

use super::{
    args::settings_from_flags,
    exit,
    logging::{self, ChangeFilter},
    output,
    reload::Reload,
    signals::{StopSignals, stdin_closed},
    supervisor::Supervisor,
};
use crate::{
    config::{
        AfterRemoval, Given, Missing, OperationsConfig, ServerConfig,
        variables::{self, UnknownVariable},
    },
    server::{Control, Server, ServerFailure, StartError},
};

/// Runs the node.
pub(super) fn run(matches: &ArgMatches) -> exit::Code {
    let file = matches.get_one::<String>("config").map(PathBuf::from);
    let file = file.or_else(|| env::var_os("KV_CONFIG").map(PathBuf::from));
    let (variables, flags) = (variables::read(env::vars_os()), settings_from_flags(matches));
    let configured = configure(file.as_deref(), variables, flags.clone(), Missing::Refused);
    let process = configured.map_err(|errors| {
        output::report(&errors);
        exit::USAGE
    });
    match process.and_then(Process::prepare) {
        Ok(process) => {
            let reloaded = file.map(|file| (file, flags));
            process.serve(reloaded, matches.get_flag("exit-on-stdin-close"), &|_server| ())
        }
        Err(code) => code,
    }
}

/// A process that is ready to start its node.
pub(super) struct Process {
    pub(super) settings: (ServerConfig, OperationsConfig),
    /// The database that the node imports at its first start.
    pub(super) etcd: Option<Arc<dyn EtcdSource>>,
    given: Vec<Given>,
    change_filter: ChangeFilter,
}

impl Process {
    /// Installs the logger and the panic hook, and logs the warnings about the configuration.
    pub(super) fn prepare(configured: Configured) -> Result<Self, exit::Code> {
        let Configured { resolved, operations, given, unknown } = configured;
        let server = resolved.server.ok_or(exit::USAGE)?;
        let change_filter = logging::install(&resolved.log).map_err(|message| {
            output::narrate(&format!("error: {message}"));
            exit::USAGE
        })?;
        logging::abort_on_panic();
        if let Err(error) = fd_budget::raise_limit() {
            tracing::warn!(%error, "cannot raise the limit on open files");
        }
        for UnknownVariable { name, nearest, .. } in unknown {
            tracing::warn!(
                variable = name,
                nearest,
                "unknown environment variable with the prefix of settings"
            );
        }
        Ok(Self { settings: (server, operations), etcd: None, given, change_filter })
    }

    /// Runs the node. `reloaded` is the file that SIGHUP reloads, with the flags that override it. `on_start` is called
    /// whenever the node has started.
    pub(super) fn serve(
        self,
        reloaded: Option<(PathBuf, Vec<Given>)>,
        exit_on_stdin_close: bool,
        on_start: &dyn Fn(&Server),
    ) -> exit::Code {
        let Self { settings, etcd, given, change_filter } = self;
        let reload = reloaded.map(|(file, flags)| Reload { file, flags, given, change_filter });
        serve(settings, etcd, reload, exit_on_stdin_close, on_start)
    }
}

pub(super) fn refuse(message: &str) -> exit::Code {
    // Bypass the logger, so that the message appears whatever the log filter is.
    output::narrate(&format!("error: {message}"));
    exit::REFUSED
}

fn serve(
    settings: (ServerConfig, OperationsConfig),
    mut etcd: Option<Arc<dyn EtcdSource>>,
    reload: Option<Reload>,
    exit_on_stdin_close: bool,
    on_start: &dyn Fn(&Server),
) -> exit::Code {
    // Use a separate runtime: the node's runtime shuts down with the node, and signals must be handled until then.
    let listening =
        runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
            let signals = runtime.block_on(async { StopSignals::listen() })?;
            let stdin = exit_on_stdin_close.then(stdin_closed).transpose()?;
            Ok((runtime, signals, stdin))
        });
    let (runtime, signals, stdin) = match listening {
        Ok(listening) => listening,
        Err(error) => return refuse(&format!("cannot listen for signals: {error}")),
    };
    let shared = Arc::new(SharedState(Mutex::new(State {
        settings,
        activity: Activity::Starting(Arc::default()),
        is_stopping: false,
        refused_reload: None,
    })));
    let listener = Arc::clone(&shared);
    let listener = move || runtime.block_on(listener.handle_signals(signals, stdin, reload));
    if let Err(error) = thread::Builder::new().name("kv-signals".to_owned()).spawn(listener) {
        return refuse(&format!("cannot start a thread: {error}"));
    }
    let (mut restarts, mut after_removal) = (VecDeque::new(), None);
    loop {
        let (started_with, progress) = shared.starting();
        let (config, mut operations) = started_with.clone();
        operations.members.after_removal = after_removal.take();
        let observer = Some(Arc::clone(&progress));
        let server = match Server::start_observed(&config, &operations, observer, etcd.take()) {
            Ok(server) => server,
            Err(_) if progress.is_cancelled() => return exit::DONE,
            // The same code as when it halted, which tells a supervisor not to try again.
            Err(StartError::Open(OpenError::Directory { source, .. }))
                if Halted::is_cause_of(&source) =>
            {
                output::narrate(&format!("error: {source}"));
                return exit::FAILED;
            }
            Err(error) if error.is_open_peer_port() => {
                output::narrate(&format!("error: {error}"));
                return exit::USAGE;
            }
            Err(error) => return refuse(&error.to_string()),
        };
        shared.running(server.control(), &started_with);
        on_start(&server);
        server.wait_for_end();
        shared.stopped();
        let was_member = server.control().is_published();
        let is_planned = server.control().is_restarting();
        let Err(failure) = server.wait() else { return exit::DONE };
        if is_planned && failure.is_mended_by_restart() {
            continue;
        }
        if matches!(failure, ServerFailure::Replica(ReplicaFailure::Removed { .. })) {
            if operations.members.is_auto() && may_restart(&mut restarts) {
                // A running node was removed on purpose. If it exited, its supervisor would restart it, and it would rejoin.
                after_removal =
                    Some(if was_member { AfterRemoval::StandBy } else { AfterRemoval::Rejoin });
                continue;
            }
            if operations.policies().satisfies_etcd_scripts {
                // Startup scripts look for this text, and etcd's exit code is 0.
                tracing::warn!(
                    error = "the member has been permanently removed from the cluster",
                    "server error"
                );
                tracing::warn!(
                    dir = %config.data_dir.display(),
                    "data-dir used by this member must be removed: all of it, not only member/"
                );
                return exit::DONE;
            }
        }
        if !failure.is_mended_by_restart() || !may_restart(&mut restarts) {
            output::narrate(&format!("error: {failure}"));
            return exit::FAILED;
        }
        tracing::warn!("restarting the node without the damaged data");
    }
}

/// The state of the node, shared with the signal thread.
struct SharedState(Mutex<State>);

struct State {
    /// The settings currently in effect.
    settings: (ServerConfig, OperationsConfig),
    activity: Activity,
    is_stopping: bool,
    /// The reason why the last reload was refused. It outlasts a restart within the process, which does not read the file.
    refused_reload: Option<String>,
}

enum Activity {
    Starting(Arc<Progress>),
    Running(Control),
    Stopped,
}

impl SharedState {
    /// Records that the node is starting, and returns its settings and a progress tracker.
    fn starting(&self) -> ((ServerConfig, OperationsConfig), Arc<Progress>) {
        let mut state = self.0.lock();
        let progress = Arc::<Progress>::default();
        if state.is_stopping {
            progress.cancel();
        }
        state.activity = Activity::Starting(Arc::clone(&progress));
        (state.settings.clone(), progress)
    }

    /// Records that the node is running, and passes on a stop or a reload that was requested while it started.
    fn running(&self, control: Control, started_with: &(ServerConfig, OperationsConfig)) {
        let mut state = self.0.lock();
        if state.is_stopping {
            control.stop();
        }
        if state.settings != *started_with
            && let Err(error) = control.reload(&state.settings.0, &state.settings.1)
        {
            (state.settings, state.refused_reload) =
                (started_with.clone(), Some(error.to_string()));
        }
        control.report_reload(state.refused_reload.as_deref());
        state.activity = Activity::Running(control);
    }

    /// Records that the node has stopped, dropping the handle so that the data directory is released.
    fn stopped(&self) {
        self.0.lock().activity = Activity::Stopped;
    }

    /// Handles signals, and reports the state of the node to the supervisor every second.
    async fn handle_signals(
        &self,
        mut signals: StopSignals,
        stdin: Option<oneshot::Receiver<()>>,
        mut reload: Option<Reload>,
    ) {
        let mut supervisor = Supervisor::default();
        let mut stdin = std::pin::pin!(wait_for_stdin_close(stdin));
        let mut ticks = tokio::time::interval(NOTIFY_INTERVAL);
        let mut is_stopping = false;
        loop {
            let reason = tokio::select! {
                request = signals.next_request(), if !is_stopping => match request {
                    Some(name) => name,
                    None => {
                        self.reload(reload.as_mut());
                        continue;
                    }
                },
                () = &mut stdin, if !is_stopping => "standard input was closed",
                _tick = ticks.tick(), if Supervisor::is_present() => {
                    self.notify(&mut supervisor);
                    continue;
                }
                else => return,
            };
            tracing::info!(reason, "stopping");
            is_stopping = true;
            supervisor.stopping();
            self.stop();
        }
    }

    fn stop(&self) {
        let mut state = self.0.lock();
        state.is_stopping = true;
        match &state.activity {
            Activity::Starting(progress) => progress.cancel(),
            Activity::Running(control) => control.stop(),
            Activity::Stopped => {}
        }
    }

    fn notify(&self, supervisor: &mut Supervisor) {
        match &self.0.lock().activity {
            Activity::Starting(progress) => supervisor.starting(progress.to_string()),
            Activity::Running(control) => supervisor.running(control.activity(), control.is_live()),
            Activity::Stopped => {}
        }
    }

    fn reload(&self, reload: Option<&mut Reload>) {
        let Some(reload) = reload else {
            return tracing::info!(
                "ignoring SIGHUP, since there is no configuration file to reload"
            );
        };
        let done = reload.read(|config, operations| {
            let mut state = self.0.lock();
            if let Activity::Running(control) = &state.activity {
                control.reload(config, operations).map_err(|error| error.to_string())?;
            }
            state.settings = (config.clone(), operations.clone());
            Ok(())
        });
        let mut state = self.0.lock();
        state.refused_reload = done.as_ref().err().map(|errors| errors.join("; "));
        if let Activity::Running(control) = &state.activity {
            control.report_reload(state.refused_reload.as_deref());
        }
        match done {
            Ok(()) => tracing::info!("reloaded the configuration"),
            Err(errors) => {
                for error in errors {
                    tracing::error!("{error}");
                }
                tracing::error!("reload failed; keeping the previous configuration");
            }
        }
    }
}

/// The interval between notifications to the supervisor.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

/// The limit on restarts within [`RESTART_WINDOW`]. Restarts cannot fix hardware that keeps corrupting files.
const RESTARTS_MAX: usize = 3;
const RESTART_WINDOW: Duration = Duration::from_secs(600);

/// Records a restart. Returns `false` if there have been too many recently.
fn may_restart(restarts: &mut VecDeque<Instant>) -> bool {
    let now = Instant::now();
    restarts.retain(|at| now.duration_since(*at) < RESTART_WINDOW);
    restarts.push_back(now);
    restarts.len() <= RESTARTS_MAX
}

/// Completes when standard input is closed, or never if `stdin` is `None`.
async fn wait_for_stdin_close(stdin: Option<oneshot::Receiver<()>>) {
    match stdin {
        // An error means that the reader thread has exited, which counts as closed.
        Some(closed) => drop(closed.await),
        None => std::future::pending().await,
    }
}
