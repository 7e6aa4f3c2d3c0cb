//! The ports of a process, from their binding until its node runs.
//!
//! A node may wait for its name, or load a large store. Meanwhile the process answers `/health` and
//! pings the watchdog, so that no supervisor kills it. The same holds while a node starts again
//! under another address.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

use super::exit_reason::ExitReason;
use super::service_status::{self, Readiness};
use super::threads::Threads;
use crate::client::Client;
use crate::http::{self, Gate, Lanes, Source, Stages};
use crate::node::{self, EventLog, Handle, Hosted, Log, NodeLog, Port};
use crate::programs::config::Common;
use crate::programs::shared_log::LogHandle;
use crate::proto::base::address::Addr;
use crate::proto::machine::event::{CostlyLines, Severity};
use crate::proto::message::Role;

/// Number of threads that serve HTTP clients. A read costs these threads five times what it costs
/// the node, so a single thread would limit the reads. More threads would only wait for the thread
/// that runs the machine.
const BULK_THREADS: usize = 2;

/// The facts about a node that follow from its arguments.
pub(super) struct Starting {
    pub role: Role,
    pub me: Addr,
    /// The number of seeds in CONFIG.
    pub seeds: usize,
    pub has_console: bool,
}

/// The parts of a process that outlast its node.
pub(super) struct Startup {
    /// The node's log, for events outside the state machine, such as signals.
    pub log: NodeLog,
    /// The destinations of that log.
    pub sinks: Log,
    role: Role,
    /// The address under which the node logs.
    me: Addr,
    /// The address of the HTTP API.
    http: Option<SocketAddr>,
    /// Selects the routes that answer HTTP: those of a process that waits, or those of its node.
    stages: Stages,
    api: Api,
    /// The status for systemd.
    status: watch::Sender<String>,
    /// Tasks that do the node's work while no node runs. They end when this is dropped.
    tasks: JoinSet<()>,
    /// Keeps the port bound for the next node.
    spare_port: Option<Port>,
}

impl Startup {
    /// Binds the HTTP port, and begins to serve it and to report to systemd before the node runs,
    /// so that no supervisor kills a process that starts slowly. `gate` has the access rules for
    /// HTTP. `listener` is the port for links, which is returned for the node.
    pub(crate) async fn begin(
        common: &Common,
        listener: TcpListener,
        starting: Starting,
        gate: Gate,
        log_handle: &LogHandle,
    ) -> Result<(Self, Port), ExitReason> {
        let Starting { role, me, seeds, has_console } = starting;

        // Only the console and HTTP clients follow the log's events live, so only they need an
        // `EventLog`.
        let is_followed = has_console || common.http.is_some();
        let followed = is_followed.then(|| EventLog::new(common.log_level.into()));
        let sinks = Log {
            followed,
            sink: Arc::new(log_handle.clone()),
            is_of_program: true,
            costly_lines: CostlyLines::at(common.log_level.into()),
            ..Log::default()
        };

        let mut tasks = JoinSet::new();
        let (mut port, http, source) = match common.http {
            None => (Port::from(listener), None, None),
            Some(at) if common.shares_port() => {
                // Links and HTTP use one port. Until the node accepts connections there, a task
                // does, and passes those of HTTP to the server.
                let (port, streams) = Port::shared(listener);
                tasks.spawn(port.pass_on_others()?);
                (port, Some(at), Some(Source::Shared(streams)))
            }
            Some(at) => {
                // If the links use IPv6, the HTTP port accepts it too.
                let has_both_families = common.ip.is_ipv4() && listener.local_addr()?.is_ipv6();
                let advertises_ipv6 = common.advertised_ip().is_some_and(|ip| ip.is_ipv6());
                let http = bind(at, has_both_families || advertises_ipv6).await?;
                (Port::from(listener), Some(http.local_addr()?), Some(Source::Own(http)))
            }
        };
        port.log = sinks.clone();

        let stages = Stages::new(gate, seeds);
        let api = Api::start(source, &stages)?;

        let log = NodeLog::new(sinks.clone(), role, me);
        let status = watch::Sender::default();
        let mut startup =
            Self { log, sinks, role, me, http, stages, api, status, tasks, spare_port: None };
        startup.report_status();
        startup.log_http();
        Ok((startup, port))
    }

    /// Starts the task that reports `status` to systemd while no node runs.
    fn report_status(&mut self) {
        let status = self.status.subscribe();
        let read = move || {
            let status = status.borrow().clone();
            std::future::ready(Some(Readiness { is_ready: false, status }))
        };
        self.tasks.spawn(service_status::report(read));
    }

    /// Logs the actual address, because port 0 picks any free port.
    fn log_http(&self) {
        if let Some(at) = self.http {
            self.log.note(Severity::Info, "http listening", vec![("http", at.to_string())]);
        }
    }

    /// Shows HTTP clients and systemd why the process waits for something outside it.
    pub(crate) fn show_wait(&self, why: &str) {
        self.stages.refuse_requests(why);
        self.status.send_replace(why.to_owned());
    }

    /// Ends the wait, and logs under the node's final address from now on.
    pub(crate) fn set_address(&mut self, me: Addr, has_data_dir: bool) {
        self.stages.hold_requests();
        if has_data_dir {
            self.status.send_replace(http::LOADING.to_owned());
        }

        if self.me != me {
            self.me = me;
            self.log = NodeLog::new(self.sinks.clone(), self.role, me);
            // Scripts search this line by the node's address.
            self.log_http();
        }
    }

    /// Hands HTTP and the reports to systemd over to the running node.
    pub(crate) fn attach_node<M: Hosted>(
        &mut self,
        node: Handle<M>,
        routes: Option<Router>,
        readiness: fn(&M) -> Readiness,
    ) {
        // This ends the tasks that have stood in for the node.
        self.tasks = JoinSet::new();

        if let Some(routes) = routes {
            self.stages.serve_node(routes, http::over_limits_of(&node));
        }
        tokio::spawn(service_status::report(move || {
            let node = node.clone();
            async move { node.look(readiness).await.ok() }
        }));
    }

    /// A client for the console of this process.
    pub(crate) fn client(&self) -> Client {
        Client::within(self.stages.within())
    }

    /// Keeps the port bound beyond the end of the node that gets it.
    pub(crate) fn keep_port(&mut self, port: &Port) -> io::Result<()> {
        self.spare_port = Some(port.try_clone()?);
        Ok(())
    }

    /// Takes HTTP and the reports back from a node that is about to start again at the address
    /// `to`. Returns the port that [`Startup::keep_port`] has kept for the next node.
    pub(crate) fn begin_move(&mut self, to: Addr, reason: &str) -> io::Result<Port> {
        let keys = vec![("to", to.to_string()), ("reason", reason.to_owned())];
        self.log.note(Severity::Warn, "address changed", keys);

        self.stages.hold_requests();
        self.report_status();

        self.spare_port.take().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Drops the spare port, so that the port is free once the node has ended. Returns the parts
    /// that the node's stop needs.
    pub(crate) fn begin_stop(self) -> (Api, NodeLog) {
        (self.api, self.log)
    }
}

/// The HTTP API of a node, if there is one.
pub(super) struct Api(Option<Server>);

/// The task that serves HTTP.
///
/// A port that HTTP shares with links stays open while the node stops, and requests then get 503.
/// If their connections were only closed, a client could not know whether to repeat a write.
struct Server {
    /// Ends the node's routes.
    stop: CancellationToken,
    /// Ready once the last requests to those routes are answered.
    stopped: oneshot::Receiver<()>,
    /// Ends the refusals with 503 at a shared port.
    close: CancellationToken,
    task: JoinHandle<()>,
    _threads: [Threads; 3],
}

impl Api {
    /// Starts the threads and the task that serve HTTP connections from `source`. `stages` supplies
    /// the routes, which change as the node starts and stops. Without a source there is no API.
    fn start(source: Option<Source>, stages: &Stages) -> Result<Self, ExitReason> {
        let Some(source) = source else { return Ok(Self(None)) };

        // Each lane has a runtime of its own, so that it does not wait for the others: new
        // connections and health probes, requests about locks, and all other requests.
        let threads = [
            Threads::start("http-front", 1)?,
            Threads::start("http-claims", 1)?,
            Threads::start("http", BULK_THREADS)?,
        ];
        let lanes = Lanes(threads.each_ref().map(|lane| lane.handle().clone()));
        let current_routes = stages.current();
        let refusing_routes = stages.stopping();

        let stop = CancellationToken::new();
        let close = CancellationToken::new();
        let stop_requested = stop.clone().cancelled_owned();
        let close_requested = close.clone().cancelled_owned();
        let (report_stopped, stopped) = oneshot::channel();

        let task = threads[0].handle().spawn(async move {
            let shared_port =
                http::serve_stages(source, current_routes, lanes.clone(), stop_requested).await;
            let _ = report_stopped.send(());

            // A port that is shared with links is open until the node has ended. Its requests get
            // 503 meanwhile.
            if let Some(source) = shared_port {
                http::serve_stages(source, refusing_routes, lanes, close_requested).await;
            }
        });
        Ok(Self(Some(Server { stop, stopped, close, task, _threads: threads })))
    }

    /// Stops the API, and then awaits `node`, which stops the node. In this order open requests are
    /// still answered.
    pub(crate) async fn stop_before<T>(self, node: impl Future<Output = T>) -> T {
        let Some(server) = self.0 else { return node.await };

        server.stop.cancel();
        let _ = server.stopped.await;

        let ended = node.await;

        server.close.cancel();
        let _ = server.task.await;
        ended
    }
}

/// Listens at an address of the options. If the node `needs_ipv6`, `0.0.0.0` stands for the
/// addresses of both families. So one command line serves every network, and keeps its data
/// directory.
pub(super) async fn bind(listen: SocketAddr, needs_ipv6: bool) -> Result<TcpListener, ExitReason> {
    if listen.ip() == Ipv4Addr::UNSPECIFIED
        && needs_ipv6
        && let Ok(listener) = node::bind((Ipv6Addr::UNSPECIFIED, listen.port()).into()).await
    {
        return Ok(listener);
    }

    node::bind(listen).await.map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::AddrInUse => "stop the process that uses the port, or choose another",
            io::ErrorKind::AddrNotAvailable => "choose an IP address of this machine",
            io::ErrorKind::PermissionDenied => "choose a port from 1024 up",
            _ => "choose another address or port",
        };
        ExitReason::running(format!("cannot listen on {listen}: {error}; {hint}"))
    })
}
