//! A stream of events over a socket that the caller can keep open. The server ends a claim when that
//! socket closes.

use std::net;

use hyper::Method;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connection::{CONNECT_TIMEOUT, ExchangeError, HttpConnection, Server};
use super::error::ClientError;
use super::events::Events;
use super::servers::{ApiRequest, error_of};
use super::store::Client;
use crate::net::stream::prepare_to_last;

impl Client {
    /// Sends a PUT to the current server, and waits for its answer without a time limit. Returns the
    /// events of the answer, and a second handle of their socket.
    pub(crate) async fn put_for_events(
        &mut self,
        path: &str,
    ) -> Result<(Events, net::TcpStream), ClientError> {
        let (address, method) = (self.servers.address(), &Method::PUT);
        let server = Server::Tcp(address.clone());
        let request =
            self.servers.request(&server, ApiRequest { method, path, body: "", header: None })?;
        let connect = async {
            let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
            prepare_to_last(&stream)?;
            let stream = stream.into_std()?;
            Ok((TcpStream::from_std(stream.try_clone()?)?, stream))
        };
        let exchange = async {
            let (stream, socket) = connect.await.map_err(ExchangeError::Unreachable)?;
            let mut connection = HttpConnection::over(Box::new(stream)).await?;
            Ok((connection.send_without_timeout(request).await?, socket))
        };
        let (answer, socket) = exchange.await.map_err(|error| error_of(&server, method, error))?;
        if !answer.status().is_success() {
            return Err(self.read(answer).await?.refused());
        }
        Ok((Events::new(answer.into_body()), socket))
    }
}
