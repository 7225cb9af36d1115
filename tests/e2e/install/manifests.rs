//! Checks that the Kubernetes manifests are consistent and match the current CLI. The `kubernetes`
//! module tests them against a control plane.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{
    CONTAINER_ENGINE, HaCluster, ProcessSweeper, SERVED, free_address, http_request,
    scored_model_pipeline, scored_model_rows, wait_for, write_files,
};
use serde_json::Value;

use super::BINARY;
use super::release::repository;

const FOLDER: &str = "deploy/k8s";

/// Returns all objects in a manifest file.
fn read(file: &str) -> Vec<Value> {
    let text = fs_err::read_to_string(repository().join(FOLDER).join(file)).expect("text");
    serde_saphyr::from_multiple::<Value>(&text).expect("YAML")
}

/// Returns the files next to a kustomization, and checks that it lists all of them.
fn files(folder: &str) -> BTreeSet<String> {
    let there = fs_err::read_dir(repository().join(FOLDER).join(folder)).expect("read");
    let names = there.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned());
    let files: BTreeSet<String> = names.filter(|name| name != "kustomization.yaml").collect();
    let listed = read(&format!("{folder}/kustomization.yaml")).remove(0);
    let patches = listed["patches"].as_array().into_iter().flatten().map(|patch| &patch["path"]);
    let listed = listed["resources"].as_array().into_iter().flatten().chain(patches);
    let listed: BTreeSet<String> = listed.map(text).filter(|name| !name.contains('/')).collect();
    assert_eq!(files, listed, "{folder}");
    files
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Asserts that the binary accepts these arguments. With `--help`, it only parses them.
#[track_caller]
fn understands(words: &[&str]) {
    let said = Command::new(BINARY).args(words).arg("--help").output().expect("it starts");
    assert!(said.status.success(), "{words:?}: {}", String::from_utf8_lossy(&said.stderr));
}

#[test]
fn kubernetes_manifests_are_complete_and_use_valid_cli_arguments() {
    let objects: Vec<Value> =
        files("single").iter().flat_map(|file| read(&format!("single/{file}"))).collect();
    let pods: BTreeMap<String, &Value> = objects
        .iter()
        .filter(|object| !object["spec"]["template"].is_null())
        .map(|object| (text(&object["kind"]), &object["spec"]["template"]["spec"]))
        .collect();
    assert_eq!(pods.keys().collect::<Vec<_>>(), ["DaemonSet", "StatefulSet"]);
    for object in &objects {
        assert!(
            object["apiVersion"].is_string() && object["metadata"]["name"].is_string(),
            "{object}"
        );
        let labels = &object["spec"]["template"]["metadata"]["labels"];
        assert_eq!(labels, &object["spec"]["selector"]["matchLabels"], "{object}");
    }
    for pod in pods.values() {
        let volumes = pod["volumes"].as_array().cloned().unwrap_or_default();
        for container in pod["containers"].as_array().expect("containers") {
            let image = format!("runyard:{}", env!("CARGO_PKG_VERSION"));
            assert_eq!(container["image"], image.as_str());
            for mount in container["volumeMounts"].as_array().expect("mounts") {
                let is_there = volumes.iter().any(|volume| volume["name"] == mount["name"]);
                assert!(is_there || mount["name"] == "data", "{mount} of no volume");
            }
        }
    }
    // Otherwise the keys become group-readable from the second start on, and are refused.
    let server = &pods["StatefulSet"]["securityContext"];
    assert_eq!(server["fsGroupChangePolicy"], "OnRootMismatch", "{server}");
    // Otherwise the agent has no GPUs where NVIDIA's runtime is not the default.
    assert_eq!(pods["DaemonSet"]["runtimeClassName"], "nvidia");
    understands(&["server", "--host", "runyard.runyard.svc"]);
    let agent = text(&pods["DaemonSet"]["containers"][0]["command"][2]);
    let url = text(&pods["DaemonSet"]["containers"][0]["env"][1]["value"]);
    let service = read("single/gateway.yaml").remove(0);
    let (name, port) = (text(&service["metadata"]["name"]), &service["spec"]["ports"][0]["port"]);
    assert_eq!(url, format!("http://{name}.runyard.svc:{port}"));
    let agent = agent.replace("\\\n", "").replace("\"$GATEWAY_URL\"", &url);
    let call = agent.split_once("bin/runyard ").expect("a call").1;
    understands(&call.split_whitespace().collect::<Vec<_>>());
}

#[test]
#[ignore = "long: deploys a model"]
fn every_agent_pod_becomes_ready_and_serves_deployments_under_one_url() {
    let cluster = HaCluster::start(BINARY, 1, 0);
    let dir = cluster.folder("pods");
    let _sweep = ProcessSweeper::of(&dir);
    let daemon_set = read("single/agent.yaml").remove(0);
    let container = &daemon_set["spec"]["template"]["spec"]["containers"][0];
    let listen = format!("0.0.0.0:{}", container["ports"][0]["containerPort"]);
    let script = text(&container["command"][2]);
    assert!(script.contains(&listen), "{script}");

    let nodes = ["a", "b"].map(|node| (node, free_address()));
    let url = format!("http://{}", nodes[0].1);
    let pods = nodes.map(|(node, gateway)| {
        let token = cluster.cli(&dir, &["token", "create", "agent", "-q"]).exits(0).stdout;
        let join = format!("{}@{}", token.trim(), cluster.addresses());
        write_files(&dir, &[(&format!("join/{node}"), &join)]);
        let script = script
            .replace("/join/", "join/")
            .replace("/usr/local/bin/runyard", BINARY)
            .replace("--grace 300", &format!("--grace 4 --dir {}", dir.join(node).display()))
            .replace(&listen, &gateway.to_string());
        let mut shell = Command::new("sh");
        shell.args(["-c", &script]).current_dir(&dir);
        shell.envs([("NODE", node), ("GATEWAY_URL", &url), (CONTAINER_ENGINE, "none")]);
        shell.spawn().expect("it starts")
    });
    let wait_for_all = |path: &str| {
        for (_, gateway) in nodes {
            wait_for(path, Duration::from_secs(60), || match http_request(gateway, path) {
                Ok((200, _)) => Ok(()),
                other => Err(format!("{other:?}")),
            });
        }
    };
    wait_for_all(&text(&container["readinessProbe"]["httpGet"]["path"]));

    let (folder, pipeline) = (cluster.folder("model"), scored_model_pipeline("served", SERVED));
    write_files(&folder, &[("runyard.yaml", &pipeline), ("rows.csv", &scored_model_rows())]);
    cluster.wait_state(&cluster.submit(&folder), "succeeded");
    wait_for_all("/served/kind");
    let listed = cluster.cli(&folder, &["deploy", "ls", "-o", "json"]).exits(0).stdout;
    assert_eq!(listed.matches(&format!("{url}/served/")).count(), 1, "{listed}");

    for mut pod in pods {
        kill(Pid::from_raw(pod.id().cast_signed()), Signal::SIGTERM).expect("it lives");
        assert!(pod.wait().expect("it ends").success());
    }
}

/// Runs the init container script of a coordinator's pod, with its volumes under `dir`.
fn begin(dir: &Path, pod: &str) -> Output {
    let patch = read("group/server.yaml").remove(0);
    let script = text(&patch["spec"]["template"]["spec"]["initContainers"][0]["command"][2]);
    let here = dir.display();
    let script = script
        .replace("/join/", &format!("{here}/join/"))
        .replace("/shared/", &format!("{here}/shared/"));
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &script]).env("POD", pod).env("RUNYARD_SERVER_DIR", dir.join(pod));
    // The script finds the binary on `PATH`.
    command.env("PATH", format!("{here}:/usr/bin:/bin")).output().expect("it starts")
}

#[test]
fn coordinator_pods_form_one_cluster_using_join_tokens() {
    files("group");
    files("s3");
    let group = HaCluster::start(BINARY, 1, 0);
    let dir = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink(BINARY, dir.path().join("runyard")).expect("linked");
    for folder in ["join", "shared"] {
        fs_err::create_dir(dir.path().join(folder)).expect("made");
    }
    let (first, second) = ("runyard-server-0", "runyard-server-1");
    let id = |folder: &Path| {
        let text = fs_err::read(folder.join("group.json")).expect("a group");
        serde_json::from_slice::<Value>(&text).expect("JSON")["group"].clone()
    };
    assert!(begin(dir.path(), first).status.success());
    let made = id(&dir.path().join(first));
    assert!(begin(dir.path(), first).status.success(), "it is there");
    assert_eq!(id(&dir.path().join(first)), made);

    // A pod that lost its volume does not create a second cluster, and a pod without a join token
    // waits.
    fs_err::create_dir(dir.path().join("shared/blobs")).expect("made");
    fs_err::remove_dir_all(dir.path().join(first)).expect("removed");
    for pod in [first, second] {
        let said = begin(dir.path(), pod);
        let words = String::from_utf8_lossy(&said.stderr).into_owned();
        assert!(
            !said.status.success() && words.contains(&format!("cluster add {pod}.")),
            "{words}"
        );
        assert!(!dir.path().join(pod).join("group.json").exists());
    }

    // Join with a token extracted as the manifest describes.
    let told = fs_err::read_to_string(repository().join(FOLDER).join("group/kustomization.yaml"));
    let told = told.expect("text");
    let cut = told.split('\'').find(|word| word.starts_with("s/")).expect("an expression");
    let host = format!("{second}.runyard-peers.runyard.svc");
    let commands = group.cli(group.root(), &["cluster", "add", &host]).exits(0).stdout;
    fs_err::write(dir.path().join("commands"), commands).expect("written");
    let token = Command::new("sed").args(["-n", cut]).arg(dir.path().join("commands")).output();
    fs_err::write(dir.path().join("join").join(second), token.expect("it runs").stdout)
        .expect("written");
    let said = begin(dir.path(), second);
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
    assert_eq!(id(&dir.path().join(second)), id(&group.home("c1")));
}
