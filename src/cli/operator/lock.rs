//! `lock` and `lead`: run a command while holding a lock of the cluster.

use super::items::ClientArgs;
use clap::Args;
use ringcached_client::{Client, Lock};
use ringcached_terminal::{CliError, Exit, output, units};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, getppid, kill_process, kill_process_group, test_kill_process_group,
    wait,
};
#[cfg(target_os = "linux")]
use rustix::process::{getpid, set_child_subreaper, set_parent_process_death_signal};
use std::env;
use std::ffi::OsString;
use std::io::{IsTerminal, stdin};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;
use std::task::Poll;
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::time::{sleep, timeout};

/// The options of `lock` and `lead`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LockArgs {
    /// Name of the lock, which is stored in the cache under this key
    name: String,

    /// How long it takes until another machine gets the lock if this one dies
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = units::time)]
    ttl: Duration,

    /// Number of programs that may hold the lock at once; use the same number everywhere
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    holders: u16,

    /// Fail if another program has the lock, instead of waiting for it
    #[arg(long)]
    no_wait: bool,

    /// Exit code if another program has the lock, with --no-wait. The command's own code is passed
    /// on, so choose one that it does not use
    #[arg(short = 'E', long, value_name = "CODE", default_value_t = 1)]
    conflict_exit_code: u8,

    #[command(flatten)]
    client: ClientArgs,

    /// Command to run; it finds the fencing token in `RINGCACHED_LOCK_TOKEN`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Environment variable with the key of the lock, which differs between several holders.
const KEY_VARIABLE: &str = "RINGCACHED_LOCK_KEY";

/// Environment variable with the fencing token of the lock.
const TOKEN_VARIABLE: &str = "RINGCACHED_LOCK_TOKEN";

/// Tells `run-locked` to stop the command.
const STOP_SIGNAL: Signal = Signal::USR1;

/// Time for the command to end after the lock is lost. Then it is killed, before another program gets
/// the lock.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for the processes that a command leaves behind to end, while the lock is still held.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for killed processes to end. Those of another user, or in a system call that hangs, never do.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the processes of a command that is ending are checked.
const CHECK_PERIOD: Duration = Duration::from_millis(20);

/// What a command that ended by a signal reports in a shell, beside the signal's number.
const SIGNALLED: i32 = 128;

/// How long `lead` waits after an error, before it tries again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs a command once. It fails if the lock is lost.
pub(crate) fn lock(args: &LockArgs) -> Result<Exit, CliError> {
    run(args, false)
}

/// Runs a command, and waits for the lock again if it is lost.
pub(crate) fn lead(args: &LockArgs) -> Result<Exit, CliError> {
    run(args, true)
}

fn run(args: &LockArgs, again: bool) -> Result<Exit, CliError> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failed)?;
    let code = runtime.block_on(async {
        let client = connect(args, again).await?;
        let mut signals = EndSignals::install().map_err(CliError::failed)?;
        loop {
            let stopped = match hold(args, &client, &mut signals).await {
                Ok(Some(code)) => return Ok(code),
                Ok(None) => CliError::failed(format!(
                    "lost the lock `{}`, so the command was stopped",
                    args.name
                )),
                Err(why) => why,
            };
            if !again || stopped.exit() == Exit::Usage {
                return Err(stopped);
            }
            output::note(format_args!("{stopped}; trying to get it again"));
            tokio::select! {
                () = sleep(RETRY_PAUSE) => {}
                signal = signals.next() => return Ok(SIGNALLED + signal.as_raw()),
            }
        }
    });
    match code? {
        0 => Ok(Exit::Ok),
        // The command's own code, as `sudo` and `nohup` pass it on.
        code => std::process::exit(code),
    }
}

/// Connects to the cluster. With `again`, it waits until a node answers.
async fn connect(args: &LockArgs, again: bool) -> Result<Client, CliError> {
    loop {
        match args.client.client_for_locks().await {
            Err(why) if again && matches!(why.exit(), Exit::CannotConnect | Exit::TimedOut) => {
                output::note(format_args!("{why}; trying again"));
                sleep(RETRY_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

/// Takes the lock and runs the command. Returns its exit code, or none if the lock is lost meanwhile.
async fn hold(
    args: &LockArgs,
    client: &Client,
    signals: &mut EndSignals,
) -> Result<Option<i32>, CliError> {
    let failed = |why| CliError::failed(format!("lock `{}`: {why}", args.name));
    let held = if args.no_wait {
        match client.try_acquire(&args.name, args.holders, args.ttl).await.map_err(failed)? {
            Some(held) => held,
            None => {
                let holders = match args.holders {
                    1 => "another program has",
                    _ => "other programs have",
                };
                output::note(format_args!("error: {holders} the lock `{}`", args.name));
                return Ok(Some(args.conflict_exit_code.into()));
            }
        }
    } else {
        tokio::select! {
            held = client.acquire(&args.name, args.holders, args.ttl) => held.map_err(failed)?,
            signal = signals.next() => return Ok(Some(SIGNALLED + signal.as_raw())),
        }
    };
    let ended = match start(args, &held) {
        Ok(child) => watch(child, &held, signals).await,
        Err(why) => Err(why),
    };
    // If this fails, the lock expires.
    let _ = held.release().await;
    ended.map_err(CliError::failed)
}

/// Starts the command under `run-locked`.
fn start(args: &LockArgs, held: &Lock) -> std::io::Result<Child> {
    // On Linux this works even if an upgrade has replaced the file of the program.
    let program =
        if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { env::current_exe()? };
    let mut command = Command::new(program);
    command.args(["run-locked", &std::process::id().to_string(), "--"]).args(&args.command);
    command.env(KEY_VARIABLE, held.key()).env(TOKEN_VARIABLE, held.token().to_string());
    if !stdin().is_terminal() {
        // Signals to this program's group reach the command only once: through this program.
        command.process_group(0);
    }
    command.spawn()
}

/// Waits for the end of the command, and stops it if the lock is lost. Passes signals on to it.
async fn watch(
    mut child: Child,
    held: &Lock,
    signals: &mut EndSignals,
) -> std::io::Result<Option<i32>> {
    let id = child.id().and_then(|id| Pid::from_raw(id as i32));
    let send = |signal| {
        if let Some(id) = id {
            // It may have ended already.
            let _ = kill_process(id, signal);
        }
    };
    loop {
        tokio::select! {
            ended = child.wait() => return ended.map(|status| Some(exit_code(status))),
            () = held.lost() => {
                send(STOP_SIGNAL);
                // This takes longer only if `run-locked` stalls.
                let _ = timeout(STOP_TIMEOUT + 2 * KILL_TIMEOUT, child.wait()).await;
                return Ok(None);
            }
            signal = signals.next() => send(signal),
        }
    }
}

/// The code of a command, or what a shell reports if it ended by a signal.
fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| SIGNALLED + status.signal().unwrap_or_default())
}

/// The options of `run-locked`, by which `lock` starts its command.
#[derive(Clone, Debug, Args)]
pub(crate) struct RunLockedArgs {
    /// Process ID of `lock`
    parent: i32,

    /// Command to run
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Runs the command of `lock`. Stops its process group when it ends, or at [`STOP_SIGNAL`]. On Linux
/// that also comes when `lock` dies, because then nothing renews the lock.
pub(crate) fn run_locked(args: &RunLockedArgs) -> Result<Exit, CliError> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failed)?;
    std::process::exit(runtime.block_on(supervise(args))?);
}

async fn supervise(args: &RunLockedArgs) -> Result<i32, CliError> {
    let mut signals = EndSignals::install().map_err(CliError::failed)?;
    let mut stop = signal(SignalKind::user_defined1()).map_err(CliError::failed)?;
    #[cfg(target_os = "linux")]
    set_parent_process_death_signal(Some(STOP_SIGNAL)).map_err(CliError::failed)?;
    // Orphans become children of this process. In a container no other one may reap them.
    #[cfg(target_os = "linux")]
    set_child_subreaper(Some(getpid())).map_err(CliError::failed)?;
    let mut child_ended = signal(SignalKind::child()).map_err(CliError::failed)?;
    // The parent may have died before.
    if getppid() != Pid::from_raw(args.parent) {
        return Err(CliError::failed("`ringcached lock` has exited"));
    }
    let Some((program, arguments)) = args.command.split_first() else { return Ok(0) };
    let mut command = std::process::Command::new(program);
    // In a terminal, the command stays in the group that may read and that gets the user's signals.
    let has_terminal = stdin().is_terminal();
    if !has_terminal {
        command.process_group(0);
    }
    let started = command.args(arguments).spawn();
    let child =
        started.map_err(|why| CliError::usage(format!("{}: {why}", program.to_string_lossy())))?;
    let id = Pid::from_child(&child);
    let send = |signal| {
        // It may have ended already.
        let _ =
            if has_terminal { kill_process(id, signal) } else { kill_process_group(id, signal) };
    };
    let terminate = |kill_at: Option<Instant>, grace| {
        send(Signal::TERM);
        kill_at.into_iter().chain([Instant::now() + grace]).min()
    };
    let mut code = None;
    let mut kill_at = None;
    let mut killed = None;
    loop {
        while let Ok(Some((ended, status))) = wait(WaitOptions::NOHANG) {
            if ended == id {
                code = Some(exit_code(ExitStatus::from_raw(status.as_raw())));
                if !has_terminal {
                    kill_at = terminate(kill_at, ORPHAN_TIMEOUT);
                }
            }
        }
        if let Some(code) =
            code.filter(|_| has_terminal || test_kill_process_group(id) == Err(Errno::SRCH))
        {
            return Ok(code);
        }
        if kill_at.is_some_and(|at| at <= Instant::now()) {
            send(Signal::KILL);
            if killed.get_or_insert_with(Instant::now).elapsed() >= KILL_TIMEOUT {
                output::note(format_args!(
                    "warning: process {} or its group could not be killed, and is still running without the lock",
                    child.id()
                ));
                return Ok(code.unwrap_or(SIGNALLED + Signal::KILL.as_raw()));
            }
        }
        tokio::select! {
            _ = child_ended.recv() => {}
            () = sleep(CHECK_PERIOD), if kill_at.is_some() => {}
            _ = stop.recv() => kill_at = terminate(kill_at, STOP_TIMEOUT),
            signal = signals.next() => {
                if !has_terminal || signal == Signal::TERM {
                    send(signal);
                }
            }
        }
    }
}

/// The signals that end a program.
struct EndSignals([(Signal, SignalStream); 4]);

impl EndSignals {
    fn install() -> std::io::Result<Self> {
        let stream = |kind, number| Ok::<_, std::io::Error>((number, signal(kind)?));
        Ok(Self([
            stream(SignalKind::terminate(), Signal::TERM)?,
            stream(SignalKind::interrupt(), Signal::INT)?,
            stream(SignalKind::hangup(), Signal::HUP)?,
            stream(SignalKind::quit(), Signal::QUIT)?,
        ]))
    }

    /// Waits for the next one.
    async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let mut ready = self.0.iter_mut().filter_map(|(number, stream)| {
                stream.poll_recv(context).is_ready().then_some(*number)
            });
            ready.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
