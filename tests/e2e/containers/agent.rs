//! Tests an agent that itself runs in a container, using the image that `deploy/docker` builds from
//! a release.

use std::path::Path;

use runyard_harness::{exclusive_host, skip};

use super::*;
use crate::install::debian::packed;
use crate::install::release::{release, repository};

const BASE: &str = "docker.io/library/debian:12-slim";
const IMAGE: &str = "localhost/runyard:latest";

/// Builds the image on a locally built Debian base instead of the registry's. Reports a skip and
/// returns `None` if a prerequisite is missing.
fn build(podman: &Podman) -> Option<()> {
    let (release, debian) = match release().and_then(|release| Ok((release, packed()?))) {
        Ok(made) => made,
        Err(lacks) => {
            skip(lacks);
            return None;
        }
    };
    let text = |path: &Path| path.to_str().expect("text").to_owned();
    podman.run(&["import", &text(&debian), BASE]);
    let file = text(&repository().join("deploy/docker/Dockerfile"));
    // Use the host's APT configuration to fetch packages.
    let way = "--volume=/etc/apt/apt.conf.d:/etc/apt/apt.conf.d:ro";
    // Avoid writing a separate layer to disk for each step.
    let once = "--layers=false";
    podman.run(&["build", "--network=host", way, once, "-f", &file, "-t", IMAGE, &text(release)]);
    Some(())
}

#[test]
#[ignore = "long: builds a Debian image and a release"]
fn containerized_agent_joins_runs_work_and_requeues_it_on_shutdown() {
    let _host = exclusive_host();
    let Some(podman) = Podman::here() else { return };
    if build(&podman).is_none() {
        return;
    }
    // Triton compiles a Python extension on first use.
    let compile =
        "echo '#include <Python.h>' | gcc $(python3-config --includes) -shared -xc - -o /tmp/a.so";
    podman.run(&["run", "--rm", "--network=none", "--entrypoint=sh", IMAGE, "-c", compile]);
    let cluster = podman.cluster(0);
    let said = cluster.cli(cluster.root(), &["token", "create", "agent", "-o", "json"]).exits(0);
    let token = said.json()["token"].as_str().expect("a token").to_owned();
    let data = cluster.folder("data");
    let begin = || {
        let join = format!("--env=RUNYARD_JOIN={token}@{}", cluster.address());
        let data = format!("--volume={}:/var/lib/runyard", data.display());
        let hold = format!("--volume={}:/hold", cluster.hold().named_in("HOLD"));
        let name = ["run", "-d", "--name=agent", "--privileged", "--network=host"];
        let agent = ["agent", "--supervise", "--grace=5", "--node=pod", "--mount=/hold"];
        podman.run(&[&name[..], &[&join, &data, &hold, IMAGE], &agent].concat());
        cluster.wait_nodes("ready", 1);
    };
    // Stops the container gracefully, then removes it.
    let end = || podman.run(&["rm", "--force", "--time=60", "agent"]);
    begin();
    let stage = |name: &str| {
        format!(
            "  {name}:\n    run: |\n      python3 -c 'print(\"by python\", 6 * 7)'; echo \"$(id -un) as attempt $RUNYARD_ATTEMPT\"\n      \
             while [ ! -e hold/go ]; do sleep 0.1; done\n    inputs: {{ hold: {{ from: \"mount:/hold\", at: hold }} }}\n    \
             resources: {{ cpu: 0.1, memory: 100MB }}\n"
        )
    };
    let run = submit(&cluster, "podded", &stage("one"));
    wait_said(&cluster, &run, "by python 42");

    // Stages end with the agent's container. They do not count as failures, and the next agent
    // reruns them.
    end();
    begin();
    wait_said(&cluster, &run, &format!("runyard-stage as attempt {run}/one.2"));
    cluster.hold().release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    end();
}
