//! Tests the two programs as a user runs them: docs/CONTRACT.md, with real processes.

use std::fs;
use std::io::Read;
use std::net::TcpListener;
#[cfg(unix)]
use std::os::unix::fs::PermissionsExt;
use std::path::{MAIN_SEPARATOR, PathBuf};
use std::process::{Output, Stdio};

use crate::harness::{CONFIG, Piped, Running, Sandbox, output};
use crate::support::process::{PEER, SEED};
use crate::support::wait::{NEVER, until};

fn seed_args(sandbox: &Sandbox) -> [String; 3] {
    [sandbox.seed().ip().to_string(), sandbox.seed().port().to_string(), CONFIG.into()]
}

/// Starts the seed of CONFIG and waits until it listens.
fn start_seed(sandbox: &Sandbox, options: &[&str], env: &[(&str, &str)]) -> Piped {
    Piped::listening(sandbox.node(SEED, sandbox.seed(), options).envs(env.iter().copied()))
}

fn start_peer(sandbox: &Sandbox, options: &[&str]) -> Piped {
    Piped::listening(&mut sandbox.node(PEER, ([127, 0, 0, 1], 0).into(), options))
}

/// Checks the exit code, an empty stdout, and one line on stderr that contains all of these texts.
fn assert_refused(output: &Output, code: i32, says: &[&str]) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "stderr: {error}");
    assert_eq!(error.matches('\n').count(), 1, "one line on stderr: {error:?}");
    assert!(error.ends_with('\n') && error.trim().len() > 10, "{error:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "", "errors go to stderr");
    for part in says {
        assert!(error.contains(part), "{part:?} is not in {error:?}");
    }
}

#[test]
fn a_seed_listed_by_address_and_by_name_is_refused_with_the_line_number() {
    let sandbox = Sandbox::new();
    let port = sandbox.seed().port();
    sandbox.write("c", &format!("{}\n# the same\nlocalhost:{port}\n", sandbox.seed()));
    let args = seed_args(&sandbox);
    let ended = sandbox.run(SEED, &args.each_ref().map(String::as_str));
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!((ended.status.code(), said.lines().count()), (Some(2), 1), "{said}");
    assert!(said.contains("c:3: ") && said.contains("one and the same"), "{said}");
}

#[test]
fn a_mistake_in_the_arguments_is_one_line_and_exit_code_2() {
    let sandbox = Sandbox::new();
    for program in [SEED, PEER] {
        let refused = |args: &[&str], says: &[&str]| {
            assert_refused(&sandbox.run(program, args), 2, says);
        };
        refused(&[], &["<IP>", "<PORT>", "<CONFIG>", "--help"]);
        refused(&["127.0.0.1"], &["<PORT>"]);
        refused(&["db1", "5000", "c"], &["'db1'", "127.0.0.1"]);
        refused(&["127.0.0.1", "70000", "c"], &["'70000'", "PORT"]);
        refused(&["127.0.0.1", "port", "c"], &["'port'", "PORT"]);
        refused(&["127.0.0.1", "5000", "c", "surplus"], &["'surplus'"]);
        refused(&["127.0.0.1", "5000", "c", "--no\nsuch"], &["--no such"]);
        for (option, value, says) in [
            ("--log-level", "loud", "possible values: error, warn, info, debug, trace"),
            ("--probe-timeout", "5", "unit"),
            ("--probe-timeout", "0s", "too short"),
            ("--probe-timeout", "100y", "too long"),
            ("--probe-timeout", "soon", "500ms"),
            ("--probe-timeout", "-1s", "500ms"),
            ("--http", "8000", "127.0.0.1:8000"),
            ("--advertise", "10.0.0.256", "not an IP address"),
            ("--advertise", "here:0", "no port"),
            ("--advertise", "0.0.0.0", "--advertise 0.0.0.0"),
        ] {
            refused(&["127.0.0.1", "5000", "c", option, value], &[option, says]);
        }
        refused(&["127.0.0.1", "5000", "c", "--ephemeral=perhaps"], &["--ephemeral"]);
    }
}

#[test]
fn a_mistake_in_a_peers_options_is_one_line_and_exit_code_2() {
    let sandbox = Sandbox::new();
    let refused = |args: &[&str], says: &[&str]| {
        let args = [&["127.0.0.1", "0", "c"], args].concat();
        assert_refused(&sandbox.run(PEER, &args), 2, says);
    };
    for option in ["--gossip-interval", "--ping-interval", "--suspect-timeout", "--sync-interval"] {
        refused(&[option, "3"], &[option, "unit"]);
        refused(&[option, "0ms"], &[option, "too short"]);
    }
    for option in ["--fanout", "--links", "--max-links"] {
        refused(&[option, "0"], &[option]);
        refused(&[option, "many"], &[option, "'many'"]);
    }
    for (value, says) in
        [("many", "512MiB"), ("1G", "512MiB"), ("-1", "512MiB"), ("0", "at least 1")]
    {
        refused(&["--max-store-bytes", value], &["--max-store-bytes", says]);
    }
    for value in ["0", "1025", "-1", "1KiB"] {
        refused(&["--max-key-bytes", value], &["--max-key-bytes", &format!("'{value}'")]);
    }
    for exponent in ["2", "3.1", "NaN", "-1"] {
        refused(&["--exponent", exponent], &["2"]);
    }
    refused(&["--gossip-count", "1.5"], &["--gossip-count"]);
    refused(&["--gossip-count", "-1"], &["--gossip-count", "'-1'"]);
    refused(&["--links", "9", "--max-links", "8"], &["--max-links 8", "--links 9"]);
    refused(&["--links", "65"], &["--max-links 64", "--links 65"]);
}

#[test]
fn the_option_port_starts_a_peer_on_loopback() {
    let sandbox = Sandbox::new();
    let (address, port) = (sandbox.seed().to_string(), sandbox.seed().port().to_string());
    let joined = format!("--port={port}");
    let forms: [&[&str]; 2] =
        [&["--port", &port, "--peers", &address], &["--peers", &address, &joined]];
    for (args, attach) in forms.into_iter().zip([&*address, ""]) {
        let peer = Piped::listening(sandbox.command(PEER, args).env("RUMORMILL_ATTACH", attach));
        assert!(peer.heard.concat().contains(&format!(" peer {address} listening")));
    }
    assert_refused(&sandbox.run(PEER, &["--port", "--peers", &address]), 2, &["--port 9001"]);
    assert_refused(&sandbox.run(PEER, &["127.0.0.1", "0", "c", &joined]), 2, &["leave out"]);
}

#[test]
fn a_tag_that_is_too_long_by_itself_is_refused_before_the_disk_is_used() {
    let sandbox = Sandbox::new();
    let tag = format!("a={}", "0".repeat(600));
    let args = ["127.0.0.1", "0", "c", "--tag", &tag, "--log-level", "error"];
    assert_refused(&sandbox.run(PEER, &args), 2, &["peer: the tags have 601 bytes"]);
}

#[test]
fn a_seed_refuses_peer_only_options() {
    let sandbox = Sandbox::new();
    for option in ["--links", "--console", "--causal-wait", "--peers", "--maelstrom"] {
        let args = ["127.0.0.1", "5000", "c", option];
        assert_refused(&sandbox.run(SEED, &args), 2, &[option]);
    }
}

#[cfg(unix)]
#[test]
fn a_mistake_in_the_key_file_is_one_line_that_shows_no_key() {
    let sandbox = Sandbox::new();
    let key = String::from_utf8(sandbox.run(PEER, &["--generate-key"]).stdout).unwrap();
    assert_refused(&sandbox.run(PEER, &["--generate-key", "x"]), 2, &["nothing else"]);
    sandbox.write("bad", &format!("{key}{}\n", key.trim().get(1..).unwrap()));
    sandbox.write("empty", "# no key\n");
    sandbox.write("open", &key);
    for (file, mode, says) in [
        ("bad", 0o600, "line 2 is no key"),
        ("empty", 0o600, "--generate-key"),
        ("open", 0o644, "chmod 600"),
        ("absent", 0o600, "cannot read"),
    ] {
        let path = sandbox.path(file);
        if path.exists() {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
        let seed = seed_args(&sandbox);
        let seed: Vec<&str> = seed.iter().map(String::as_str).collect();
        for (program, args) in [(SEED, &seed[..]), (PEER, &["127.0.0.1", "0", "c"][..])] {
            let output = sandbox.run(program, &[args, &["--key-file", file]].concat());
            assert_refused(&output, 2, &[file, says]);
            assert!(!String::from_utf8_lossy(&output.stderr).contains(&key.trim()[1..]));
        }
    }
}

#[test]
fn files_with_a_byte_order_mark_are_read_also_in_utf_16() {
    let sandbox = Sandbox::new();
    let key = String::from_utf8(sandbox.run(PEER, &["--generate-key"]).stdout).unwrap();
    let config = fs::read_to_string(sandbox.path("c")).unwrap();
    let texts = [("key", key.as_str()), ("token", "0123456789abcdef\r\n"), ("c", config.as_str())];
    for (name, text) in texts {
        sandbox.write_as(name, &format!("\u{feff}{text}"), 0o600);
    }
    let options = ["--key-file", "key", "--http", "127.0.0.1:0", "--http-token-file", "token"];
    drop(start_seed(&sandbox, &options, &[]));

    for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
        for (name, text) in texts {
            let units = [0xfeff].into_iter().chain(text.encode_utf16());
            fs::write(sandbox.path(name), units.flat_map(bytes_of).collect::<Vec<_>>()).unwrap();
        }
        drop(start_seed(&sandbox, &options, &[]));
    }
}

#[test]
fn container_names_and_names_with_a_trailing_dot_are_accepted() {
    let sandbox = Sandbox::new();
    sandbox.write("names", "my_host:5000\ndb1.example.:5000\n_db.example:5001\n");
    let args = ["127.0.0.1", "0", "names", "--ephemeral"];
    drop(Piped::listening(&mut sandbox.command(PEER, &args)));
    for name in ["b\u{fc}cher.example", "\u{4f8b}\u{3048}.test"] {
        sandbox.write("bad", &format!("{name}:5000\n"));
        assert_refused(&sandbox.run(PEER, &["127.0.0.1", "0", "bad"]), 2, &["bad:1: ", "xn--"]);
    }
}

#[cfg(unix)]
#[test]
fn an_unknown_variable_is_a_warning_that_names_the_nearest_option() {
    let sandbox = Sandbox::new();
    let said = |env: &[(&str, &str)]| {
        let mut seed = start_seed(&sandbox, &["--ephemeral"], env);
        let (code, error, _) = seed.process.stop("TERM");
        assert_eq!(code, Some(0));
        error
    };
    let warning = said(&[("RUMORMILL_PROBE_TIMOUT", "3s"), ("RUMORMILL_HTPP", "127.0.0.1:0")]);
    assert_eq!(warning.lines().count(), 2, "{warning}");
    for words in ["RUMORMILL_PROBE_TIMOUT", "RUMORMILL_PROBE_TIMEOUT", "RUMORMILL_HTTP "] {
        assert!(warning.contains(words), "{words}: {warning}");
    }
    // One environment file may serve both programs, and Kubernetes sets some variables for a
    // service of that name.
    let known = [
        ("RUMORMILL_GOSSIP_COUNT", "0"),
        ("RUMORMILL_SERVICE_HOST", "10.0.0.1"),
        ("RUMORMILL_SERVICE_PORT_LINKS", "5000"),
        ("RUMORMILL_PORT", "tcp://10.0.0.1:5000"),
        ("RUMORMILL_PORT_5000_TCP_ADDR", "10.0.0.1"),
    ];
    assert_eq!(said(&known), "");
}

#[cfg(unix)]
#[test]
fn an_empty_variable_counts_as_unset() {
    let sandbox = Sandbox::new();
    let options =
        ["HTTP", "HTTP_TOKEN_FILE", "KEY_FILE", "EPHEMERAL", "PROBE_TIMEOUT", "ADVERTISE"];
    let names: Vec<String> = options.iter().map(|name| format!("RUMORMILL_{name}")).collect();
    let env: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "")).collect();
    let mut seed = start_seed(&sandbox, &[], &env);
    assert_eq!(seed.process.stop("TERM").0, Some(0));
    let peer = ["ATTACH", "MAELSTROM", "GENERATE_KEY", "PEERS", "WORKLOAD", "PING_INTERVAL"];
    let names: Vec<String> = peer.iter().map(|name| format!("RUMORMILL_{name}")).collect();
    let mut peer = sandbox.command(PEER, &["127.0.0.1", "0", "c"]);
    drop(Piped::listening(peer.envs(names.iter().map(|name| (name, "")))));
    let mut node = sandbox.command(PEER, &["--maelstrom"]);
    let ended = output(node.envs(names.iter().map(|name| (name, ""))));
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
}

#[test]
fn http_may_be_served_on_localhost() {
    let sandbox = Sandbox::new();
    let mut seed = start_seed(&sandbox, &["--ephemeral", "--http", "LocalHost:0"], &[]);
    if !seed.heard.concat().contains("http listening http=127.0.0.1:") {
        seed.read_until("http listening http=127.0.0.1:");
    }
}

#[test]
fn a_seed_prints_a_stable_identity() {
    let sandbox = Sandbox::new();
    let args = seed_args(&sandbox);
    let args: Vec<&str> = args.iter().map(String::as_str).chain(["--print-identity"]).collect();
    let shown = sandbox.run(SEED, &args);
    let identity = String::from_utf8(shown.stdout).unwrap();
    assert_eq!((shown.status.code(), identity.trim_end().len()), (Some(0), 64), "{identity}");
    // An identity that was created in the wrong directory is not that of the seed.
    let told = String::from_utf8(shown.stderr).unwrap();
    let dir = format!("data{MAIN_SEPARATOR}seed-127.0.0.1-{}", sandbox.seed().port());
    assert!(
        told.lines().count() == 1 && told.contains("new identity") && told.contains(&dir),
        "{told}"
    );
    let again = sandbox.run(SEED, &args);
    assert_eq!(String::from_utf8(again.stdout).unwrap(), identity);
    assert_eq!(String::from_utf8(again.stderr).unwrap(), "");
    // CONFIG may contain the identity.
    sandbox.write("c", &format!("{} {identity}", sandbox.seed()));
    assert_eq!(String::from_utf8(sandbox.run(SEED, &args).stdout).unwrap(), identity);
    sandbox.write("c", &format!("{} {}", sandbox.seed(), &identity[..63]));
    assert_refused(&sandbox.run(SEED, &args), 2, &["c:1", "--print-identity"]);
}

#[test]
fn a_peer_needs_either_seeds_or_valid_contacts() {
    let sandbox = Sandbox::new();
    let refused = |args: &[&str], says: &[&str]| {
        let args = [&["127.0.0.1", "0"], args].concat();
        assert_refused(&sandbox.run(PEER, &args), 2, says);
    };
    refused(&[], &["<CONFIG", "--peers"]);
    refused(&["c", "--peers", "127.0.0.1:7000"], &["CONFIG", "--peers"]);
    refused(&["--peers", "127.0.0.1"], &["--peers", "has no port"]);
    refused(&["--peers", "127.0.0.1:7000,0.0.0.0:1"], &["--peers", "0.0.0.0:1"]);
    refused(&["--peers", ""], &["--peers"]);
    let implied = |address: &str, view: &str| {
        let mut command = sandbox.command(PEER, &[]);
        output(command.env("SOCKET_ADDRESS", address).env("VIEW", view))
    };
    assert_refused(&implied("127.0.0.1", "127.0.0.1:7000"), 2, &["SOCKET_ADDRESS", "IP:PORT"]);
    assert_refused(&implied("127.0.0.1:7000", "127.0.0.1:7001,nobody"), 2, &["VIEW", "\"nobody\""]);
    assert_refused(&implied("127.0.0.1:0", ""), 2, &["SOCKET_ADDRESS", "127.0.0.1:0"]);
    let half = output(sandbox.command(PEER, &[]).env("SOCKET_ADDRESS", "127.0.0.1:7000"));
    assert_refused(&half, 2, &["<IP>", "VIEW"]);
}

#[test]
fn listening_beyond_loopback_requires_insecure() {
    let sandbox = Sandbox::new();
    for program in [SEED, PEER] {
        for ip in ["10.0.0.1", "0.0.0.0", "::", "[2001:db8::1]"] {
            let args = [ip, "5000", "c", "--advertise", "127.0.0.1"];
            assert_refused(&sandbox.run(program, &args), 2, &["--insecure", "loopback"]);
        }
        for ip in ["0.0.0.0", "::"] {
            let args = [ip, "5000", "c", "--insecure"];
            assert_refused(&sandbox.run(program, &args), 2, &["--advertise", ip]);
        }
    }
}

#[test]
fn http_beyond_loopback_requires_a_token_or_insecure() {
    let sandbox = Sandbox::new();
    sandbox.write_as("token", "0123456789abcdef\n", 0o600);
    for program in [SEED, PEER] {
        let open = |options: &[&str]| {
            let args = ["127.0.0.1", "5000", "absent", "--http", "0.0.0.0:0"];
            sandbox.run(program, &[&args, options].concat())
        };
        assert_refused(&open(&[]), 2, &["--http", "--http-token-file", "--insecure"]);
        // With either of these options, only CONFIG is missing.
        assert_refused(&open(&["--http-token-file", "token"]), 2, &["absent: "]);
        assert_refused(&open(&["--insecure"]), 2, &["absent: "]);
        let listening = ["0.0.0.0", "5000", "absent", "--http-token-file", "token"];
        let links = sandbox.run(program, &[&listening[..], &["--advertise", "127.0.0.1"]].concat());
        assert_refused(&links, 2, &["links are not encrypted", "--insecure"]);
    }
}

#[cfg(unix)]
#[test]
fn a_mistake_in_the_file_of_the_token_is_one_line_and_exit_code_2() {
    let sandbox = Sandbox::new();
    for (text, mode, says) in [
        ("0123456789abcdef", 0o640, "chmod 600"),
        ("0123456789abcdef", 0o604, "chmod 600"),
        ("", 0o600, "holds no HTTP token"),
        ("0123456789abcde\n", 0o600, "too short"),
        ("0123456789abcdef\n0123456789abcdef\n", 0o600, "several lines"),
        ("0123456789abcdef x", 0o600, "blank"),
        (&"x".repeat(1_025), 0o600, "too long"),
    ] {
        sandbox.write_as("token", text, mode);
        for program in [SEED, PEER] {
            let [ip, port, config] = seed_args(&sandbox);
            let port = if program == SEED { port.as_str() } else { "0" };
            let refused = sandbox.run(program, &[&ip, port, &config, "--http-token-file", "token"]);
            assert_refused(&refused, 2, &["token: ", says]);
            let error = String::from_utf8_lossy(&refused.stderr);
            assert!(!error.contains("0123456789"), "the token is not shown: {error}");
        }
    }
    let mut absent = sandbox.command(PEER, &["127.0.0.1", "0", "c"]);
    let refused = output(absent.env("RUMORMILL_HTTP_TOKEN_FILE", "absent"));
    assert_refused(&refused, 2, &["absent: ", "cannot read the HTTP token"]);
}

#[test]
fn a_mistake_in_config_names_file_and_line() {
    let sandbox = Sandbox::new();
    for (text, line, says) in [
        ("127.0.0.1:5000\n\nlocal host:5001\n", 3, "name:port"),
        ("127.0.0.1\n", 1, "port"),
        ("127.0.0.1:0\n", 1, "port 0"),
        ("# x\n0.0.0.0:5000\n", 2, "own IP"),
        ("127.0.0.1:5000\n[::1]:5000\n127.0.0.1:5000 # again\n", 3, "line 1"),
        ("", 1, "without any seed"),
        ("# a\n# b\n", 2, "without any seed"),
    ] {
        sandbox.write("bad", text);
        for program in [SEED, PEER] {
            let refused = sandbox.run(program, &["127.0.0.1", "5000", "bad"]);
            assert_refused(&refused, 2, &[&format!("bad:{line}: "), says]);
        }
    }
    for name in ["absent", "."] {
        for program in [SEED, PEER] {
            let refused = sandbox.run(program, &["127.0.0.1", "5000", name]);
            assert_refused(&refused, 2, &[&format!("{name}: "), "cannot read"]);
        }
    }
}

#[test]
fn a_seed_must_be_in_the_list_and_a_peer_must_not() {
    let sandbox = Sandbox::new();
    let port = sandbox.seed().port().to_string();
    assert_refused(&sandbox.run(SEED, &["127.0.0.2", &port, "c"]), 2, &["c: ", "127.0.0.2"]);
    assert_refused(&sandbox.run(SEED, &["127.0.0.1", "0", "c"]), 2, &["port 0"]);
    let elsewhere = ["127.0.0.1", port.as_str(), "c", "--advertise", "10.0.0.1"];
    assert_refused(&sandbox.run(SEED, &elsewhere), 2, &[&format!("10.0.0.1:{port}")]);
    assert_refused(&sandbox.run(PEER, &["127.0.0.1", &port, "c"]), 2, &["is a seed"]);
}

#[test]
fn a_failure_while_starting_is_one_line_and_exit_code_1() {
    let sandbox = Sandbox::new();
    let taken = TcpListener::bind(sandbox.seed()).unwrap();
    let [ip, port, config] = seed_args(&sandbox);
    let refused = sandbox.run(SEED, &[&ip, &port, &config]);
    assert_refused(&refused, 1, &["cannot listen", &sandbox.seed().to_string()]);
    drop(taken);

    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = other.local_addr().unwrap().port().to_string();
    assert_refused(&sandbox.run(PEER, &["127.0.0.1", &port, "c"]), 1, &["cannot listen", &port]);

    let args = ["127.0.0.1", "0", "c", "--log-file", "no/such/dir/log"];
    assert_refused(&sandbox.run(PEER, &args), 1, &["no/such/dir/log", "--log-file"]);
    assert_refused(&sandbox.run(PEER, &["127.0.0.1", "0", "c", "--log-file", "."]), 1, &["log"]);
}

#[test]
fn help_and_version_go_to_stdout() {
    let sandbox = Sandbox::new();
    for (program, name) in [(SEED, "seed"), (PEER, "peer")] {
        let version = sandbox.run(program, &["--version"]);
        assert_eq!(version.status.code(), Some(0));
        let expected = format!("{name} {}\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(String::from_utf8_lossy(&sandbox.run(program, &["-V"]).stdout), expected);
        let more = "protocol versions 17 to 18\nregistry format 5 (also reads 1, 4)\nstore format 6 (also reads 2, 3, 4, 5)\n";
        assert_eq!(String::from_utf8_lossy(&version.stdout), expected + more);

        let help = sandbox.run(program, &["--help"]);
        assert_eq!(help.status.code(), Some(0));
        assert!(help.stderr.is_empty());
        let text = String::from_utf8_lossy(&help.stdout).into_owned();
        for part in [
            "<IP>",
            "<PORT>",
            "<CONFIG>",
            "--http",
            "--log-file",
            "RUMORMILL_LOG_FILE",
            "--data-dir",
            "--http-token-file",
        ] {
            assert!(text.contains(part), "{part} is not in the help of {name}:\n{text}");
        }
        for part in ["--max-members ", "--max-members-per-source"] {
            assert_eq!(text.contains(part), name == "seed", "{part} in the help of {name}");
        }
        for part in [
            "--links",
            "--peers",
            "--console",
            "SOCKET_ADDRESS",
            "--causal-wait",
            "--max-store-bytes",
            "--max-key-bytes",
        ] {
            assert_eq!(text.contains(part), name == "peer", "{part} in the help of {name}");
        }
    }
}

#[cfg(unix)]
#[test]
fn console_and_file_carry_the_same_lines() {
    let sandbox = Sandbox::new();
    let mut seed = start_seed(&sandbox, &[], &[]);
    let line = seed.heard[0].clone();
    let (time, rest) = line.split_once(' ').unwrap();
    assert_eq!(time.len(), "2026-11-21T08:15:00.123456Z".len(), "{line:?}");
    assert!(time.ends_with('Z') && time.as_bytes()[19] == b'.', "{line:?}");
    let expected = format!("INFO seed {} listening quorum=1 of=1", sandbox.seed());
    assert!(rest.starts_with(&expected), "{line:?}");
    let (code, ..) = seed.process.stop("TERM");
    assert_eq!(code, Some(0));
    seed.out.read_to_string(seed.heard.last_mut().unwrap()).unwrap();
    let file = fs::read_to_string(sandbox.path("outputfile.txt")).unwrap();
    assert_eq!(file, seed.heard.concat());
}

#[cfg(unix)]
#[test]
fn sigint_and_sigterm_are_a_clean_stop() {
    let sandbox = Sandbox::new();
    for signal in ["INT", "TERM"] {
        let mut seed = start_seed(&sandbox, &[], &[]);
        let mut peer = start_peer(&sandbox, &["--gossip-count", "0", "--drain-timeout", NEVER]);
        for running in [&mut peer, &mut seed] {
            let (code, error, _) = running.process.stop(signal);
            assert_eq!((code, error.as_str()), (Some(0), ""), "after SIG{signal}");
        }
    }
    let log = sandbox.log();
    assert!(log.contains("kill -9 shows a death") && !log.contains("Dead Node"), "{log}");
}

#[cfg(unix)]
#[test]
fn a_peer_leaves_without_waiting_while_all_seeds_are_down() {
    let sandbox = Sandbox::new();
    let options = ["--drain-timeout", NEVER, "--probe-timeout", NEVER];
    let (code, error, _) = start_peer(&sandbox, &options).process.stop("INT");
    assert_eq!((code, error.as_str()), (Some(0), ""));
}

#[cfg(unix)]
#[test]
fn the_command_line_overrides_the_environment() {
    let sandbox = Sandbox::new();
    let env = [("RUMORMILL_LOG_FILE", "from-env"), ("RUMORMILL_EPHEMERAL", "1")];
    start_seed(&sandbox, &[], &env).process.stop("TERM");
    assert!(sandbox.path("from-env").exists());
    start_seed(&sandbox, &["--log-file", "from-args"], &env).process.stop("TERM");
    assert!(sandbox.path("from-args").exists());

    // This includes options without a value. Each of them would be refused if the environment took
    // precedence.
    let open = |env: &str, option: &[&str]| {
        let args = [&["0.0.0.0", "5000", "c"], option].concat();
        let mut command = sandbox.command(SEED, &args);
        output(command.env("RUMORMILL_INSECURE", env))
    };
    for yes in ["true", "1"] {
        assert_refused(&open(yes, &[]), 2, &["--advertise"]);
        assert_refused(&open(yes, &["--insecure=false"]), 2, &["--insecure"]);
    }
    for no in ["false", "0"] {
        assert_refused(&open(no, &[]), 2, &["--insecure"]);
        assert_refused(&open(no, &["--insecure"]), 2, &["--advertise"]);
    }
    assert_refused(&open("perhaps", &[]), 2, &["--insecure"]);

    let mut peer = sandbox.command(PEER, &["127.0.0.1", "0", "c"]);
    let refused = output(peer.env("RUMORMILL_SUSPECT_TIMEOUT", "3"));
    assert_refused(&refused, 2, &["--suspect-timeout", "unit"]);
}

#[cfg(unix)]
#[test]
fn a_seed_stores_its_registry_in_the_data_directory_by_default() {
    let sandbox = Sandbox::new();
    start_seed(&sandbox, &["--data-dir", "d", "--ephemeral"], &[]).process.stop("TERM");
    assert!(!sandbox.path("d").exists(), "nothing on disk");
    start_seed(&sandbox, &["--data-dir", "d"], &[]).process.stop("TERM");
    let dirs: Vec<PathBuf> =
        fs::read_dir(sandbox.path("d")).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(dirs.len(), 1, "{dirs:?}");
    let name = dirs[0].file_name().unwrap().to_string_lossy().into_owned();
    assert!(name.starts_with("seed-127.0.0.1-"), "{name}");
    assert!(dirs[0].join("registry.redb").is_file());
}

#[cfg(unix)]
#[test]
fn sigusr1_reopens_the_log() {
    let sandbox = Sandbox::new();
    let mut seed = start_seed(&sandbox, &[], &[]);
    let (log, moved) = (sandbox.path("outputfile.txt"), sandbox.path("outputfile.txt.1"));
    fs::rename(&log, &moved).unwrap();
    seed.process.signal("USR1");
    until("the log is reopened", || log.exists().then_some(()));
    assert!(fs::read_to_string(&moved).unwrap().contains(" listening "));
    // The log cannot be opened under its name any more. The seed reports that and keeps running.
    fs::remove_file(&log).unwrap();
    fs::create_dir(&log).unwrap();
    seed.process.signal("USR1");
    assert!(seed.read_until("log not reopened").contains(" WARN seed "));
    assert_eq!(seed.process.stop("TERM").0, Some(0));
}

#[cfg(unix)]
#[test]
fn a_closed_stdout_does_not_stop_a_seed() {
    let sandbox = Sandbox::new();
    let mut seed = Running::start(sandbox.node(SEED, sandbox.seed(), &[]).stdout(Stdio::piped()));
    drop(seed.0.stdout.take());
    let log = sandbox.path("outputfile.txt");
    until("the seed listens", || {
        assert!(seed.is_running(), "the seed has ended");
        fs::read_to_string(&log).ok().filter(|text| text.contains(" listening "))
    });
    assert_eq!(seed.stop("TERM").0, Some(0));
}

#[test]
fn no_colour_gets_into_a_pipe() {
    let sandbox = Sandbox::new();
    let seed = start_seed(&sandbox, &[], &[]);
    assert!(!seed.heard.concat().contains('\u{1b}'));
}
