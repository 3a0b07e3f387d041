//! Starts and stops the processes of a run, and provides their ports and folders.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, io};

use tempfile::TempDir;
use tokio::sync::mpsc::Sender;

use super::faults::{Plan, name_of};
use super::host::dns;
use super::host::guard::Exit;
use super::host::port::{self, Listener};
use super::host::process::{Activity, Process};
use super::input::{Input, Slot};
use super::live::Live;
use super::logs::Logs;
use super::placeholders::Placeholders;
use super::program::{Program, Role};
use super::text::printable;

/// How much of a command's last output a message shows.
const TAIL_LINES: usize = 3;
const TAIL_CHARACTERS: usize = 200;

/// What a process has done so far.
#[derive(Debug)]
pub(super) struct Execution {
    role: Role,
    pub(super) began: Duration,
    /// The standard output of a `--view` command.
    pub(super) captured: Vec<u8>,
    /// The last lines of the other output.
    pub(super) tail: VecDeque<String>,
    /// `None` until the process has exited by itself.
    pub(super) exit: Option<Exit>,
}

impl Execution {
    pub(super) fn is_success(&self) -> bool {
        self.exit == Some(Exit::Status(0))
    }

    /// Returns whether the shell could not find or run the command.
    pub(super) const fn is_unrunnable(&self) -> bool {
        matches!(self.exit, Some(Exit::Status(126 | 127) | Exit::NotStarted(_)))
    }

    /// Describes how a command failed, with its last output.
    pub(super) fn failure(&self) -> String {
        let end = match &self.exit {
            Some(exit) if self.is_unrunnable() => {
                format!("could not be run (is it installed, executable and free of CRLF?): it {exit}")
            }
            Some(exit) => exit.to_string(),
            None => "did not finish in time".to_owned(),
        };
        let parts =
            [format!("the --{} command {end}", name_of(&self.role))].into_iter().chain(self.tail.iter().cloned());
        parts.collect::<Vec<_>>().join(" | ")
    }
}

struct Running {
    number: u64,
    process: Process,
    execution: Execution,
}

pub(super) struct Processes<'a> {
    program: &'a Program,
    sender: Sender<Input>,
    /// The HTTP port and DNS address of each copy. The last pair has no faults, and serves all other commands.
    ports: Vec<(Listener, SocketAddr)>,
    ips: Vec<Ipv4Addr>,
    /// The environment variables that all processes share.
    variables: Vec<(&'static str, OsString)>,
    /// The running processes. This field must be dropped before `folder`.
    running: BTreeMap<Slot, Running>,
    started: u64,
    logs: Option<Logs>,
    folder: TempDir,
}

impl<'a> Processes<'a> {
    pub(super) async fn new(program: &'a Program, plan: &Plan, live: &Live, sender: Sender<Input>) -> io::Result<Self> {
        let mut ports = Vec::new();
        for number in 0..=plan.copies {
            let http = port::listen((Ipv4Addr::LOCALHOST, 0).into(), number, sender.clone())?;
            ports.push((http, dns::listen(number, sender.clone()).await?));
        }
        let mut variables = vec![("LICTOR_RUN_SEED", plan.seed.to_string().into())];
        variables.extend(["no_proxy", "NO_PROXY"].map(|name| (name, without_proxy(name, live).into())));
        let processes = Self {
            program,
            sender,
            ports,
            ips: (0..plan.copies).map(|copy| live.subnet.ip(live.host_of(copy) as u8)).collect(),
            variables,
            running: BTreeMap::new(),
            started: 0,
            logs: program.logs.as_ref().map(|folder| Logs::new(folder.join(plan.stem()))).transpose()?,
            folder: tempfile::Builder::new().prefix("lictor-test-").tempdir()?,
        };
        fs::create_dir(processes.shared_folder())?;
        (0..plan.copies).try_for_each(|copy| processes.create_home(copy))?;
        Ok(processes)
    }

    fn shared_folder(&self) -> PathBuf {
        self.folder.path().join("dir")
    }

    fn home(&self, copy: usize) -> PathBuf {
        self.folder.path().join(format!("home-{}", copy + 1))
    }

    fn create_home(&self, copy: usize) -> io::Result<()> {
        fs::create_dir(self.home(copy))?;
        for template in &self.program.templates {
            let path = self.home(copy).join(&template.name);
            fs::write(&path, self.placeholders((Role::Copy, copy)).fill(template.text.as_ref()).as_encoded_bytes())?;
            fs::set_permissions(path, template.permissions.clone())?;
        }
        Ok(())
    }

    fn placeholders(&self, (role, copy): Slot) -> Placeholders {
        let (http, dns) = &self.ports[if role == Role::Copy { copy } else { self.ips.len() }];
        let common = Placeholders::new(http.address, *dns, &self.shared_folder());
        match self.ips.get(copy) {
            Some(ip) => common.with_copy(copy, *ip, &self.home(copy)),
            None => common,
        }
    }

    /// Returns whether the user has given a command for a role other than `Copy`.
    pub(super) fn has_script(&self, role: Role) -> bool {
        self.program.scripts.contains_key(&role)
    }

    pub(super) fn start(&mut self, slot: Slot, now: Duration) -> io::Result<()> {
        let (role, placeholders) = (slot.0, self.placeholders(slot));
        let command: Vec<OsString> = match self.program.scripts.get(&role) {
            Some(script) => vec!["/bin/sh".into(), "-c".into(), placeholders.fill_script(script)],
            None => self.program.command.iter().map(|word| placeholders.fill(word)).collect(),
        };
        let variables: Vec<_> = placeholders.variables().chain(self.variables.iter().cloned()).collect();
        self.started += 1;
        let number = self.started;
        let wrap = move |activity| Input::Activity(slot, number, activity);
        let process = Process::start(&command, &variables, role == Role::View, self.sender.clone(), wrap)?;
        let execution = Execution { role, began: now, captured: Vec::new(), tail: VecDeque::new(), exit: None };
        self.running.insert(slot, Running { number, process, execution });
        Ok(())
    }

    /// Kills the process in a slot, and all its descendants.
    pub(super) fn stop(&mut self, slot: Slot) -> Option<Execution> {
        self.running.remove(&slot).map(|running| running.execution)
    }

    pub(super) fn stop_all(&mut self) {
        self.running.clear();
    }

    pub(super) fn execution(&self, slot: Slot) -> Option<&Execution> {
        self.running.get(&slot).map(|running| &running.execution)
    }

    pub(super) fn set_paused(&self, copy: usize, is_paused: bool) {
        self.running.get(&(Role::Copy, copy)).iter().for_each(|running| running.process.set_paused(is_paused));
    }

    /// Makes a copy's agent accept or refuse connections.
    pub(super) fn set_port_open(&self, copy: usize, is_open: bool) {
        self.ports[copy].0.set_open(is_open);
    }

    /// Records what a process did. Returns false if the process has been stopped in the meantime.
    pub(super) fn record(&mut self, slot: Slot, number: u64, activity: &Activity, now: Duration) -> io::Result<bool> {
        let Some(Running { execution, .. }) = self.running.get_mut(&slot).filter(|it| it.number == number) else {
            return Ok(false);
        };
        match activity {
            Activity::Output(lines) => {
                let last = &lines[lines.len().saturating_sub(TAIL_LINES)..];
                execution.tail.extend(last.iter().map(|line| printable(line, TAIL_CHARACTERS)));
                execution.tail.drain(..execution.tail.len().saturating_sub(TAIL_LINES));
            }
            Activity::Captured(bytes) => execution.captured.clone_from(bytes),
            Activity::Exit(exit) => execution.exit = Some(exit.clone()),
        }
        match (&mut self.logs, activity) {
            (Some(logs), Activity::Output(lines)) => logs.write(slot, now, lines)?,
            (Some(logs), Activity::Captured(bytes)) => {
                logs.write(slot, now, &String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect::<Vec<_>>())?;
            }
            _ => {}
        }
        Ok(true)
    }
}

/// Returns the value of a `no_proxy` variable that also exempts the run's addresses. Many clients do not accept networks.
fn without_proxy(name: &str, live: &Live) -> String {
    let others = env::var(name).ok();
    if others.as_deref() == Some("*") {
        return "*".to_owned();
    }
    let has_proxy = env::vars_os().any(|(name, _)| name.to_string_lossy().to_lowercase().ends_with("_proxy"));
    let own = (1..u8::MAX).filter(|_| has_proxy).map(|octet| live.subnet.ip(octet));
    [Ipv4Addr::LOCALHOST].into_iter().chain(own).map(|ip| ip.to_string()).chain(others).collect::<Vec<_>>().join(",")
}
