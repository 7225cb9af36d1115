//! Tests that uv and pip install the same packages from loopback indexes, and conda environments.

use std::ffi::OsString;
use std::fs::Permissions;
use std::ops::ControlFlow;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};

use runyard_runtime::Account;
use runyard_runtime::environment::{
    BuildSecrets, BuiltEnvironment, CacheScope, CondaPackages, EnvironmentCache, EnvironmentError,
    EnvironmentSpec, LockedPackage, PackageIndex, UvSources,
};
use runyard_testkit::{python3, skip, skip_without, write_script};

use crate::common::until;

const PASSWORD: &str = "made-up-password";

/// A host with only some tools on its `PATH`, and the indexes of `package_index.py`.
struct IndexedHost {
    root: tempfile::TempDir,
    server: Child,
    url: String,
    variables: Vec<(OsString, OsString)>,
}

impl IndexedHost {
    fn start(tools: &[&str]) -> Self {
        let root = tempfile::tempdir().expect("a folder");
        let port = root.path().join("port");
        let mut server = Command::new(python3());
        server.args(["-c", include_str!("package_index.py")]).arg(&port).arg(PASSWORD);
        let server = server.spawn().expect("python3");
        let mut host = Self { root, server, url: String::new(), variables: Vec::new() };
        until("the index to listen", || port.exists());
        host.url = format!("http://127.0.0.1:{}", std::fs::read_to_string(port).expect("a port"));
        let bin = host.path("bin");
        std::fs::create_dir(&bin).expect("created");
        std::os::unix::fs::symlink(python3(), bin.join("python3")).expect("linked");
        let path = runyard_testkit::path_with_python();
        for tool in tools {
            let found =
                std::env::split_paths(&path).map(|dir| dir.join(tool)).find(|it| it.exists());
            std::os::unix::fs::symlink(found.expect("installed"), bin.join(tool)).expect("linked");
        }
        // A version manager's shim for uv is a script, which needs bash and the usual utilities.
        let system = if tools.contains(&"uv") { ":/usr/bin:/bin" } else { "" };
        host.set("PATH", format!("{}{system}", bin.display()));
        host.set("HOME", host.path(""));
        host.set("PIP_INDEX_URL", host.index("main"));
        host
    }

    /// Makes the host's `uv` a pyenv shim for the shell command `program`. Like pyenv's own, the shim
    /// fails below a `.python-version` that names a version which is not installed.
    fn install_pyenv_uv(&self, program: &str) {
        let shim = r#"#!/usr/bin/env bash
root=$(dirname "$(realpath "$0")")/.. dir=$PWD
until [[ -z $dir || -f $dir/.python-version ]]; do dir=${dir%/*}; done
version=${PYENV_VERSION:-$(cat "$dir/.python-version" 2>/dev/null || echo 3.11.7)}
exec "$root/versions/$version/bin/uv" "$@"
"#;
        let program = format!("#!/bin/sh\n{program}\n");
        for (folder, script) in [("pyenv/shims", shim), ("pyenv/versions/3.11.7/bin", &program)] {
            write_script(&self.path(folder).join("uv"), script);
        }
        std::os::unix::fs::symlink(self.path("pyenv/shims/uv"), self.path("bin/uv"))
            .expect("linked");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn index(&self, name: &str) -> String {
        format!("{}/{name}/simple", self.url)
    }

    fn set(&mut self, name: &str, value: impl Into<OsString>) {
        self.variables.push((name.into(), value.into()));
    }

    fn cache(&self) -> EnvironmentCache {
        EnvironmentCache::new(self.path("cache")).with_host_variables(self.variables.clone())
    }

    /// Builds an environment, and returns the `VERSION@INDEX` of each module.
    fn install(&self, spec: &EnvironmentSpec, modules: &str) -> String {
        installed(&get(&self.cache(), spec).expect("built"), modules)
    }
}

impl Drop for IndexedHost {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn get(cache: &EnvironmentCache, spec: &EnvironmentSpec) -> Result<BuiltEnvironment, String> {
    let log = |line: &str| {
        assert!(!line.contains(PASSWORD), "{line}");
        ControlFlow::Continue(())
    };
    cache.get_or_build(spec, log).map_err(|error| error.to_string())
}

fn installed(built: &BuiltEnvironment, modules: &str) -> String {
    let script = "import pip, sys; print(*(__import__(name).ID for name in sys.argv[1:]), end='')";
    let mut python = Command::new(built.path.join("bin/python"));
    let output = python.args(["-c", script]).args(modules.split(' ')).output().expect("runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

fn list(requirements: impl Into<String>) -> EnvironmentSpec {
    EnvironmentSpec { requirements: requirements.into(), ..EnvironmentSpec::default() }
}

fn check_index_precedence(mut host: IndexedHost) {
    let cuda = host.index("cu126");
    let staged = EnvironmentSpec { index: Some(cuda.clone()), ..list("torch") };
    assert_eq!(host.install(&staged, "torch"), "2.9.0+cu126@cu126");
    assert_eq!(
        host.install(&list(format!("--index-url {cuda}\ntorch")), "torch"),
        "2.9.0+cu126@cu126"
    );
    let extra = list(format!("--extra-index-url {cuda}\ntorch==2.9.0+cu126\nrequests>=2.32"));
    assert_eq!(host.install(&extra, "torch requests"), "2.9.0+cu126@cu126 2.32.0@main");

    let index = Some(PackageIndex { url: cuda.clone(), ..PackageIndex::default() });
    let locked = vec![
        LockedPackage { requirement: "torch==2.9.0+cu126".into(), index },
        LockedPackage { requirement: "accelerate==1.0".into(), index: None },
    ];
    let locked = EnvironmentSpec { locked, ..list("") };
    assert_eq!(host.install(&locked, "torch accelerate"), "2.9.0+cu126@cu126 1.0@main");

    assert_eq!(host.install(&list("torch"), "torch"), "2.11.0@main");
    std::fs::write(host.path("pip.conf"), format!("[global]\nindex-url = {cuda}\n"))
        .expect("written");
    host.set("PIP_CONFIG_FILE", host.path("pip.conf"));
    host.set("PIP_INDEX_URL", "");
    assert_eq!(host.install(&list("torch"), "torch"), "2.9.0+cu126@cu126");
}

fn check_builds_without_isolation(host: &IndexedHost) {
    let error = get(&host.cache(), &list("flash-attn\ntorch")).expect_err("it needs torch");
    assert!(
        error.contains("imports `torch`") && error.contains("no-build-isolation: ["),
        "{error}"
    );
    // The second build must not reuse the wheel of the first.
    for torch in ["2.11.0", "2.9.0+cu126"] {
        let text = format!("--extra-index-url {}\nflash-attn\ntorch=={torch}", host.index("cu126"));
        let spec = EnvironmentSpec { no_build_isolation: vec!["Flash_Attn".into()], ..list(text) };
        let found = host.install(&spec, "flash_attn einops");
        assert!(
            found.starts_with(&format!("1.0@{torch}@")) && found.ends_with(" 1.0@main"),
            "{found}"
        );
    }
}

fn check_secrets(host: &IndexedHost) {
    let private = host.index("private").replace("://", "://ci:${TOKEN}@");
    let direct =
        format!("einops @ {}/main/files/einops-1.0-py3-none-any.whl?t=${{TOKEN}}", host.url);
    let spec = list(format!("--index-url {private}\ninhouse\n{direct}"));
    let cache = |project: &str, value: &str| {
        let values = vec![("TOKEN".into(), value.into())];
        host.cache().with_secrets(Some(BuildSecrets { project: project.into(), values }))
    };
    let built = get(&cache("a", PASSWORD), &spec).expect("built");
    assert_eq!(installed(&built, "inhouse einops"), "1.0@private 1.0@main");
    let found = Command::new("grep").args(["-rl", PASSWORD]).arg(host.path("")).output();
    assert_eq!(String::from_utf8_lossy(&found.expect("grep").stdout), "");
    assert!(get(&cache("a", "rotated-password"), &spec).expect("found").cached);
    let error = get(&cache("b", "wrong-password"), &spec).expect_err("another project");
    assert!(!error.contains("wrong-password"), "{error}");
    let error = get(&host.cache(), &spec).expect_err("no secret");
    assert!(error.contains("`${TOKEN}` is not set"), "{error}");
}

#[test]
fn uv_takes_packages_from_the_indexes_that_pip_would() {
    if !skip_without(&["uv"]) {
        check_index_precedence(IndexedHost::start(&["uv"]));
    }
}

#[test]
fn uv_builds_without_isolation() {
    if !skip_without(&["uv"]) {
        check_builds_without_isolation(&IndexedHost::start(&["uv"]));
    }
}

#[test]
fn uv_builds_with_secrets() {
    if !skip_without(&["uv"]) {
        check_secrets(&IndexedHost::start(&["uv"]));
    }
}

#[test]
fn public_package_replaces_no_private_one_and_a_fork_gets_neither() {
    if skip_without(&["uv"]) {
        return;
    }
    let mut host = IndexedHost::start(&["uv"]);
    let private = host.index("private").replace("://", &format!("://ci:{PASSWORD}@"));
    let pip_conf = host.path("pip.conf");
    std::fs::write(&pip_conf, format!("[global]\nextra-index-url = {private}\n")).expect("written");
    host.set("PIP_CONFIG_FILE", pip_conf);
    let spec = list("inhouse\neinops");
    assert_eq!(host.install(&spec, "inhouse einops"), "1.0@private 1.0@main");

    let pytorch = host.index("download.pytorch.org");
    let with_pytorch = list(format!("--extra-index-url {pytorch}\ninhouse\naccelerate\nrequests"));
    assert_eq!(
        host.install(&with_pytorch, "inhouse torch requests"),
        "1.0@private 2.11.0+cu126@download.pytorch.org 2.32.0@main"
    );
    let main = host.index("main");
    let index = host.index("private").replace("://", "://ci:${TOKEN}@");
    let as_default = list(format!("-i {index}\n--extra-index-url {main}\ninhouse\neinops"));
    let values = vec![("TOKEN".into(), PASSWORD.into())];
    let cache = host.cache().with_secrets(Some(BuildSecrets { project: "a".into(), values }));
    let built = get(&cache, &as_default).expect("built");
    assert_eq!(installed(&built, "inhouse einops"), "1.0@private 1.0@main");

    let scope = CacheScope { name: "fork".into(), home: host.path("home") };
    let error = get(&host.cache().with_scope(Some(scope)), &spec).expect_err("no credentials");
    assert!(error.contains("no credentials for the package index 127.0.0.1"), "{error}");
}

#[test]
fn fork_takes_no_public_package_if_the_private_index_answers_404() {
    if skip_without(&["uv"]) {
        return;
    }
    let mut host = IndexedHost::start(&["uv"]);
    let url = host.index("hidden");
    let assert_refused = |host: &IndexedHost, spec: &EnvironmentSpec| {
        let scope = CacheScope { name: "fork".into(), home: host.path("home") };
        let error = get(&host.cache().with_scope(Some(scope)), spec).expect_err("no credentials");
        assert!(error.contains("no credentials for the package index"), "{error}");
    };

    let index = PackageIndex { name: "corp".into(), url: url.clone(), is_flat: false };
    let uv = Some(UvSources { indexes: vec![index], ..UvSources::default() });
    let named = EnvironmentSpec { uv, ..list("inhouse") };
    for secret in ["UV_INDEX_CORP_PASSWORD", "PIP_EXTRA_INDEX_URL"] {
        let mut spec = named.clone();
        let placeholder = runyard_text::index_placeholder(secret).expect("configures an index");
        spec.variables.insert(secret.into(), placeholder);
        assert_refused(&host, &spec);
    }

    let netrc = format!("machine localhost login ci password {PASSWORD}");
    std::fs::write(host.path(".netrc"), netrc).expect("written");
    let by_name = url.replace("127.0.0.1", "localhost");
    assert_refused(&host, &list(format!("--extra-index-url {by_name}\ninhouse")));

    let uv_toml = host.path(".config/uv/uv.toml");
    std::fs::create_dir_all(host.path(".config/uv")).expect("created");
    std::fs::write(uv_toml, format!("[[index]]\nname = 'corp'\nurl = '{url}'")).expect("written");
    host.set("UV_INDEX_CORP_PASSWORD", PASSWORD);
    assert_refused(&host, &list("inhouse"));
}

#[test]
#[ignore = "long: each environment takes pip several seconds"]
fn pip_takes_packages_from_the_same_indexes() {
    check_index_precedence(IndexedHost::start(&[]));
}

#[test]
#[ignore = "long: each environment takes pip several seconds"]
fn pip_builds_without_isolation_and_with_secrets() {
    let host = IndexedHost::start(&[]);
    check_builds_without_isolation(&host);
    check_secrets(&host);
}

#[test]
fn missing_installer_is_named() {
    let host = IndexedHost::start(&[]);
    let uv = EnvironmentSpec { uv: Some(UvSources::default()), ..list("") };
    assert!(get(&host.cache(), &uv).expect_err("no uv").contains("requires `uv`"));
    let conda = EnvironmentSpec { conda: Some(CondaPackages::default()), ..list("") };
    assert!(get(&host.cache(), &conda).expect_err("none").contains("requires `micromamba`"));
}

#[test]
fn uv_asks_its_mirror_for_a_missing_python() {
    if skip_without(&["uv"]) {
        return;
    }
    let mut host = IndexedHost::start(&["uv"]);
    host.set("UV_PYTHON_INSTALL_MIRROR", host.url.clone());
    let spec = EnvironmentSpec { python: Some("3.9.19".into()), ..list("") };
    let error = get(&host.cache(), &spec).expect_err("the mirror is empty");
    assert!(error.contains("cannot download it") && error.contains("cpython-3.9.19"), "{error}");
    assert!(error.contains(&host.url), "{error}");
}

#[test]
fn pyenv_shim_of_uv_works_in_a_project_whose_python_version_is_missing() {
    if skip_without(&["uv"]) {
        return;
    }
    let host = IndexedHost::start(&["uv"]);
    std::fs::remove_file(host.path("bin/uv")).expect("removed");
    // This machine's uv may be a shim too, so start it as the test's own shell would.
    let path = std::env::var("PATH").expect("a PATH");
    let cwd = std::env::current_dir().expect("a working directory");
    let version = std::env::var("PYENV_VERSION").unwrap_or_default();
    host.install_pyenv_uv(&format!(
        r#"cd {cwd:?} && PATH={path:?} PYENV_VERSION={version:?} exec uv --directory "$OLDPWD" "$@""#
    ));

    // As with `runyard dev`, the cache is below the project's directory.
    let project = "[project]\nname = 'app'\nversion = '1'\ndependencies = ['einops']\n";
    let lock = "version = 1\nrequires-python = '>=3.9'\n\
        [[package]]\nname = 'app'\nversion = '1'\nsource = { virtual = '.' }\ndependencies = [{ name = 'einops' }]\n\
        [[package]]\nname = 'einops'\nversion = '1.0'\nsource = { registry = 'INDEX' }\n";
    let lock = lock.replace("INDEX", &host.index("main"));
    for (name, text) in
        [("pyproject.toml", project), ("uv.lock", &lock), (".python-version", "3.11.99\n")]
    {
        std::fs::write(host.path(name), text).expect("written");
    }

    // A scope also hides most of the agent's variables from the build.
    let scope = CacheScope { name: "fork".into(), home: host.path("home") };
    let cache = host.cache().with_scope(Some(scope));
    let exported = cache.export_uv_lock(host.root.path()).expect("exported");
    let built = get(&cache, &list(exported)).expect("built");
    assert_eq!(installed(&built, "einops"), "1.0@main");
}

#[test]
fn pyenv_shim_counts_only_if_the_stage_user_can_read_its_uv() {
    let is_root = nix::unistd::Uid::effective().is_root();
    let (true, Some(nobody)) = (is_root, Account::find("nobody").expect("the list of users"))
    else {
        return skip("building as another user needs root and the user `nobody`");
    };
    let host = IndexedHost::start(&[]);
    host.install_pyenv_uv("echo einops==1.0");
    let cache = host.cache().with_build_user(Some((nobody, host.path("home"))));
    let set_mode = |name, mode| {
        std::fs::set_permissions(host.path(name), Permissions::from_mode(mode)).expect("set")
    };

    set_mode("", 0o755);
    assert_eq!(cache.export_uv_lock(host.root.path()).expect("exported"), "einops==1.0\n");

    for private in ["pyenv/versions", "pyenv"] {
        set_mode(private, 0o700);
        let exported = cache.export_uv_lock(host.root.path());
        assert!(matches!(exported, Err(EnvironmentError::NoUv { .. })), "{private}: {exported:?}");
    }
}

#[test]
fn conda_file_of_another_platform_gets_only_the_solver_error_and_a_remedy() {
    if skip_without(&["micromamba", "bash"]) {
        return;
    }
    let host = IndexedHost::start(&["micromamba"]);
    let channel = host.url.replace("://", &format!("://ci:{PASSWORD}@")) + "/private";
    for count in [1, 50] {
        let packages = (0..count).map(|n| format!("vc{n}=14.2=h21ff451_1")).collect();
        let channels = vec![channel.clone(), "nodefaults".into()];
        let spec =
            EnvironmentSpec { conda: Some(CondaPackages { channels, packages }), ..list("") };
        let error = get(&host.cache(), &spec).expect_err("unsolvable");
        assert!(error.contains("h21ff451_1") && error.contains("--from-history"), "{error}");
        assert!(error.lines().count() < 10 && !error.contains("Starting"), "{error}");
    }
}

#[test]
fn conda_environment_is_built_activated_and_evicted() {
    if skip_without(&["micromamba", "bash"]) {
        return;
    }
    let host = IndexedHost::start(&["micromamba"]);
    let channels =
        vec![host.url.replace("://", "://ci:${TOKEN}@") + "/private", "nodefaults".into()];
    let spec = EnvironmentSpec {
        conda: Some(CondaPackages { channels, packages: vec!["tool".into()] }),
        ..list("")
    };
    let values = vec![("TOKEN".into(), PASSWORD.into())];
    let cache = host.cache().with_secrets(Some(BuildSecrets { project: "a".into(), values }));
    drop(get(&cache, &spec).expect("built"));
    let built = get(&cache, &spec).expect("found");
    assert!(built.cached);
    let mut variables = Vec::new();
    built.activation.apply(&mut variables, |_| false);
    assert!(
        variables.contains(&("CONDA_PREFIX".into(), built.path.clone().into())),
        "{variables:?}"
    );
    assert!(
        variables.contains(&("TOOL_HOME".into(), built.path.join("tool").into())),
        "{variables:?}"
    );
    let key = built.key.clone();
    drop(built);
    until("the eviction", || cache.evict(0).keys == [key.clone()]);
}
