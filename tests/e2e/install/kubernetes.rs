//! Tests the manifests against a real Kubernetes API server, controller manager and scheduler. The
//! nodes are only API objects; nothing runs on them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use runyard_harness::{exclusive_host, free_address, skip, wait_for};
use serde_json::{Value, json};

use super::release::repository;

const OVER: Duration = Duration::from_secs(180);
const TOKEN: &str = "of-this-test";
/// The priority that the API server assigns to `system-node-critical` pods, which are never
/// evicted.
const CRITICAL: u64 = 2_000_001_000;

/// A control plane on loopback that stops on drop.
struct Plane {
    dir: tempfile::TempDir,
    kubectl: PathBuf,
    programs: Vec<Child>,
}

impl Plane {
    /// Starts the control plane. Reports a skip and returns `None` if a binary is missing from both
    /// `KUBEBUILDER_ASSETS` and `PATH`.
    fn start() -> Option<Self> {
        const NAMES: [&str; 6] = [
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
            "etcd",
            "kubectl",
            "openssl",
        ];
        let mut found = Vec::new();
        for name in NAMES {
            let Some(program) = program(name) else {
                skip(format!("no {name}"));
                return None;
            };
            found.push(program);
        }
        let [api, controllers, scheduler, etcd, kubectl, openssl] =
            found.try_into().expect("all of them");
        let dir = tempfile::tempdir().expect("a folder");
        let mut plane = Self { dir, kubectl, programs: Vec::new() };
        plane.run(&etcd, &plane.store());
        // The signing key for service accounts.
        let key = plane.path("key");
        let made = Command::new(openssl).args(["genrsa", "-out", &key, "2048"]).output();
        assert!(made.expect("it starts").status.success());
        plane.write("tokens", &format!("{TOKEN},admin,admin,system:masters\n"));
        plane.serve(&api);
        let config = format!("--kubeconfig={}", plane.path("config"));
        let key = format!("--service-account-private-key-file={key}");
        // No kubelet sends heartbeats for the nodes.
        let patience = "--node-monitor-grace-period=1h";
        let common = [&*config, "--leader-elect=false", "--secure-port=0"];
        plane.run(&controllers, &[&common[..], &[&key, patience]].concat());
        plane.run(&scheduler, &common);
        Some(plane)
    }

    /// Returns the etcd flags, and records the client address for [`Self::serve`].
    fn store(&self) -> Vec<String> {
        let (clients, peers) = (free_address().port(), free_address().port());
        self.write("etcd", &format!("http://127.0.0.1:{clients}"));
        let (clients, peers) = (self.read("etcd"), format!("http://127.0.0.1:{peers}"));
        vec![
            format!("--data-dir={}", self.path("data")),
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
            format!("--initial-cluster=default={peers}"),
            "--unsafe-no-fsync".to_owned(),
        ]
    }

    fn serve(&mut self, api: &Path) {
        let (port, key) = (free_address().port(), self.path("key"));
        let address = format!("https://127.0.0.1:{port}");
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "admin" } }],
            "clusters": [{
                "name": "test",
                "cluster": { "server": address, "insecure-skip-tls-verify": true },
            }],
            "users": [{ "name": "admin", "user": { "token": TOKEN } }],
        });
        self.write("config", &config.to_string());
        let flags = [
            format!("--etcd-servers={}", self.read("etcd")),
            format!("--secure-port={port}"),
            "--bind-address=127.0.0.1".to_owned(),
            "--endpoint-reconciler-type=none".to_owned(),
            format!("--cert-dir={}", self.path("certificates")),
            format!("--token-auth-file={}", self.path("tokens")),
            "--authorization-mode=RBAC".to_owned(),
            "--allow-privileged=true".to_owned(),
            "--service-cluster-ip-range=10.0.0.0/24".to_owned(),
            format!("--service-account-issuer={address}"),
            format!("--service-account-key-file={key}"),
            format!("--service-account-signing-key-file={key}"),
        ];
        self.run(api, &flags);
        wait_for("the API server", OVER, || self.ask(&["get", "--raw", "/readyz"]).map(drop));
    }

    fn run(&mut self, program: &Path, flags: &[impl AsRef<std::ffi::OsStr>]) {
        let name = program.file_name().expect("a name").to_string_lossy().into_owned();
        let log = std::fs::File::create(self.path(&format!("{name}.log"))).expect("a log");
        let mut command = Command::new(program);
        command.args(flags).current_dir(self.dir.path()).stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        self.programs.push(command.spawn().expect("it starts"));
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().expect("text").to_owned()
    }

    fn write(&self, name: &str, text: &str) {
        fs_err::write(self.path(name), text).expect("written");
    }

    fn read(&self, name: &str) -> String {
        fs_err::read_to_string(self.path(name)).expect("it is there")
    }

    fn call(&self, args: &[&str]) -> Output {
        let mut command = Command::new(&self.kubectl);
        command.arg("--kubeconfig").arg(self.path("config")).args(["-n", "runyard"]).args(args);
        command.env("HOME", self.dir.path()).stdin(Stdio::null()).output().expect("it starts")
    }

    /// Runs `kubectl` and returns its stdout. On failure, the error contains its stderr.
    fn ask(&self, args: &[&str]) -> Result<String, String> {
        let Output { status, stdout, stderr } = self.call(args);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match status.success() {
            true => Ok(text(&stdout)),
            false => Err(format!("kubectl {}: {}", args.join(" "), text(&stderr))),
        }
    }

    #[track_caller]
    fn does(&self, args: &[&str]) {
        self.ask(args).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Applies a directory of manifests, failing on any error or deprecation warning.
    #[track_caller]
    fn apply(&self, folder: &str) {
        let folder = repository().join("deploy/k8s").join(folder);
        let folder = folder.to_str().expect("text");
        let said = self.call(&["apply", "--server-side", "-k", folder]);
        let words = String::from_utf8_lossy(&said.stderr).into_owned();
        assert!(said.status.success() && words.is_empty(), "{folder}: {words}");
    }

    /// Waits until an app has `count` pods, all scheduled, and returns them.
    #[track_caller]
    fn pods(&self, app: &str, count: usize) -> Vec<Value> {
        wait_for(&format!("{count} pods of {app}"), OVER, || {
            let said = self.ask(&["get", "pods", "-l", &format!("app={app}"), "-o", "json"])?;
            let found: Value = serde_json::from_str(&said).map_err(|error| error.to_string())?;
            let pods = found["items"].as_array().cloned().unwrap_or_default();
            let has_node = |pod: &Value| pod["spec"]["nodeName"].is_string();
            match pods.len() == count && pods.iter().all(has_node) {
                true => Ok(pods),
                false => Err(format!("{said}\n{}", self.ask(&["get", "events"])?)),
            }
        })
    }

    /// Creates nodes with and without GPUs, and volumes, as an administrator would.
    fn furnish(&self) {
        const NODES: [&str; 4] = ["gpu-1", "host-1", "host-2", "host-3"];
        let node = |name: &str| {
            json!({
                "apiVersion": "v1",
                "kind": "Node",
                "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name } },
            })
        };
        let volume = |number: u32| {
            json!({
                "apiVersion": "v1",
                "kind": "PersistentVolume",
                "metadata": { "name": format!("volume-{number}") },
                "spec": {
                    "capacity": { "storage": "1Ti" },
                    "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                    "hostPath": { "path": "/nowhere" },
                },
            })
        };
        let mut items: Vec<Value> =
            NODES.into_iter().map(node).chain((1..=4).map(volume)).collect();
        items[0]["metadata"]["labels"]["nvidia.com/gpu.present"] = "true".into();
        let taint = json!({ "key": "nvidia.com/gpu", "value": "present", "effect": "NoSchedule" });
        items[0]["spec"] = json!({ "taints": [taint] });
        items.push(json!({
            "apiVersion": "node.k8s.io/v1",
            "kind": "RuntimeClass",
            "metadata": { "name": "nvidia" },
            "handler": "nvidia",
        }));
        let all = json!({ "apiVersion": "v1", "kind": "List", "items": items });
        self.write("object", &all.to_string());
        self.does(&["create", "-f", &self.path("object")]);
        let room = json!({ "cpu": "16", "memory": "64Gi", "pods": "110" });
        let ready = json!({
            "capacity": room,
            "allocatable": room,
            "conditions": [{ "type": "Ready", "status": "True" }],
        });
        self.set_status("node", &NODES, &ready);
    }

    /// Sets the status of objects, as a kubelet would.
    fn set_status(&self, kind: &str, names: &[&str], status: &Value) {
        let change = json!({ "status": status }).to_string();
        let patch = ["--subresource=status", "--type=merge", "-p", &change];
        self.does(&[&["patch", kind][..], names, &patch].concat());
    }

    /// Evicts a pod, as `kubectl drain` does.
    fn evict(&self, pod: &str) -> Result<String, String> {
        let wish =
            json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": pod } });
        self.write("object", &wish.to_string());
        let way = format!("/api/v1/namespaces/runyard/pods/{pod}/eviction");
        self.ask(&["create", "--raw", &way, "-f", &self.path("object")])
    }
}

impl Drop for Plane {
    fn drop(&mut self) {
        for program in self.programs.iter_mut().rev() {
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let assets = std::env::var_os("KUBEBUILDER_ASSETS").map(PathBuf::from);
    let mut folders = assets.into_iter().chain(std::env::split_paths(&path));
    folders.find_map(|folder| Some(folder.join(name)).filter(|program| program.is_file()))
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().expect("a name")
}

#[test]
#[ignore = "long: starts a Kubernetes control plane"]
fn kubernetes_control_plane_creates_expected_pods_from_manifests() {
    let _host = exclusive_host();
    let Some(plane) = Plane::start() else { return };
    plane.furnish();
    plane.apply("single");
    plane.pods("runyard-server", 1);

    // The agent runs on the GPU node, with node-critical priority and no service account token.
    let agent = plane.pods("runyard-agent", 1).remove(0);
    assert_eq!(
        (&agent["spec"]["nodeName"], &agent["spec"]["priority"]),
        (&json!("gpu-1"), &json!(CRITICAL))
    );
    let volumes = agent["spec"]["volumes"].as_array().expect("volumes");
    assert_eq!(volumes.iter().map(|one| &one["name"]).collect::<Vec<_>>(), ["data", "join", "shm"]);

    // The gateway's Service leads to the agent once it is ready.
    let conditions = json!([{ "type": "Ready", "status": "True" }]);
    let status = json!({ "phase": "Running", "podIP": "192.0.2.7", "conditions": conditions });
    plane.set_status("pod", &[name(&agent)], &status);
    wait_for("the gateway's endpoint", OVER, || {
        let service = "kubernetes.io/service-name=runyard-gateway";
        let format = "jsonpath={.items[*].endpoints[*].addresses[0]}:{.items[*].ports[*].port}";
        let endpoint = plane.ask(&["get", "endpointslices", "-l", service, "-o", format])?;
        if endpoint == "192.0.2.7:7480" { Ok(()) } else { Err(endpoint) }
    });

    // One coordinator grows to three, each on its own host. Only one may be evicted at a time.
    plane.apply("group");
    let servers = plane.pods("runyard-server", 3);
    let mut nodes: Vec<_> = servers.iter().map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    nodes.sort();
    nodes.dedup();
    assert_eq!(nodes.len(), 3, "{nodes:?}");
    let ready =
        json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] });
    plane.set_status("pod", &servers.iter().map(name).collect::<Vec<_>>(), &ready);
    // The first pod still has the single-coordinator spec. It is replaced as soon as the others are
    // up.
    let first = "runyard-server-0";
    wait_for("the first to be replaced", OVER, || {
        let leaves = "jsonpath={.metadata.deletionTimestamp}";
        match plane.ask(&["get", "pod", first, "-o", leaves])?.is_empty() {
            true => Err("it stays".to_owned()),
            false => Ok(()),
        }
    });
    plane.does(&["delete", "pod", first, "--force", "--grace-period=0"]);
    plane.pods("runyard-server", 3);
    plane.set_status("pod", &[first], &ready);
    let may_leave = || {
        let budget = ["get", "poddisruptionbudget", "runyard-server", "-o"];
        plane.ask(&[&budget[..], &["jsonpath={.status.disruptionsAllowed}"]].concat())
    };
    wait_for("a pod that may leave", OVER, || match may_leave()? {
        one if one == "1" => Ok(()),
        other => Err(other),
    });
    plane.evict(name(&servers[0])).expect("two are left");
    assert_eq!(may_leave().as_deref(), Ok("0"), "one would be left");

    // Only the agents need privileges that a restricted namespace denies.
    let strict = ["label", "--dry-run=server", "--overwrite", "namespace", "runyard"];
    let strict = [&strict[..], &["pod-security.kubernetes.io/enforce=restricted"]].concat();
    let told = String::from_utf8_lossy(&plane.call(&strict).stderr).into_owned();
    assert!(told.contains("runyard-agent") && !told.contains("runyard-server"), "{told}");

    // A new agent version takes effect only when the pod is deleted.
    plane.does(&["set", "image", "daemonset/runyard-agent", "agent=runyard:next"]);
    wait_for("the change to be seen", OVER, || {
        let seen = "{.status.observedGeneration} {.status.updatedNumberScheduled}";
        match plane.ask(&[
            "get",
            "daemonset",
            "runyard-agent",
            "-o",
            &format!("jsonpath={seen}"),
        ])? {
            said if said.trim() == "2" || said == "2 0" => Ok(()),
            said => Err(said),
        }
    });
    let same = plane.pods("runyard-agent", 1).remove(0);
    assert_eq!(same["metadata"]["uid"], agent["metadata"]["uid"], "its stages would be gone");
    plane.does(&["delete", "pod", name(&agent), "--force", "--grace-period=0"]);
    let next = plane.pods("runyard-agent", 1).remove(0);
    assert_eq!(next["spec"]["containers"][0]["image"], "runyard:next");
}
