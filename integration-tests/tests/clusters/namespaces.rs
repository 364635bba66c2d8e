//! The README's commands, unmodified, on three hosts in network namespaces behind one switch (10.12.0.10, .11 and
//! .12).
//!
//! The third host accepts no inbound connections: packets to its port are silently dropped, as by a firewall. Needs
//! root and iproute2. Without them the test is skipped.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use starling_integration_tests::processes::{ChildProcess, write_secret};

/// The hosts and their switch. They are deleted when dropped.
struct Hosts {
    prefix: String,
}

const HOSTS: [(&str, &str); 3] = [("a", "10.12.0.10"), ("b", "10.12.0.11"), ("c", "10.12.0.12")];

impl Hosts {
    /// Creates the hosts. Returns `None` and records a skip where the system does not allow it.
    fn create() -> Result<Option<Hosts>> {
        let hosts = Hosts { prefix: format!("stl{}", std::process::id()) };
        if let Err(reason) = hosts.ip(&format!("netns add {}", hosts.name("s"))) {
            starling_testing::skip(
                "network-namespaces",
                &format!("network namespaces cannot be created here: {reason}"),
            );
            return Ok(None);
        }
        let switch = hosts.name("s");
        hosts.ip(&format!("-n {switch} link add br0 type bridge"))?;
        hosts.ip(&format!("-n {switch} link set br0 up"))?;
        for (host, addr) in HOSTS {
            let name = hosts.name(host);
            hosts.ip(&format!("netns add {name}"))?;
            hosts.ip(&format!("link add eth0 netns {name} type veth peer name port-{host} netns {switch}"))?;
            hosts.ip(&format!("-n {switch} link set port-{host} master br0 up"))?;
            hosts.ip(&format!("-n {name} addr add {addr}/24 dev eth0"))?;
            hosts.ip(&format!("-n {name} link set eth0 up"))?;
            hosts.ip(&format!("-n {name} link set lo up"))?;
        }
        Ok(Some(hosts))
    }

    fn name(&self, host: &str) -> String {
        format!("{}{host}", self.prefix)
    }

    fn ip(&self, args: &str) -> Result<()> {
        let output = Command::new("ip").args(args.split(' ')).output().context("`ip` of iproute2 is not installed")?;
        ensure!(output.status.success(), "ip {args}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }

    /// Drops packets from outside to this port of a host. The host's own connections to others still work.
    fn firewall(&self, host: &str, port: u16) -> Result<()> {
        let name = self.name(host);
        self.ip(&format!("-n {name} rule add pref 10 iif eth0 ipproto tcp dport {port} blackhole"))?;
        // The rule for local addresses comes first by default, and would let the packets through.
        self.ip(&format!("-n {name} rule add pref 100 lookup local"))?;
        self.ip(&format!("-n {name} rule del pref 0"))
    }

    /// A command that runs the program on a host with this home directory.
    fn command(&self, host: &str, home: &Path, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(host), program]).args(args);
        command
            .env("HOME", home)
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("XDG_STATE_HOME")
            .env_remove("STARLING_SECRET");
        command
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in ["a", "b", "c", "s"] {
            // Some may not exist, if `create` has failed.
            let _ = self.ip(&format!("netns del {}", self.name(host)));
        }
    }
}

/// Creates a home directory with a copy of the cluster's secret in the default location.
fn home_with_secret(directory: &Path, host: &str, secret: &Path) -> Result<PathBuf> {
    let home = directory.join(host);
    let config_dir = home.join(".config/starling");
    std::fs::create_dir_all(&config_dir)?;
    // The copy has the same mode.
    std::fs::copy(secret, config_dir.join("secret"))?;
    Ok(home)
}

#[test]
fn the_report_runs_on_three_hosts_with_one_behind_a_firewall() -> Result<()> {
    const NODE: &str = env!("CARGO_BIN_EXE_test-node");
    let Some(hosts) = Hosts::create()? else { return Ok(()) };
    hosts.firewall("c", 8786)?;
    let directory = tempfile::tempdir()?;
    let secret = directory.path().join("secret");
    write_secret(&secret)?;
    let home = |host| home_with_secret(directory.path(), host, &secret);

    let scheduler = ChildProcess::start(&mut hosts.command("a", &home("a")?, NODE, &["--role", "scheduler"]))?;
    scheduler.wait_for_line(|line| line.contains("is ready").then_some(()))?;
    let join = ["--join", "/ip4/10.12.0.10/tcp/8786"];
    let reachable = ChildProcess::start(&mut hosts.command("b", &home("b")?, NODE, &join))?;
    // The node announces an address that the others then fail to reach.
    let args = [&join[..], &["--listen", "/ip4/0.0.0.0/tcp/8786"]].concat();
    let firewalled = ChildProcess::start(&mut hosts.command("c", &home("c")?, NODE, &args))?;
    for worker in [&reachable, &firewalled] {
        worker.wait_for_line(|line| line.contains("is ready").then_some(()))?;
    }

    let report = env!("CARGO_BIN_EXE_test-report");
    let output = hosts
        .command(
            "a",
            &home("client")?,
            report,
            &["10.12.0.10", "2", directory.path().to_str().context("the directory has a name")?],
        )
        .output()?;
    ensure!(output.status.success(), "the report failed: {}", String::from_utf8_lossy(&output.stderr));
    // The program has checked its answers and that both workers took part.
    Ok(())
}
