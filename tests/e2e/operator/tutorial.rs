//! Runs the commands of docs/tutorial.md as they are printed, and compares their answers.

use std::path::Path;
use std::process::Stdio;

use crate::harness::Sandbox;
use crate::support::process::PEER;
use crate::support::require::require;
use crate::support::wait::TIMEOUT;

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

#[test]
fn each_command_of_the_tutorial_answers_as_printed() {
    require!(Namespaces, Program("bash"), Program("curl"), Program("jq"));
    let programs = Path::new(PEER).parent().unwrap().display();
    let mut script =
        format!("ip link set lo up; PATH={programs}:$PATH; LIMIT={}{EXPECT}", TIMEOUT.as_secs());
    for (command, answer) in steps(include_str!("../../../docs/tutorial.md")) {
        if answer.is_empty() {
            script += &format!("{command}\n");
        } else {
            let pattern = answer.join("\n").replace('[', r"\[").replace("...", "*");
            script += &format!("expect {} {}\n", quoted(command), quoted(&pattern));
        }
    }
    script += "echo passed";
    // The ports of the page are free in a network of its own, and all its processes end with the shell.
    let sandbox = Sandbox::new();
    let mut shell = sandbox.sh("exec unshare --net --pid --fork --kill-child bash -c \"$SCRIPT\"");
    let output = shell.env("SCRIPT", script).stdout(Stdio::piped()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), "passed\n", "{}", sandbox.log());
}
