//! The programs that answer queries at this peer. Each gets its queries as a stream of events, and
//! sends each answer as a request of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::body::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, mpsc};

use crate::http::answer::sse::{Event, Form};
use crate::http::answer::{ApiError, Served, bad, ok};
use crate::http::code::Code;
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::without_mark;
use crate::http::json::marked;
use crate::http::server::client_socket::{ClientSocket, closed};
use crate::node::{PeerHandle, Request, Requests, Stopped, random_seed};
use crate::proto::base::mutex::lock;

/// Maximum number of queries that wait for the answers of this peer's programs.
const MAX_OPEN_QUERIES: usize = 1_024;
/// Maximum bytes of the queries that their programs have not read yet.
const MAX_UNREAD_BYTES: usize = 64 << 20;

/// A query on its way to a program's stream.
struct Queued {
    /// The data of its event.
    data: String,
    /// Its share of `MAX_UNREAD_BYTES`.
    room: OwnedSemaphorePermit,
}

/// A query between two peers. It is sent as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct Query {
    pub query: String,
    pub payload: String,
}

impl Query {
    pub(crate) fn encode(&self) -> Bytes {
        // Writing texts to memory cannot fail.
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

/// The answer of a program, or the reason why it has none. As JSON it is also the reply between
/// peers.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Answer {
    Answer(String),
    Error(String),
}

impl Answer {
    /// Reads the body of `PUT /answers`, which has either the field `answer` or the field `error`.
    /// None if it is invalid.
    fn of_body(body: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            answer: Option<String>,
            error: Option<String>,
        }

        // After any byte order mark, an object has to follow. Serde would also take a list.
        let object = without_mark(body).trim_ascii_start();
        if !object.starts_with(b"{") {
            return None;
        }
        let fields = serde_json::from_slice(object).ok()?;

        // Generated clients send an empty text for a field that is unset. It is also a valid
        // answer, so it counts as unset only beside the other field.
        match fields {
            Fields { answer: Some(text), error } if error.as_ref().is_none_or(String::is_empty) => {
                Some(Self::Answer(text))
            }
            Fields { answer, error: Some(text) }
                if answer.as_ref().is_none_or(String::is_empty) =>
            {
                Some(Self::Error(text))
            }
            _ => None,
        }
    }
}

pub(crate) fn not_served(query: &str) -> String {
    format!("no program answers {query} there")
}

/// Returns whether the reply was sent.
async fn reply(request: Request, answer: &Answer) -> bool {
    request.reply(serde_json::to_vec(answer).unwrap_or_default()).await.is_ok()
}

/// A *program*: a local HTTP client that answers the queries of one name.
struct Program {
    query: String,
    stream: mpsc::Sender<Queued>,
}

/// A query that a program has got, and has not answered yet.
struct OpenQuery {
    /// The number of that program.
    program: u64,
    request: Request,
}

#[derive(Default)]
struct Programs {
    /// The programs by their numbers. The newest program of a name gets the queries, so that a
    /// restarted program need not wait until its old stream is found dead.
    by_number: BTreeMap<u64, Program>,
    last_number: u64,
    /// The queries without an answer, by their id.
    open: BTreeMap<String, OpenQuery>,
}

impl Programs {
    /// Passes a member's query to the local program that has registered for its name, and which has
    /// to answer with this `id`. Returns the program's number, or why no program gets the query.
    ///
    /// `room` has a permit for each byte of queries that the programs may leave unread.
    fn pass(&mut self, id: &str, request: &Request, room: &Arc<Semaphore>) -> Result<u64, String> {
        let Query { query, payload } =
            serde_json::from_slice(&request.payload).map_err(|_| "the query is malformed")?;
        // The newest program wins, so that a restarted one need not wait until its old stream ends.
        let newest = self.by_number.iter().rev().find(|(_, program)| program.query == query);
        let (number, program) = newest.ok_or_else(|| not_served(&query))?;

        // Queries whose time is over do not count against `MAX_OPEN_QUERIES`.
        self.open.retain(|_, open| !open.request.time_left().is_zero());

        let left = u64::try_from(request.time_left().as_millis()).unwrap_or(u64::MAX);
        let data = json!({ "id": id, "from": request.from, "payload": payload, "left_ms": left });
        // The program learns if earlier writes or messages of the asking member may be missing
        // here.
        let data = marked(data, request.is_incomplete()).to_string();

        let bytes = data.len().try_into().unwrap_or(u32::MAX);
        let room = Arc::clone(room).try_acquire_many_owned(bytes);
        if self.open.len() < MAX_OPEN_QUERIES
            && let Ok(room) = room
            && program.stream.try_send(Queued { data, room }).is_ok()
        {
            return Ok(*number);
        }
        Err("too many queries wait for its program".to_owned())
    }
}

/// The programs that answer queries at one peer. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Answerers {
    programs: Arc<Mutex<Programs>>,
    /// Set once the task runs that passes the peer's queries to the programs.
    dispatcher: Arc<OnceCell<()>>,
}

impl Answerers {
    /// The programs of a peer. All its routers share them, because only one part can take the
    /// peer's queries.
    pub(crate) async fn of(peer: &PeerHandle) -> Result<Self, Stopped> {
        peer.shared_by_routers().await
    }

    fn lock(&self) -> MutexGuard<'_, Programs> {
        // Poisoning is safe to ignore, because no update under this lock can panic halfway.
        lock(&self.programs)
    }

    /// Registers a program that answers the queries of this name, and returns the stream on which
    /// it gets them. The stream ends when `reader` shows that the program has closed its
    /// connection, so that no query waits for a program that is gone.
    pub(crate) async fn serve(
        &self,
        peer: &PeerHandle,
        long_requests: &LongRequests,
        query: String,
        reader: Option<ClientSocket>,
    ) -> Served {
        // The first program starts the task that takes the peer's queries.
        let start = async || {
            tokio::spawn(self.clone().dispatch(peer.queries().await?));
            Ok::<_, Stopped>(())
        };
        self.dispatcher.get_or_try_init(start).await?;

        long_requests.stream(Form::BareIds, |client| {
            let mut programs = self.lock();
            programs.last_number += 1;
            let number = programs.last_number;
            let (queue, mut queued) = mpsc::channel(MAX_OPEN_QUERIES);
            programs.by_number.insert(number, Program { query, stream: queue });
            let registration = Registration { answerers: self.clone(), number };

            async move {
                // The program stays registered for as long as this future exists.
                let _registration = registration;
                let send = async {
                    client.send(Event::default().event("serving").data(&json!({}))).await?;
                    // A query counts against the limit on unread bytes until `_room` is dropped.
                    while let Some(Queued { data, room: _room }) = queued.recv().await {
                        client.send(Event::default().text(data.into())).await?;
                    }
                    Ok(())
                };
                tokio::select! {
                    ended = send => ended,
                    () = closed(reader.as_ref()) => Ok(()),
                }
            }
        })
    }

    /// Passes each query of a member to the [program](Program) that answers queries of that name,
    /// until the peer stops. The query stays in `open` under a random id, which the program's
    /// answer names. If no program gets it, the member is sent the reason at once.
    async fn dispatch(self, mut requests: Requests) {
        let room = Arc::new(Semaphore::new(MAX_UNREAD_BYTES));
        while let Some(mut request) = requests.next().await {
            let id = format!("{:016x}", random_seed());
            let refused = {
                let mut programs = self.lock();
                let passed = programs.pass(&id, &request, &room);

                // From here on the request is only needed for the reply, so its payload is freed.
                request.payload = Bytes::new();
                match passed {
                    Ok(program) => {
                        programs.open.insert(id, OpenQuery { program, request });
                        continue;
                    }
                    Err(reason) => Answer::Error(reason),
                }
            };
            reply(request, &refused).await;
        }
    }

    /// Answers `PUT /answers/ID`: sends a program's answer to the member that has asked.
    pub(crate) async fn answer(&self, id: &str, body: &Bytes) -> Served {
        let answer = Answer::of_body(body)
            .ok_or_else(|| bad("the body has to be {\"answer\": TEXT} or {\"error\": TEXT}"))?;

        let open = self.lock().open.remove(id).filter(|open| !open.request.time_left().is_zero());
        let Some(OpenQuery { request, .. }) = open else {
            let what = "no query with this id waits for an answer; its time may be over";
            return Err(ApiError::new(Code::QueryNotFound, what));
        };

        if reply(request, &answer).await {
            Ok(ok(&json!({ "result": "sent" })))
        } else {
            Err(Stopped.into())
        }
    }
}

/// Removes a program once its stream has ended, and fails its open queries.
struct Registration {
    answerers: Answerers,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut programs = self.answerers.lock();
        programs.by_number.remove(&self.number);
        let (lost, others): (BTreeMap<_, _>, _) = std::mem::take(&mut programs.open)
            .into_iter()
            .partition(|(_, open)| open.program == self.number);
        programs.open = others;

        // A drop cannot await, so a task sends the replies.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                for open in lost.into_values() {
                    reply(open.request, &Answer::Error("its program has ended".to_owned())).await;
                }
            });
        }
    }
}
