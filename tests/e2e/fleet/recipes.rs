//! Runs the blocks of docs/recipes.md as they are printed, on hosts with namespaces of their own.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use crate::harness::{Running, Sandbox, fresh_key};
use crate::support::depth::{from_env, quick_or_deep};
use crate::support::namespaces::Namespaces;
use crate::support::process::PEER;
use crate::support::require::require;
use crate::support::wait::until;

const BALANCER: usize = 0;
const WEB: usize = 1;

/// The code blocks under a heading of the page.
fn blocks(heading: &str) -> Vec<String> {
    let page = include_str!("../../../docs/recipes.md");
    let section = page.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let blocks = section.split("\n\n").filter(|block| block.starts_with("    "));
    let blocks: Vec<String> = blocks
        .map(|block| block.lines().map(|line| format!("{}\n", &line[4..])).collect())
        .collect();
    assert!(blocks.iter().all(|block| block.lines().count() <= 5), "{heading}");
    blocks
}

/// A load balancer with a seed, and web servers. Each runs a peer.
struct Hosts {
    /// The processes, each with the script that has started it.
    running: Vec<(usize, String, Running)>,
    sandbox: Sandbox,
}

impl Hosts {
    fn new() -> Self {
        Self::with(2)
    }

    fn with(count: u8) -> Self {
        let sandbox = Sandbox::on(Namespaces::make(count).unwrap(), &[]);
        let mut hosts = Self { running: Vec::new(), sandbox };
        fs::create_dir_all(hosts.sandbox.path("etc/conf.d")).unwrap();
        let balancer = Namespaces::host(BALANCER);
        hosts.write("config.txt", &format!("{balancer}:5000"));
        hosts.start(BALANCER, &format!("seed {balancer} 5000 config.txt --insecure"));
        (0..count.into()).for_each(|host| hosts.start_peer(host));
        for host in 0..count.into() {
            let script = "curl -sf 127.0.0.1:8000/ready && curl -s 127.0.0.1:8000/members";
            hosts.until(host, script, "web1");
        }
        hosts
    }

    fn start_peer(&mut self, host: usize) {
        let options = "config.txt --insecure --http 127.0.0.1:8000 --suspect-timeout 1s";
        let tags = format!("--tag role=web --tag state=up --tag metrics=9100 --tag name=web{host}");
        let tags = if host == BALANCER { "" } else { &tags };
        self.start(host, &format!("peer {} 6000 {options} {tags}", Namespaces::host(host)));
    }

    fn write(&self, name: &str, text: &str) {
        self.sandbox.write_as(name, text, 0o755);
    }

    /// A shell on a host. `ip netns exec` gives it mounts of its own.
    fn shell(&self, host: usize, script: &str) -> Command {
        let programs = Path::new(PEER).parent().unwrap().display();
        let setup = "[ ! -d /etc/nginx ] || mount --bind etc /etc/nginx";
        let script = format!("export HOST={host} PATH={programs}:$PATH; {setup}\n{script}");
        let mut command = self.sandbox.command_on(Some(host), "sh", &["-c", &script]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        command
    }

    fn start(&mut self, host: usize, script: &str) {
        let script = format!("exec 2>> errors-{host}\n{script}");
        let shell =
            Running::start(self.shell(host, &script).stdout(Stdio::null()).process_group(0));
        self.running.push((host, script, shell));
    }

    /// Kills the processes whose host and script match.
    fn kill(&mut self, matches: impl Fn(usize, &str) -> bool) {
        for (_, _, shell) in self.running.extract_if(.., |(host, script, _)| matches(*host, script))
        {
            shell.kill_group();
        }
    }

    /// Writes `deploy.sh`: its printed beginning, and these lines.
    fn write_deploy(&self, rest: &str) {
        self.write("deploy.sh", &(blocks("A deploy").remove(1) + rest));
    }

    fn serve_balancer(&mut self) {
        self.write("etc/conf.d/web.conf", "upstream web { server 127.0.0.1:9 down; }");
        let proxy = "include /etc/nginx/conf.d/*.conf; server { listen 80; location / { proxy_pass http://web; } }";
        self.nginx(BALANCER, "etc/nginx.conf", proxy);
        self.until(BALANCER, "curl -s 127.0.0.1", "502");
        self.start(BALANCER, &blocks("nginx upstreams")[0]);
    }

    /// Runs a script to its end. Returns its output if it succeeds.
    fn run(&self, host: usize, script: &str) -> Option<String> {
        let output = self.shell(host, script).output().unwrap();
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }

    /// Repeats a script until its output contains `wanted`.
    #[track_caller]
    fn until(&self, host: usize, script: &str, wanted: &str) -> String {
        until(script, || self.run(host, script).filter(|output| output.contains(wanted)))
    }

    /// Starts nginx with this content of its block `http`.
    fn nginx(&mut self, host: usize, file: &str, http: &str) {
        let pid = self.sandbox.path(&format!("{host}.pid"));
        let head =
            format!("daemon off; user root; pid {}; error_log stderr; events {{}}", pid.display());
        self.write(file, &format!("{head} http {{ access_log off; {http} }}"));
        self.start(host, &format!("nginx -c {}", self.sandbox.path(file).display()));
    }

    fn serve_web(&mut self) {
        let health = format!("if (-f {}) {{ return 500; }}", self.sandbox.path("sick").display());
        let server =
            format!("server {{ listen 8080; listen 9100; {health} return 200 'web 1\\n'; }}");
        self.nginx(WEB, "web.conf", &server);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        self.kill(|_, _| true);
        if std::thread::panicking() {
            let evidence = "tail -n 40 deployed* errors-* etc/conf.d/* outputfile.txt; true";
            eprintln!("{}", self.run(BALANCER, evidence).unwrap_or_default());
        }
    }
}

/// The value of each key that both old stores have, as it is after the move.
const MOVED: &str = r#"{"app/":"","app/db/host":"a \"ü\"\n","app/logo":{"base64":"/wCA"}}"#;

#[test]
fn an_export_of_consul_or_etcd_moves_with_each_byte() {
    require!(Namespaces, Program("curl"), Program("jq"));
    let hosts = Hosts::new();
    let [filter, import, read_bytes] = &blocks("From Consul")[..] else { panic!("three blocks") };
    let consul = r#"[{"key": "app/", "flags": 0, "value": ""},
        {"key": "app/db/host", "flags": 0, "value": "YSAiw7wiCg=="},
        {"key": "app/logo", "flags": 0, "value": "/wCA"}]"#;
    let etcd = r#"{"header": {"revision": 4}, "count": 3, "kvs": [{"key": "YXBwLw==", "version": 1},
        {"key": "YXBwL2RiL2hvc3Q=", "value": "YSAiw7wiCg=="}, {"key": "YXBwL2xvZ28=", "value": "/wCA"},
        {"key": "YXBwL2xlYXNlZA==", "value": "YQ==", "lease": 7587869165405357574}]}"#;

    let attach = |words| hosts.run(WEB, &format!("peer --attach 127.0.0.1:8000 {words}")).unwrap();
    let utf16 = format!("\u{feff}{consul}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for old in [Vec::from(consul), Vec::from(etcd), utf16] {
        attach("delete --all");
        fs::write(hosts.sandbox.path("old.json"), old).unwrap();
        hosts.run(WEB, &format!("{filter}{import}{read_bytes}")).unwrap();
        assert_eq!(attach("get --prefix app/").trim_end(), MOVED);
        assert_eq!(fs::read(hosts.sandbox.path("logo")).unwrap(), b"\xff\x00\x80");
    }

    hosts.write("old.json", r#"{"kvs": [{"key": "/w==", "value": "YQ=="}]}"#);
    assert_eq!(hosts.run(WEB, import), None, "a key that is no text is not renamed");

    hosts.write("old.json", r#"{"kvs": [{"key": "YQ==", "value": "YQ=="}], "more": true}"#);
    let error = hosts.run(WEB, &format!("! ({import}) 2>&1")).unwrap();
    assert!(error.contains("only one page"), "{error}");
}

#[test]
fn a_rollback_restores_a_tree_and_its_configuration_file() {
    require!(Namespaces, Program("curl"), Program("jq"));
    let mut hosts = Hosts::new();
    let [save, go_back] = &blocks("A rollback")[..] else { panic!("two blocks") };
    let put = |hosts: &Hosts, lines: &str| {
        hosts.run(WEB, &format!("printf '{lines}' | peer --attach 127.0.0.1:8000")).unwrap();
    };
    let until_rendered = |hosts: &Hosts, text: &str| {
        until(text, || hosts.run(BALANCER, "cat app.conf").filter(|conf| conf == text));
    };

    put(&hosts, r#"put app/db/host "one"\nput app/db/port 5"#);
    put(&hosts, r#"put app/db/ ""\nput app/db/folder/ """#);
    hosts.run(WEB, save).unwrap();
    hosts.start(BALANCER, &blocks("A configuration file")[0]);
    put(&hosts, r#"put app/db/host "two"\nput app/db/user "new"\nput other 1"#);
    until_rendered(&hosts, "host=\"two\"\nport=5\nuser=\"new\"\n");

    let counts = "written=4 unchanged=3 deleted=1";
    assert_eq!(
        hosts.run(WEB, go_back).unwrap(),
        format!("replace app/db/host\ndelete app/db/user\ndry run {counts}\nimported {counts}\n")
    );
    until_rendered(&hosts, "host=\"one\"\nport=5\n");
    assert_eq!(hosts.run(WEB, "peer --attach 127.0.0.1:8000 get other").unwrap(), "1\n");

    // jq 1.6 would round this number, and later releases keep it.
    let recipe = blocks("A configuration file").remove(0).replace("app.", "second.");
    put(&hosts, "put app/db/id 1234567890123456789");
    hosts.start(WEB, &format!("{} 2> errors", recipe.trim_end()));
    hosts.until(WEB, "grep -qs 'rounds' errors && ! ls second.conf || grep -q 'id=1234567890123456789' second.conf", "");
}

#[test]
fn a_counter_and_a_set_take_writes_without_a_seed() {
    require!(Namespaces, Program("curl"), Program("jq"));
    let mut hosts = Hosts::new();
    let [write, read] = &blocks("A counter")[..] else { panic!("two blocks") };
    assert_eq!(hosts.run(WEB, read).unwrap(), "0\n[]\n");

    hosts.kill(|_, script| script.contains("seed "));
    for (host, user) in [(WEB, "ann"), (BALANCER, "ann"), (WEB, "bob")] {
        hosts.run(host, &format!("NAME=host$HOST USER={user}\n{write}")).unwrap();
    }
    for host in [BALANCER, WEB] {
        hosts.until(host, read, "3\n[\"ann\",\"bob\"]\n");
    }
}

#[test]
fn nginx_follows_the_web_servers_and_their_health() {
    require!(Namespaces, Program("nginx"), Program("jq"), Program("curl"));
    let (mut hosts, recipe) = (Hosts::new(), blocks("nginx upstreams"));
    hosts.serve_web();
    hosts.serve_balancer();
    hosts.until(BALANCER, "curl -s 127.0.0.1", "web 1");
    hosts.run(WEB, &recipe[1]).unwrap();
    hosts.until(BALANCER, "curl -s 127.0.0.1", "502");

    hosts.start(WEB, &blocks("A health check")[0]);
    hosts.until(BALANCER, "curl -s 127.0.0.1:8000/members", r#""health":"ok""#);
    hosts.write("sick", "");
    hosts.until(BALANCER, "curl -s 127.0.0.1:8000/members", r#""health":"failing""#);
}

#[test]
fn a_rolling_deploy_a_query_and_a_cron_job_run_where_they_should() {
    require!(Namespaces, Program("curl"));
    let mut hosts = Hosts::new();
    let (deploy, query) = (blocks("A deploy"), blocks("A query"));
    hosts.write_deploy("echo $version begins >> deployed; sleep 0.2; echo ends >> deployed");
    for host in [BALANCER, WEB] {
        hosts.start(host, &blocks("One machine at a time")[0]);
    }
    hosts.start(WEB, &query[0]);
    hosts.run(BALANCER, &deploy[2]).unwrap();
    hosts.until(WEB, "cat deployed", &"v1.4.2 begins\nends\n".repeat(2));

    let answer = hosts.until(BALANCER, &query[1], "web1: ");
    assert!(answer.split_once(": ").unwrap().1.trim().parse::<f64>().is_ok(), "{answer}");

    hosts.write("backup.sh", "#!/bin/sh\necho done");
    let job = blocks("Cron")[0].strip_prefix("0 3 * * * ").unwrap().to_owned();
    assert_eq!(
        [BALANCER, WEB].map(|host| hosts.run(host, &job)),
        [Some("done\n".to_owned()), Some(String::new())]
    );
}

#[test]
fn a_rolling_deploy_skips_a_version_that_was_rolled_back_and_keeps_its_server() {
    require!(Namespaces, Program("curl"));
    let mut hosts = Hosts::new();
    hosts.write_deploy("sleep 600 & echo $! > server; echo $version >> deployed");
    let put = |version| blocks("A deploy")[2].replace("v1.4.2", version);
    let claim = "curl -s -X PUT '127.0.0.1:8000/claims/deploy?ttl=10m'";
    hosts.until(BALANCER, claim, "token");
    hosts.run(WEB, &put("bad")).unwrap();
    hosts.start(WEB, &blocks("One machine at a time")[0]);
    hosts.until(WEB, "curl -s 127.0.0.1:8000/metrics", "rumormill_claims_waiting 1");
    hosts.run(WEB, &put("good")).unwrap();
    hosts.run(BALANCER, "curl -s -X DELETE '127.0.0.1:8000/claims/deploy?force=true'").unwrap();
    assert_eq!(hosts.until(WEB, "cat deployed", "good"), "good\n");
    hosts.until(BALANCER, claim, "token");
    assert!(
        hosts.run(WEB, "grep -v ') Z ' /proc/$(cat server)/stat && kill $(cat server)").is_some()
    );
}

#[test]
fn prometheus_discovers_and_scrapes_the_web_servers() {
    require!(Namespaces, Program("nginx"), Program("prometheus"), Program("curl"));
    let mut hosts = Hosts::new();
    hosts.serve_web();
    hosts.write(
        "prometheus.yml",
        &(blocks("Prometheus").remove(0) + "global: {scrape_interval: 200ms}"),
    );
    hosts.start(BALANCER, "prometheus --config.file prometheus.yml --storage.tsdb.path tsdb");
    let targets =
        hosts.until(BALANCER, "curl -s 127.0.0.1:9090/api/v1/targets", r#""health":"up""#);
    let targets: Value = serde_json::from_str(&targets).unwrap();
    let [target] = &targets["data"]["activeTargets"].as_array().unwrap()[..] else {
        panic!("{targets}")
    };
    assert_eq!(target["labels"]["instance"], format!("{}:9100", Namespaces::host(WEB)));
    assert_eq!(target["labels"]["name"], "web1");
}

#[test]
fn a_busy_topic_reaches_only_the_machines_of_its_own_network() {
    require!(Namespaces, Program("curl"));
    let mut hosts = Hosts::with(3);
    let [second_peer, subscribe, publish] = &blocks("A busy topic")[..] else {
        panic!("three blocks")
    };
    let [publisher, subscriber] = [WEB, WEB + 1];

    hosts.sandbox.write_as("key", &fresh_key(), 0o600);
    for host in [publisher, subscriber] {
        let (ip, first) = (Namespaces::host(host), Namespaces::host(publisher));
        hosts.start(host, &format!("IP={ip} FIRST={first}\n{second_peer}"));
        hosts.until(host, "peer --attach 127.0.0.1:8001 ready && echo yes", "yes");
    }
    hosts.start(subscriber, subscribe);
    hosts.until(subscriber, "cat errors-$HOST", "following the topic readings");

    hosts.run(publisher, publish).unwrap();
    hosts.until(subscriber, "seq 10000 | cmp - readings.txt && echo same", "same");
    for host in [BALANCER, publisher, subscriber] {
        let held = hosts.run(host, "curl -sf '127.0.0.1:8000/gossip?topic=readings'");
        assert_eq!(held.unwrap(), "{\"messages\":[]}\n");
    }
}

const MACHINES: usize = 5;

/// Five machines that run the recipes for nginx and for deploys.
struct Site {
    hosts: Hosts,
    is_up: [bool; MACHINES],
    is_drained: [bool; MACHINES],
}

impl Site {
    fn new() -> Self {
        let mut hosts = Hosts::with(MACHINES.try_into().unwrap());
        hosts.write_deploy("[ ! -e fails-$HOST ]; echo $version > deployed-$HOST");
        hosts.serve_balancer();
        for host in 0..MACHINES {
            hosts.start(host, &blocks("A deploy")[0]);
        }
        for host in WEB..MACHINES {
            let server = format!("server {{ listen 8080; return 200 '{host}\\n'; }}");
            hosts.nginx(host, &format!("web-{host}.conf"), &server);
        }
        Self { hosts, is_up: [true; MACHINES], is_drained: [false; MACHINES] }
    }

    /// Kills a machine's peer and handler, or starts them. Its web server stays, so a wrong upstream shows.
    fn switch(&mut self, host: usize) {
        self.is_up[host] ^= true;
        if self.is_up[host] {
            self.hosts.start_peer(host);
            self.hosts.start(host, &blocks("A deploy")[0]);
        } else {
            self.hosts.kill(|at, script| at == host && script.contains("peer "));
        }
    }

    fn cut(&self, host: usize, apart: bool) {
        let others = (0..MACHINES).filter(|other| *other != host);
        others.for_each(|other| self.hosts.sandbox.hosts.as_ref().unwrap().cut(host, other, apart));
    }

    fn drain(&mut self, host: usize) {
        self.is_drained[host] ^= true;
        let line = blocks("nginx upstreams").remove(1);
        let line = if self.is_drained[host] { line } else { line.replace("drained", "up") };
        self.hosts.until(host, &line, "state=");
    }

    /// Causes some faults, deploys from one or two machines at the same moment, and ends the faults.
    fn round(&mut self, rng: &mut SmallRng, round: u64) {
        let mut web = || rng.random_range(WEB..MACHINES);
        let [switched, drained, failing, cut, second] = [web(), web(), web(), web(), web()];
        self.hosts.run(BALANCER, "rm -f put-* ended-*").unwrap();
        if rng.random_bool(0.5) {
            self.hosts.write(&format!("fails-{failing}"), "");
            self.hosts.write("etc/conf.d/broken.conf", "nonsense");
        }
        if self.is_up[drained] && rng.random_bool(0.3) {
            self.drain(drained);
        }
        for _ in 0..rng.random_range(0..3) {
            self.switch(switched);
            if !self.is_up[switched] && rng.random_bool(0.3) {
                self.hosts
                    .run(switched, "rm -rf data/peer-10.77.0.$((HOST + 1))-* deployed-$HOST")
                    .unwrap();
                self.is_drained[switched] = false;
            }
        }
        let cut = rng.random_bool(0.3).then_some(cut).inspect(|host| self.cut(*host, true));
        let second = cut.unwrap_or(second);
        let deployers = [BALANCER, second].into_iter().filter(|host| self.is_up[*host]);
        let deployers: Vec<usize> = deployers.take(rng.random_range(1..=3)).collect();
        for &host in &deployers {
            let put = blocks("A deploy")[2].replace("v1.4.2", &format!("v{round}.{host}"));
            let marks = format!("sleep 0.3; touch put-{host}; wait; touch ended-{host}");
            self.hosts.start(host, &format!("{} & {marks}", put.trim()));
        }
        deployers.iter().for_each(|host| _ = self.hosts.until(*host, "ls", &format!("put-{host}")));
        if let Some(host) = cut {
            // Some cuts outlast the suspect timeout.
            std::thread::sleep(std::time::Duration::from_secs(rng.random_range(0..2) * 2));
            self.cut(host, false);
        }
        self.hosts.run(BALANCER, "rm -f fails-* etc/conf.d/broken.conf").unwrap();
        // A command that is slow to start must not write in the next round.
        for host in deployers {
            self.hosts.until(host, "ls", &format!("ended-{host}"));
        }
    }

    /// Waits until all machines have one version of this round, and nginx uses the servers that are up.
    fn settle(&self, round: u64) {
        let up = || (0..MACHINES).filter(|host| self.is_up[*host]);
        let files: Vec<String> = up().map(|host| format!("deployed-{host}")).collect();
        let versions = format!("cat {} | uniq | tr '\\n' ,", files.join(" "));
        let is_one = |text: &String| {
            text.starts_with(&format!("v{round}.")) && text.matches(',').count() == 1
        };
        let serving = up().filter(|host| *host != BALANCER && !self.is_drained[*host]);
        let serving: Vec<String> = serving.map(|host| format!("{host}\n")).collect();
        let upstreams = "curl -s '127.0.0.1/[1-8]' | grep -x . | sort -u";
        until(
            &format!("round {round} ends with one version, and the upstreams {serving:?}"),
            || {
                self.hosts
                    .run(BALANCER, &format!("ls {} > /dev/null && {versions}", files.join(" ")))
                    .filter(is_one)?;
                self.hosts.run(BALANCER, upstreams).filter(|used| *used == serving.concat())
            },
        );
    }
}

#[test]
fn five_machines_end_each_round_of_faults_with_one_version_and_the_right_upstreams() {
    require!(Namespaces, Program("nginx"), Program("jq"), Program("curl"));
    let mut rng = SmallRng::seed_from_u64(from_env("RUMORMILL_SIM_SEED").unwrap_or(1));
    let mut site = Site::new();
    for round in 0..quick_or_deep(4, 20) {
        site.round(&mut rng, round);
        site.settle(round);
    }
}
