//! Runs the code blocks of `docs/guide/recipes.md`, one section per test.
//!
//! | On the page | The test |
//! |---|---|
//! | a block after "`NAME`:" | writes the file |
//! | a line of an `sh` block | runs it, and expects 0 or the code in `# exits with N` |
//! | a line that starts an agent | starts it on loopback, with the token that was printed last |
//! | a `text` block | expects each line in the last `sh` block's output; `…` matches any text |

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use runyard_harness::{
    CliOutput, Cluster, ProcessSweeper, free_address, skip_without, wait_for, write_files,
};

use crate::containers::docker::Docker;
use crate::containers::images::Registry;
use crate::containers::podman::Podman;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/recipes.md");
const PATIENCE: Duration = Duration::from_secs(30);
const INTRODUCTION: &str = "# Recipes";
const EVALUATION: &str = "Your existing evaluation script";

const TRAIN: &str = r#"import os, pathlib, sys
pathlib.Path("out").mkdir()
pathlib.Path("out/threshold").write_text(sys.argv[2])
with open(os.environ["RUNYARD_METRICS"], "a") as metrics:
    print('{"loss": 0.5, "step": 1}', file=metrics)
print("trained")
"#;

const EVALUATE: &str = r#"import csv, pathlib, sys
threshold = int(pathlib.Path(sys.argv[1], "threshold").read_text())
with open("predictions.csv", "w") as out:
    print("customer,gold,pred", file=out)
    for row in csv.DictReader(open(sys.argv[2])):
        print(row["customer"], row["left"], int(int(row["months"]) < threshold), sep=",", file=out)
"#;

const SERVE: &str = r#"import http.server, os, pathlib, sys
threshold = int(pathlib.Path(os.environ["RUNYARD_MODEL"], "threshold").read_text())

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        months = int(self.path.partition("months=")[2] or 0)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"leaves\n" if months < threshold else b"stays\n")

http.server.ThreadingHTTPServer((sys.argv[2], int(sys.argv[4])), Handler).serve_forever()
"#;

/// Packs this host's Python as the page's base image, so that the test pulls nothing.
const IMPORT_BASE_IMAGE: &str = r#"set -eu
cd "$(mktemp -d -p ..)"
python=$(python3 -c 'import os, sys; print(os.path.realpath(sys.executable))')
library=$(python3 -c 'import os; print(os.path.dirname(os.__file__))')
mkdir -p root/bin root/tmp
ldd "$python" /bin/sh /bin/cat "$library"/lib-dynload/*.so | grep -o '/[^ ]* (' | tr -d ' (' | sort -u > files
tar -ch --hard-dereference --exclude site-packages --exclude test --exclude __pycache__ --exclude 'config-*' \
    "$python" "$library" /bin/sh /bin/cat -T files | tar -xC root
ln -s "$python" root/bin/python
tar -cC root . | docker import --change 'ENV PATH=/bin' - python:3.12-slim
"#;

#[test]
#[ignore = "long: installs Gradio"]
fn gradio_server_answers_under_its_deployments_path() {
    if skip_without(&["curl"]) {
        return;
    }
    let builder = Cluster::builder(BINARY).agents(1).gateway();
    let cluster = builder.environments_in(crate::target_tmpdir()).start();
    let mut reader = Reader::new(&cluster);
    reader.follow(INTRODUCTION);
    reader.follow("A Gradio server");

    // The web page sends its requests to this root.
    let gateway = cluster.gateway().expect("a gateway");
    let page = reader.run(&format!("curl --fail http://{gateway}/demo/")).exits(0).stdout;
    assert!(page.contains(&format!(r#""root":"http://{gateway}/demo""#)), "{page}");
}

#[test]
#[ignore = "long: builds an image with Docker"]
fn server_built_from_a_dockerfile_reads_the_mounted_model() {
    if skip_without(&["curl"]) {
        return;
    }
    let Some(podman) = Podman::here() else { return };
    let Some(registry) = Registry::start(&podman) else { return };
    let Some(docker) = Docker::start(podman.dir()) else { return };
    // The node uses Podman, because the test's Docker has no bridge for `port:`.
    let cluster = podman.builder(1).gateway().start();
    let pushed = registry.push(&podman, "busy:v1", "");
    let (registry_address, _) = pushed.split_once('/').expect("a registry's address");

    let mut reader = Reader::new(&cluster);
    reader.replacements.push(("registry.example.com".to_owned(), registry_address.to_owned()));
    reader.path = format!("{}:{}", reader.path, docker.path);
    reader.docker_host = Some(docker.host());
    reader.run(IMPORT_BASE_IMAGE).exits(0);
    reader.follow(INTRODUCTION);
    reader.follow("A server in a Dockerfile");
}

#[test]
#[ignore = "long: three runs and two exports"]
fn existing_script_gates_a_model_and_the_export_holds_every_file() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let mut reader = Reader::new(&cluster);
    reader.follow(EVALUATION);
    // This run has no outputs, and the dataset gets a second version.
    reader.run("runyard run -- false").exits(1);
    reader.run("runyard run -- sh -c 'mkdir models && echo 9 > models/weights.pt'").exits(0);
    reader.run("echo new > test-data/new && runyard datasets add churn-test test-data").exits(0);
    reader.follow("Export everything");
    reader.run("sh export.sh").exits(0);

    let exported = |path: &str| {
        fs_err::read_to_string(reader.folder.join("export").join(path)).expect("an exported file")
    };
    assert_eq!(exported("models/churn@1/threshold"), "12");
    assert!(exported("models/churn.json").contains("champion"));
    assert_eq!(exported("datasets/churn-test@1/test.csv"), test_data());
    assert_eq!(exported("datasets/churn-test@2/new"), "new\n");
    assert_eq!(exported("runs/churn-1/code/train.py"), TRAIN);
    assert_eq!(exported("runs/churn-2/outputs/train/model/threshold"), "15");
    assert!(exported("runs/churn-2/log.txt").contains("trained"));
    assert!(exported("runs/repository-1/run.json").contains("failed"));
    assert_eq!(exported("runs/repository-2/outputs/main/_undeclared/models/weights.pt"), "9\n");
    assert!(exported("releases/churn.json").contains("churn-1"));
}

#[test]
#[ignore = "long: starts a further agent"]
fn rented_host_takes_the_waiting_stage_and_leaves_its_outputs() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(0).start();
    Reader::new(&cluster).follow("A rented host");
}

#[test]
#[ignore = "long: starts two further agents"]
fn each_region_serves_from_its_own_node() {
    if skip_without(&["curl"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let mut reader = Reader::new(&cluster);
    reader.follow(INTRODUCTION);
    reader.follow("Two regions");

    for (region, other) in [("eu", "us"), ("us", "eu")] {
        let replica = reader.run(&format!("runyard deploy get churn-{region}"));
        assert!(replica.stdout.contains(&format!("replica[0] on {region}-1")), "{replica}");
        // Every gateway serves every deployment.
        let request = format!("curl http://{other}-1:7480/churn-{region}/predict?months=3");
        assert_eq!(reader.type_command(&reader.localize(&request)).stdout, "leaves\n");
    }
}

/// Returns 1,000 customers, most of whom leave if they have stayed under 12 months.
fn test_data() -> String {
    let rows = (0..1000).map(|id| {
        let has_left = (id % 40 < 12) != (id % 23 == 0);
        format!("C-{id},{},{}\n", id % 40, u8::from(has_left))
    });
    std::iter::once("customer,months,left\n".to_owned()).chain(rows).collect()
}

/// Follows the page in a directory with the files that the page takes for granted.
struct Reader<'c> {
    cluster: &'c Cluster,
    folder: PathBuf,
    path: String,
    docker_host: Option<String>,
    /// The page's addresses, each with the one that the test uses instead.
    replacements: Vec<(String, String)>,
    last_stdout: String,
    agents: Vec<Child>,
}

impl<'c> Reader<'c> {
    fn new(cluster: &'c Cluster) -> Self {
        let folder = cluster.folder("repository");
        write_files(&folder, &[("train.py", TRAIN), ("evaluate.py", EVALUATE)]);
        write_files(&folder, &[("serve.py", SERVE), ("model/threshold", "12")]);
        write_files(&folder, &[("test-data/test.csv", &test_data())]);

        let binaries = Path::new(BINARY).parent().expect("a directory").display();
        let path =
            format!("{binaries}:{}", Path::new(&runyard_testkit::path_with_python()).display());
        let mut replacements = vec![("trainer.example.org:7443".to_owned(), cluster.address())];
        replacements
            .extend(cluster.gateway().map(|it| ("127.0.0.1:7480".to_owned(), it.to_string())));
        let (last_stdout, agents) = (String::new(), Vec::new());
        Self { cluster, folder, path, docker_host: None, replacements, last_stdout, agents }
    }

    fn follow(&mut self, heading: &str) {
        let page = fs_err::read_to_string(PAGE).expect("the page");
        let section = page.split("\n## ").find(|it| it.starts_with(heading)).expect("the section");

        // Prose and code blocks alternate.
        let (mut parts, mut printed) = (section.split("```"), String::new());
        while let (Some(prose), Some(fenced)) = (parts.next(), parts.next()) {
            let (language, block) = fenced.split_once('\n').expect("a code block");
            let block = self.localize(block);
            let file = prose.trim_end().strip_suffix("`:").and_then(|it| it.rsplit('`').next());
            match (file, language) {
                (Some(name), _) => write_files(&self.folder, &[(name, &block)]),
                (None, "sh") => printed = self.type_block(&block),
                (None, "text") => assert_shows(&printed, &block),
                _ => panic!("the page does not say what to do with this block:\n{block}"),
            }
        }
    }

    fn localize(&self, text: &str) -> String {
        self.replacements.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }

    /// Runs each line of `block`, and returns all that they print.
    fn type_block(&mut self, block: &str) -> String {
        let mut printed = String::new();
        for line in block.lines() {
            if line.starts_with("RUNYARD_JOIN=") {
                self.start_agent(line);
                continue;
            }
            let output = self.type_command(line);
            printed.extend([output.stderr.as_str(), &output.stdout, "\n"]);
            self.last_stdout = output.stdout;
        }
        printed
    }

    fn type_command(&self, line: &str) -> CliOutput {
        if line.starts_with("curl ") {
            // A gateway can learn of a deployment after its run has ended.
            return wait_for(line, PATIENCE, || {
                let output = self.run(&format!("{line} --fail"));
                if output.code == Some(0) { Ok(output) } else { Err(output.to_string()) }
            });
        }
        let comment = line.split_once("# exits with ");
        self.run(line).exits(comment.map_or(0, |(_, code)| code.parse().expect("an exit code")))
    }

    /// Starts the agent of a further host, with eight simulated GPUs, and waits until it has joined.
    fn start_agent(&mut self, line: &str) {
        let mut words = line.split(' ').skip_while(|word| *word != "--node");
        let node = words.nth(1).expect("a node's name");
        let gateway = free_address().to_string();
        let line = line.replace("TOKEN", self.last_stdout.trim()).replace("0.0.0.0:7480", &gateway);
        self.replacements.push((format!("{node}:7480"), gateway));

        let dir = self.cluster.folder("hosts").join(node);
        let script = format!("exec env {line} --simulate-gpus 8 --dir '{}'", dir.display());
        let agent = self.shell(&script).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.agents.push(agent.expect("the shell starts"));
        wait_for(&format!("{node} to join"), PATIENCE, || {
            let nodes = self.run("runyard nodes ls");
            let has_joined =
                nodes.stdout.lines().any(|row| row.starts_with(node) && row.contains("ready"));
            if has_joined { Ok(()) } else { Err(nodes.to_string()) }
        });
    }

    fn run(&self, script: &str) -> CliOutput {
        CliOutput::new(script.to_owned(), self.shell(script).output().expect("the shell starts"))
    }

    /// Returns a shell that is logged in to the cluster.
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        for (name, value) in self.cluster.command(&self.folder, &[]).get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        shell.envs(self.docker_host.iter().map(|host| ("DOCKER_HOST", host)));
        shell.args(["-c", script]).env("PATH", &self.path);
        shell.current_dir(&self.folder).stdin(Stdio::null());
        shell
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            let _ = agent.kill();
            let _ = agent.wait();
        }
        // Workers outlive their agent.
        drop(ProcessSweeper::of(self.cluster.root().join("hosts")));
    }
}

/// Asserts that `printed` has the lines of `expected`, in their order.
#[track_caller]
fn assert_shows(printed: &str, expected: &str) {
    let mut lines = printed.lines();
    for wanted in expected.lines() {
        let is_shown = lines.any(|line| {
            wanted.split('…').try_fold(line, |rest, part| Some(rest.split_once(part)?.1)).is_some()
        });
        assert!(is_shown, "expected `{wanted}` in:\n{printed}");
    }
}
