//! `Servers`: a cluster's processes and their temporary directory, which are both removed on drop.
//!
//! Drop also runs after a panic, and after a signal that `main` handles. To cover `kill -9`, each
//! server sets a parent-death signal before it execs; only the directory then remains.

use std::ffi::OsString;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, getppid, kill_process_group, set_parent_process_death_signal};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::{Failure, io};
use crate::rival::Ports;

/// Number of nodes in each cluster.
pub(crate) const NODE_COUNT: u16 = 3;

/// The first argument that makes this program exec a server; see `become_server`.
const PARENT_FLAG: &str = "--bound-to";

/// Start-up timeout. Three servers start slowly on few cores.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(90);

/// The timeout of one readiness check, and the pause between two.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Number of log lines to show when a server exits early.
const LOG_LINE_COUNT: usize = 8;

/// The running servers, in start order.
#[derive(Debug)]
pub(crate) struct Servers {
    running: Vec<Running>,
    /// Declared after `running`, so that it is removed after the servers have been killed.
    home: TempDir,
}

#[derive(Debug)]
struct Running {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Servers {
    /// Creates a temporary directory in `dir`. Fails if any of `ports` is in use, because that
    /// listener would be mistaken for one of the servers.
    pub(crate) fn new(dir: &Path, ports: Ports) -> Result<Self, Failure> {
        let is_taken = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_err();
        if let Some(port) = ports.all().find(is_taken) {
            return Err(Failure::PortInUse(port));
        }
        // The path must be absolute, because the servers run with it as their working directory.
        let home = dir
            .canonicalize()
            .and_then(|dir| tempfile::Builder::new().prefix("ringwood-compare-").tempdir_in(dir));
        Ok(Self {
            running: Vec::new(),
            home: home.map_err(io(format!("a directory in {}", dir.display())))?,
        })
    }

    /// The servers' temporary directory.
    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    /// Writes a file, such as a configuration, into the servers' directory.
    pub(crate) fn write(&self, name: &str, text: &str) -> Result<PathBuf, Failure> {
        let path = self.home().join(name);
        let parent = path.parent().expect("a file in a directory");
        std::fs::create_dir_all(parent)
            .and_then(|()| std::fs::write(&path, text))
            .map_err(io(format!("{}", path.display())))?;
        Ok(path)
    }

    /// Spawns a command built by the `command` function in its own process group, so that Ctrl-C
    /// reaches only this process.
    pub(crate) fn start(&mut self, name: &str, mut command: Command) -> Result<(), Failure> {
        let log = self.home().join(format!("{name}.out"));
        let out = File::create(&log).and_then(|out| Ok((out.try_clone()?, out)));
        let (out, err) = out.map_err(io(format!("{}", log.display())))?;
        let child = command
            .current_dir(self.home())
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .process_group(0)
            .spawn()
            .map_err(io(format!("starting {name}")))?;
        self.running.push(Running { name: name.to_owned(), child, log });
        Ok(())
    }

    /// Retries `attempt` until it succeeds. Fails if a server exits, or after `STARTUP_TIMEOUT`.
    pub(crate) async fn wait_for<T, E: Display>(
        &mut self,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        loop {
            let error = match timeout(ATTEMPT_TIMEOUT, attempt()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => error.to_string(),
                Err(_) => format!("no reply within {ATTEMPT_TIMEOUT:?}"),
            };
            for server in &mut self.running {
                if let Ok(Some(_)) = server.child.try_wait() {
                    return Err(Failure::Exited {
                        name: server.name.clone(),
                        log_tail: last_lines(&server.log),
                    });
                }
            }
            if Instant::now() >= deadline {
                return Err(Failure::NotReady {
                    name: self.running[0].name.clone(),
                    timeout: STARTUP_TIMEOUT,
                    error,
                });
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Kill the whole group, because some servers have helper processes. The child is not reaped
        // yet, so its id cannot have been reused. An error means that it has already exited.
        if let Some(group) = Pid::from_raw(self.child.id().cast_signed()) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.wait();
    }
}

/// A command that runs `program` and kills it when this process dies. Spawn it on the main thread:
/// the parent-death signal fires when the spawning thread exits.
pub(crate) fn command(program: &Path) -> Result<Command, Failure> {
    let mut command = Command::new(std::env::current_exe().map_err(io("finding this program"))?);
    command.args([PARENT_FLAG, &std::process::id().to_string()]).arg(program);
    Ok(command)
}

/// If this process was started by `command`, sets the parent-death signal and execs the server.
/// Returns `None` for a normal start, or the error if that fails.
pub(crate) fn become_server() -> Option<io::Error> {
    let mut args = std::env::args_os().skip(1);
    if args.next()? != PARENT_FLAG {
        return None;
    }
    let args: Vec<OsString> = args.collect();
    let [parent, program, rest @ ..] = &args[..] else {
        return Some(io::ErrorKind::InvalidInput.into());
    };
    if let Err(errno) = set_parent_process_death_signal(Some(Signal::KILL)) {
        return Some(errno.into());
    }
    // The parent may have died before the signal was set.
    let alive = getppid().is_some_and(|pid| *parent == *pid.as_raw_nonzero().to_string());
    match alive {
        true => Some(Command::new(program).args(rest).exec()),
        false => Some(io::ErrorKind::Interrupted.into()),
    }
}

/// Finds `program` in one of `dirs`, or else on the PATH.
pub(crate) fn find(
    program: &'static str,
    dirs: &[&str],
    install: &'static str,
) -> Result<PathBuf, Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    dirs.iter()
        .map(PathBuf::from)
        .chain(std::env::split_paths(&path))
        .map(|dir| dir.join(program))
        .find(|path| path.is_file())
        .ok_or(Failure::NotInstalled { program, install })
}

fn last_lines(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<_> = text.lines().collect();
    let from = lines.len().saturating_sub(LOG_LINE_COUNT);
    lines[from..].join("\n")
}
