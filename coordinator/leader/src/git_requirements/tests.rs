use super::unpinned_in_stage;

const PROJECT: &str = r#"
[project]
name = "Own.Name"
dependencies = ["direct @ git+https://h/direct@a", "My_Lib>=1"]
[project.optional-dependencies]
all = ["own-name[plot]"]
plot = ["plot @ git+https://h/plot"]
private = ["private @ git+https://h/private"]
[tool.uv.sources]
my-lib = { git = "https://h/lib", branch = "dev" }
unused = { git = "https://h/unused" }
"#;

const WORKSPACE: &str = r#"
[project]
name = "top"
dependencies = ["core"]
[tool.uv.workspace]
members = ["libs/*"]
exclude = ["libs/alone"]
[tool.uv.sources]
core = { workspace = true }
shared = [{ git = "https://h/shared", tag = "v2" }, { git = "https://h/dev", group = "dev" }]
"#;
const MEMBER: &str = "[project]\nname = 'core'\ndependencies = ['shared', 'x @ git+https://h/x']";

/// Returns the git requirements of a stage with `python: {source}`, without their host.
fn found(source: &str) -> Vec<String> {
    let files = [
        ("reqs/dev.txt", "-r base.txt # more\n--constraint=../pins.txt\n-e .[all]\n"),
        ("reqs/base.txt", "-r dev.txt\nbase @ \\\n git+https://h/base@main\n-r gone.txt\n"),
        ("pins.txt", "pin @ git+https://h/pin@v1\n"),
        ("pyproject.toml", PROJECT),
        ("uv.lock", "source = { git = 'https://h/locked?branch=a' }\n"),
        ("env/a.yml", "dependencies:\n- pip:\n  - 'git+https://h/conda@b'\n  - -r ../pins.txt\n"),
        ("env/b.yml", "dependencies: [numpy, pip: [-r ../pins.txt, git+https://h/flow@c]]\n"),
        ("ws/pyproject.toml", WORKSPACE),
        ("ws/libs/a/pyproject.toml", MEMBER),
        ("ws/libs/alone/pyproject.toml", MEMBER),
    ];
    let text = format!("version: 3\nname: p\nstages:\n  a: {{ run: x, python: {source} }}\n");
    let pipeline = runyard_pipeline::parse("runyard.yaml", &text).expect("valid").pipeline;
    let mut read = |path: &str| Some(files.iter().find(|(own, _)| *own == path)?.1.to_owned());
    let keys = unpinned_in_stage(&pipeline.stages[0], &files.map(|(path, _)| path), &mut read);
    keys.iter().map(|key| key.replace("https://h/", "")).collect()
}

#[test]
fn included_files_and_requested_extras_are_searched() {
    assert_eq!(found("reqs/dev.txt"), ["base@main", "direct@a", "lib@dev", "pin@v1", "plot@HEAD"]);
    assert_eq!(found("env/a.yml"), ["conda@b", "pin@v1"]);
}

#[test]
fn unused_extras_unused_sources_and_lock_files_are_not_searched() {
    assert_eq!(found("pyproject.toml"), ["direct@a", "lib@dev"]);
    assert_eq!(found("{ project: . }"), ["direct@a", "lib@dev"]);
    assert_eq!(found("uv.lock"), [""; 0]);
}

#[test]
fn conda_lists_in_flow_style_are_searched() {
    assert_eq!(found("env/b.yml"), ["flow@c", "pin@v1"]);
}

#[test]
fn workspace_members_and_inherited_sources_are_searched() {
    assert_eq!(found("ws/pyproject.toml"), ["shared@v2", "x@HEAD"]);
    assert_eq!(found("ws/libs/a/pyproject.toml"), ["shared@v2", "x@HEAD"]);
    assert_eq!(found("ws/libs/alone/pyproject.toml"), ["x@HEAD"]);
}
