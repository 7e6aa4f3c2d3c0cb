//! Reads the greeting of releases 0.1.7 and 0.1.8.
//!
//! A greeting has the form of the lowest version that its sender offers, and those releases offer
//! version 9. That form ends before the introduction. A caller without seeds puts it into
//! `config`, as numbers in the form of addresses: the flags, the dialled address, and the
//! foundings.

use std::net::IpAddr;

use super::frame::{DecodeError, whole};
use crate::proto::base::address::Addr;
use crate::proto::message::Hello;
use crate::proto::message::lineage::Introduction;

/// The first version whose greeting has the present form.
pub(super) const FIRST_PRESENT_FORM: u8 = 11;
/// The first 64 bits of an address that carries a number: 100:0:0:1::/64.
const OF_NUMBERS: u128 = 0x0100_0000_0000_0001;

/// The bytes of `None`, with which a greeting of version 9 becomes a [`Hello`].
const NO_INTRODUCTION: &[u8] = &[0];

pub(super) fn read(bytes: &[u8]) -> Result<Hello, DecodeError> {
    let hello: Hello = whole(&[bytes, NO_INTRODUCTION].concat())?;

    // A `config` that does not begin with two numbers is a real list of seeds.
    let mut numbers = hello.config.iter().map(to_number);
    let Some(flags) = numbers.next().flatten() else { return Ok(hello) };
    let Some(to) = numbers.next().flatten() else { return Ok(hello) };

    let foundings = numbers.flatten().collect();
    let introduction = Some(Introduction { joins: flags & 1 == 1, to, foundings });
    Ok(Hello { config: Vec::new(), introduction, ..hello })
}

/// The number that an address carries. None for any other address.
fn to_number(address: &Addr) -> Option<u64> {
    let IpAddr::V6(ip) = address.ip() else { return None };
    (ip.to_bits() >> 64 == OF_NUMBERS).then_some(ip.to_bits() as u64)
}
