//! Detects resources that finished work has leaked on the host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::wait_for;
use serde_json::Value;

use crate::cluster::SoakCluster;

/// Generous: killed processes are gone much sooner or never, but a log may have to wait for a
/// leader.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(300);

/// Waits until all resources of the runs, which have all finished, are released.
///
/// # Panics
/// Panics if anything leaks; the message lists it.
pub(crate) fn wait_nothing(site: &SoakCluster) {
    wait_for("nothing to be left of the work", CLEANUP_TIMEOUT, || {
        let mut left = processes(site);
        left.extend(mounts(site));
        left.extend(cgroups(&site.word));
        left.extend(containers(site));
        left.extend(files(site));
        left.extend(ports(&site.ports));
        left.extend(system_v(&site.word));
        left.extend(devices(site));
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    });
}

/// Shuts down the agents gracefully and checks that none of their own processes remain.
///
/// # Panics
/// Panics if a process remains; the message lists it.
pub(crate) fn stop(mut site: SoakCluster) {
    let root = site.group.root().display().to_string();
    let agents = site.hosts.iter().map(|host| format!("{root}/home/{}", host.name));
    let agents: Vec<String> = agents.collect();
    let all = ProcessTable::now();
    let of_agents = |one: &ProcessEntry| agents.iter().any(|home| one.line.contains(home));
    let family = all.families(of_agents);
    assert!(family.len() > site.hosts.len(), "each agent has at least a zygote");
    for host in &site.hosts {
        site.group.signal(&host.name, Signal::SIGTERM);
    }
    for host in &site.hosts {
        site.group.wait_end(&host.name, CLEANUP_TIMEOUT);
    }
    wait_for("the agents' own processes to end", CLEANUP_TIMEOUT, || {
        let now = ProcessTable::now();
        let left = now
            .0
            .iter()
            .filter(|(pid, one)| family.get(pid).is_some_and(|began| *began == one.began));
        let left: Vec<&str> = left.map(|(_, one)| one.line.as_str()).collect();
        if left.is_empty() { Ok(()) } else { Err(left.join("\n")) }
    });
}

/// All processes on the host, as reported by `ps`.
struct ProcessTable(BTreeMap<u32, ProcessEntry>);

struct ProcessEntry {
    parent: u32,
    state: String,
    /// Start time; with the PID, it identifies the process.
    began: String,
    /// The process's arguments and environment.
    line: String,
}

impl ProcessTable {
    fn now() -> Self {
        let fields = "pid=,ppid=,stat=,lstart=,command=";
        let said = Command::new("ps").args(["axeww", "-o", fields]).output().expect("procps");
        let text = String::from_utf8_lossy(&said.stdout).into_owned();
        Self(text.lines().filter_map(ProcessEntry::read).collect())
    }

    /// Returns the PID and start time of the processes that match `heads`, and of their
    /// descendants.
    fn families(&self, heads: impl Fn(&ProcessEntry) -> bool) -> BTreeMap<u32, String> {
        let mut all: BTreeSet<u32> =
            self.0.iter().filter(|(_, one)| heads(one)).map(|(pid, _)| *pid).collect();
        loop {
            let children = self.0.iter().filter(|(_, one)| all.contains(&one.parent));
            let before = all.len();
            all.extend(children.map(|(pid, _)| *pid).collect::<Vec<_>>());
            if all.len() == before {
                return all.into_iter().map(|pid| (pid, self.0[&pid].began.clone())).collect();
            }
        }
    }
}

impl ProcessEntry {
    fn read(line: &str) -> Option<(u32, Self)> {
        let mut words = line.split_whitespace();
        let (pid, parent) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let state = words.next()?.to_owned();
        // For example, `Thu Dec 24 03:38:02 2026`.
        let began: Vec<&str> = words.by_ref().take(5).collect();
        let line: Vec<&str> = words.collect();
        Some((pid, Self { parent, state, began: began.join(" "), line: line.join(" ") }))
    }
}

fn processes(site: &SoakCluster) -> Vec<String> {
    let (all, root) = (ProcessTable::now(), site.group.root().display().to_string());
    let ours = all.families(|one| one.line.contains(&root));
    let is_left = |(pid, one): &(&u32, &ProcessEntry)| {
        let is_dead = one.state.starts_with('Z');
        // An unreaped zombie is a leak too.
        one.line.contains(&site.word) || is_dead && ours.contains_key(pid)
    };
    let left = all.0.iter().filter(is_left);
    left.map(|(pid, one)| {
        let line: String = one.line.chars().take(300).collect();
        format!("process {pid} ({}): {line}", one.state)
    })
    .collect()
}

fn mounts(site: &SoakCluster) -> Vec<String> {
    let text = fs_err::read_to_string("/proc/self/mountinfo").expect("it is there");
    let mut places = vec![site.group.root().display().to_string()];
    if site.containers.is_some() {
        let graph = podman(site, &["info", "--format", "{{.Store.GraphRoot}}"]);
        // The storage root itself may stay mounted.
        places
            .extend(["overlay/", "overlay-containers/"].map(|of| format!("{}/{of}", graph.trim())));
    }
    let is_left = |line: &&str| places.iter().any(|place| line.contains(place));
    text.lines().filter(is_left).map(|line| format!("mount {line}")).collect()
}

fn cgroups(word: &str) -> Vec<String> {
    let (mut left, mut open) = (Vec::new(), vec![Path::new("/sys/fs/cgroup").to_path_buf()]);
    while let Some(folder) = open.pop() {
        // Ignore errors: unrelated cgroups come and go.
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                if entry.file_name().to_string_lossy().contains(word) {
                    left.push(format!("cgroup {}", entry.path().display()));
                }
                open.push(entry.path());
            }
        }
    }
    left
}

fn containers(site: &SoakCluster) -> Vec<String> {
    if site.containers.is_none() {
        return Vec::new();
    }
    let said = podman(site, &["ps", "--all", "--format", "{{.Names}} {{.Status}}"]);
    let own = said.lines().filter(|line| line.contains(&site.word));
    own.map(|line| format!("container {line}")).collect()
}

fn podman(site: &SoakCluster, args: &[&str]) -> String {
    let env = site.containers.iter().flat_map(|containers| &containers.env);
    let said = Command::new("podman").args(args).envs(env).output().expect("podman");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    String::from_utf8_lossy(&said.stdout).into_owned()
}

fn files(site: &SoakCluster) -> Vec<String> {
    let list = |folder: &Path| {
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    // Directories pooled for future workers are hidden, and are not leaks.
    let of_hosts = site.hosts.iter().flat_map(|host| {
        let home = site.group.home(&host.name);
        [list(&home.join("workers")), list(&home.join("spaces"))].concat()
    });
    let of_hosts = of_hosts.filter(|path| !name(path).starts_with('.'));
    let shared = ["/tmp", "/var/tmp", "/dev/shm", "/run"].map(|folder| list(Path::new(folder)));
    let shared = shared.concat().into_iter().filter(|path| name(path).contains(&site.word));
    of_hosts.chain(shared).map(|path| format!("file {}", path.display())).collect()
}

/// Returns the ports in `all` that cannot be bound.
pub(crate) fn ports(all: &[u16]) -> Vec<String> {
    let is_taken = |port: &&u16| TcpListener::bind((Ipv4Addr::LOCALHOST, **port)).is_err();
    all.iter().filter(is_taken).map(|port| format!("port {port}")).collect()
}

/// Returns the System V shared memory, semaphores and message queues whose key is the number in the
/// campaign's tag.
fn system_v(word: &str) -> Vec<String> {
    let key = word.trim_start_matches(|c: char| !c.is_ascii_digit()).trim_start_matches('0');
    let left = ["shm", "sem", "msg"].into_iter().flat_map(|kind| {
        // Not every kernel supports System V IPC.
        let all = std::fs::read_to_string(format!("/proc/sysvipc/{kind}")).unwrap_or_default();
        let own = all.lines().filter(|line| line.split_whitespace().next() == Some(key));
        own.map(|line| format!("{kind} {line}")).collect::<Vec<_>>()
    });
    left.collect()
}

fn devices(site: &SoakCluster) -> Vec<String> {
    let host = |name: &str| {
        let said = site.group.cli(site.group.root(), &["nodes", "get", name, "-o", "json"]);
        let node = match said.code {
            Some(0) => said.json(),
            _ => return vec![said.to_string()],
        };
        let empty = |value: &Value| match value {
            Value::Null => true,
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            _ => false,
        };
        let mut left = Vec::new();
        for what in ["workers", "orphans"].into_iter().filter(|what| !empty(&node[*what])) {
            left.push(format!("{what} of {name}: {}", node[what]));
        }
        for gpu in node["devices"].as_array().into_iter().flatten() {
            if !empty(&gpu["held_by"]) || !empty(&gpu["busy"]) || gpu["health"] != "ok" {
                left.push(format!("a device of {name}: {gpu}"));
            }
        }
        left
    };
    site.hosts.iter().flat_map(|one| host(&one.name)).collect()
}
