//! Failures that an operator has to deal with, with real processes: signals, full disks, damaged
//! files, too many clients, strangers at a port.

mod alerts;
mod attach;
mod console;
mod contacts;
mod contrib;
mod crowds;
mod diagnostics;
mod disks;
mod follow;
mod hangup;
mod leaks;
mod names;
mod own_address;
mod restarts;
mod signals;
mod starting;
mod tutorial;
