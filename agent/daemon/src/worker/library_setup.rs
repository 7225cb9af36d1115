//! Configures a worker's ML libraries: passes on the operator's settings, and chooses where Hugging
//! Face, PyTorch, Triton and vLLM keep their caches.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::{AccessFlags, faccessat};
use runyard_proto::agent::WorkerSpec;
use runyard_runtime::Account;
use runyard_runtime::container::BindMount;

use super::operator_settings::is_cache_directory;
use crate::stored_pipelines;

/// Each library's cache variable, its directory in the project's cache, and shell patterns that
/// match if an image ships files in the library's default location.
const CACHES: [(&str, &str, &str); 5] = [
    (HF_HOME, "huggingface", r#""$cache"/huggingface/hub/*--* "$cache"/huggingface/datasets/*"#),
    ("TORCH_HOME", "torch", r#""$cache"/torch/hub/*"#),
    ("TRITON_CACHE_DIR", "triton", r#""$HOME"/.triton/cache/*"#),
    ("TORCHINDUCTOR_CACHE_DIR", "inductor", ""),
    ("VLLM_CACHE_ROOT", "vllm", r#""$cache"/vllm/torch_compile_cache/*"#),
];
const HF_HOME: &str = "HF_HOME";
const HF_TOKEN_PATH: &str = "HF_TOKEN_PATH";
/// The settings that name a file which NCCL reads, and which a container therefore needs.
const NCCL_FILES: [&str; 3] = ["NCCL_TOPO_FILE", "NCCL_GRAPH_FILE", "NCCL_CONF_FILE"];

/// Returns whether a variable names the cache of a library or an installer.
pub(super) fn is_cache_variable(name: &str) -> bool {
    is_cache_directory(name)
        || CACHES.iter().any(|(variable, ..)| *variable == name)
        || matches!(name, "XDG_CACHE_HOME" | "PIP_CACHE_DIR" | "UV_CACHE_DIR")
}

/// The properties of the node that a worker's setup depends on.
#[derive(Debug)]
pub(super) struct LibraryHost<'a> {
    /// The library variables that the node's operator has set in the agent's environment.
    pub(super) operator_settings: &'a [(String, String)],
    /// The file in which the agent's own user saves a Hugging Face login. It need not exist.
    pub(super) login_file: Option<PathBuf>,
    /// On a workstation, the cluster's name for the agent's own user.
    pub(super) owner: Option<&'a str>,
    /// The project's stage user; `None` for the agent's own.
    pub(super) stage_user: Option<&'a Account>,
    /// Whether the worker runs as the same user as the project's host processes.
    pub(super) is_stage_user: bool,
    /// The project's framework cache, if the worker uses it.
    pub(super) project_cache: Option<PathBuf>,
    /// A directory that is deleted with the worker.
    pub(super) tmp: PathBuf,
}

/// The variables and directories for a worker's libraries.
#[derive(Debug, Default)]
pub(super) struct LibrarySetup {
    /// Variables that the stage's own `env` overrides.
    pub(super) variables: Vec<(String, String)>,
    /// A container's cache variables, which apply only if its image has no such cache.
    pub(super) image_defaults: Vec<CacheDefault>,
    /// Host paths that the worker must see.
    pub(super) mounts: Vec<BindMount>,
    /// The operator's token files, which the worker must not see.
    pub(super) hidden_token_files: Vec<PathBuf>,
    /// Lines for the worker's log.
    pub(super) notices: Vec<String>,
}

/// The variables that move one library's cache.
#[derive(Debug)]
pub(super) struct CacheDefault {
    /// The library's main cache variable.
    pub(super) name: &'static str,
    /// Shell patterns for the files in the library's default location. `$cache` is `~/.cache`.
    pub(super) default_patterns: &'static str,
    pub(super) variables: Vec<(String, String)>,
}

/// Returns a worker's setup. Creates the operator's cache directories if necessary, and blocks.
pub(super) fn library_setup(spec: &WorkerSpec, host: &LibraryHost<'_>) -> LibrarySetup {
    let mut setup = LibrarySetup::default();
    let is_container = !spec.image.is_empty();
    // Only a run for a fork's pull request has a cache scope of its own.
    let is_fork = !spec.cache_scope.is_empty();
    let is_own_user = !is_container && !is_fork && host.stage_user.is_none();
    let is_owners_run = !spec.started_by.is_empty() && host.owner == Some(spec.started_by.as_str());
    let shares_home = is_own_user && stored_pipelines::uses_home_caches(spec);
    let shares_login = shares_home || is_own_user && is_owners_run;

    let mut caches = Vec::new();
    for (name, value) in host.operator_settings {
        let is_path = value.starts_with('/');
        if is_cache_directory(name) {
            // `HF_HUB_CACHE` and its like would override the stage's own `HF_HOME`.
            let is_overridden = name.starts_with("HF_") && spec.env.contains_key(HF_HOME);
            if !is_fork && !is_overridden && !spec.env.contains_key(name) {
                caches.extend(if is_container {
                    setup.share_with_container(name, Path::new(value), host)
                } else {
                    setup.share_with_process(name, value, host)
                });
            }
        } else if !is_container || !is_path {
            setup.variables.push((name.clone(), value.clone()));
        } else if NCCL_FILES.contains(&name.as_str()) && Path::new(value).is_file() {
            setup.mounts.push(BindMount { path: value.into(), read_only: true });
            setup.variables.push((name.clone(), value.clone()));
        }
    }

    let is_set =
        |caches: &[(String, String)], name: &str| caches.iter().any(|(listed, _)| listed == name);
    if let Some(dir) = &host.project_cache {
        setup.mounts.push(BindMount { path: dir.clone(), read_only: false });
        for (name, folder, _) in CACHES {
            if !is_set(&caches, name) && !spec.env.contains_key(name) {
                caches.push((name.to_owned(), path_text(&dir.join(folder))));
            }
        }
    }

    if !shares_home && is_set(&caches, HF_HOME) {
        let token = match &host.login_file {
            // The library would look for the login in the project's cache.
            Some(file) if shares_login => file.clone(),
            // Neither read the operator's token, nor leave a stage's login in a shared directory.
            _ => host.tmp.join(".huggingface/token"),
        };
        caches.push((HF_TOKEN_PATH.to_owned(), path_text(&token)));
    }
    if !shares_login && !is_container {
        setup.hidden_token_files = token_files(host);
    }

    if !is_container {
        setup.variables.extend(caches);
        return setup;
    }
    for (name, _, default_patterns) in CACHES {
        let is_for_library =
            |variable: &str| variable == name || (name == HF_HOME && variable.starts_with("HF_"));
        let variables: Vec<_> =
            caches.iter().filter(|(variable, _)| is_for_library(variable)).cloned().collect();
        if !variables.is_empty() {
            setup.image_defaults.push(CacheDefault { name, default_patterns, variables });
        }
    }
    setup
}

impl LibrarySetup {
    /// Returns the variable for an operator's cache directory, unless the stage user cannot use it.
    fn share_with_process(
        &mut self,
        name: &str,
        value: &str,
        host: &LibraryHost<'_>,
    ) -> Vec<(String, String)> {
        let path = Path::new(value);
        if path.is_absolute() {
            let is_usable = prepare_directory(path, host);
            if !is_usable && let Some(user) = host.stage_user {
                self.notices.push(format!(
                    "warning: ignoring this node's {name}={value}, because the user {} has no \
                     access to it; the node's operator can change its owner",
                    user.name
                ));
                return Vec::new();
            }
            self.mounts.push(BindMount { path: path.into(), read_only: false });
        }
        vec![(name.to_owned(), value.to_owned())]
    }

    /// Mounts an operator's cache directory and returns its variables. Of `HF_HOME`, only the
    /// models and datasets are mounted, because it also holds the token.
    fn share_with_container(
        &mut self,
        name: &str,
        path: &Path,
        host: &LibraryHost<'_>,
    ) -> Vec<(String, String)> {
        // Files that root writes there would block the stage user, or be setuid root.
        let read_only = !host.is_stage_user;
        if !path.is_absolute() || (read_only && !is_offline(host.operator_settings)) {
            return Vec::new();
        }

        let mut parts = vec![(name, path.to_owned())];
        if name == HF_HOME {
            parts = vec![
                ("HF_HUB_CACHE", path.join("hub")),
                ("HF_DATASETS_CACHE", path.join("datasets")),
            ];
            parts.retain(|(part, _)| !host.operator_settings.iter().any(|(set, _)| set == part));
            prepare_directory(path, host);
        }

        // The engine would follow a symlink that a stage left in a shared directory.
        let is_plain = |dir: &Path| name != HF_HOME || !dir.is_symlink();
        parts.retain(|(_, dir)| is_plain(dir) && prepare_directory(dir, host));
        self.mounts.extend(parts.iter().map(|(_, dir)| BindMount { path: dir.clone(), read_only }));
        parts.into_iter().map(|(part, dir)| (part.to_owned(), path_text(&dir))).collect()
    }
}

/// Creates a directory as the stage user if it is missing. Returns whether that user can use it:
/// write it, or read it on a node that downloads nothing.
fn prepare_directory(path: &Path, host: &LibraryHost<'_>) -> bool {
    let needed =
        if is_offline(host.operator_settings) { AccessFlags::R_OK } else { AccessFlags::W_OK };
    let prepare = || {
        fs_err::create_dir_all(path).is_ok()
            && faccessat(AT_FDCWD, path, needed | AccessFlags::X_OK, AtFlags::AT_EACCESS).is_ok()
    };
    match host.stage_user {
        Some(user) => user.with_fs_identity(prepare).unwrap_or(false),
        None => prepare(),
    }
}

fn is_offline(settings: &[(String, String)]) -> bool {
    let is_true = |value: &str| ["1", "on", "yes", "true"].contains(&&*value.to_lowercase());
    settings.iter().any(|(name, value)| name == "HF_HUB_OFFLINE" && is_true(value))
}

/// Returns the existing files in which Hugging Face keeps the operator's tokens.
fn token_files(host: &LibraryHost<'_>) -> Vec<PathBuf> {
    let homes = host.operator_settings.iter().filter(|(name, _)| name == HF_HOME);
    let tokens = homes.map(|(_, home)| Path::new(home).join("token"));
    let tokens = tokens.chain(host.login_file.clone());
    let files = tokens.flat_map(|token| [token.with_file_name("stored_tokens"), token]);
    let files: BTreeSet<_> = files.filter_map(|file| file.canonicalize().ok()).collect();
    files.into_iter().filter(|file| file.is_file()).collect()
}

fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests;
