//! [`World`]: the machines of one run and its model, with the basic operations that change both.

use std::{
    net::TcpStream,
    ops::{Index, IndexMut, Range},
    path::Path,
    process::Output,
    sync::Arc,
    time::Duration,
};

use futures::future::try_join_all;
use kv_client::Client;
use serde_json::Value;
use tests::{cluster::free_ports, network::Network, process};

use crate::{
    checks::backup::Sample,
    deployment::{self, Deployment},
    ledger::noise,
    load::Load,
    machine::{Machine, PORTS},
    model::{Data, HOSTS, Host, Model, State},
    outcome::{Outcome, block_on, ensure, eventually},
    run::Environment,
    security::{ADMIN, Security},
};

/// The timeout of a bulk write, which may have to cross a slow link.
const BULK_TIMEOUT: Duration = Duration::from_secs(20);

/// The optional equipment of a run's machines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Equipment {
    pub(crate) small_disks: bool,
    pub(crate) adjustable_clocks: bool,
    pub(crate) bucket: bool,
}

pub(crate) struct World<'a> {
    pub(crate) model: Model,
    pub(crate) deployment: Deployment,
    pub(crate) founders: Vec<Host>,
    pub(crate) security: Security,
    pub(crate) load: Arc<Load>,
    pub(crate) environment: &'a Environment,
    /// The directory for the files of this run.
    pub(crate) root: &'a Path,
    /// The public key of the backup, once there is one.
    pub(crate) recipient: Option<String>,
    /// Whether the backup has a snapshot of the current incarnation. Its period begins only there.
    pub(crate) backup_follows: bool,
    pub(crate) samples: Vec<Sample>,
    /// The environment of `kvctl`.
    variables: String,
    machines: Vec<Machine>,
    pub(crate) equipment: Equipment,
}

impl<'a> World<'a> {
    /// Prepares the machines, without starting any.
    pub(crate) fn new(environment: &'a Environment, root: &'a Path, equipment: Equipment) -> Self {
        let network = Network::new(HOSTS);
        let machines = eventually("free ports", || {
            let ports = free_ports(PORTS);
            let machines = Host::all()
                .map(|it| Machine::new(it, root, &network, ports, equipment.small_disks));
            machines.collect::<Result<_, _>>().map_err(|error| error.to_string())
        });
        let security = Security::create(&root.join("certs"));
        let mut model = Model::default();
        // A node that is short of space gives up its holds.
        model.backup_may_have_gaps = equipment.small_disks;
        let world = Self {
            model,
            recipient: None,
            backup_follows: false,
            samples: Vec::new(),
            variables: if equipment.bucket {
                environment.minio().unreliable_proxy()
            } else {
                String::new()
            },
            deployment: Deployment::Named,
            founders: Vec::new(),
            load: Load::new(security.clone()),
            security,
            environment,
            root,
            machines: machines.unwrap(),
            equipment,
        };
        Host::all().for_each(|host| world.publish_address(host));
        world
    }

    /// Makes every resolver return the current address of `host`.
    pub(crate) fn publish_address(&self, host: Host) {
        Host::all().for_each(|it| self[it].shim.resolve(&host.domain_name(), self[host].ip()));
    }

    /// Returns the address under which `host` is registered.
    pub(crate) fn peer_address(&self, host: Host) -> String {
        let name = if self.deployment.has_host_names() {
            host.domain_name()
        } else {
            self[host].ip().to_string()
        };
        format!("{name}:{}", self[host].peer_port())
    }

    /// Returns the addresses of `host` in the form `PEER/CLIENT`.
    pub(crate) fn addresses(&self, host: Host) -> String {
        format!("{}/{}", self.peer_address(host), self[host].client_address())
    }

    pub(crate) fn endpoints(&self, hosts: &[Host]) -> Vec<String> {
        hosts.iter().map(|host| self[*host].client_address()).collect()
    }

    /// Returns the `kv-server` that is installed on `host`.
    pub(crate) fn server(&self, host: Host) -> &'a Path {
        &self.environment.programs(self.model[host].has_old_release).node
    }

    pub(crate) fn start(&mut self, host: Host) -> Outcome {
        self.start_with(host, "")
    }

    /// Starts a node with `more` flags than usual, and waits until it listens or exits.
    pub(crate) fn start_with(&mut self, host: Host, more: &str) -> Outcome {
        let (program, arguments) = (self.server(host), deployment::arguments(self, host));
        let libraries = self.environment.libraries(self.equipment);
        self[host].spawn(program, &format!("{arguments} {more}"), &libraries);
        self.set_running(host, true);
        let code = eventually(&format!("{host} to listen"), || match self[host].exit_status() {
            Some(status) => Ok(status.code()),
            None => TcpStream::connect(self[host].client_address())
                .map(|_| None)
                .map_err(|it| it.to_string()),
        })?;
        Ok(ensure(code != Some(2), || format!("{host} has rejected its configuration"))?)
    }

    /// Sends SIGKILL to the node, if it is running.
    pub(crate) fn kill(&mut self, host: Host) {
        self[host].kill();
        self.set_running(host, false);
    }

    /// Sends SIGTERM to the node, which must exit cleanly.
    pub(crate) fn stop(&mut self, host: Host) -> Outcome {
        self[host].process.as_ref().expect("the node is running").terminate();
        let code = self.wait_for_exit(host)?;
        Ok(ensure(code == Some(0), || format!("{host} stopped with the exit code {code:?}"))?)
    }

    pub(crate) fn wait_for_exit(&mut self, host: Host) -> Outcome<Option<i32>> {
        let exit = || self[host].exit_status().ok_or_else(|| "it is still running".to_owned());
        let status = eventually(&format!("{host} to exit"), exit)?;
        self.kill(host);
        Ok(status.code())
    }

    fn set_running(&mut self, host: Host, is_running: bool) {
        self.model[host].is_running = is_running;
        *self.load.endpoints.lock() = self.endpoints(&self.model.hosts(|it| it.is_running));
    }

    /// Kills the node, and replaces its disk with a copy of `image`, which holds `data`.
    pub(crate) fn replace_disk(&mut self, host: Host, image: Option<&Path>, data: Data) {
        self.kill(host);
        self[host].disk.replace(image);
        let state = &mut self.model[host];
        let State { is_voter, has_slow_link, has_old_release, clock_offset_hours, id, .. } = *state;
        let disk_number = state.disk_number + 1;
        *state = State {
            is_voter,
            has_slow_link,
            has_old_release,
            clock_offset_hours,
            id,
            data,
            disk_number,
            ..State::default()
        };
    }

    pub(crate) fn wipe(&mut self, host: Host) {
        self.replace_disk(host, None, Data::Empty);
    }

    /// Returns a new client of `hosts`.
    pub(crate) fn client(&self, hosts: &[Host]) -> Client {
        self.security.native(&self.endpoints(hosts))
    }

    /// Writes a new key through the healthy nodes, until that succeeds. Returns its revision.
    pub(crate) fn write(&self) -> Outcome<u64> {
        let hosts = self.model.hosts(State::is_healthy);
        eventually("a write", || {
            let attempt = self.load.ledger.lock().attempt("check");
            block_on(self.load.write(&self.client(&hosts), attempt))
        })
    }

    /// Overwrites large values outside the ledger. Each fills a memtable, so that all earlier writes are flushed.
    pub(crate) fn overwrite(&self, numbers: Range<usize>) -> Outcome {
        let keys: Vec<String> = numbers.map(|number| format!("bulk/{}", number % 8)).collect();
        let hosts = self.model.hosts(State::is_healthy);
        keys.chunks(4).try_for_each(|keys| {
            eventually("a bulk write", || {
                let client = self.client(&hosts);
                let puts = keys.iter().map(|key| client.put(key.clone(), noise(key, 64 << 10)));
                let puts = puts.map(|put| put.timeout(BULK_TIMEOUT).into_future());
                block_on(try_join_all(puts)).map(drop).map_err(|error| error.to_string())
            })
        })
    }

    /// Runs `kvctl` once, as the administrator, with JSON output.
    pub(crate) fn try_kvctl(&self, command: &str) -> Output {
        self.kvctl_runner()(&self.endpoints(&self.model.hosts(State::is_serving)), command)
    }

    /// Returns a function that does the same with the given endpoints, on any thread.
    pub(crate) fn kvctl_runner(&self) -> impl Fn(&[String], &str) -> Output + Sync {
        let (ca, password) = (self.security.ca(), self.security.password_file());
        let run = self.bare_kvctl();
        move |endpoints, command| {
            let line = format!(
                "--endpoints {} --tls-ca {} --user {ADMIN} --password-file {} --timeout 5s -o json {command}",
                endpoints.join(","),
                ca.display(),
                password.display()
            );
            run(&line)
        }
    }

    /// Returns a function that runs `kvctl` with nothing but the given arguments.
    pub(crate) fn bare_kvctl(&self) -> impl Fn(&str) -> Output + Sync + use<> {
        let start =
            format!("{} {}", self.variables, self.environment.programs(false).kvctl.display());
        move |line| {
            let words = start.split_whitespace().chain(line.split_whitespace());
            process::run(Path::new("env"), &words.collect::<Vec<_>>())
        }
    }

    /// Repeats a `kvctl` command until it succeeds, and returns its output.
    pub(crate) fn kvctl(&self, command: &str) -> Outcome<Value> {
        eventually(&format!("`kvctl {command}`"), || {
            let output = self.try_kvctl(command);
            ensure(output.status.success(), || text(&output))?;
            Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
        })
    }
}

/// Returns everything that a program has printed.
pub(crate) fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

impl Index<Host> for World<'_> {
    type Output = Machine;

    fn index(&self, host: Host) -> &Machine {
        &self.machines[host.0]
    }
}

impl IndexMut<Host> for World<'_> {
    fn index_mut(&mut self, host: Host) -> &mut Machine {
        &mut self.machines[host.0]
    }
}
