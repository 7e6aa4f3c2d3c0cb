//! The programs that answer queries at this peer. Each gets its queries as a stream of events, and
//! sends each answer as a request of its own.

use std::sync::{Arc, Mutex, MutexGuard};

use axum::body::Bytes;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, mpsc};

use crate::http::answer::sse::{Event, Form};
use crate::http::answer::{ApiError, Served, bad, ok};
use crate::http::guards::long_requests::LongRequests;
use crate::http::guards::request_body::without_mark;
use crate::http::server::client_socket::{ClientSocket, closed};
use crate::json::marked;
use crate::node::{PeerHandle, Request, Requests, Stopped, random_seed};
use crate::proto::base::mutex::lock;
use crate::proto::base::sorted::SortedMap;
use crate::task;

/// Maximum number of queries that wait for the answers of this peer's programs.
const MAX_OPEN_QUERIES: usize = 1_024;
/// Maximum bytes of the queries that their programs have not read yet.
const MAX_UNREAD_BYTES: usize = 64 << 20;

/// A query for a program's stream, with its share of `MAX_UNREAD_BYTES`.
type Queued = (String, OwnedSemaphorePermit);

/// A query between two peers. It is sent as JSON.
#[derive(Serialize, Deserialize)]
pub struct Query {
    pub query: String,
    pub payload: String,
}

impl Query {
    pub fn encode(&self) -> Bytes {
        // Writing texts to memory cannot fail.
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

/// The answer of a program, or the reason why it has none. As JSON it is also the reply between peers.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    Answer(String),
    Error(String),
}

impl Answer {
    /// Reads the body of `PUT /answers`. An empty text counts as unset only beside the other field.
    fn of_body(body: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            answer: Option<String>,
            error: Option<String>,
        }
        // Serde would also take a list for the fields.
        let object = without_mark(body).trim_ascii_start();
        let fields = object.starts_with(b"{").then(|| serde_json::from_slice(object).ok())??;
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

pub fn not_served(query: &str) -> String {
    format!("no program answers {query} there")
}

/// Returns whether the reply was sent.
async fn reply(request: Request, answer: &Answer) -> bool {
    request.reply(serde_json::to_vec(answer).unwrap_or_default()).await.is_ok()
}

#[derive(Default)]
struct Programs {
    /// The name of the query and the stream of each program, by its number. The newest one of a name
    /// gets the queries, so that a restarted program need not wait until its old stream is found dead.
    streams: SortedMap<u64, (String, mpsc::Sender<Queued>)>,
    last_number: u64,
    /// The queries without an answer, by their id, each with the number of its program.
    open: SortedMap<String, (u64, Request)>,
}

impl Programs {
    /// Sends a query to its program. Returns the program's number, or why no program gets it.
    fn offer(&mut self, id: &str, request: &Request, room: &Arc<Semaphore>) -> Result<u64, String> {
        let Query { query, payload } =
            serde_json::from_slice(&request.payload).map_err(|_| "the query is malformed")?;
        let newest = self.streams.iter().rev().find(|(_, (name, _))| *name == query);
        let (number, (_, stream)) = newest.ok_or_else(|| not_served(&query))?;
        self.open.retain(|_, (_, request)| !request.time_left().is_zero());
        let left = u64::try_from(request.time_left().as_millis()).unwrap_or(u64::MAX);
        let data = json!({ "id": id, "from": request.from, "payload": payload, "left_ms": left });
        let data = marked(data, request.is_incomplete()).to_string();
        let room =
            Arc::clone(room).try_acquire_many_owned(data.len().try_into().unwrap_or(u32::MAX));
        let is_sent = self.open.len() < MAX_OPEN_QUERIES
            && room.is_ok_and(|room| stream.try_send((data, room)).is_ok());
        if is_sent { Ok(*number) } else { Err("too many queries wait for its program".to_owned()) }
    }
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Answerers {
    programs: Arc<Mutex<Programs>>,
    dispatcher: Arc<OnceCell<()>>,
}

impl Answerers {
    /// The programs of a peer. All its routers share them, because only one part can take the peer's queries.
    pub async fn of(peer: &PeerHandle) -> Result<Self, Stopped> {
        peer.shared_by_routers().await
    }

    fn lock(&self) -> MutexGuard<'_, Programs> {
        // Poisoning is safe to ignore, because no update under this lock can panic halfway.
        lock(&self.programs)
    }

    /// Answers with the stream of the queries of this name. It ends when `reader` shows that the program
    /// has closed its connection, so that no query waits for a program that is gone.
    pub async fn serve(
        &self,
        peer: &PeerHandle,
        long_requests: &LongRequests,
        query: String,
        reader: Option<ClientSocket>,
    ) -> Served {
        let start = async || {
            task::spawn(self.clone().dispatch(peer.queries().await?));
            Ok::<_, Stopped>(())
        };
        self.dispatcher.get_or_try_init(start).await?;
        long_requests.stream(Form::BareIds, |client| {
            let mut programs = self.lock();
            programs.last_number += 1;
            let number = programs.last_number;
            let (queue, mut queued) = mpsc::channel(MAX_OPEN_QUERIES);
            programs.streams.insert(number, (query, queue));
            let registration = Registration(self.clone(), number);
            async move {
                let _registration = registration;
                let send = async {
                    client.send(Event::default().event("serving").data(&json!({}))).await?;
                    while let Some((data, _room)) = queued.recv().await {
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

    async fn dispatch(self, mut requests: Requests) {
        let room = Arc::new(Semaphore::new(MAX_UNREAD_BYTES));
        while let Some(mut request) = requests.next().await {
            let id = format!("{:016x}", random_seed());
            let refused = {
                let mut programs = self.lock();
                let offered = programs.offer(&id, &request, &room);
                request.payload = Bytes::new();
                match offered {
                    Ok(number) => {
                        programs.open.insert(id, (number, request));
                        continue;
                    }
                    Err(reason) => Answer::Error(reason),
                }
            };
            reply(request, &refused).await;
        }
    }

    /// Sends a program's answer to the member that has asked.
    pub async fn answer(&self, id: &str, body: &Bytes) -> Served {
        let answer = Answer::of_body(body)
            .ok_or_else(|| bad("the body has to be {\"answer\": TEXT} or {\"error\": TEXT}"))?;
        let open =
            self.lock().open.remove(id).filter(|(_, request)| !request.time_left().is_zero());
        let Some((_, request)) = open else {
            let what = "no query with this id waits for an answer; its time may be over";
            return Err(ApiError::new(StatusCode::NOT_FOUND, what));
        };
        if reply(request, &answer).await {
            Ok(ok(&json!({ "result": "sent" })))
        } else {
            Err(Stopped.into())
        }
    }
}

/// Removes a program once its stream has ended, and fails its open queries.
struct Registration(Answerers, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        let mut programs = self.0.lock();
        programs.streams.remove(&self.1);
        let (lost, open): (SortedMap<_, _>, _) =
            std::mem::take(&mut programs.open).into_iter().partition(|(_, (of, _))| *of == self.1);
        programs.open = open;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            task::spawn_on(&runtime, async move {
                for (_, request) in lost.into_values() {
                    reply(request, &Answer::Error("its program has ended".to_owned())).await;
                }
            });
        }
    }
}
