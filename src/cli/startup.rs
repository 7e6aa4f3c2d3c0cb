//! The ports of a process, from their binding until its node runs.
//!
//! A node may wait for its name, or load a large store. Meanwhile the process answers `/health` and
//! pings the watchdog, so that no supervisor kills it. The same holds while a node starts again under
//! another address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::exit_reason::ExitReason;
use super::service_status::{self, Readiness};
use super::threads::Threads;
use crate::client::Client;
use crate::config::Common;
use crate::http::{self, Gate, Lanes, Source, Stages};
use crate::logging::LogHandle;
use crate::node::{self, EventLog, Handle, Hosted, Log, NodeLog, Port};
use crate::proto::base::address::Addr;
use crate::proto::machine::event::Severity;
use crate::proto::message::Role;
use crate::task::{self, Task, Tasks};

/// Number of threads that serve HTTP clients. A read costs them five times what it costs the node, so one would limit
/// the reads. More would only wait for the one that runs the machine.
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
    /// Where that log goes.
    pub sinks: Log,
    who: (Role, Addr),
    /// The address of the HTTP API.
    http: Option<SocketAddr>,
    stages: Stages,
    api: Api,
    /// The status for systemd.
    status: watch::Sender<String>,
    /// Tasks that the node replaces. They end when this is dropped.
    tasks: Tasks<()>,
    /// Keeps the port bound for the next node.
    spare: Option<Port>,
}

impl Startup {
    /// Binds the HTTP port, and begins to serve it. Also returns the port for the node.
    pub async fn begin(
        common: &Common,
        listener: TcpListener,
        Starting { role, me, seeds, has_console }: Starting,
        gate: Gate,
        handle: &LogHandle,
    ) -> Result<(Self, Port), ExitReason> {
        let is_followed = has_console || common.http.is_some();
        let followed = is_followed.then(|| EventLog::new(common.log_level.into()));
        let sinks = Log {
            followed,
            sink: Arc::new(handle.clone()),
            is_of_program: true,
            names_origins: Severity::Info <= common.log_level.into(),
            ..Log::default()
        };
        let mut tasks = Tasks::new();
        let (mut port, source) = match common.http {
            None => (Port::from(listener), None),
            Some(at) if common.shares_port() => {
                let (port, streams) = Port::shared(listener);
                tasks.spawn(port.pass_on_others()?);
                (port, Some((at, Source::Shared(streams))))
            }
            Some(at) => {
                let has_both_families = common.ip.is_ipv4() && listener.local_addr()?.is_ipv6();
                let http =
                    bind(at, has_both_families || common.advertise.is_some_and(|ip| ip.is_ipv6()))
                        .await?;
                (Port::from(listener), Some((http.local_addr()?, Source::Own(http))))
            }
        };
        port.log = sinks.clone();
        let (http, source) = source.unzip();
        let stages = Stages::new(gate, seeds);
        let api = Api::start(source, &stages)?;
        let log = NodeLog::new(sinks.clone(), role, me);
        let (who, status) = ((role, me), watch::Sender::default());
        let mut startup = Self { log, sinks, who, http, stages, api, status, tasks, spare: None };
        startup.report_status();
        startup.log_http();
        Ok((startup, port))
    }

    fn report_status(&mut self) {
        let status = self.status.subscribe();
        let read = move || std::future::ready(Some((false, status.borrow().clone())));
        self.tasks.spawn(service_status::report(read));
    }

    /// Logs the actual address, because port 0 picks any free port.
    fn log_http(&self) {
        if let Some(at) = self.http {
            self.log.note(Severity::Info, "http listening", vec![("http", at.to_string())]);
        }
    }

    /// Shows why the process waits for something outside it.
    pub fn waits(&self, why: &str) {
        self.stages.waits(why);
        self.status.send_replace(why.to_owned());
    }

    /// Ends the wait, and logs under the node's final address from now on.
    pub fn known_as(&mut self, me: Addr, has_data_dir: bool) {
        self.stages.loads();
        if has_data_dir {
            self.status.send_replace(http::LOADING.to_owned());
        }
        if std::mem::replace(&mut self.who.1, me) != me {
            self.log = NodeLog::new(self.sinks.clone(), self.who.0, me);
            // Scripts search this line by the node's address.
            self.log_http();
        }
    }

    /// Hands HTTP and the reports to systemd over to the running node.
    pub fn runs<M: Hosted>(
        &mut self,
        node: Handle<M>,
        routes: Option<Router>,
        readiness: fn(&M) -> Readiness,
    ) {
        self.tasks = Tasks::new();
        if let Some(routes) = routes {
            self.stages.runs(routes, http::over_limits_of(&node));
        }
        task::spawn(service_status::report(move || {
            let node = node.clone();
            async move { node.look(readiness).await.ok() }
        }));
    }

    /// A client for the console of this process.
    pub fn client(&self) -> Client {
        Client::within(self.stages.within())
    }

    /// Keeps the port bound beyond the end of the node that gets it.
    pub fn keep_port(&mut self, port: &Port) -> io::Result<()> {
        self.spare = Some(port.try_clone()?);
        Ok(())
    }

    /// Takes HTTP and the reports back from a node that is about to start again. Returns the port for that.
    pub fn moves(&mut self, to: Addr, reason: &str) -> io::Result<Port> {
        let keys = vec![("to", to.to_string()), ("reason", reason.to_owned())];
        self.log.note(Severity::Warn, "address changed", keys);
        self.stages.loads();
        self.report_status();
        self.spare.take().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }

    /// Frees the port once the node has ended. Returns the parts that its stop needs.
    pub fn stops(self) -> (Api, NodeLog) {
        (self.api, self.log)
    }
}

/// The HTTP API of a node, if there is one.
pub(super) struct Api(Option<Server>);

/// The task that serves HTTP. A port that it shares with links stays open while the node stops, and its requests then get
/// 503. If their connections were only closed, a client could not know whether to repeat a write.
struct Server {
    /// Ends the node's routes.
    stop: CancellationToken,
    /// Ready once their last requests are answered.
    stopped: oneshot::Receiver<()>,
    /// Ends the refusals.
    close: CancellationToken,
    task: Task<()>,
    _threads: [Threads; 3],
}

impl Api {
    fn start(source: Option<Source>, stages: &Stages) -> Result<Self, ExitReason> {
        let Some(source) = source else { return Ok(Self(None)) };
        let threads = [
            Threads::start("http-front", 1)?,
            Threads::start("http-claims", 1)?,
            Threads::start("http", BULK_THREADS)?,
        ];
        let lanes = Lanes(threads.each_ref().map(|lane| lane.handle().clone()));
        let (current, stopping) = (stages.current(), stages.stopping());
        let ([stop, close], (has_stopped, stopped)) =
            (<[CancellationToken; 2]>::default(), oneshot::channel());
        let (is_stopped, is_closed) =
            (stop.clone().cancelled_owned(), close.clone().cancelled_owned());
        let task = task::spawn_on(threads[0].handle(), async move {
            let shared = http::serve_stages(source, current, lanes.clone(), is_stopped).await;
            let _ = has_stopped.send(());
            if let Some(source) = shared {
                http::serve_stages(source, stopping, lanes, is_closed).await;
            }
        });
        Ok(Self(Some(Server { stop, stopped, close, task, _threads: threads })))
    }

    /// Stops the API, and then the node, so that open requests are still answered.
    pub async fn before<T>(self, node: impl Future<Output = T>) -> T {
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
/// addresses of both families. So one command line serves every network, and keeps its data directory.
pub(super) async fn bind(listen: SocketAddr, needs_ipv6: bool) -> Result<TcpListener, ExitReason> {
    if listen.ip() == Ipv4Addr::UNSPECIFIED
        && needs_ipv6
        && let Ok(listener) = node::bind_both_families(listen.port())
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
