//! Everything that differs between operating systems.
//!
//! The lists below are the whole interface. `unix` and `windows` each define every name in them,
//! and no other module has a condition on the system. `unix` describes each item, and `windows`
//! only what differs.
//!
//! A guard (`programs::cli::supervisor::Guard`) runs an operator's command, and knows all processes
//! that the command starts.

// Without the programs, a part of the interface has no user.
#![cfg_attr(not(feature = "programs"), allow(dead_code, unused_imports))]

#[cfg(feature = "programs")]
mod signal;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
use unix as system;
#[cfg(windows)]
use windows as system;

pub(crate) use system::access::{
    access_advice, create_private, exposes_given, exposes_made, give_to_owner_of, make_private,
    mode_of, open_log,
};
pub(crate) use system::files::{
    allocate, file_name, is_deleted, is_on_volume_of, move_command, remove_command, shell_word,
    space_of, sync_dir, write_all_at,
};
pub(crate) use system::net::{
    LOCAL_REFUSAL_TIME, allow_rebinding, delay_acks, interface_addresses, is_host_down,
    limit_retransmission, limit_unacknowledged, limit_unsent,
};
pub(crate) use system::runtime::{
    allow_files, enable_colours, file_limit, file_of, resident_bytes, stopwatch,
};
#[cfg(feature = "programs")]
pub(crate) use {
    signal::Signal,
    system::process::{
        Descendants, GuardedParent, Interrupts, SIGNALS_CHILD_END, collect_children, has_terminal,
        is_runnable, own_program, start_guard,
    },
    system::service::{notify, watchdog_period},
    system::terminal::{
        SignalListener, TerminalModes, block_editor_signals, controlling_streams,
        has_stdout_lost_reader, is_at_terminal, outlives_terminal, receive_interrupts,
        receive_resizes, restore_terminal, terminal_modes,
    },
};

/// An address of this machine.
pub(crate) struct InterfaceAddress {
    /// The name of the interface, such as `eth0`, or of its alias, such as `eth0:1`.
    pub interface: String,
    pub ip: std::net::IpAddr,
    /// Whether the interface is up.
    pub is_up: bool,
    pub is_on_loopback: bool,
    pub flags: AddressFlags,
}

/// The state of an IPv6 address. Only Linux reports it.
#[derive(Clone, Copy, Default)]
pub(crate) struct AddressFlags {
    /// Whether the system still checks that no other machine has it (RFC 4862). That takes a second
    /// or two, and the address does not work meanwhile.
    pub is_tentative: bool,
    /// Whether its interface has no carrier. The check does not begin without one.
    pub lacks_cable: bool,
    /// Whether it ends within days (RFC 8981).
    pub is_temporary: bool,
    /// Whether the system no longer opens connections from it.
    pub is_deprecated: bool,
}
