//! Tests that a project's package indexes and a stage's secrets reach the environment build.

use std::process::{Child, Command};
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);
const PASSWORD: &str = "made-up-password";

/// A process of `package_index.py`.
struct IndexServer(Child);

impl Drop for IndexServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const PROJECT: &str = r#"[project]
name = "app"
version = "1"
requires-python = ">=3.9"
dependencies = ["accelerate", "inhouse", "torch"]
[tool.uv]
index = [
    { name = "pytorch", url = "URL/cu126/simple", explicit = true },
    { name = "corp", url = "URL/private/simple", explicit = true },
]
[tool.uv.sources]
torch = [{ index = "pytorch", marker = "sys_platform == 'linux'" }]
inhouse = { index = "corp" }
"#;

const PIPELINE: &str = r#"version: 3
name: indexes
secrets: [UV_INDEX_CORP_PASSWORD]
stages:
  project:
    python: pyproject.toml
    secrets: [UV_INDEX_CORP_PASSWORD]
    env: { UV_INDEX_CORP_USERNAME: ci }
    run: python show.py project
  lock:
    python: uv.lock
    secrets: [UV_INDEX_CORP_PASSWORD]
    env: { UV_INDEX_CORP_USERNAME: ci }
    run: python show.py lock
"#;

#[test]
fn pyproject_and_uv_lock_keep_their_indexes_and_get_the_secret() {
    if runyard_testkit::skip_without(&["uv"]) {
        return;
    }
    let scratch = tempfile::tempdir().expect("a folder");
    let port = scratch.path().join("port");
    let mut server = Command::new(runyard_testkit::python3());
    server.args(["-S", "-c", include_str!("../../agent/runtime/tests/runtime/package_index.py")]);
    let _server = IndexServer(server.arg(&port).arg(PASSWORD).spawn().expect("python3"));
    let port =
        wait_for("the index", OVER, || fs_err::read_to_string(&port).map_err(|it| it.to_string()));
    let url = format!("http://127.0.0.1:{port}");
    let main = format!("{url}/main/simple");

    let cluster = Cluster::builder(BINARY).agents(1).env("PIP_INDEX_URL", &main).start();
    let folder = cluster.folder("repository");
    let show = "import sys, accelerate, inhouse, torch\nprint(sys.argv[1], accelerate.ID, inhouse.ID, torch.ID)";
    let project = PROJECT.replace("URL", &url);
    write_files(
        &folder,
        &[("runyard.yaml", PIPELINE), ("pyproject.toml", &project), ("show.py", show)],
    );
    let mut lock = Command::new("uv");
    lock.args(["lock", "--no-cache", "--no-python-downloads", "--default-index", &main])
        .current_dir(&folder);
    lock.env("UV_INDEX_CORP_USERNAME", "ci").env("UV_INDEX_CORP_PASSWORD", PASSWORD);
    let locked = lock.output().expect("uv");
    assert!(locked.status.success(), "{locked:?}");
    let secret = scratch.path().join("secret");
    fs_err::write(&secret, PASSWORD).expect("written");
    let mut set = cluster.command(&folder, &["secrets", "set", "UV_INDEX_CORP_PASSWORD"]);
    let set = set.stdin(std::fs::File::open(secret).expect("opened")).output().expect("it runs");
    assert!(set.status.success(), "{set:?}");

    let name = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let run = cluster.wait_over(&name, OVER);
    let log = cluster.cli(&folder, &["logs", &name, "--no-follow"]).exits(0).stdout;
    for stage in ["project", "lock"] {
        assert!(
            log.contains(&format!("{stage} 1.0@main 1.0@private 2.9.0+cu126@cu126")),
            "{log}\n{run}"
        );
    }
}

#[test]
#[ignore = "long: installs packages"]
fn setup_py_project_reruns_and_rebuilds_only_for_what_it_depends_on() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("repository");
    // Returns the plan, and the line that the stage printed if it ran.
    let run = |files: &[(&str, &str)]| {
        write_files(&folder, files);
        let plan = cluster.cli(&folder, &["plan"]).exits(0).stdout;
        let name = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
        let run = cluster.wait_over(&name, OVER);
        assert_eq!(run["state"], "succeeded", "{run}");
        let line = (run["stages"][0]["tasks"][0]["cached"] != true).then(|| {
            let log = cluster.cli(&folder, &["logs", &name, "--no-follow"]).exits(0).stdout;
            log.split_once("shop:").and_then(|it| it.1.lines().next()).expect(&log).to_owned()
        });
        (plan, line)
    };
    let pipeline = "version: 3\nname: shop\nstages:\n  train: { python: requirements.txt, \
                    cache: true, run: python -m shop }\n";
    let setup = "from setuptools import setup\nsetup(name='shop', package_dir={'': 'lib'}, \
                 install_requires=open('deps.txt').readlines(), \
                 extras_require={'all': ['shop[web]'], 'web': ['idna'], 'bad': ['six<1']})";
    let code = "import sys, six, idna\nprint('shop: first', six.__version__, sys.prefix)";

    let (_, first) = run(&[
        ("runyard.yaml", pipeline),
        ("requirements.txt", "-e .[all]"),
        ("setup.py", setup),
        ("deps.txt", "six==1.16.0"),
        ("lib/shop.py", code),
        ("prompt.txt", "Be kind."),
    ]);
    let (plan, line) = run(&[("prompt.txt", "Be brief.")]);
    assert!(line.is_none() && !plan.contains("prompt.txt"), "{plan}");
    let (_, line) = run(&[("lib/shop.py", &code.replace("first", "second"))]);
    assert_eq!(line, Some(first.expect("it ran").replace("first", "second")));

    let (plan, line) = run(&[("deps.txt", "six==1.17.0")]);
    assert!(line.expect("it ran").contains("1.17.0") && plan.contains("deps.txt"), "{plan}");
    let (plan, _) = run(&[("requirements.txt", "-e .[web]")]);
    assert!(plan.contains("requirements.txt") && !plan.contains("gone"), "{plan}");
}
