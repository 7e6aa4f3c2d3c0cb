//! Runs the commands of docs/tutorial.md, and compares their answers.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

use crate::harness::{Running, Sandbox};
use crate::support::depth::is_deep;
use crate::support::process::PEER;
use crate::support::require::{Need, available, require};
use crate::support::wait::TIMEOUT;

const PAGE: &str = include_str!("../../../docs/tutorial.md");

/// The ports of the page without their last digit, which is the number of the process.
const PORT_PREFIXES: [&str; 4] = ["500", "600", "800", "850"];

/// Repeats a command, as the page tells its reader to, until its answer fits a pattern of the shell.
const EXPECT: &str = r#"
expect() {
    local end=$((SECONDS + LIMIT)) answer
    until answer=$(eval "$1" 2>&1); [[ $answer == $2 ]]; do
        [ $SECONDS -lt $end ] || { printf '%s\nanswers\n%s\n' "$1" "$answer"; exit 1; }
        sleep 0.1
    done
}
"#;

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The commands of the page, each with the lines of its answer.
fn steps(page: &str) -> Vec<(&str, Vec<&str>)> {
    let mut steps: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in page.lines().filter_map(|line| line.strip_prefix("    ")) {
        match line.strip_prefix("$ ") {
            Some(command) => steps.push((command, Vec::new())),
            None => steps.last_mut().unwrap().1.push(line),
        }
    }
    steps
}

/// A script for bash that prints "passed" if each command answers as the page says. `spaces` is the pattern for two
/// spaces in an answer.
fn script_of(page: &str, spaces: &str) -> String {
    let has_tools = available(&[Need::Program("curl"), Need::Program("jq")], "the steps with curl");
    let programs = quoted(Path::new(PEER).parent().unwrap().to_str().unwrap());
    let mut script = format!("PATH={programs}:$PATH; LIMIT={}{EXPECT}", TIMEOUT.as_secs());
    for (command, answer) in steps(page) {
        if !has_tools && (command.contains("curl ") || command.contains("jq ")) {
            continue;
        }
        if answer.is_empty() {
            script += &format!("{command}\n");
        } else {
            let pattern =
                answer.join("\n").replace('[', r"\[").replace("...", "*").replace("  ", spaces);
            script += &format!("expect {} {}\n", quoted(command), quoted(&pattern));
        }
    }
    script + "echo passed"
}

/// Replaces each port of the page by a reserved one. A computed port such as `600$1` becomes `${PORT[600$1]}`.
/// Returns that page, and the commands that fill the array.
fn with_free_ports(sandbox: &mut Sandbox) -> (String, String) {
    let printed: Vec<String> = PORT_PREFIXES
        .iter()
        .flat_map(|prefix| (0..10).map(move |last| format!("{prefix}{last}")))
        .collect();
    let mut free: Vec<u16> =
        printed.iter().map(|_| sandbox.reserve(Ipv4Addr::LOCALHOST).port()).collect();
    // Lists of members keep their order.
    free.sort_unstable();
    let is_separator = |c: char| !c.is_alphanumeric() && c != '$';
    let page = PAGE.split_inclusive(is_separator).map(|piece| {
        let word = piece.trim_end_matches(is_separator);
        if let Some(place) = printed.iter().position(|port| port == word) {
            piece.replace(word, &free[place].to_string())
        } else if word.split_once('$').is_some_and(|(prefix, _)| PORT_PREFIXES.contains(&prefix)) {
            piece.replace(word, &format!("${{PORT[{word}]}}"))
        } else {
            piece.to_owned()
        }
    });
    let array =
        printed.iter().zip(&free).map(|(printed, free)| format!("PORT[{printed}]={free}\n"));
    (page.collect(), array.collect())
}

/// Needs no rights, and works while the reader's own network has the ports of the page.
fn run_at_free_ports() {
    let mut sandbox = Sandbox::new();
    let (page, array) = with_free_ports(&mut sandbox);
    // Longer ports widen the columns of a table.
    let script = array + &script_of(&page, " +( )");
    // The old bash of macOS needs an option for that pattern.
    let mut command = sandbox.command("bash", &["-O", "extglob", "-c", &script]);
    command.stdout(File::create(sandbox.path("result")).unwrap()).stderr(Stdio::null());
    let mut shell = Running::start(command.env("no_proxy", "*").process_group(0));
    // The script limits its wait for each answer.
    shell.0.wait().unwrap();
    shell.kill_group();
    assert_eq!(fs::read_to_string(sandbox.path("result")).unwrap(), "passed\n");
}

/// The ports of the page are free in a network of its own, and all its processes end with the shell.
fn run_at_printed_ports() {
    let script = format!("ip link set lo up; {}", script_of(PAGE, "  "));
    let sandbox = Sandbox::new();
    let mut shell = sandbox.sh("exec unshare --net --pid --fork --kill-child bash -c \"$SCRIPT\"");
    let output = shell.env("SCRIPT", script).stdout(Stdio::piped()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "passed\n", "{}", sandbox.log());
}

#[test]
fn each_command_of_the_tutorial_answers_as_printed() {
    require!(Program("bash"));
    run_at_free_ports();
    if is_deep() && available(&[Need::Namespaces], "the run at the printed ports") {
        run_at_printed_ports();
    }
}
