//! Checks the files in `contrib` against the programs: names of metrics and options, and when a
//! service counts as started.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use super::follow::{ask, http_of};
use crate::harness::{Running, Sandbox, free_address};
use crate::support::namespaces::Namespaces;
use crate::support::process::{PEER, SEED, clean_command};
use crate::support::reference::check;
use crate::support::require::require;
use crate::support::wait::{TIMEOUT, until};

/// The text of all files below a directory.
fn texts(dir: &Path) -> String {
    let read =
        |path: &Path| if path.is_dir() { texts(path) } else { fs::read_to_string(path).unwrap() };
    fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

/// The words in a text that begin with `start` and continue with letters for which `is_part` is
/// true.
fn words(text: &str, start: &str, is_part: impl Fn(char) -> bool) -> BTreeSet<String> {
    let rest = text.split(start).skip(1);
    let words = rest.map(|rest| rest.split(|c| !is_part(c)).next().unwrap_or_default());
    words.filter(|word| !word.is_empty()).map(|word| format!("{start}{word}")).collect()
}

fn contrib() -> String {
    texts(&Path::new(env!("CARGO_MANIFEST_DIR")).join("contrib"))
}

#[test]
fn each_option_in_contrib_exists() {
    let help = |program| clean_command(program).arg("--help").output().unwrap().stdout;
    let help = String::from_utf8([help(SEED), help(PEER)].concat()).unwrap();
    let named = words(&contrib(), "RUMORMILL_", |c| c.is_ascii_uppercase() || c == '_');
    assert!(named.len() > 5, "{named:?}");
    // `lock` sets the variables of a claim for its command. They are no options.
    for option in named.into_iter().filter(|name| !name.starts_with("RUMORMILL_CLAIM_")) {
        assert!(["=", "]"].iter().any(|end| help.contains(&format!("{option}{end}"))), "{option}");
    }
}

/// The metrics of a seed and of a peer.
fn metrics() -> [String; 2] {
    let sandbox = Sandbox::new();
    let seed = sandbox.start_seed("--ephemeral --http 127.0.0.1:0");
    let at = free_address();
    let peer = sandbox.start_peer(at, "--ephemeral --http 127.0.0.1:0");
    let nodes = [(&seed, format!("seed {}", sandbox.seed())), (&peer, format!("peer {at}"))];
    nodes.map(|(_, who)| ask(http_of(&sandbox, &who), "GET", "/metrics", "").body)
}

#[test]
fn each_histogram_has_the_infinite_bucket_that_quantiles_need() {
    for text in metrics() {
        let histograms = text.lines().filter(|line| line.ends_with(" histogram")).count();
        assert_eq!((histograms, text.matches(r#"_bucket{le="+Inf"}"#).count()), (2, 2), "{text}");
    }
}

/// `RUMORMILL_WRITE_REFERENCE=1` writes the page.
#[test]
fn the_page_of_metrics_matches_the_code() {
    let [seed, peer] = metrics();
    let mut rows = BTreeMap::new();
    for (program, text) in [("seed", &seed), ("peer", &peer)] {
        for (name, help) in
            text.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '))
        {
            let is_counter = text.contains(&format!("# TYPE {name} counter"));
            let name = if is_counter { format!("{name}_total") } else { name.to_owned() };
            let labels = text
                .lines()
                .find_map(|line| line.strip_prefix(&format!("{name}{{"))?.split_once('='));
            let label = labels.map(|(label, _)| format!("{{{label}}}")).unwrap_or_default();
            rows.entry((name + &label, help))
                .and_modify(|programs| *programs = "both")
                .or_insert(program);
        }
    }
    let mut table = String::from("| metric | program | |\n| --- | --- | --- |\n");
    for ((name, help), program) in rows {
        table += &format!("| `{name}` | {program} | {help} |\n");
    }
    check("docs/reference/metrics.md", &table);
}

#[test]
fn each_metric_in_alerts_and_panels_exists() {
    let metrics = metrics().concat();
    let there = words(&metrics, "rumormill_", |c| c.is_ascii_lowercase() || c == '_');
    let asked = words(&contrib(), "rumormill_", |c| c.is_ascii_lowercase() || c == '_');
    assert!(asked.len() > 10, "{asked:?}");
    let lacking: Vec<_> = asked.difference(&there).collect();
    assert!(lacking.is_empty(), "{lacking:?} of {there:?}");
}

/// True if a process has ended, although its parent has not waited for it.
fn has_ended(process: &Running) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.0.id())).unwrap_or_default();
    stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with('Z'))
}

fn read(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("contrib").join(name)).unwrap()
}

/// With `Type=notify` a node that waits would block the boot, and could not be reloaded, because
/// systemd reloads only started services.
#[test]
fn a_node_that_waits_for_a_quorum_neither_holds_up_the_boot_nor_misses_a_reload() {
    for unit in ["systemd/seed@.service", "systemd/peer@.service"] {
        let unit = read(unit);
        let has = |line: &str| unit.lines().any(|other| other == line);
        assert!(has("Type=exec") && has("NotifyAccess=main"), "{unit}");
        assert!(has("RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX"), "{unit}");
        assert!(has("ExecReload=/bin/sh -c 'kill -HUP ${MAINPID}'"), "{unit}");
        // A signal that arrives before the process handles it ends the process.
        assert!(has("Restart=on-failure") && has("RestartForceExitStatus=SIGHUP"), "{unit}");
    }
}

/// The value of a key in Cargo.toml, or its table from `[` to `]`.
fn in_cargo_toml<'a>(text: &'a str, key: &str, end: &str) -> &'a str {
    text.split_once(key).and_then(|(_, rest)| rest.split_once(end)).expect(key).0
}

#[test]
fn the_debian_package_has_a_short_description_and_all_linked_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join("Cargo.toml")).unwrap();
    let description = in_cargo_toml(&text, "\ndescription = \"", "\"\n");
    assert!(description.len() <= 80 && !description.ends_with('.'), "{description}");
    let license = in_cargo_toml(&text, "license-file = [\"", "\"");
    let license = fs::read_to_string(root.join(license)).unwrap();
    assert!(license.contains("Permission is hereby granted") && license.contains("Apache License"));
    let assets: Vec<(&str, &str)> = in_cargo_toml(&text, "assets = [\n", "\n]")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("[\"")?.split_once("\", \""))
        .map(|(from, to)| (from, to.split('"').next().unwrap()))
        .collect();
    const DOC: &str = "usr/share/doc/rumormill/";
    let is_there = |file: &str| {
        let dir = file.rsplit_once('/').map(|(dir, _)| format!("{dir}/")).unwrap_or_default();
        assets.iter().any(|(from, to)| {
            let is_named = *from == file
                || from
                    .split_once('*')
                    .is_some_and(|(start, end)| start == dir && file.ends_with(end));
            is_named && *to == format!("{DOC}{dir}")
        })
    };
    let pages = ["README.md", "docs/operating.md"];
    for page in pages {
        assert!(is_there(page), "{page}");
        let text = fs::read_to_string(root.join(page)).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());
        let beside = Path::new(page).parent().unwrap();
        let links = links.filter(|link| !link.contains("://") && !link.is_empty());
        let links = links.map(|link| match link.strip_prefix("../") {
            Some(from_root) => from_root.to_owned(),
            None => beside.join(link).to_str().unwrap().to_owned(),
        });
        let is_part = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
        let named = words(&text, "contrib/", is_part).into_iter();
        for name in links.chain(named) {
            let name = name.trim_end_matches(['.', '/']);
            let files = match fs::read_dir(root.join(name)) {
                Ok(files) => files.map(|file| file.unwrap().path()).collect(),
                Err(_) => vec![root.join(name)],
            };
            for file in files.iter().filter(|file| file.is_file()) {
                let file = file.strip_prefix(root).unwrap().to_str().unwrap();
                assert!(is_there(file), "{page} names {file}");
            }
        }
    }
}

#[test]
fn images_have_a_tag_and_are_not_pulled_anew() {
    let manifest = read("kubernetes/rumormill.yaml");
    let of = |key: &str| -> Vec<String> {
        let lines = manifest.lines().map(|line| line.trim().trim_start_matches("- "));
        lines.filter_map(|line| Some(line.strip_prefix(key)?.trim().to_owned())).collect()
    };
    let images = of("image:");
    assert!(!images.is_empty());
    for image in &images {
        assert_eq!(*image, format!("rumormill:{}", env!("CARGO_PKG_VERSION")));
    }
    assert_eq!(of("imagePullPolicy:"), vec!["IfNotPresent"; images.len()]);
    assert!(read("docker/compose.yaml").contains(&format!("image: {}\n", images[0])));
    assert!(read("docker/Dockerfile").contains(&format!("-t {} .", images[0])));
}

#[test]
fn the_pods_of_the_manifest_get_ready_with_either_kind_of_address() {
    require!(Namespaces, Program("curl"));
    let manifest = read("kubernetes/rumormill.yaml");
    let lines = manifest.lines().filter_map(|line| line.trim().strip_prefix("args: ["));
    let lines: Vec<String> = lines.map(|args| args.replace([',', ']'], "")).collect();
    let http = in_cargo_toml(&manifest, "RUMORMILL_HTTP, value: \"", "\"");
    let programs = Path::new(PEER).parent().unwrap().display();
    for (ip, host) in [("127.0.0.2", "127.0.0.2"), ("::1", "[::1]")] {
        let (sandbox, spaces) = (Sandbox::new(), Namespaces::make(1).unwrap());
        fs::write(sandbox.path("c"), format!("{host}:5000")).unwrap();
        let shell = |line: &str| {
            let mut command = sandbox.wrapped(&spaces.wrapper(0), "sh");
            command.args(["-c", line]);
            command
        };
        let start = |args: &str, more: &str| {
            let args = args.replace("$(IP)", ip).replace("/config/config.txt", "c");
            Running::start(&mut shell(&format!("exec {programs}/{args} --insecure {more}")))
        };
        let _pods = [start(&lines[0], ""), start(&lines[1], &format!("--http {http}"))];
        let probes = format!("curl -sfg {host}:8000/ready && {PEER} --attach 127.0.0.1:8000 ready");
        until(ip, || shell(&probes).status().unwrap().success().then_some(()));
        assert!(sandbox.path("data/peer-0.0.0.0-6000").is_dir(), "a volume keeps its directory");
    }
}

/// The permissions that the kubelet sets on a volume at each start of a pod with `fsGroup`, and
/// those of a secret.
#[test]
fn a_node_restarts_on_a_group_accessible_volume() {
    require!(Root);
    let sandbox = Sandbox::new();
    let run = |line: &str| assert!(sandbox.sh(line).status().unwrap().success(), "{line}");
    // Numeric users and groups without names.
    let user = "setpriv --reuid 10001 --regid 10001 --groups 10002";
    run(&format!("umask 077; {PEER} --generate-key > key; echo 0123456789abcdef > token"));
    run("mkdir data; chown root:10002 key token data; chmod 440 key token; chmod 2775 data");
    run("chmod 755 .; touch outputfile.txt; chmod 666 outputfile.txt");
    let options = "--key-file key --http 127.0.0.1:0 --http-token-file token";
    let line = sandbox.seed_line(options).replacen("exec", &format!("exec {user}"), 1);
    let start = || {
        let before = sandbox.log().len();
        let mut seed = sandbox.start(&line);
        until("it listens", || {
            assert!(!has_ended(&seed), "{}", sandbox.log());
            sandbox.log().get(before..)?.contains(" listening quorum").then_some(())
        });
        seed.signal("TERM");
        assert_eq!(seed.end().0, Some(0));
    };
    start();
    run("chgrp -R 10002 data; chmod -R ug+rw data; find data -type d -exec chmod g+sx {} +");
    start();
    // The file must still not be readable by groups to which the process does not belong.
    run("chgrp 10003 data/seed-*/identity");
    let (code, said, _) = sandbox.start(&line).end();
    assert!(code == Some(1) && said.contains("identity"), "{code:?} {said}");
}

/// Listens as systemd does, at the path `notify`. The function returns the next message.
fn notes(sandbox: &Sandbox) -> impl Fn() -> String + use<> {
    let notes = UnixDatagram::bind(sandbox.path("notify")).unwrap();
    notes.set_read_timeout(Some(TIMEOUT)).unwrap();
    move || {
        let mut text = [0; 1_000];
        let len = notes.recv(&mut text).expect("a note");
        String::from_utf8_lossy(&text[..len]).into_owned()
    }
}

#[test]
fn a_service_pings_the_watchdog_and_reports_a_lost_quorum() {
    let sandbox = Sandbox::new();
    let (note, other) = (notes(&sandbox), free_address());
    fs::write(sandbox.path("c"), format!("{}\n{other}\n", sandbox.seed())).unwrap();
    let variables = "export NOTIFY_SOCKET=$PWD/notify WATCHDOG_USEC=400000 WATCHDOG_PID=$$";
    let line = format!("{variables}; {}", sandbox.seed_line("--ephemeral"));
    let _seed = sandbox.start(&line);
    let next = |text: &str| until(text, || note().contains(text).then_some(()));
    next("STATUS=connected to 1 of 2 seeds; no quorum");
    next("WATCHDOG=1");
    let other = sandbox.start(&sandbox.node_line(SEED, other, "--ephemeral"));
    next("READY=1");
    drop(other);
    next("STATUS=connected to 1 of 2 seeds; no quorum");
    next("WATCHDOG=1");
}

#[test]
#[cfg(target_os = "linux")]
fn a_socket_for_notes_may_have_an_abstract_name() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let sandbox = Sandbox::new();
    let name = format!("rumormill-{}", sandbox.seed());
    let notes = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    notes.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut command = sandbox.sh(&sandbox.seed_line("--ephemeral"));
    let _seed = Running::start(command.env("NOTIFY_SOCKET", format!("@{name}")));
    assert!(notes.recv(&mut [0; 1_000]).unwrap() > 0);
}

#[test]
fn a_service_reports_its_status_and_readiness_to_systemd() {
    let sandbox = Sandbox::new();
    let note = notes(&sandbox);
    let at = free_address();
    let mut command = sandbox.sh(&sandbox.node_line(PEER, at, "--gossip-count 0 --ephemeral"));
    let mut peer = Running::start(command.env("NOTIFY_SOCKET", sandbox.path("notify")));
    let waits = note();
    assert!(waits.starts_with("STATUS=") && waits.contains("0 of 1 seeds"), "{waits}");
    let _seed = sandbox.start_seed("--ephemeral");
    let started = std::iter::repeat_with(&note).find(|note| note.contains("READY=1")).unwrap();
    assert!(started.contains("STATUS=") && started.contains("1 of 1 seeds"), "{started}");
    peer.signal("TERM");
    assert_eq!(note().trim(), "STOPPING=1");
    assert_eq!(peer.end().0, Some(0));
}
