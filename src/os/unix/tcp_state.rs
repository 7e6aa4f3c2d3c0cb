//! Asks Linux whether the other side of a connection is there but reads nothing (`man 7 sock_diag`).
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

/// Whether the other side's window is closed, and it answers the probes of that window. None if the system does not say.
pub fn is_paused(stream: &TcpStream) -> Option<bool> {
    let request = request(stream.local_addr().ok()?, stream.peer_addr().ok()?);
    let mut socket =
        Socket::new(AF_NETLINK.into(), Type::DGRAM.nonblocking(), Some(NETLINK_SOCK_DIAG.into()))
            .ok()?;
    // The answer is there when the call returns.
    socket.send(&request).ok()?;
    let mut answer = [0; 20];
    socket.read_exact(&mut answer).ok()?;
    // `inet_diag_msg` follows the 16 bytes of `nlmsghdr`.
    let [_, _, _, _, kind_0, kind_1, .., timer, unanswered_probes] = answer;
    // One probe may be on its way.
    (u16::from_ne_bytes([kind_0, kind_1]) == SOCK_DIAG_BY_FAMILY)
        .then_some(timer == PROBES_WINDOW && unanswered_probes <= 1)
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    let octets = |ip| match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let interface = if let SocketAddr::V6(remote) = remote { remote.scope_id() } else { 0 };
    let (sequence_and_port, all_states, no_cookie) = ([0; 8], [0xff; 4], [0xff; 8]);
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(NLM_F_REQUEST as u16).to_ne_bytes(),
        &sequence_and_port,
        &[family as u8, IPPROTO_TCP as u8, 0, 0],
        &all_states,
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &octets(local.ip()),
        &octets(remote.ip()),
        &interface.to_ne_bytes(),
        &no_cookie,
    ]
    .concat()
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
