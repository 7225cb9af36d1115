use runyard_proto::agent::{HubSnapshot, Input};

use super::super::library_setup::{LibraryHost, library_setup};
use super::*;

/// A directory with a project's cache, a home, and one worker's `work` and `tmp`.
struct Node(tempfile::TempDir);

impl Node {
    fn with_files(files: &[&str]) -> Self {
        let node = Self(tempfile::tempdir().expect("a directory"));
        fs_err::create_dir(node.path("tmp")).expect("created");
        for file in files.iter().map(|file| node.path(file)) {
            fs_err::create_dir_all(file.parent().expect("a parent")).expect("created");
            fs_err::write(file, "content").expect("written");
        }
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns the variables that a worker gets.
    fn start(&self, spec: &WorkerSpec, settings: &[(String, String)]) -> Vec<(String, String)> {
        let host = LibraryHost {
            operator_settings: settings,
            login_file: None,
            owner: None,
            stage_user: None,
            is_stage_user: true,
            project_cache: (spec.pipeline_version >= 2).then(|| self.path("project")),
            tmp: self.path("tmp"),
        };
        let mut setup = library_setup(spec, &host);
        let (data, home) = (vec![self.path("work")], Some(self.path("home")));
        let paths = WorkerPaths { tmp: self.path("tmp"), data, home, xdg_cache: None, user: None };
        make_private(&mut setup, spec, &paths).expect("linked");

        let defaults = setup.image_defaults.into_iter().flat_map(|cache| cache.variables);
        setup.variables.into_iter().chain(defaults).collect()
    }
}

fn version(pipeline_version: u32) -> WorkerSpec {
    WorkerSpec { pipeline_version, ..WorkerSpec::default() }
}

#[test]
fn processes_and_containers_get_private_caches_whatever_the_operator_sets() {
    let node = Node::with_files(&[]);
    let shared = node.path("operator").to_string_lossy().into_owned();
    let settings = [HF_DATASETS_CACHE, "HF_MODULES_CACHE", DATASETS_SUBDIRECTORIES[1]]
        .map(|name| (name.to_owned(), shared.clone()));

    for spec in [version(1), version(2), WorkerSpec { image: "busybox".into(), ..version(2) }] {
        for settings in [&settings[..], &[]] {
            let variables = node.start(&spec, settings);
            for (name, dir) in HF_CACHES {
                assert_eq!(value_of(&variables, name), Some(node.path("tmp").join(dir)));
            }
            assert!(variables.iter().all(|(_, value)| *value != shared), "{variables:?}");
        }
    }

    let own_home = WorkerSpec { env: [(HF_HOME.into(), "out/hf".into())].into(), ..version(2) };
    assert_eq!(value_of(&node.start(&own_home, &[]), HF_DATASETS_CACHE), None);
}

#[test]
fn stage_with_a_shared_hf_home_gets_a_private_cache_and_keeps_its_hub_tables() {
    let table = format!("org___imdb/default/0.0.0/{}/train.arrow", "a".repeat(40));
    for is_absolute in [true, false] {
        let node = Node::with_files(&[&format!("home/hf/datasets/{table}")]);
        let hf_home = if is_absolute { node.path("home/hf") } else { "~/hf".into() };
        let env = [(HF_HOME.into(), hf_home.display().to_string())].into();
        let spec = WorkerSpec { env, ..version(2) };

        let private = value_of(&node.start(&spec, &[]), HF_DATASETS_CACHE).expect("set");
        assert_eq!(private, node.path("tmp").join(DATASETS_DIR));
        assert!(private.join(&table).is_file());

        let container = WorkerSpec { image: "busybox".into(), ..spec };
        assert_eq!(value_of(&node.start(&container, &[]), HF_DATASETS_CACHE), None);
    }
}

#[test]
fn only_tables_of_hub_commits_that_no_input_contradicts_are_linked() {
    let commit = "a".repeat(40);
    let files = [
        (format!("org___imdb/default/0.0.0/{commit}/train.arrow"), true),
        (format!("org___imdb/default/0.0.0/{commit}/cache-1f.arrow"), false),
        (format!("org___my_rows/default/0.0.0/{commit}/train.arrow"), false),
        ("data/default/0.0.0/0123456789abcdef/train.arrow".to_owned(), false),
    ];
    let folder = "datasets--org--MyRows".to_owned();
    let hub = Some(HubSnapshot { folder, revision: "main".into(), commit: "b".repeat(40) });
    let inputs = vec![Input { hub, ..Input::default() }];

    for (pipeline_version, cache) in [(1, "home/.cache"), (2, "project")] {
        let paths =
            files.each_ref().map(|(file, _)| format!("{cache}/huggingface/datasets/{file}"));
        let node = Node::with_files(&paths.each_ref().map(String::as_str));
        node.start(&WorkerSpec { inputs: inputs.clone(), ..version(pipeline_version) }, &[]);
        for (file, is_linked) in &files {
            let link = node.path("tmp").join(DATASETS_DIR).join(file);
            assert_eq!(link.is_file(), *is_linked, "{file}");
        }
    }
}

#[test]
fn torch_hub_keeps_its_downloads_but_no_copy_of_the_workers_own_weights() {
    let shared = [
        "project/torch/hub/checkpoints/model.pth",
        "project/torch/hub/checkpoints/resnet50.pth",
        "project/torch/hub/org_repo_main/hubconf.py",
    ];
    let node = Node::with_files(&shared);
    let torch_home = |node: &Node| value_of(&node.start(&version(2), &[]), TORCH_HOME);
    assert_eq!(torch_home(&node), Some(node.path("project/torch")));

    let node = Node::with_files(&[&shared[..], &["work/inputs/base/model.pth"]].concat());
    let private = torch_home(&node).expect("set");
    let is_visible = shared.map(|file| private.join(&file["project/torch/".len()..]).is_file());
    assert_eq!(is_visible, [false, true, true]);
}

#[test]
fn only_modules_that_are_named_after_their_content_stay_shared() {
    let shared = tempfile::tempdir().expect("a directory");
    for name in ["evaluate_modules", "transformers_modules"] {
        fs_err::create_dir(shared.path().join(name)).expect("created");
    }

    let links = super::hashed_module_links(shared.path());
    let targets: Vec<_> = links.into_iter().map(|(_, target)| target).collect();
    assert_eq!(targets, [shared.path().join("evaluate_modules")]);
}
