//! Passes each input of `fuzz/corpus` to its fuzz target, whole and cut short. This needs neither
//! libFuzzer nor an instrumented build. `.ci/fuzz` searches for new inputs.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
// Each target is a program: it has `#![no_main]`, imports its macro, and has its own shared modules.
#![allow(unused_attributes, unused_imports, clippy::duplicate_mod)]

use std::fs;
use std::path::{Path, PathBuf};

// The targets import their macro from this name.
extern crate self as libfuzzer_sys;

/// Turns a fuzz target into a test.
macro_rules! fuzz_target {
    ($target:expr) => {
        #[test]
        fn no_input_of_the_corpus_fails() {
            crate::replay(module_path!(), $target);
        }
    };
}
use fuzz_target;

#[path = "../fuzz/fuzz_targets/disk.rs"]
mod disk;
#[path = "../fuzz/fuzz_targets/files.rs"]
mod files;
#[path = "../fuzz/fuzz_targets/frames.rs"]
mod frames;
#[path = "../fuzz/fuzz_targets/handshake.rs"]
mod handshake;
#[path = "../fuzz/fuzz_targets/http.rs"]
mod http;
#[path = "../fuzz/fuzz_targets/maelstrom.rs"]
mod maelstrom;
#[path = "../fuzz/fuzz_targets/peer.rs"]
mod peer;
#[path = "../fuzz/fuzz_targets/seed.rs"]
mod seed;

/// Number of lengths at which each input is passed. The last one is its whole length.
const CUTS: usize = 8;

fn entries(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz").join(folder);
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn replay(module: &str, target: fn(&[u8])) {
    let files = entries(&module.replace("::", "/"));
    assert!(!files.is_empty(), "{module} has no input");
    for file in files {
        let input = fs::read(&file).unwrap();
        for length in (1..=CUTS).map(|cut| input.len() * cut / CUTS) {
            println!("{length} bytes of {}", file.display());
            target(&input[..length]);
        }
    }
}

#[test]
fn each_fuzz_target_is_replayed() {
    for file in entries("fuzz_targets").iter().filter(|file| file.is_file()) {
        let line = format!("\nmod {};", file.file_stem().unwrap().display());
        assert!(include_str!("corpus.rs").contains(&line), "tools/corpus.rs lacks {line}");
    }
}
