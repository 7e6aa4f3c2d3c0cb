//! Asks Linux whether the other side of a connection is there but reads nothing
//! (`man 7 sock_diag`).
//!
//! `TCP_INFO` shows the same, but only to unsafe code.

use std::io::Read;
use std::net::{IpAddr, SocketAddr};

use nix::libc::{AF_INET, AF_INET6, AF_NETLINK, IPPROTO_TCP, NETLINK_SOCK_DIAG, NLM_F_REQUEST};
use socket2::{Socket, Type};
use tokio::net::TcpStream;

/// The type of the request and of its answer.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// Bytes of the request: `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The value of `idiag_timer` while a closed window is probed.
const PROBES_WINDOW: u8 = 4;

/// Whether the other side of a connection is there but reads nothing: its window is closed, and it
/// answers the probes of that window. None if the kernel does not report that.
pub(crate) fn is_paused(stream: &TcpStream) -> Option<bool> {
    let request = request(stream.local_addr().ok()?, stream.peer_addr().ok()?);
    let mut socket =
        Socket::new(AF_NETLINK.into(), Type::DGRAM.nonblocking(), Some(NETLINK_SOCK_DIAG.into()))
            .ok()?;

    // The answer is there when the call returns.
    socket.send(&request).ok()?;
    let mut answer = [0; 20];
    socket.read_exact(&mut answer).ok()?;

    // `inet_diag_msg` follows the 16 bytes of `nlmsghdr`. An answer of another type is an error.
    let [_, _, _, _, kind_0, kind_1, .., timer, unanswered_probes] = answer;
    if u16::from_ne_bytes([kind_0, kind_1]) != SOCK_DIAG_BY_FAMILY {
        return None;
    }

    // One probe may be on its way.
    Some(timer == PROBES_WINDOW && unanswered_probes <= 1)
}

/// The netlink message that requests the state of the TCP connection between these two addresses
/// from the kernel (`man 7 sock_diag`).
fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    const NO_SEQUENCE_OR_PORT: [u8; 8] = [0; 8];
    const ALL_STATES: [u8; 4] = [0xff; 4];
    const NO_COOKIE: [u8; 8] = [0xff; 8];

    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    let interface = if let SocketAddr::V6(remote) = remote { remote.scope_id() } else { 0 };

    [
        // The header, `nlmsghdr`.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(NLM_F_REQUEST as u16).to_ne_bytes(),
        &NO_SEQUENCE_OR_PORT,
        // The kind of socket, in `inet_diag_req_v2`.
        &[family as u8, IPPROTO_TCP as u8, 0, 0],
        &ALL_STATES,
        // The connection, `inet_diag_sockid`.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded_octets(local.ip()),
        &padded_octets(remote.ip()),
        &interface.to_ne_bytes(),
        &NO_COOKIE,
    ]
    .concat()
}

/// An address in 16 bytes. An IPv4 address takes the first four.
fn padded_octets(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use socket2::SockRef;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_client_that_reads_nothing_is_paused() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        assert_eq!(is_paused(&stream), Some(false));
        while is_paused(&stream) == Some(false) {
            let _ = stream.try_write(&[0; 1 << 16]);
            tokio::task::yield_now().await;
        }
        assert_eq!(is_paused(&stream), Some(true));
    }

    #[tokio::test]
    async fn the_short_limit_is_off_if_the_kernel_does_not_report_pauses() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let time = Duration::from_secs(10);
        let limit = || {
            crate::os::limit_retransmission(&stream, time);
            SockRef::from(&stream).tcp_user_timeout().unwrap()
        };
        assert_eq!(limit(), Some(time));
        // The kernel has no answer about a connection that was reset.
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        stream.readable().await.unwrap();
        assert_eq!((is_paused(&stream), limit()), (None, None));
    }
}
