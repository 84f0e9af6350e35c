//! One run: it chooses and executes the steps, and reports a failure with everything that is needed to replay it.

use std::{
    env, fmt, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::{Path, PathBuf},
    sync::OnceLock,
    time::{Duration, Instant},
};

use kv_test_client::require;
use tempfile::TempDir;
use tests::{process::Programs, programs, releases::V0_7_0, shim};

use crate::{
    actions::{ACTIONS, Action, BACK_UP_TO_BUCKET, CONFIGURE, FILL_DISK, INTERRUPT, SET_CLOCK},
    bucket::Minio,
    checks,
    model::Host,
    outcome::{Outcome, Stop},
    procedures,
    script::Script,
    world::{Equipment, World},
};

/// The number of steps that a seed takes once its cluster has formed.
const STEPS: usize = 12;
/// The number of log lines per node that a failure prints.
const LOG_TAIL_LINES: usize = 8;

/// The programs and privileges that all runs share.
pub(crate) struct Environment {
    new: Programs,
    /// Built on first use.
    old: OnceLock<Programs>,
    /// Started on first use.
    minio: OnceLock<Minio>,
    faketime: PathBuf,
    shim: PathBuf,
    _scratch: TempDir,
}

impl Environment {
    /// Looks for the prerequisites.
    pub(crate) fn detect() -> Self {
        let architectures = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut libraries = architectures.map(|it| it.path().join("faketime/libfaketimeMT.so.1"));
        let faketime = libraries.find(|it| it.exists());
        require::that(faketime.is_some(), "libfaketime (Debian: faketime)");
        let scratch = TempDir::new().unwrap();
        Self {
            new: programs_from("OPERATIONS_NEW").unwrap_or_else(|| programs!()),
            old: OnceLock::new(),
            minio: OnceLock::new(),
            faketime: faketime.unwrap_or_default(),
            shim: shim::build(scratch.path()),
            _scratch: scratch,
        }
    }

    pub(crate) fn programs(&self, is_old: bool) -> &Programs {
        let old =
            || programs_from("OPERATIONS_OLD").unwrap_or_else(|| V0_7_0.programs(&programs!()));
        if is_old { self.old.get_or_init(old) } else { &self.new }
    }

    pub(crate) fn minio(&self) -> &Minio {
        self.minio.get_or_init(Minio::start)
    }

    /// Returns the libraries that the nodes preload.
    pub(crate) fn libraries(&self, equipment: Equipment) -> Vec<&Path> {
        let faketime = equipment.adjustable_clocks.then_some(self.faketime.as_path());
        faketime.into_iter().chain([self.shim.as_path()]).collect()
    }
}

fn programs_from(variable: &str) -> Option<Programs> {
    let directory = PathBuf::from(env::var_os(variable)?);
    Some(Programs { node: directory.join("kv-server"), kvctl: directory.join("kvctl") })
}

/// The result of a run.
pub(crate) struct Report {
    pub(crate) name: String,
    pub(crate) script: Vec<String>,
    pub(crate) failure: Option<String>,
    /// The step that took longest, including its checks.
    pub(crate) slowest: (Duration, &'static str),
    writes: usize,
    duration: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, writes, duration, slowest, .. } = self;
        match &self.failure {
            None => write!(
                f,
                "{name}: ok, {} steps and {writes} writes in {duration:.0?}; slowest: {slowest:.1?}",
                self.script.len()
            ),
            Some(failure) => write!(f, "{name}: FAILED: {failure}"),
        }
    }
}

pub(crate) fn run(environment: &Environment, name: String, mut script: Script) -> Report {
    let (started, root) = (Instant::now(), tempfile::tempdir().unwrap());
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _context = runtime.enter();
    let actions = repertoire(&mut script);
    let uses = |name| actions.iter().any(|it| it.name == name);
    let equipment = Equipment {
        small_disks: uses(FILL_DISK),
        adjustable_clocks: uses(SET_CLOCK),
        bucket: uses(BACK_UP_TO_BUCKET),
    };
    let world = World::new(environment, root.path(), equipment);
    let mut run = Run { world, script, actions, slowest: Default::default() };
    let violation = match catch_unwind(AssertUnwindSafe(|| run.play())) {
        Ok(Ok(())) => None,
        Ok(Err(Stop::Violation(violation))) => Some(violation),
        Ok(Err(Stop::NotApplicable)) => {
            Some("the last step is invalid, or does not apply".to_owned())
        }
        Err(panic) => Some(format!("the test has panicked: {:?}", panic.downcast_ref::<String>())),
    };
    let writes = run.world.load.ledger.lock().len();
    Report {
        failure: violation.map(|violation| run.describe_failure(&name, &violation)),
        name,
        script: run.script.lines(),
        slowest: run.slowest,
        writes,
        duration: started.elapsed(),
    }
}

/// Returns the actions that a script may use.
fn repertoire(script: &mut Script) -> Vec<Action> {
    let mut actions = ACTIONS.to_vec();
    match script.generator() {
        Some(random) => actions.retain(|it| it.is_basic || random.chance(550)),
        None => actions.retain(|it| script.upcoming().contains(&it.name)),
    }
    actions
}

struct Run<'a> {
    world: World<'a>,
    script: Script,
    actions: Vec<Action>,
    slowest: (Duration, &'static str),
}

impl Run<'_> {
    fn play(&mut self) -> Outcome {
        self.execute(CONFIGURE)?;
        let mut steps = 0;
        while let Some(action) = self.next_action(steps)? {
            let (started, was_formed) = (Instant::now(), self.world.model.is_formed());
            if !self.execute(action)? {
                continue;
            }
            if self.is_interrupted() {
                self.execute(INTERRUPT)?;
            }
            checks::settle(&mut self.world)?;
            checks::backup::sample(&mut self.world);
            self.slowest = self.slowest.max((started.elapsed(), action.name));
            steps += usize::from(was_formed);
        }
        self.note("the end of the script");
        procedures::heal(&mut self.world)?;
        checks::finish(&mut self.world)
    }

    fn next_action(&mut self, steps: usize) -> Outcome<Option<Action>> {
        if let Some(random) = self.script.generator() {
            let weights: Vec<u64> = self.actions.iter().map(|it| it.weight).collect();
            return Ok((steps < STEPS).then(|| self.actions[random.weighted(&weights)]));
        }
        let Some(name) = self.script.upcoming().first().copied() else { return Ok(None) };
        let action = self.actions.iter().find(|it| it.name == name);
        Ok(Some(
            *action.ok_or_else(|| {
                format!("the action `{name}` is unknown, or lacks a prerequisite")
            })?,
        ))
    }

    fn is_interrupted(&mut self) -> bool {
        match self.script.generator() {
            Some(random) => random.chance(200),
            None => self.script.upcoming().first() == Some(&INTERRUPT.name),
        }
    }

    /// Executes a step. Returns false if it was drawn at random and does not apply.
    fn execute(&mut self, action: Action) -> Outcome<bool> {
        self.script.begin(action.name);
        match (action.run)(&mut self.world, &mut self.script) {
            Err(Stop::NotApplicable) if self.script.generator().is_some() => {
                self.script.retract();
                Ok(false)
            }
            outcome => {
                self.note(&format!("after `{}`", self.script.lines().last().unwrap()));
                outcome.map(|()| true)
            }
        }
    }

    fn note(&self, text: &str) {
        Host::all().for_each(|host| self.world[host].note(text));
    }

    /// Saves the script and the logs, and returns the text of the report.
    fn describe_failure(&self, name: &str, violation: &str) -> String {
        let saved = Path::new(env!("CARGO_TARGET_TMPDIR")).join("operations").join(name);
        fs::create_dir_all(&saved).unwrap();
        let script = self.script.lines().join("\n") + "\n";
        fs::write(saved.join("script"), &script).unwrap();
        let mut lines = vec![violation.to_owned()];
        for host in Host::all() {
            let log = self.world[host].read_log();
            fs::write(saved.join(format!("{host}.log")), &log).unwrap();
            let messages: Vec<&str> = log.lines().filter(|it| !it.starts_with("===")).collect();
            lines.push(format!("--- {host}: {:?}", self.world.model[host]));
            lines.extend(
                messages.rchunks(LOG_TAIL_LINES).take(1).flatten().map(|it| (*it).to_owned()),
            );
        }
        let saved = saved.display();
        lines.push(format!(
            "--- script\n{script}--- the logs are in {saved}; to replay the script:"
        ));
        lines.push(format!("OPERATIONS_SCRIPT={saved}/script tests/extended cluster_survives"));
        lines.join("\n")
    }
}
