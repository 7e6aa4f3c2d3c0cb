//! Runs the blocks of docs/recipes.md as they are printed, on two hosts with namespaces of their own.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::Value;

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

/// A load balancer with a seed, and a web server. Each runs a peer.
struct Hosts {
    running: Vec<Child>,
    spaces: Namespaces,
    dir: tempfile::TempDir,
}

impl Hosts {
    fn new() -> Self {
        let (spaces, dir) = (Namespaces::make(2).unwrap(), tempfile::tempdir().unwrap());
        let mut hosts = Self { running: Vec::new(), spaces, dir };
        fs::create_dir_all(hosts.dir.path().join("etc/conf.d")).unwrap();
        let [balancer, web] = [BALANCER, WEB].map(Namespaces::host);
        hosts.write("config.txt", &format!("{balancer}:5000"));
        let options = "config.txt --insecure --http 127.0.0.1:8000";
        hosts.start(BALANCER, &format!("seed {balancer} 5000 config.txt --insecure"));
        hosts.start(BALANCER, &format!("peer {balancer} 6000 {options}"));
        let tags = "--tag role=web --tag state=up --tag metrics=9100 --tag name=web1";
        hosts.start(WEB, &format!("peer {web} 6000 {options} {tags}"));
        for host in [BALANCER, WEB] {
            hosts.until(
                host,
                "curl -sf 127.0.0.1:8000/ready && curl -s 127.0.0.1:8000/members",
                "web1",
            );
        }
        hosts
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// A shell on a host. `ip netns exec` gives it mounts of its own.
    fn shell(&self, host: usize, script: &str) -> Command {
        let programs = Path::new(PEER).parent().unwrap().display();
        let setup = "[ ! -d /etc/nginx ] || mount --bind etc /etc/nginx";
        let mut command = self.spaces.command(host, "sh");
        command.args(["-c", &format!("PATH={programs}:$PATH; {setup}\n{script}")]);
        command.current_dir(self.dir.path()).stdin(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn start(&mut self, host: usize, script: &str) {
        let script = format!("exec 2>> errors-{host}\n{script}");
        let child =
            self.shell(host, &script).stdout(Stdio::null()).process_group(0).spawn().unwrap();
        self.running.push(child);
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
        let dir = self.dir.path().display();
        let head =
            format!("daemon off; user root; pid {dir}/{host}.pid; error_log stderr; events {{}}");
        self.write(file, &format!("{head} http {{ access_log off; {http} }}"));
        self.start(host, &format!("nginx -c {}", self.dir.path().join(file).display()));
    }

    fn serve_web(&mut self) {
        let health = format!("if (-f {}/sick) {{ return 500; }}", self.dir.path().display());
        let server =
            format!("server {{ listen 8080; listen 9100; {health} return 200 'web 1\\n'; }}");
        self.nginx(WEB, "web.conf", &server);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
            let _ = child.wait();
        }
    }
}

#[test]
fn nginx_follows_the_web_servers_and_their_health() {
    require!(Namespaces, Program("nginx"), Program("jq"), Program("curl"));
    let (mut hosts, recipe) = (Hosts::new(), blocks("nginx upstreams"));
    hosts.serve_web();
    hosts.write("etc/conf.d/web.conf", "upstream web { server 127.0.0.1:9 down; }");
    let proxy = "include /etc/nginx/conf.d/*.conf; server { listen 80; location / { proxy_pass http://web; } }";
    hosts.nginx(BALANCER, "etc/nginx.conf", proxy);
    hosts.until(BALANCER, "curl -s 127.0.0.1", "502");
    hosts.start(BALANCER, &recipe[0]);
    hosts.until(BALANCER, "curl -s 127.0.0.1", "web 1");
    hosts.run(WEB, &recipe[1]).unwrap();
    hosts.until(BALANCER, "curl -s 127.0.0.1", "502");

    hosts.start(WEB, &blocks("A health check")[0]);
    hosts.until(BALANCER, "curl -s 127.0.0.1:8000/members", r#""health":"ok""#);
    hosts.write("sick", "");
    hosts.until(BALANCER, "curl -s 127.0.0.1:8000/members", r#""health":"failing""#);
}

#[test]
fn a_deploy_a_query_and_a_cron_job_run_where_they_should() {
    require!(Namespaces, Program("curl"));
    let mut hosts = Hosts::new();
    let (deploy, query) = (blocks("A deploy"), blocks("A query"));
    hosts.write("deploy.sh", "#!/bin/sh\ncat >> deployed");
    hosts.start(WEB, &deploy[0]);
    hosts.start(WEB, &query[0]);
    hosts.until(WEB, "cat errors-1", "following");
    hosts.run(BALANCER, &deploy[1]).unwrap();
    assert_eq!(hosts.until(WEB, "cat deployed", "v"), "v1.4.2");

    let answer = hosts.until(BALANCER, &query[1], "web1: ");
    assert!(answer.split_once(": ").unwrap().1.trim().parse::<f64>().is_ok(), "{answer}");

    hosts.write("backup.sh", "#!/bin/sh\necho done");
    let job = blocks("Cron")[0].strip_prefix("0 3 * * * ").unwrap().to_owned();
    assert_eq!(
        [BALANCER, WEB].map(|host| hosts.run(host, &job)),
        [Some("done\n".to_owned()), None]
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
