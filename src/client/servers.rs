//! Failover between replicas. A client stays with one replica until that replica fails.
//!
//! A write that may have been applied is never retried. A hung replica still times out, even if the
//! caller cancels every request before the timeout.

use std::time::{Duration, Instant};
use std::{fmt, io};

use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use tokio::time::sleep;

use super::connection::{ANSWER_TIMEOUT, ExchangeError, HttpConnection, Server};
use super::error::ClientError;

/// How long a client retries a request by default.
const DEFAULT_RETRY_TIME: Duration = Duration::from_secs(10);
/// Initial backoff after all replicas have failed. It doubles up to `LONGEST_PAUSE`, which matches
/// the servers' `Retry-After`.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A request for any of the replicas.
#[derive(Clone, Copy)]
pub(super) struct ApiRequest<'a> {
    pub method: &'a Method,
    pub path: &'a str,
    /// JSON, or empty.
    pub body: &'a str,
    pub header: Option<ExtraHeader<'a>>,
}

/// A header that only some requests have, such as `If-Match`.
#[derive(Clone, Copy)]
pub(super) struct ExtraHeader<'a> {
    pub name: &'a HeaderName,
    pub value: &'a str,
}

/// The replicas of a client, and its connection to the current one.
pub(super) struct Servers {
    all: Vec<Server>,
    /// The index of the current replica.
    pub current: usize,
    connection: Option<HttpConnection>,
    /// Time of the first request that the current replica has not answered. Dropping a request does
    /// not reset it.
    unanswered_since: Option<Instant>,
    token: Option<HeaderValue>,
    /// How long a request is retried.
    pub retry_time: Duration,
    /// Time for which the server may work on a request before it answers.
    pub answer_time: Duration,
}

/// A clone starts at the same replica, and opens its own connection.
impl Clone for Servers {
    fn clone(&self) -> Self {
        Self {
            all: self.all.clone(),
            current: self.current,
            connection: None,
            unanswered_since: None,
            token: self.token.clone(),
            retry_time: self.retry_time,
            answer_time: self.answer_time,
        }
    }
}

impl fmt::Debug for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.all).finish()
    }
}

impl Servers {
    pub(crate) fn new(all: Vec<Server>) -> Self {
        Self {
            all,
            current: 0,
            connection: None,
            unanswered_since: None,
            token: None,
            retry_time: DEFAULT_RETRY_TIME,
            answer_time: ANSWER_TIMEOUT,
        }
    }

    /// Sets the HTTP token of all requests. A byte order mark and white space around it are left
    /// out.
    pub(crate) fn set_token(&mut self, token: &str) -> Result<(), ClientError> {
        let token = token.trim_start_matches('\u{feff}').trim();
        let mut header = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| ClientError::Nonsense("a token is visible ASCII characters".to_owned()))?;
        header.set_sensitive(true);
        self.token = Some(header);
        Ok(())
    }

    /// Returns the address of the current replica.
    pub(crate) fn address(&self) -> String {
        self.all.get(self.current).map(ToString::to_string).unwrap_or_default()
    }

    /// Stops reusing the connection, because its response is being streamed or was only partly
    /// read.
    pub(crate) fn drop_connection(&mut self) {
        self.connection = None;
    }

    /// Switches to the next replica.
    fn switch(&mut self) {
        self.unanswered_since = None;
        if self.all.len() > 1 {
            self.current = (self.current + 1) % self.all.len();
            self.connection = None;
        }
    }

    /// Tries the replicas in turn until one can serve the request or `retry_time` runs out. Returns
    /// the result of the last attempt.
    ///
    /// A request is repeated only if that is safe: it is a GET, or it cannot have taken effect.
    pub(crate) async fn ask(
        &mut self,
        request: ApiRequest<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let begun = Instant::now();
        let mut pause = FIRST_PAUSE;

        // If the caller cancels each request early, none reaches its timeout. So the time without
        // an answer adds up over requests, and the client still switches away from a hung replica.
        if self.unanswered_since.is_some_and(|since| since.elapsed() >= ANSWER_TIMEOUT) {
            self.switch();
        }

        loop {
            let mut last = Err(ClientError::Nonsense("no address is given".to_owned()));
            for _ in 0..self.all.len() {
                // If the caller drops this future during the exchange, `unanswered_since` stays
                // set.
                self.unanswered_since.get_or_insert_with(Instant::now);
                last = self.exchange(request).await;
                self.unanswered_since = None;

                match &last {
                    // The replica lags behind or is stopping. Another one may be ahead.
                    Ok(answer) if is_refused_for_now(request.method, answer) => {}
                    // The request was not sent, or it is a GET. Any other failure has another
                    // error.
                    Err(ClientError::Unreachable { .. }) => {}
                    _ => return last,
                }
                self.switch();
            }

            // All replicas have failed. Back off before the next round.
            if begun.elapsed() + pause > self.retry_time {
                return last;
            }
            sleep(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// Sends the request to the current replica, without failover. Reuses the connection of the
    /// last request if possible, and otherwise opens a new one.
    async fn exchange(
        &mut self,
        request: ApiRequest<'_>,
    ) -> Result<Response<Incoming>, ClientError> {
        let Some(server) = self.all.get(self.current).cloned() else {
            return Err(ClientError::Nonsense("no address is given".to_owned()));
        };
        let client_error = |error| error_of(&server, request.method, error);

        if let Some(mut kept) = self.connection.take().filter(HttpConnection::is_fresh) {
            match kept.send(self.http_request(&server, request)?, self.answer_time).await {
                // The server had closed the idle connection. Nothing was sent, so even a write may
                // use a new one.
                Err(ExchangeError::Unsent(_)) => {}
                answer => {
                    self.connection = Some(kept);
                    return answer.map_err(client_error);
                }
            }
        }

        let mut opened = HttpConnection::open(&server).await.map_err(client_error)?;
        let http_request = self.http_request(&server, request)?;
        let answer = opened.send(http_request, self.answer_time).await.map_err(client_error)?;
        self.connection = Some(opened);
        Ok(answer)
    }

    /// Builds the HTTP request for one server, with all its headers.
    pub(crate) fn http_request(
        &self,
        server: &Server,
        request: ApiRequest<'_>,
    ) -> Result<Request<String>, ClientError> {
        let mut builder = Request::builder()
            .method(request.method)
            .uri(request.path)
            .header(header::HOST, server.to_string())
            .header(header::ACCEPT, "application/json, text/event-stream");

        if !request.body.is_empty() {
            builder = builder.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(token) = &self.token {
            builder = builder.header(header::AUTHORIZATION, token);
        }
        if let Some(ExtraHeader { name, value }) = request.header {
            builder = builder.header(name, value);
        }

        let built = builder.body(request.body.to_owned());
        built.map_err(|error| ClientError::Nonsense(format!("invalid request: {error}")))
    }
}

/// Whether this answer is a 503 after which the request may be repeated.
pub(super) fn is_refused_for_now(method: &Method, answer: &Response<Incoming>) -> bool {
    if answer.status() != StatusCode::SERVICE_UNAVAILABLE {
        return false;
    }

    // A peer's 503 is JSON, and has `Retry-After` unless a write had begun.
    let headers = answer.headers();
    let is_from_peer =
        headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    let may_have_begun = is_from_peer && !headers.contains_key(header::RETRY_AFTER);
    method == Method::GET || !may_have_begun
}

/// Converts the error of one exchange into the caller's error. That is `Unreachable` if the request
/// may be sent again, and otherwise `Unanswered`.
pub(super) fn error_of(server: &Server, method: &Method, error: ExchangeError) -> ClientError {
    let was_sent = matches!(error, ExchangeError::Unanswered(_) | ExchangeError::TimedOut);
    let is_timeout = match &error {
        ExchangeError::Unreachable(error) => error.kind() == io::ErrorKind::TimedOut,
        error => matches!(error, ExchangeError::TimedOut),
    };
    let reason = match error {
        ExchangeError::Unanswered(reason) => reason,
        ExchangeError::Unsent(error) => error.to_string(),
        ExchangeError::Unreachable(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            "connection refused".to_owned()
        }
        ExchangeError::Unreachable(error) if !is_timeout => error.to_string(),
        ExchangeError::Unreachable(_) | ExchangeError::TimedOut => "no answer in time".to_owned(),
    };

    // Only a GET is safe to retry. Any other request may already have taken effect.
    let address = server.to_string();
    if was_sent && *method != Method::GET {
        return ClientError::Unanswered { address, reason, is_timeout, code: None };
    }
    ClientError::Unreachable { address, reason, is_timeout }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn the_text_of_a_token_file_is_accepted_as_the_programs_accept_it() {
        let mut servers = Servers::new(Vec::new());
        for text in ["secret", "secret\n", "\u{feff}secret\r\n", "\n\t secret\u{a0}\n\n"] {
            servers.set_token(text).unwrap();
            assert_eq!(servers.token.take().unwrap(), "Bearer secret", "{text:?}");
        }
        assert!(servers.set_token("two\nlines").is_err());
    }

    #[tokio::test]
    async fn a_hung_replica_is_abandoned_even_if_each_request_is_cancelled() {
        // The system accepts connections to both ports, but no process answers them.
        let one = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let servers = [&one, &other].map(|at| Server::Tcp(at.local_addr().unwrap().to_string()));
        let mut servers = Servers::new(servers.to_vec());
        let asked = ApiRequest { method: &Method::GET, path: "/", body: "", header: None };
        let drop_a_request = async |servers: &mut Servers| {
            assert!(timeout(Duration::from_millis(5), servers.ask(asked)).await.is_err());
            (servers.current, servers.unanswered_since.unwrap())
        };
        let first = drop_a_request(&mut servers).await;
        assert_eq!(drop_a_request(&mut servers).await, first);
        servers.unanswered_since = first.1.checked_sub(ANSWER_TIMEOUT);
        let (current, since) = drop_a_request(&mut servers).await;
        assert!(current == 1 && since > first.1, "the next one has its own time");
    }
}
