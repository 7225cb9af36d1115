//! Tests of requirements on disk, and of what the agent adds to them.

use super::*;

fn snapshot(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    for (path, text) in files {
        let path = dir.path().join(path);
        fs_err::create_dir_all(path.parent().expect("a parent")).expect("made");
        fs_err::write(path, text).expect("written");
    }
    dir
}

fn read(work: &Path, path: &str) -> Result<Requirements, String> {
    runyard_requirements::read(&mut SnapshotDir::new(work), path)
}

fn from_text(work: &Path, text: &str) -> Result<Requirements, String> {
    runyard_requirements::read_inline(&mut SnapshotDir::new(work), text)
}

const UV_WORKSPACE: [(&str, &str); 3] = [
    (
        "pyproject.toml",
        "[project]\nname = 'app'\ndependencies = ['tools', 'apex', 'lib']\n\
         [tool.uv]\nworkspace = { members = ['libs/*'] }\n[tool.uv.sources]\ntools = { workspace = true }\n\
         apex = { git = 'https://host/apex', branch = 'main' }\n\
         lib = { git = 'https://host/lib', marker = 'os_name == \"posix\"' }\n",
    ),
    ("libs/t/pyproject.toml", "[project]\nname = 'tools'\ndependencies = ['rich']\n"),
    ("libs/t/src/tools.py", ""),
];

#[test]
fn workspace_is_found_on_disk_and_its_git_sources_are_pinned() {
    let code = snapshot(&UV_WORKSPACE);
    let mut found = read(code.path(), "pyproject.toml").expect("read");
    let commits = [("https://host/apex@main", "c0ffee"), ("https://host/lib@HEAD", "decade")];
    let git_commits =
        commits.into_iter().map(|(key, it)| (key.to_owned(), it.to_owned())).collect();
    apply_stage_settings(
        &mut found.spec,
        &Python { git_commits, ..Python::default() },
        &WorkerSpec::default(),
    );

    assert_eq!(found.spec.requirements, "rich\napex @ git+https://host/apex@c0ffee\n");
    assert!(found.spec.uv.expect("uv's sources").tables.contains("decade"));
    assert_eq!(found.source_dirs, ["libs/t/src", "."]);
}

#[test]
fn files_saved_on_windows_are_read_like_the_originals() {
    let others = [
        ("environment.yml", "dependencies:\n  - numpy\n  - pip:\n    - -r more.txt\n"),
        ("more.txt", "rich \\\n  --hash=sha256:00\n"),
        ("old/pyproject.toml", "[tool.poetry.dependencies]\nsix = '*'\n"),
        (
            "old/poetry.lock",
            "[[package]]\nname = 'six'\nversion = '1'\n[metadata]\nlock-version = '2.0'\n",
        ),
    ];
    let files = [UV_WORKSPACE.as_slice(), others.as_slice()].concat();
    let code = snapshot(&files);
    let work = code.path();
    let read_all = || {
        ["environment.yml", "pyproject.toml", "old/poetry.lock"]
            .map(|path| read(work, path).expect("read"))
    };
    let expected = read_all();
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.into(),
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for encode in encodings {
        for (name, text) in &files {
            let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
            fs_err::write(work.join(name), encode(&text)).expect("written");
        }
        assert_eq!(read_all(), expected);
    }
}

#[test]
fn build_gets_only_the_secrets_and_variables_that_it_uses() {
    let spec = EnvironmentSpec {
        requirements: "-i https://${WHO}:${TOKEN}@host".into(),
        ..Default::default()
    };
    let stage = WorkerSpec {
        secrets: ["HF_TOKEN", "TOKEN", "UV_INDEX_A_PASSWORD"].map(String::from).to_vec(),
        env: ["SEED", "UV_INDEX_A_USERNAME", "WHO"]
            .into_iter()
            .map(|name| (name.into(), "x".into()))
            .collect(),
        ..WorkerSpec::default()
    };
    assert_eq!(build_variables::secret_names(&spec, &stage), ["TOKEN", "UV_INDEX_A_PASSWORD"]);
    let names: Vec<_> = build_variables::plain_variables(&spec, &stage).into_keys().collect();
    assert_eq!(names, ["UV_INDEX_A_USERNAME", "WHO"]);
}

#[test]
fn requirements_come_from_the_model_only_on_request() {
    let model = tempfile::tempdir().expect("a directory");
    fs_err::write(model.path().join("requirements.txt"), "mlflow").expect("written");
    let locate = |path: &str| {
        let python =
            runyard_proto::agent::Python { requirements_path: path.into(), ..Default::default() };
        super::locate_requirements(&python, "/work".into(), Some(model.path()))
            .map(|(python, root)| root.join(python.requirements_path))
    };

    assert_eq!(locate("requirements.txt").ok(), Some("/work/requirements.txt".into()));
    let own = locate("$RUNYARD_MODEL/requirements.txt");
    assert_eq!(own.ok(), Some(model.path().join("requirements.txt")));
    let missing = locate("$RUNYARD_MODEL/conda.yaml").expect_err("no such file");
    assert!(missing.reason.contains("the model has no `conda.yaml`"), "{}", missing.reason);
}

#[test]
fn setup_py_dependencies_come_from_the_backend_without_local_projects() {
    let code = snapshot(&[
        ("e.yml", "dependencies: [python=3.12, numpy, pip: [--pre, torch, '-e .[gpu]', ./tools]]"),
        ("setup.py", ""),
        ("pyproject.toml", "[build-system]\nrequires = ['cython']"),
        ("src/kernel.cu", ""),
        ("tools/pyproject.toml", "[project]\nname = 'Our_Tools'"),
    ]);
    let mut found = read(code.path(), "e.yml").expect("read");
    let mut run = |spec: &EnvironmentSpec, request: &str| {
        assert_eq!(spec.requirements, "--pre\ncython\npackaging\nwheel\n");
        assert_eq!(spec.conda.as_ref().expect("conda").packages, ["python=3.12"]);
        assert!(request.contains(r#"["gpu"]"#), "{request}");
        let metadata =
            r#"{"dependencies": ["our-tools", "x@ git+https://h/x"], "source_dirs": ["lib"]}"#;
        Ok(if request.contains("metadata") { metadata } else { "{}" }.to_owned())
    };

    let warnings = add_setup_projects(&mut found, &Python::default(), code.path(), &mut run);
    assert!(warnings.expect("added")[0].contains("git+https://h/x@HEAD has moved"));
    assert_eq!(found.spec.requirements, "--pre\ntorch\nx@ git+https://h/x\n");
    assert_eq!(found.source_dirs, ["tools", "lib"]);
}

#[test]
fn failing_setup_py_fails_the_stage_only_if_it_declares_dependencies() {
    for (text, is_accepted) in [("setup()", true), ("setup(install_requires=x)", false)] {
        let code = snapshot(&[("setup.py", text)]);
        let mut found = from_text(code.path(), "-e .").expect("read");
        let added = add_setup_projects(&mut found, &Python::default(), code.path(), &mut |_, _| {
            let [key, step, status, tail] = ["", "", "", "NameError"].map(str::to_owned);
            Err(EnvironmentError::Step { key, step, status, tail })
        });
        assert_eq!(added.is_ok(), is_accepted);
        assert!(format!("{added:?}").contains("NameError"), "{added:?}");
    }
}
