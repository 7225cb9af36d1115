use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// An operator's `HF_HOME` with a token, and a few other settings.
struct Operator {
    dir: tempfile::TempDir,
    settings: Vec<(String, String)>,
}

impl Operator {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        fs_err::write(dir.path().join("token"), "hf_x").expect("written");
        let home = path_text(dir.path());
        let settings = [(HF_HOME, &*home), ("NCCL_DEBUG", "INFO"), ("FI_PROVIDER_PATH", "/opt/fi")];
        Self { settings: settings.map(|(name, value)| (name.into(), value.into())).into(), dir }
    }

    fn host(&self) -> LibraryHost<'_> {
        LibraryHost {
            operator_settings: &self.settings,
            login_file: Some(self.dir.path().join("token")),
            owner: None,
            stage_user: None,
            is_stage_user: true,
            project_cache: Some("/project".into()),
            tmp: "/s/tmp".into(),
        }
    }

    fn lines<'a>(&self, variables: impl IntoIterator<Item = &'a (String, String)>) -> Vec<String> {
        let line = |(name, value): &(String, String)| {
            format!("{name}={value}").replace(&path_text(self.dir.path()), "/operator")
        };
        let mut lines: Vec<_> = variables.into_iter().map(line).collect();
        lines.sort();
        lines
    }
}

fn version(pipeline_version: u32) -> WorkerSpec {
    WorkerSpec { pipeline_version, ..WorkerSpec::default() }
}

fn container() -> WorkerSpec {
    WorkerSpec { image: "busybox".into(), ..version(2) }
}

#[test]
fn process_keeps_the_operators_directories_without_their_token() {
    let operator = Operator::new();
    let setup = library_setup(&version(2), &operator.host());
    let expected = [
        "FI_PROVIDER_PATH=/opt/fi",
        "HF_HOME=/operator",
        "HF_TOKEN_PATH=/s/tmp/.huggingface/token",
        "NCCL_DEBUG=INFO",
        "TORCHINDUCTOR_CACHE_DIR=/project/inductor",
        "TORCH_HOME=/project/torch",
        "TRITON_CACHE_DIR=/project/triton",
        "VLLM_CACHE_ROOT=/project/vllm",
    ];
    assert_eq!(operator.lines(&setup.variables), expected);
    assert!(
        setup
            .hidden_token_files
            .contains(&operator.dir.path().join("token").canonicalize().expect("real"))
    );
}

#[test]
fn version_1_process_of_the_agents_user_keeps_its_caches_and_login() {
    let operator = Operator::new();
    let setup = library_setup(&version(1), &LibraryHost { project_cache: None, ..operator.host() });
    let expected = ["FI_PROVIDER_PATH=/opt/fi", "HF_HOME=/operator", "NCCL_DEBUG=INFO"];
    assert_eq!(operator.lines(&setup.variables), expected);
    assert!(setup.hidden_token_files.is_empty());
}

#[test]
fn only_the_owners_process_on_a_workstation_gets_the_login() {
    let mut operator = Operator::new();
    operator.settings.clear();
    let by = |user: &str, spec| WorkerSpec { started_by: user.into(), ..spec };

    for (owner, spec, has_login) in [
        (Some("ann"), by("ann", version(2)), true),
        (Some("ann"), by("bob", version(2)), false),
        (Some("ann"), by("", version(2)), false),
        (Some(""), by("", version(2)), false),
        (None, by("ann", version(2)), false),
        (Some("ann"), WorkerSpec { cache_scope: "fork-1".into(), ..by("ann", version(2)) }, false),
        (Some("ann"), by("ann", container()), false),
    ] {
        let setup = library_setup(&spec, &LibraryHost { owner, ..operator.host() });
        let defaults = setup.image_defaults.iter().flat_map(|default| &default.variables);
        let lines = operator.lines(setup.variables.iter().chain(defaults));

        assert!(lines.contains(&"HF_HOME=/project/huggingface".to_owned()), "{lines:?}");
        let token = "HF_TOKEN_PATH=/operator/token".to_owned();
        assert_eq!(lines.contains(&token), has_login, "{owner:?} {spec:?}");
        let needs_no_hiding = has_login || !spec.image.is_empty();
        assert_eq!(setup.hidden_token_files.is_empty(), needs_no_hiding, "{owner:?} {spec:?}");
    }
}

#[test]
fn fork_gets_no_shared_directory() {
    let operator = Operator::new();
    for spec in [version(1), version(2), container()] {
        let spec = WorkerSpec { cache_scope: "fork-1".into(), ..spec };
        let setup = library_setup(&spec, &LibraryHost { project_cache: None, ..operator.host() });
        assert!(setup.mounts.is_empty() && setup.image_defaults.is_empty(), "{setup:?}");
        assert!(!setup.variables.iter().any(|(name, _)| name == HF_HOME), "{setup:?}");
    }
}

#[test]
fn own_hf_home_of_a_stage_is_not_overridden_by_more_specific_settings() {
    let mut operator = Operator::new();
    operator.settings.push(("HF_HUB_CACHE".into(), path_text(operator.dir.path())));
    let spec = WorkerSpec { env: [(HF_HOME.into(), "hf".into())].into(), ..version(2) };
    let setup = library_setup(&spec, &operator.host());
    assert!(!setup.variables.iter().any(|(name, _)| name.starts_with("HF_")), "{setup:?}");
}

#[test]
fn container_mounts_the_operators_models_but_not_the_token() {
    let mut operator = Operator::new();
    let setup = library_setup(&container(), &operator.host());
    assert_eq!(operator.lines(&setup.variables), ["NCCL_DEBUG=INFO"]);
    let expected = [
        "HF_DATASETS_CACHE=/operator/datasets",
        "HF_HOME=/project/huggingface",
        "HF_HUB_CACHE=/operator/hub",
        "HF_TOKEN_PATH=/s/tmp/.huggingface/token",
    ];
    assert_eq!(operator.lines(&setup.image_defaults[0].variables), expected);
    let mounts = |operator: &Operator, is_stage_user| {
        let setup = library_setup(&container(), &LibraryHost { is_stage_user, ..operator.host() });
        setup.mounts.into_iter().map(|mount| (mount.path, mount.read_only)).collect::<Vec<_>>()
    };
    let [hub, datasets] = ["hub", "datasets"].map(|name| operator.dir.path().join(name));
    let project = (PathBuf::from("/project"), false);
    let writable = [(hub.clone(), false), (datasets.clone(), false), project.clone()];
    assert_eq!(mounts(&operator, true), writable);
    assert_eq!(mounts(&operator, false), std::slice::from_ref(&project));
    operator.settings.push(("HF_HUB_OFFLINE".into(), "1".into()));
    assert_eq!(mounts(&operator, false), [(hub, true), (datasets, true), project]);
}

#[test]
fn directory_that_the_stage_user_cannot_write_is_replaced_with_a_warning() {
    let nobody = Account::find("nobody").expect("the list of users");
    let Some(nobody) = nobody.filter(|_| nix::unistd::geteuid().is_root()) else {
        return runyard_testkit::skip("it needs root, and a user `nobody`");
    };
    let operator = Operator::new();
    let host = LibraryHost { stage_user: Some(&nobody), ..operator.host() };
    for (mode, home, warnings) in [(0o755, "/project/huggingface", 1), (0o777, "/operator", 0)] {
        let mode = std::fs::Permissions::from_mode(mode);
        fs_err::set_permissions(operator.dir.path(), mode).expect("set");
        let setup = library_setup(&version(2), &host);
        assert!(operator.lines(&setup.variables).contains(&format!("HF_HOME={home}")), "{setup:?}");
        assert_eq!(setup.notices.len(), warnings);
    }
}
