//! Fuzzes files of state that are damaged or come from another program.
#![no_main]

use std::sync::LazyLock;
use std::{fs, panic};

use libfuzzer_sys::fuzz_target;
use rumormill::internals::storage::{OpenReplica, OpenStore};

/// A valid file of each kind, which the fuzzer damages.
static SOUND: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    // redb panics on pages that contradict each other, and the product catches that. libFuzzer
    // would report any panic as a crash, so only those in other code are reported.
    let found = panic::take_hook();
    panic::set_hook(Box::new(move |what| {
        if !what.location().is_some_and(|place| place.file().contains("/redb-")) {
            found(what);
        }
    }));
    let dir = tempfile::tempdir().expect("a directory");
    drop(OpenStore::open(dir.path()).expect("a new file"));
    drop(OpenReplica::open(dir.path()).expect("a new file"));
    ["registry.redb", "store.redb"].map(|name| fs::read(dir.path().join(name)).expect("made"))
});

/// The used part at the start of a new file in bytes. The other pages are empty.
const USED: usize = 64 << 10;

fuzz_target!(|data: &[u8]| {
    let Some((kind, data)) = data.split_first() else { return };
    let mut file = SOUND[usize::from(kind % 2)].clone();
    if kind & 2 == 0 {
        file = data.to_vec();
    } else {
        // Two bytes of input name a position, and one the new value.
        let used = file.len().min(USED);
        for &[low, high, value] in data.as_chunks().0 {
            let place = usize::from(u16::from_le_bytes([low, high]));
            file[place % used] = value;
        }
    }
    let dir = tempfile::tempdir().expect("a directory");
    if kind % 2 == 0 {
        fs::write(dir.path().join("registry.redb"), file).expect("written");
        let _ = OpenStore::open(dir.path());
    } else {
        fs::write(dir.path().join("store.redb"), file).expect("written");
        let _ = OpenReplica::open(dir.path());
    }
});
