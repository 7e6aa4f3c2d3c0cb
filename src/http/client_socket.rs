//! Lets a handler notice that its client has closed the connection.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;

/// The reading side of a client's connection. Handlers share it with hyper, which lets them run on
/// after the client has closed its side.
#[derive(Clone, Debug)]
pub struct ClientReader(Arc<Mutex<OwnedReadHalf>>);

impl ClientReader {
    pub fn new(read: OwnedReadHalf) -> Self {
        Self(Arc::new(Mutex::new(read)))
    }

    fn lock(&self) -> MutexGuard<'_, OwnedReadHalf> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the client has closed its side. It never ends if another request follows.
    pub async fn closed(&self) {
        let next = poll_fn(|cx| self.lock().poll_peek(cx, &mut ReadBuf::new(&mut [0])));
        if let Ok(1..) = next.await {
            std::future::pending().await
        }
    }
}

impl AsyncRead for ClientReader {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_read(cx, buffer)
    }
}

/// Waits until the client has closed its connection. A client in this process has none.
pub async fn closed(client: Option<&ClientReader>) {
    match client {
        Some(client) => client.closed().await,
        None => std::future::pending().await,
    }
}
