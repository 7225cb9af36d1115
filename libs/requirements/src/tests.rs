//! Tests the readers of all kinds of requirements.

use super::*;

/// The files of a snapshot.
struct Code(Vec<(String, String)>);

fn snapshot(files: &[(&str, &str)]) -> Code {
    Code(files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
}

impl Code {
    fn with<T>(&self, call: impl FnOnce(&mut dyn Snapshot) -> T) -> T {
        let paths: Vec<&str> = self.0.iter().map(|(path, _)| path.as_str()).collect();
        let mut read = |path: &str| Some(self.0.iter().find(|(own, _)| own == path)?.1.clone());
        call(&mut ListedSnapshot::new(&paths, &mut read))
    }

    fn read(&self, path: &str) -> Result<Requirements, String> {
        self.with(|snapshot| read(snapshot, path))
    }

    /// Returns the existing files that a survey of `path` asks for.
    fn surveyed(&self, path: &str) -> String {
        let files = self.with(|snapshot| survey(snapshot, path)).files.into_iter();
        let existing = files.filter(|file| self.0.iter().any(|(own, _)| own == file));
        existing.collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn requirements_includes_resolve_relative_to_their_file_and_only_once() {
    let code = snapshot(&[
        ("requirements/dev.txt", "-r base.txt\n--constraint=../versions.txt\npytest # a test\n"),
        ("requirements/base.txt", "numpy>=2 \\\n  --hash=sha256:00\n-r dev.txt\n# nothing\n\n"),
        ("versions.txt", "numpy==2.1\n"),
    ]);
    let read = code.read("requirements/dev.txt").expect("read");
    assert_eq!(read.spec.requirements, "numpy>=2   --hash=sha256:00\npytest\n");
    assert_eq!(read.spec.constraints, "numpy==2.1\n");
    assert_eq!(read.source_dirs, [""; 0]);
}

#[test]
fn local_project_requirement_adds_dependencies_and_source_directory() {
    let code = snapshot(&[
        ("requirements.txt", "-e .[dev]\n./libs/tools\n-e git+https://host/x#egg=x\n"),
        (
            "pyproject.toml",
            "[project]\nname='Own.Name'\ndependencies=['numpy']\n\
             [project.optional-dependencies]\ndev=['own-name[plot]', 'ruff']\nplot=['seaborn']\n",
        ),
        ("src/own/__init__.py", ""),
        ("libs/tools/setup.py", "setup(name='tools')"),
    ]);
    let found = code.read("requirements.txt").expect("read");
    assert_eq!(found.spec.requirements, "numpy\nruff\nseaborn\ngit+https://host/x#egg=x\n");
    assert_eq!(found.source_dirs, ["src", "libs/tools"]);

    let project = code.read("pyproject.toml").expect("read");
    assert_eq!(
        (project.spec.requirements.as_str(), &project.source_dirs[..]),
        ("numpy\n", &["src".into()][..])
    );
}

#[test]
fn local_projects_in_lock_file_add_only_source_directories() {
    let project = "[project]\nname='x'\ndependencies=['six']\n";
    let code = snapshot(&[
        ("app/pyproject.toml", project),
        ("app/src/x.py", ""),
        ("app/uv.lock", ""),
        ("app/libs/y/pyproject.toml", project),
    ]);
    let exported = "-e .\n-e ./libs/y\nsix==1.17.0 \\\n    --hash=sha256:00\n";
    let found = code.with(|it| read_uv_lock(it, "app/uv.lock", exported)).expect("read");
    assert_eq!(locked(&found), ["six==1.17.0     --hash=sha256:00 from "]);
    assert_eq!(found.source_dirs, ["app/src", "app/libs/y"]);
}

#[test]
fn dynamic_setuptools_dependencies_are_read_from_file() {
    let setuptools = "[tool.setuptools.dynamic]\ndependencies={file=['reqs/all.txt']}\n";
    let head = "[project]\nname='x'\ndynamic=['dependencies']\n";
    let code = snapshot(&[
        ("lib/pyproject.toml", &format!("{head}{setuptools}")),
        ("lib/reqs/all.txt", "pandas\n"),
        ("other/pyproject.toml", head),
    ]);
    let found = code.read("lib/pyproject.toml").expect("read");
    assert_eq!(
        (found.spec.requirements.as_str(), &found.source_dirs[..]),
        ("pandas\n", &["lib".into()][..])
    );
    let why = code.read("other/pyproject.toml").expect_err("refused");
    assert!(why.contains("other/pyproject.toml") && why.contains("requirements file"), "{why}");
}

#[test]
fn unresolvable_requirements_are_rejected_with_name_and_remedy() {
    let code = snapshot(&[
        ("up.txt", "-r ../secret.txt\n"),
        ("gone.txt", "-r missing.txt\n"),
        ("wheel.txt", "./wheels/x-1-py3-none-any.whl\n"),
        ("links.txt", "--find-links wheels\n"),
    ]);
    for (list, part) in [
        ("up.txt", "outside the code snapshot"),
        ("gone.txt", "missing.txt"),
        ("wheel.txt", "package files"),
        ("links.txt", "publish them to an index"),
        ("none.txt", "none.txt"),
    ] {
        let why = code.read(list).expect_err(list);
        assert!(why.contains(part), "{list}: {why}");
    }
}

#[test]
fn url_and_index_requirements_pass_through_unchanged() {
    let lines = "torch==2.5 ; python_version < '3.13'\npkg @ https://host/pkg.whl\n--extra-index-url https://host/simple\nhttps://host/a.tar.gz\n";
    let found = snapshot(&[]).with(|it| read_inline(it, lines)).expect("read");
    assert_eq!(found.spec.requirements, lines);
}

/// Returns each locked package as `REQUIREMENT from INDEX`.
fn locked(found: &Requirements) -> Vec<String> {
    let line = |it: &LockedPackage| {
        let index = it.index.as_ref().map(|index| index.name.as_str());
        format!("{} from {}", it.requirement, index.unwrap_or_default())
    };
    found.spec.locked.iter().map(line).collect()
}

const UV_PROJECT: &str = r#"
[project]
name = "app"
dependencies = ["six", "tools[x]", "apex[a]>=1; os_name == 'posix'"]
optional-dependencies = { cpu = ["torch"], gpu = ["torch"] }
[tool.uv]
no-build-isolation-package = ["apex"]
workspace = { members = ["libs/*"] }
index = [
    { name = "cpu", url = "https://host/cpu", explicit = true },
    { name = "gpu", url = "https://host/gpu/", explicit = true },
]
[tool.uv.sources]
torch = [{ index = "cpu", extra = "cpu" }, { index = "gpu", extra = "gpu" }]
apex = { git = "https://host/apex", branch = "main" }
tools = { workspace = true }
"#;

#[test]
fn uv_sources_are_kept_for_the_selected_extras() {
    let member = "[project]\nname='tools'\noptional-dependencies={x=['rich']}";
    let code = snapshot(&[("pyproject.toml", UV_PROJECT), ("libs/t/pyproject.toml", member)]);
    let plain = code.read("pyproject.toml").expect("read");
    assert_eq!((plain.spec.uv, plain.problems.len()), (None, 0), "pip can install this");

    let found = code.with(|it| read_inline(it, "-e .[gpu]")).expect("read");
    let expected = "six\nrich\napex[a] @ git+https://host/apex@main ; os_name == 'posix'\n";
    assert_eq!(found.spec.requirements, expected);
    assert_eq!(found.source_dirs, ["libs/t", "."]);
    assert_eq!(
        BTreeSet::from_iter(found.spec.no_build_isolation),
        BTreeSet::from(["apex".to_owned()])
    );
    let uv = found.spec.uv.expect("uv's sources");
    assert_eq!(uv.requirements, ["torch"]);
    assert!(uv.tables.contains("https://host/gpu") && !uv.tables.contains("cpu"), "{}", uv.tables);
}

#[test]
fn workspace_member_inherits_indexes_and_unusable_sources_are_reported() {
    let root = "[tool.uv]\nworkspace={members=['a']}\nindex=[{url='https://host/all'}]\nsources={b={path='../b'}}";
    let member = "[project]\nname='a'\ndependencies=['b']\n[[tool.poetry.source]]\nname='x'";
    let code = snapshot(&[("pyproject.toml", root), ("a/pyproject.toml", member)]);
    let found = code.read("a/pyproject.toml").expect("read");
    assert_eq!(found.spec.uv.expect("an index").indexes[0].url, "https://host/all");
    let problems = found.problems.join("\n");
    assert!(
        problems.contains("poetry.lock") && problems.contains("`../b` is outside"),
        "{problems}"
    );
}

#[test]
fn uv_lock_packages_keep_their_index() {
    let package = |name, registry, hash| {
        format!(
            "[[package]]\nname='{name}'\nversion='1'\nsource={{registry='{registry}'}}\nwheels=[{{hash='{hash}'}}]\n"
        )
    };
    let lock = package("six", "https://pypi.org/simple", "h:0")
        + &package("torch", "https://host/cpu", "h:1")
        + &package("torch", "https://host/gpu", "h:2");
    let code = snapshot(&[("pyproject.toml", UV_PROJECT), ("uv.lock", &lock)]);
    let exported = "six==1 --hash=h:0\ntorch==1 ; a --hash=h:2\ntorch==1 ; b --hash=h:1\n";
    let found = code.with(|it| read_uv_lock(it, "uv.lock", exported)).expect("read");
    let expected = [
        "six==1 --hash=h:0 from ",
        "torch==1 ; a --hash=h:2 from gpu",
        "torch==1 ; b --hash=h:1 from cpu",
    ];
    assert_eq!(locked(&found), expected);
    assert_eq!(found.spec.no_build_isolation, ["apex"]);
}

const POETRY_PROJECT: &str = r#"
[tool.poetry.dependencies]
python = "^3.9"
app-lib = { version = "*", extras = ["socks"], platform = "linux" }
plot = { version = "*", optional = true }
[tool.poetry.group.dev.dependencies]
torch = { version = "*", source = "pt" }
[tool.poetry.group.docs]
optional = true
dependencies = { sphinx = "*" }
"#;

/// The packages of [`POETRY_PROJECT`] with the keys of both lock versions.
const POETRY_PACKAGES: &str = r#"
[[package]]
name = "app_lib"
version = "1"
groups = ["main"]
markers = 'sys_platform == "linux"'
source = { type = "git", url = "git@host:o/lib.git", reference = "main", resolved_reference = "c0ffee" }
extras = { socks = ["PySocks (>=1)"], plot = ["plot"] }
[package.dependencies]
PySocks = { version = "*", optional = true, markers = 'extra == "socks"' }
plot = { version = "*", optional = true }
torch = "*"
[[package]]
name = "plot"
version = "1"
optional = true
groups = ["main"]
markers = 'extra == "plot"'
[[package]]
name = "pysocks"
version = "1"
groups = ["main", "docs"]
markers = { main = 'sys_platform == "linux"' }
[[package]]
name = "sphinx"
version = "1"
groups = ["docs"]
[[package]]
name = "torch"
version = "2+cu126"
groups = ["main", "dev"]
markers = { main = 'sys_platform == "linux"' }
files = [{ file = "t.whl", hash = "sha256:00" }]
source = { type = "legacy", url = "https://host/cu126", reference = "pt" }
"#;

fn read_poetry(project: &str, packages: &str, version: &str) -> Result<Requirements, String> {
    let lock = format!("{packages}[metadata]\nlock-version = '{version}'\n");
    let code = snapshot(&[("pyproject.toml", project), ("poetry.lock", &lock)]);
    code.read("poetry.lock")
}

#[test]
fn poetry_locks_of_all_versions_select_the_same_packages() {
    for version in ["1.1", "2.0", "2.1"] {
        let found = read_poetry(POETRY_PROJECT, POETRY_PACKAGES, version).expect("read");
        let expected = [
            "app_lib @ git+ssh://git@host/o/lib.git@c0ffee ; sys_platform == \"linux\" from ",
            "pysocks==1 ; sys_platform == \"linux\" from ",
            "torch==2+cu126 --hash=sha256:00 from pt",
        ];
        assert_eq!(locked(&found), expected, "{version}");
        assert_eq!(found.source_dirs, ["."]);
    }
}

#[test]
fn poetry_lock_that_is_stale_ambiguous_or_unknown_is_refused() {
    let twice = format!("{POETRY_PACKAGES}[[package]]\nname = 'torch'\nversion = '3'\n");
    for (project, packages, version, part) in [
        ("[project]\ndependencies = ['numpy>=2']", POETRY_PACKAGES, "2.1", "lacks `numpy`"),
        (POETRY_PROJECT, twice.as_str(), "2.0", "several versions of `torch`"),
        (POETRY_PROJECT, POETRY_PACKAGES, "3.0", "lock version 3.0"),
    ] {
        let why = read_poetry(project, packages, version).expect_err(part);
        assert!(why.contains(part) && why.contains("poetry lock"), "{why}");
    }
}

const CONDA_FILE: &str = "name: x\nchannels: [conda-forge]\ndependencies:\n  - pytorch=*=cpu*\n  \
    - sel(win): pywin32\n  - pip:\n    - -r more.txt\n    - lightning\nvariables:\n  LEVEL: 3.10\n";

#[test]
fn conda_file_has_packages_pip_section_and_variables() {
    let code = snapshot(&[("a/environment.yml", CONDA_FILE), ("a/more.txt", "rich\n")]);
    let found = code.read("a/environment.yml").expect("read");
    let conda = found.spec.conda.expect("conda packages");
    assert_eq!(
        (conda.channels.concat(), conda.packages.concat()),
        ("conda-forge".into(), "pytorch=*=cpu*".into())
    );
    assert_eq!(found.spec.requirements, "rich\nlightning\n");
    assert_eq!(found.variables["LEVEL"], "3.10");
    for (text, part) in [
        ("channel: [a]\ndependencies: [b]", "channel"),
        ("name: a", "dependencies"),
        ("dependencies: [{ pipp: [a] }]", "pipp"),
        ("dependencies: [a]\nvariables: { RUNYARD_RUN: a }", "RUNYARD_RUN"),
    ] {
        let why = snapshot(&[("e.yml", text)]).read("e.yml").expect_err(text);
        assert!(why.contains(part), "{why}");
    }
}

#[test]
fn file_above_the_root_is_refused_and_not_taken_for_one_inside() {
    let code = snapshot(&[("a/requirements.txt", "-r ../../base.txt\n"), ("base.txt", "six\n")]);
    let why = code.read("a/requirements.txt").expect_err("refused");
    assert!(why.contains("`../../base.txt` is outside"), "{why}");
    assert_eq!(code.surveyed("a/requirements.txt"), "a/requirements.txt");
}

#[test]
fn workspace_members_are_matched_at_any_depth() {
    let root = "[project]\nname='top'\ndependencies=['core']\n[tool.uv]\n\
                workspace={members=['./libs/**'],exclude=['libs/old']}\nsources={core={workspace=true}}";
    let code = snapshot(&[
        ("pyproject.toml", root),
        ("libs/a/b/pyproject.toml", "[project]\nname='core'\ndependencies=['six']"),
        ("libs/broken/pyproject.toml", "["),
        ("libs/old/pyproject.toml", "[project]\nname='core'"),
    ]);
    assert_eq!(code.read("pyproject.toml").expect("read").spec.requirements, "six\n");
    let expected = "libs/a/b/pyproject.toml libs/broken/pyproject.toml pyproject.toml";
    assert_eq!(code.surveyed("pyproject.toml"), expected);
}

#[test]
fn survey_of_a_lock_covers_projects_that_only_the_lock_can_install() {
    let project = "[project]\nname='app'\ndynamic=['dependencies']\ndependencies=['a', 'b']\n\
                   [tool.setuptools.dynamic]\ndependencies={file=['gone.txt', 'list.txt']}\n\
                   [tool.uv.sources]\na={path='a'}\nb={path='b',marker='os_name == \"posix\"'}";
    let code = snapshot(&[
        ("uv.lock", ""),
        ("pyproject.toml", project),
        ("list.txt", "-r gone.txt\n-c pins.txt\n"),
        ("pins.txt", ""),
        ("a/pyproject.toml", "[tool.poetry]"),
        ("b/pyproject.toml", "[project]\nname='b'"),
        ("c/pyproject.toml", ""),
    ]);
    let expected = "a/pyproject.toml b/pyproject.toml list.txt pins.txt pyproject.toml uv.lock";
    assert_eq!(code.surveyed("uv.lock"), expected);
}
