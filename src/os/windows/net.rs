//! Sockets and interfaces.

use std::io;
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream};

use crate::os::{AddressFlags, InterfaceAddress};

/// An error code of Winsock.
const WSAEHOSTDOWN: i32 = 10_064;

/// Windows repeats a refused connect for 2 s, which is longer than a probe lasts. The option
/// against that needs unsafe code. Within one machine the system accepts at once and loses no
/// packet, so a connect that is still pending has been refused.
pub(crate) const LOCAL_REFUSAL_TIME: Option<Duration> = Some(Duration::from_millis(250));

/// Windows allows that by default. Its SO_REUSEADDR would let a second process take a live port.
pub(crate) fn allow_rebinding(_: &TcpSocket) -> io::Result<()> {
    Ok(())
}

pub(crate) fn delay_acks(_: &TcpSocket) {}

pub(crate) fn is_host_down(error: &io::Error) -> bool {
    error.raw_os_error() == Some(WSAEHOSTDOWN)
}

/// if-addrs leaves out the addresses that are tentative or deprecated.
pub(crate) fn interface_addresses() -> Vec<InterfaceAddress> {
    let entries = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let addresses = entries.map(|entry| InterfaceAddress {
        ip: entry.ip(),
        is_up: entry.is_oper_up(),
        is_on_loopback: entry.is_loopback(),
        flags: AddressFlags::default(),
        interface: entry.name,
    });
    addresses.collect()
}

/// Windows gives up after five retransmissions, which take some seconds.
pub(crate) fn limit_unacknowledged(_: &TcpStream, _: Option<Duration>) {}

pub(crate) fn limit_retransmission(_: &TcpStream, _: Duration) {}

pub(crate) fn limit_unsent(_: &TcpStream, _: u32) {}
