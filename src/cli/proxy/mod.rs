//! `ringcached proxy`: starts a proxy, or takes over from one, and serves until it is stopped or upgraded.

mod activation;
mod args;
mod sockets;

pub(crate) use activation::reject_connections;
pub(crate) use args::{EXAMPLES, ProxyArgs};

use crate::operator::NodeAccess;
use crate::serve::{AnnounceFileDraft, notify, raise_file_limit};
use ringcached_client::{ClientError, ErrorReplyKind};
use ringcached_connections::SuspendedConnection;
use ringcached_node::Log;
use ringcached_os::activated_sockets;
use ringcached_proxy::{
    InheritedSockets, Predecessor, Proxy, ProxyConfig, ServingProxy, StateFile,
    TAKE_OVER_REQUEST_BYTES, TakeOverRequest,
};
use ringcached_terminal::{CliError, numbers, output};
use serde_json::json;
use sockets::ProxySockets;
use std::future::pending;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io, thread};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

const TAKE_OVER_FLAG: &str = "--take-over";

/// How long a new process may take to read its options and to find the nodes.
const SUCCESSOR_START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a stopping proxy keeps working on its pending removals.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Replaces `STOP_TIMEOUT` if the next process can finish the pending removals. It is short, because applications
/// may be waiting for that process to start.
const RESUMABLE_STOP_TIMEOUT: Duration = Duration::from_millis(100);

/// The name under which the lock of the state file is handed over.
const STATE_LOCK_NAME: &str = "the lock of --state-file";

/// The maximum length of the proxy's name, which has to fit into the frame that announces the proxy to the nodes.
const NAME_CHARS_MAX: usize = 100;

/// Runs a proxy until it is stopped, or has been taken over.
pub(crate) fn run(args: &ProxyArgs) -> Result<(), CliError> {
    let mut has_served = false;
    let ended = run_process(args, &mut has_served);
    // If a takeover has failed, the previous proxy may still be serving the same sockets.
    let has_predecessor =
        || args.upgrade_socket.as_deref().is_some_and(|path| UnixStream::connect(path).is_ok());
    let is_activated = || activated_sockets().is_ok_and(|sockets| !sockets.is_empty());
    if !has_served && is_activated() && !has_predecessor() {
        reject_connections();
    }
    ended
}

fn run_process(args: &ProxyArgs, has_served: &mut bool) -> Result<(), CliError> {
    let activated = activated_sockets().map_err(|why| {
        CliError::usage(format!("cannot use the sockets of the service manager: {why}"))
    })?;
    // Report invalid options before the proxy waits for nodes, or interrupts a predecessor.
    args.sockets(activated.len())?;
    let mut nodes = args.access.builder(NodeAccess::default())?.nodes(&args.server);
    if let Some(zone) = &args.zone {
        nodes = nodes.zone(zone);
    }
    let users = args.users()?;
    let mut connections_max = args.connections as usize;
    raise_file_limit(&mut connections_max).unwrap_or_else(output::note);
    let log = Arc::new(Log::start(args.log_format, args.verbose));
    let proxy = Proxy::new(ProxyConfig {
        nodes,
        deadline: args.deadline,
        slow_request_threshold: args.slow_request,
        threads: args.threads.into(),
        connections_max,
        users,
        log: Some(Arc::clone(&log)),
    });
    let runtime = Builder::new_current_thread().enable_all().build().map_err(CliError::failed)?;
    let ended = runtime.block_on(start_and_serve(args, activated, &proxy, has_served));
    // A DNS lookup may still be running, so don't wait for it.
    runtime.shutdown_background();
    log.finish();
    ended
}

fn proxy_name(sockets: &ProxySockets) -> String {
    let host = ringcached_os::host_name().unwrap_or_default();
    format!("{host}:{}", sockets.port_or_path()).chars().take(NAME_CHARS_MAX).collect()
}

async fn start_and_serve(
    args: &ProxyArgs,
    activated: Vec<OwnedFd>,
    proxy: &Proxy,
    has_served: &mut bool,
) -> Result<(), CliError> {
    let mut events = ProxyEvents::new().map_err(CliError::failed)?;
    let ready_file = args.ready_file.as_deref().map(AnnounceFileDraft::open).transpose()?;
    let servers = args.server.join(", ");
    let connect_error = tokio::select! {
        biased;
        // Start serving as soon as an application connects. Its requests wait for the connections to the nodes, but
        // no longer than their deadline.
        () = activation::wait_for_connection(&activated) => None,
        found = proxy.find_nodes() => found.err(),
    };
    if let Some(mistake) =
        connect_error.as_ref().and_then(|why| misconfiguration_advice(&servers, why))
    {
        return Err(CliError::failed(mistake));
    }
    let (sockets, mut connections) =
        acquire_sockets_and_state(args, activated, proxy, connect_error)?;
    let (_, known) = proxy.nodes_in_use();
    let serve = |connections| proxy.serve(sockets.application_listeners(connections)?);
    let mut serving = serve(connections).map_err(CliError::failed)?;
    events.listen(&sockets, proxy).map_err(CliError::failed)?;
    let addresses = sockets.addresses();
    let ready = json!({ "pid": process::id(), "client": addresses.first(), "admin": sockets.admin_address() });
    let ready_file = ready_file.map(|file| file.publish(&format!("{ready}\n"))).transpose()?;
    *has_served = true;
    notify("READY=1\nSTATUS=serving");
    output::note(format!(
        "ringcached proxy is listening on {}, and knows {}",
        addresses.join(", "),
        numbers::counted(known, "node")
    ));
    while let Some(successor) = events.next_successor(&serving).await {
        let Successor { request, pid } = successor;
        let Err((why, kept)) = ringcached_proxy::hand_over(serving, sockets.descriptors(), request)
        else {
            info!("handed all connections over to the new process");
            if let Some(pid) = pid {
                notify(&format!("MAINPID={pid}"));
            }
            // The ready file now belongs to the successor, so it must not be deleted.
            std::mem::forget(ready_file);
            return Ok(());
        };
        error!("the new process has not taken over, so this one keeps serving: {why}");
        connections = kept;
        serving = serve(connections).map_err(CliError::failed)?;
    }
    notify("STOPPING=1");
    let can_resume = sockets.is_socket_activated() && args.state_file.is_some();
    sockets.remove_files();
    // Otherwise connections would queue on sockets that nobody accepts from.
    drop(sockets);
    match serving
        .stop(if can_resume { RESUMABLE_STOP_TIMEOUT } else { STOP_TIMEOUT })
        .map_err(CliError::failed)?
    {
        0 => Ok(()),
        left => Err(CliError::failed(format!("{left} keys or prefixes could not be removed"))),
    }
}

/// Acquires the sockets, the open connections and the pending removals, taking them over from the previous proxy
/// process if there is one.
fn acquire_sockets_and_state(
    args: &ProxyArgs,
    activated: Vec<OwnedFd>,
    proxy: &Proxy,
    connect_error: Option<ClientError>,
) -> Result<(ProxySockets, Vec<SuspendedConnection>), CliError> {
    let servers = args.server.join(", ");
    let (InheritedSockets { mut sockets, mut connections }, predecessor) =
        inherit_from_predecessor(args, proxy)?;
    let lock = sockets.remove(STATE_LOCK_NAME);
    let mut sockets = ProxySockets::open(args, activated, sockets)?;
    let load = |path| load_state_file(path, lock, &mut sockets, proxy);
    let state_file = args.state_file.as_deref().map(load).transpose()?;
    proxy.set_name(proxy_name(&sockets));
    if let Some(predecessor) = predecessor {
        predecessor.retire().map_err(|why| takeover_error(&why))?;
        info!(
            "took over {} from the previous process",
            numbers::counted(connections.len(), "connection")
        );
    } else {
        if let Some(why) = connect_error {
            warn!(
                "no node answers at {servers}: {why}. Check that --server names a node's port for clients, \
                 and that --tls matches it. Until a node answers, reads miss and writes fail"
            );
        }
        connections = sockets.accept_waiting(args.connections as usize);
    }
    if let Some(file) = state_file {
        proxy.persist_state_to(file).map_err(CliError::failed)?;
    }
    Ok((sockets, connections))
}

/// Locks and reads the state file. Call this before the predecessor retires, so that the predecessor can keep
/// serving if loading fails.
fn load_state_file(
    path: &Path,
    inherited_lock: Option<OwnedFd>,
    sockets: &mut ProxySockets,
    proxy: &Proxy,
) -> Result<StateFile, CliError> {
    let loaded = StateFile::open(path, inherited_lock).and_then(|file| {
        proxy.load_state(&file)?;
        sockets.add_descriptor(STATE_LOCK_NAME, file.share_lock()?);
        Ok(file)
    });
    loaded.map_err(|why| {
        CliError::failed(format!("cannot use --state-file {}: {why}", path.display()))
    })
}

/// Returns a message with advice if the error means that the proxy is misconfigured, so that waiting won't help.
/// The proxy does start if the cluster is merely down, because it has to record the applications' deletes
/// meanwhile.
fn misconfiguration_advice(servers: &str, why: &ClientError) -> Option<String> {
    Some(match why {
        ClientError::TlsRequired => {
            format!("{servers} uses TLS: add --tls, or --ca with its authority")
        }
        ClientError::Tls(why) => format!(
            "TLS with {servers} has failed: {why}. --ca has to name the authority of the nodes' certificates, \
             and --server a name that they are for. If the nodes ask for one of yours, add --cert and --key"
        ),
        ClientError::Refused(reply) if reply.kind() == ErrorReplyKind::Unauthenticated => {
            format!("{servers} requires a login: add --user and --password-file")
        }
        ClientError::Refused(reply) if reply.line().contains("authentication") => {
            format!("{servers} has refused the login: check --user and its password")
        }
        ClientError::Refused(reply) if reply.line() == "ERROR" => format!(
            "{servers} is a memcached or another proxy: --server has to name a node of ringcached"
        ),
        ClientError::InvalidReply(_) => format!(
            "{servers} does not speak memcached's protocol: --server has to name a node's port for clients, \
             which is 11211 by default"
        ),
        ClientError::Refused(reply) if !reply.line().contains("Too many") => {
            format!("{servers} has refused: {reply}")
        }
        _ => return None,
    })
}

/// Takes over from a running proxy, if the options name one.
fn inherit_from_predecessor(
    args: &ProxyArgs,
    proxy: &Proxy,
) -> Result<(InheritedSockets, Option<Predecessor>), CliError> {
    let stream = if args.take_over {
        io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from)
    } else {
        match args.upgrade_socket.as_deref().map(UnixStream::connect) {
            Some(Err(why)) if why.kind() == io::ErrorKind::PermissionDenied => Err(why),
            Some(Ok(stream)) => Ok(stream),
            Some(Err(_)) | None => return Ok(Default::default()),
        }
    };
    let taken = stream.and_then(|stream| ringcached_proxy::take_over(proxy, stream));
    let (inheritance, predecessor) = taken.map_err(|why| takeover_error(&why))?;
    Ok((inheritance, Some(predecessor)))
}

fn takeover_error(why: &io::Error) -> CliError {
    CliError::failed(format!("cannot take over from the running proxy, which keeps serving: {why}"))
}

/// A process that has asked to take over.
struct Successor {
    request: TakeOverRequest,
    /// The successor's process ID, if this process started it.
    pid: Option<u32>,
}

/// The events that stop or upgrade a proxy: signals and takeover requests.
struct ProxyEvents {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    upgrade_listener: Option<UnixListener>,
    /// New processes that have not sent their takeover request yet.
    pending_successors: JoinSet<io::Result<Successor>>,
    /// The path of the executable that SIGHUP starts. It is determined at startup, because an upgrade replaces the
    /// file.
    program: PathBuf,
}

impl ProxyEvents {
    fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            upgrade_listener: None,
            pending_successors: JoinSet::new(),
            program: match env::args_os().next().map(PathBuf::from) {
                // Keep the path unresolved, because a symlink may point to another release later.
                Some(path) if path.is_absolute() => path,
                _ => env::current_exe()?,
            },
        })
    }

    /// Begins to serve the admin port and the upgrade socket.
    fn listen(&mut self, sockets: &ProxySockets, proxy: &Proxy) -> io::Result<()> {
        self.upgrade_listener =
            sockets.upgrade_socket_listener()?.map(UnixListener::from_std).transpose()?;
        if let Some(listener) = sockets.admin_listener()? {
            let [measured, checked] = [proxy.clone(), proxy.clone()];
            let not_ready_reason =
                move || (checked.nodes_in_use().0 == 0).then_some("no node can be reached");
            let listener = TcpListener::from_std(listener)?;
            tokio::spawn(ringcached_admin::serve_probes(
                listener,
                sockets.addresses().into_iter().next().unwrap_or_default(),
                move || measured.metrics(),
                not_ready_reason,
            ));
        }
        Ok(())
    }

    /// Waits for a process that asks to take over. Returns `None` if the proxy has to stop instead.
    async fn next_successor(&mut self, serving: &ServingProxy) -> Option<Successor> {
        loop {
            let upgrade = async {
                match &self.upgrade_listener {
                    Some(listener) => listener.accept().await,
                    None => pending().await,
                }
            };
            tokio::select! {
                _ = self.interrupt.recv() => break info!("received SIGINT"),
                _ = self.terminate.recv() => break info!("received SIGTERM"),
                () = sleep(Duration::from_secs(1)) => if serving.has_failed() {
                    break;
                },
                _ = self.hangup.recv(), if self.pending_successors.is_empty() => {
                    self.pending_successors.spawn(start_successor(self.program.clone()));
                }
                Ok((stream, _)) = upgrade, if self.pending_successors.is_empty() => {
                    self.pending_successors.spawn(read_takeover_request(stream, None));
                }
                Some(Ok(candidate)) = self.pending_successors.join_next() => match candidate {
                    Ok(successor) => return Some(successor),
                    Err(why) => error!("the upgrade has failed, so this process keeps serving: {why}"),
                },
            }
        }
        None
    }
}

/// Starts the program again, with the same options.
async fn start_successor(program: PathBuf) -> io::Result<Successor> {
    if process::id() == 1 {
        return Err(io::Error::other(
            "the container would end with this process, so restart it instead",
        ));
    }
    info!("received SIGHUP: starting {} to take over", program.display());
    let (own, other) = UnixStream::pair()?;
    let pid = spawn_successor_process(&program, other.into())?;
    own.set_nonblocking(true)?;
    read_takeover_request(tokio::net::UnixStream::from_std(own)?, Some(pid)).await
}

fn spawn_successor_process(program: &Path, socket: OwnedFd) -> io::Result<u32> {
    let arguments = env::args_os().skip(1).filter(|argument| argument != TAKE_OVER_FLAG);
    let mut child =
        Command::new(program).args(arguments).arg(TAKE_OVER_FLAG).stdin(socket).spawn()?;
    let pid = child.id();
    // Reap the child, so that it doesn't become a zombie if it fails.
    thread::Builder::new().name("successor".to_owned()).spawn(move || child.wait())?;
    Ok(pid)
}

async fn read_takeover_request(
    mut stream: tokio::net::UnixStream,
    pid: Option<u32>,
) -> io::Result<Successor> {
    let mut request = [0; TAKE_OVER_REQUEST_BYTES];
    let read = timeout(SUCCESSOR_START_TIMEOUT, stream.read_exact(&mut request)).await?;
    read.map_err(|_| io::Error::other("the new process has ended before it could take over"))?;
    Ok(Successor { request: TakeOverRequest::check(request, stream.into_std()?)?, pid })
}
