//! Tests image resolution and pulling.

use std::process::{Child, Command, Stdio};

use super::podman::found;
use super::*;

/// A local image registry on its own port.
pub(crate) struct Registry {
    address: String,
    child: Child,
}

impl Registry {
    /// Starts the registry. Reports a skip and returns `None` if `docker-registry` is not
    /// installed.
    pub(crate) fn start(podman: &Podman) -> Option<Self> {
        Self::start_with(podman, "")
    }

    /// Like `start`, with further `settings` in the registry's configuration.
    fn start_with(podman: &Podman, settings: &str) -> Option<Self> {
        let Some(program) = found("docker-registry") else {
            runyard_harness::skip("no docker-registry");
            return None;
        };
        let address = runyard_harness::free_address().to_string();
        let dir = podman.dir();
        let config = format!(
            "version: 0.1\nstorage: {{ filesystem: {{ rootdirectory: {} }} }}\nhttp: {{ addr: {address} }}\n{settings}",
            dir.join("registry").display()
        );
        fs_err::write(dir.join("registry.yml"), config).expect("written");
        let registries = format!("[[registry]]\nlocation = \"{address}\"\ninsecure = true\n");
        fs_err::write(podman.registries(), registries).expect("written");
        let mut command = Command::new(program);
        command.arg("serve").arg(dir.join("registry.yml"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("it starts");
        wait_for("the registry", OVER, || {
            std::net::TcpStream::connect(&address).map(drop).map_err(|error| error.to_string())
        });
        Some(Self { address, child })
    }

    /// Pushes an image to `tag` whose file `/which` contains `which`. Returns the image's full
    /// name.
    pub(crate) fn push(&self, podman: &Podman, tag: &str, which: &str) -> String {
        let name = format!("{}/{tag}", self.address);
        podman.import("localhost/pushed:latest", which);
        podman.run(&["push", "localhost/pushed:latest", &name]);
        podman.run(&["rmi", "--force", "localhost/pushed:latest"]);
        name
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn moved_image_tag_affects_only_the_next_run() {
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let image = registry.push(&podman, "busy:v1", "old");
    let cluster = podman.cluster(1);
    let stages = format!(
        "  one: {{ run: 'echo one $(cat /which); while [ ! -e hold/go ]; do sleep 0.1; done', image: \"{image}\", inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }} }}\n  \
           two: {{ run: 'echo two $(cat /which); exit $(echo $RUNYARD_ATTEMPT | grep -c two.1)', image: \"{image}\", needs: one, retry: 1 }}\n"
    );
    let first = submit(&cluster, "moves", &stages);
    wait_said(&cluster, &first, "one old");
    registry.push(&podman, "busy:v1", "new");
    cluster.hold().release();
    let run = cluster.wait_over(&first, OVER);
    assert_eq!(
        (&run["state"], task(&run, "two")["attempts"].as_array().map(Vec::len)),
        (&"succeeded".into(), Some(2)),
        "{run}"
    );
    let log = cluster.cli(cluster.root(), &["logs", &first]).exits(0).stdout;
    assert!(log.contains("two old") && !log.contains("new"), "{log}");

    let second = submit(&cluster, "moves", &stages);
    let run = cluster.wait_over(&second, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    let reason = task(&run, "one")["cache_reason"].as_str().expect("a reason");
    assert!(reason.contains("the image"), "{reason}");
    wait_said(&cluster, &second, "two new");
}

/// A `podman` wrapper that records each pull and waits for the test before and after it. Its
/// control files are next to the script.
const HELD_PODMAN: &str = r#"#!/bin/sh
[ "$1" = pull ] || exec REAL "$@"
wait_for() { while [ -e "$0" ] && [ ! -e "$0.$1" ]; do sleep 0.1; done; }
echo "$2" >> "$0.pulls"
wait_for begins
REAL "$@" || exit
wait_for ends
"#;

#[test]
fn stages_share_one_image_pull_that_reports_progress() {
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let image = registry.push(&podman, "busy:v1", "pulled");
    let (bin, real) = (podman.dir().join("bin"), found("podman").expect("it is there"));
    runyard_testkit::write_script(
        &bin.join("podman"),
        &HELD_PODMAN.replace("REAL", real.to_str().expect("text")),
    );
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("a PATH"));
    let cluster = podman.builder(1).env("PATH", path).start();
    let stage = |name: &str| format!("  {name}: {{ run: 'echo {name}', image: \"{image}\" }}\n");
    let name = submit(&cluster, "pulls", &(stage("one") + &stage("two")));

    // Either stage may be the one that pulls. Returns the rest of that stage's status after the
    // common prefix.
    let one_gets_and_one_waits = || {
        let run = cluster.run(&name)?;
        let mut told = ["one", "two"].map(|stage| {
            task(&run, stage)["attempts"][0]["workers"][0]["detail"].as_str().unwrap_or_default()
        });
        told.sort_unstable();
        let [gets, waits] = told;
        let gets = gets.strip_prefix(&format!("pulling image {}/busy", registry.address));
        let gets = gets.filter(|_| waits.starts_with("waiting for another stage to pull image"));
        gets.map(str::to_owned).ok_or_else(|| run.to_string())
    };
    wait_for("one to get the image for both", OVER, one_gets_and_one_waits);
    write_files(&bin, &[("podman.begins", "")]);
    wait_for("what podman says of its pull", OVER, || {
        let told = one_gets_and_one_waits()?;
        if told.contains(": ") { Ok(()) } else { Err(told) }
    });
    write_files(&bin, &[("podman.ends", "")]);
    let run = cluster.wait_over(&name, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    let pulls = fs_err::read_to_string(bin.join("podman.pulls")).expect("they are noted");
    assert_eq!(pulls.lines().count(), 1, "{pulls}");
}

#[test]
fn missing_image_error_names_image_and_registry() {
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let cluster = podman.cluster(1);
    let digest = "0".repeat(64);
    for (name, at) in [("tag", ":none"), ("digest", &*format!("@sha256:{digest}"))] {
        let image = format!("{}/nobody{at}", registry.address);
        let run = submit(
            &cluster,
            name,
            &format!("  one: {{ run: 'true', image: \"{image}\", retry: 0 }}\n"),
        );
        let run = cluster.wait_over(&run, OVER);
        let task = task(&run, "one");
        let said = task.to_string();
        assert!(run["state"] != "succeeded" && said.contains(&image), "{run}");
        assert!(said.contains(&format!("not found in {}", registry.address)), "{said}");
    }
}

/// Commits the files of `folder`, which need not be a repository yet, and returns the commit.
pub(super) fn commit_all(folder: &std::path::Path) -> String {
    let script = "git init -q && git add . && git -c user.name=a -c user.email=a@example.org \
                  commit -qm change && git rev-parse HEAD";
    let git = Command::new("sh").args(["-c", script]).current_dir(folder).output().expect("git");
    assert!(git.status.success(), "{git:?}");
    String::from_utf8_lossy(&git.stdout).trim().to_owned()
}

#[test]
fn image_of_a_commit_is_resolved_after_its_build_and_kept_for_a_retry() {
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let cluster = podman.cluster(1);
    let folder = cluster.folder("repository");
    let text = r#"version: 3
name: built
params: { flavour: cpu }
stages:
  build:
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    run: echo building; until [ -e hold/go ]; do sleep 0.1; done
  train:
    needs: build
    image: REGISTRY/${{ params.flavour }}:${{ git.commit }}
    run: echo "try $(cat /which)"; exit 1
"#;
    let text = cluster.hold().named_in(&text.replace("REGISTRY", &registry.address));
    write_files(&folder, &[("runyard.yaml", &text)]);
    let start = || cluster.cli(&folder, &["run", "-d", "-p", "flavour=gpu"]);
    let refused = start();
    assert!(refused.stderr.contains("needs a commit"), "{refused}");

    let tag = format!("gpu:{}", commit_all(&folder));
    let name = start().exits(0).stdout.trim().to_owned();
    wait_said(&cluster, &name, "building");
    registry.push(&podman, &tag, "old");
    cluster.hold().release();
    cluster.wait_over(&name, OVER);

    registry.push(&podman, &tag, "new");
    cluster.cli(&folder, &["retry", &name]).exits(0);
    let run = cluster.wait_over(&name, OVER);
    let log = cluster.cli(&folder, &["logs", &name, "--no-follow"]).stdout;
    assert!(log.contains("try old") && !log.contains("try new"), "{log}\n{run}");
}

#[test]
#[ignore = "long: the agent's unit tests cover the scripts and the messages"]
fn entrypoint_runs_only_on_request_and_a_failure_names_it() {
    let Some(podman) = Podman::here() else { return };
    podman.import_with(IMAGE, "first", &[r#"ENTRYPOINT ["env", "ACTIVE=1"]"#]);
    let cluster = podman.cluster(1);
    let stages = "  with: { run: 'test $ACTIVE && cat data.txt', image: IMAGE, entrypoint: true }\n  \
                  without: { run: 'test $ACTIVE', image: IMAGE, needs: with }\n";
    let run = cluster.wait_over(&submit(&cluster, "entry", stages), OVER);
    assert_eq!(task(&run, "with")["state"], "succeeded", "{run}");
    assert!(task(&run, "without").to_string().contains("ENTRYPOINT `env ACTIVE=1`"), "{run}");
}

#[test]
#[ignore = "long: `advised_login_outlasts_a_reboot_*` covers the advice"]
fn login_that_a_denied_pull_advises_reaches_the_agent() {
    /// The user `ann` with the password `secret`.
    const USERS: &str = "ann:$2b$04$aaaaaaaaaaaaaaaaaaaaa.fCUukM8wxlkijLL0zqLJ7P25p5pLFj6";

    let Some(podman) = Podman::here() else { return };
    let Some(open) = Registry::start(&podman) else { return };
    open.push(&podman, "busy:v1", "private");
    drop(open);
    write_files(podman.dir(), &[("users", USERS)]);
    let dir = podman.dir().display();
    let settings = format!("auth: {{ htpasswd: {{ realm: test, path: {dir}/users }} }}");
    let Some(registry) = Registry::start_with(&podman, &settings) else { return };

    let cluster = podman.builder(1).env("XDG_CONFIG_HOME", format!("{dir}/config")).start();
    let stages = format!("  one: {{ run: 'true', image: '{}/busy:v1' }}\n", registry.address);
    let denied = cluster.wait_over(&submit(&cluster, "private", &stages), OVER).to_string();
    let login = format!("login --authfile {dir}/config/containers/auth.json {}", registry.address);
    assert!(denied.contains(&format!("`podman {login}`")), "{denied}");

    podman.run(&login.split(' ').chain(["-u", "ann", "-p", "secret"]).collect::<Vec<_>>());
    let run = cluster.wait_over(&submit(&cluster, "private", &stages), OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
}

#[test]
fn why_and_ps_name_an_unreachable_registry() {
    let Some(podman) = Podman::here() else { return };
    // The registry stops at once.
    let Some(address) = Registry::start(&podman).map(|it| it.address.clone()) else { return };
    let cluster = podman.cluster(1);
    let run = submit(&cluster, "away", &format!("  one: {{ run: x, image: '{address}/a' }}\n"));
    wait_for("the cause", OVER, || {
        let why = cluster.cli(cluster.root(), &["why", &run]).stdout;
        if why.contains("refused") && why.contains("NAME@sha256") { Ok(()) } else { Err(why) }
    });
    let listed = cluster.cli(cluster.root(), &["ps", "-o", "json"]).exits(0).json();
    let reason = listed["items"][0]["reason"].as_str().expect("a reason");
    let lookup = format!("one: looking up the image {address}/a");
    assert!(reason.starts_with(&lookup) && reason.contains("refused"), "{reason}");
}

#[test]
fn container_gets_its_examples_and_the_runner() {
    let Some(podman) = Podman::here() else { return };
    podman.import(IMAGE, "first");
    let cluster = podman.cluster(1);
    let stages = r#"  eval:
    image: IMAGE
    evaluates: { model: "file:data.txt" }
    inputs: { rows: "file:data.txt" }
    examples: { from: inputs/rows }
    run: grep data.txt "$RUNYARD_EXAMPLES"/examples.jsonl && cp "$RUNYARD_EXAMPLES"/__main__.py runyard-examples && echo id,a > "$RUNYARD_RESULTS"/rows.csv
"#;
    let run = cluster.wait_over(&submit(&cluster, "examples", stages), OVER);
    assert_eq!(task(&run, "eval")["state"], "succeeded", "{run}");
}
