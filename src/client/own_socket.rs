//! A stream of events over a socket that the caller can keep open. The server may free a lock when
//! that socket closes.

use std::{io, net};

use hyper::Method;
use tokio::net::TcpStream;

use super::connection::{ExchangeError, HttpConnection, Server, connect_to_last};
use super::error::ClientError;
use super::events::Events;
use super::servers::{ApiRequest, error_of};
use super::store::Client;

impl Client {
    /// Requests a lock with a PUT to the current server. The answer has no time limit, because it
    /// comes only when the lock is granted or refused. Returns the events that follow the grant,
    /// and a second handle of their socket.
    ///
    /// With `hold=connection` in `path`, the server frees the lock when the socket closes. With the
    /// second handle the caller keeps the socket open, or passes it to another process.
    pub(crate) async fn put_for_events(
        &mut self,
        path: &str,
    ) -> Result<(Events, net::TcpStream), ClientError> {
        let address = self.servers.address();
        let server = Server::Tcp(address.clone());
        let method = &Method::PUT;
        let request = ApiRequest { method, path, body: "", header: None };
        let request = self.servers.http_request(&server, request)?;

        let exchange = async {
            let (stream, socket) =
                connect_with_second_handle(address).await.map_err(ExchangeError::Unreachable)?;
            let mut connection = HttpConnection::over(Box::new(stream)).await?;
            let answer = connection.send_without_timeout(request).await?;
            Ok((answer, socket))
        };
        let (answer, socket) = exchange.await.map_err(|error| error_of(&server, method, error))?;

        if !answer.status().is_success() {
            return Err(self.read(answer).await?.refused());
        }
        Ok((Events::new(answer.into_body()), socket))
    }
}

/// Opens a connection. Returns its stream, and a second handle of the same socket.
async fn connect_with_second_handle(address: String) -> io::Result<(TcpStream, net::TcpStream)> {
    let socket = connect_to_last(address).await?.into_std()?;
    let stream = TcpStream::from_std(socket.try_clone()?)?;
    Ok((stream, socket))
}
