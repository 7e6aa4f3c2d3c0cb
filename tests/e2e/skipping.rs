//! A check that lacks a tool fails with `CI=true`. Elsewhere it prints a notice.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::support::require::require;

/// Runs a command with only these tools, with and without `CI=true`.
fn assert_skip_is_visible(mut command: Command, tools: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let path = std::env::var_os("PATH").unwrap();
    for tool in tools {
        let mut places = std::env::split_paths(&path).map(|place| place.join(tool));
        symlink(places.find(|file| file.is_file()).unwrap(), dir.path().join(tool)).unwrap();
    }
    command.env_clear().env("PATH", dir.path()).env("CARGO_TARGET_DIR", dir.path());
    command.env("TMPDIR", dir.path());
    for (ci, words) in [("", "SKIPPED"), ("true", "with CI=true nothing is skipped")] {
        let output = command.env("CI", ci).output().unwrap();
        let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(shown.contains(words), "{command:?}: {shown}");
        assert_eq!(output.status.success(), ci.is_empty(), "{command:?}: {shown}");
    }
}

#[test]
fn a_script_without_its_tools_fails_in_ci_and_prints_a_notice_elsewhere() {
    require!(Program("bash"));
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join(".ci");
    let tools = ["bash", "dirname", "grep", "mkdir", "mktemp", "realpath", "sed", "tail", "tee"];
    for name in ["api", "browser", "contrib", "fuzz", "targets"] {
        let mut script = Command::new("bash");
        script.arg(scripts.join(name));
        assert_skip_is_visible(script, &tools);
    }
}

#[test]
fn a_test_without_its_tools_fails_in_ci_and_prints_a_notice_elsewhere() {
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.arg("skipping::a_script_without_its_tools");
    assert_skip_is_visible(test, &[]);
}
