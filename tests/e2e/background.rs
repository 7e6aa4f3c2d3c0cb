//! The tests also work under `nohup`, and as a background job of a script.

use crate::harness::{Sandbox, output};

#[test]
fn a_process_of_a_test_inherits_no_ignored_signal() {
    let sandbox = Sandbox::new();
    for signal in ["HUP", "INT", "QUIT"] {
        // A shell cannot trap a signal that was ignored at its start.
        let mut shell =
            sandbox.start(&format!("trap 'exit 7' {signal}; kill -{signal} $$; exit 0"));
        assert_eq!(shell.exit_code(), Some(7), "SIG{signal}");
    }
}

#[test]
fn a_suite_that_ignores_signals_does_not_pass_that_on() {
    let sandbox = Sandbox::new();
    let mut suite = sandbox.sh(r#"trap '' HUP INT QUIT; exec "$0" inherits_no_ignored_signal"#);
    let report = output(suite.arg(std::env::current_exe().unwrap())).stdout;
    let report = String::from_utf8(report).unwrap();
    assert!(report.contains(" 1 passed; 0 failed"), "{report}");
}
