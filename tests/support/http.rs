//! A blocking client for HTTP/1.1 that shares no code with the crate's own client.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The answer to a request.
pub struct Response {
    /// The status code, or 0 if no answer arrived.
    pub status: u16,
    /// The status line and the headers, in lower case.
    pub head: String,
    pub body: String,
    /// Whether the server answered and then closed the connection, without a reset or a timeout.
    pub is_complete: bool,
}

/// Sends a request such as "GET /ready" over a new connection. `headers` must include `Host`.
/// Fails only if there is no connection.
pub fn send(
    to: SocketAddr,
    request: &str,
    headers: &[&str],
    body: &[u8],
    timeout: Duration,
) -> io::Result<Response> {
    let mut stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_read_timeout(Some(timeout))?;

    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.1\r\n{headers}Connection: close\r\nContent-Length: {length}\r\n\r\n"
    );
    // The server may answer and close the connection before it has read everything.
    let _ = stream.write_all(&[head.as_bytes(), body].concat());

    // The request has `Connection: close`, so the answer ends with the connection.
    let mut answer = Vec::new();
    let is_closed = stream.read_to_end(&mut answer).is_ok();
    let (head, body) = split(&answer).unwrap_or_default();
    let status = head.split(' ').nth(1).map_or(0, |code| code.parse().unwrap());
    Ok(Response { status, head, body, is_complete: is_closed && status != 0 })
}

/// Splits an answer into its head, in lower case, and its body.
fn split(answer: &[u8]) -> Option<(String, String)> {
    let end = answer.windows(4).position(|four| four == b"\r\n\r\n")?;
    let head = String::from_utf8_lossy(&answer[..end]).to_lowercase();

    let body = &answer[end + 4..];
    let body =
        if head.contains("transfer-encoding: chunked") { join_chunks(body)? } else { body.into() };
    Some((head, String::from_utf8(body).ok()?))
}

/// Joins a chunked body. Returns `None` if its end is missing.
fn join_chunks(mut chunks: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        // A chunk is its size in hexadecimal digits, a line end, its data, and another line end.
        // The size 0 ends the body.
        let size_end = chunks.windows(2).position(|two| two == b"\r\n")?;
        let size =
            usize::from_str_radix(std::str::from_utf8(&chunks[..size_end]).ok()?, 16).ok()?;
        if size == 0 {
            return Some(body);
        }

        let data_start = size_end + 2;
        let data_end = data_start + size;
        body.extend_from_slice(chunks.get(data_start..data_end)?);
        chunks = &chunks[data_end + 2..];
    }
}
