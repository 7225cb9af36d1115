//! Finds a work tree's LFS files and downloads their objects with `git lfs`.
//!
//! Git-lfs runs in the bare repository and never sees the commit's `.lfsconfig`. Only the server's
//! URL, once validated, and the `fetchinclude` and `fetchexclude` patterns are taken from it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::disk::disk_io;
use crate::error::{GitError, GitErrorKind};
use crate::lfs_cache::{self, LfsPointer, POINTER_BYTES};
use crate::store::LFS_DIR;
use crate::tree::{CommitTree, EntryKind};
use crate::url::{GitUrl, UrlKind};
use crate::work_tree::{CheckoutWriter, WorkTree};

const OPERATION: &str = "download the commit's LFS files";

type LfsConfig = BTreeMap<String, String>;

impl CheckoutWriter<'_> {
    pub(crate) async fn write_lfs_files(
        &mut self,
        work_tree: &WorkTree,
        tree: &CommitTree,
    ) -> Result<(), GitError> {
        let pointers = find_pointers(work_tree, tree).await?;
        if pointers.is_empty() {
            return Ok(());
        }

        let config = tree.read_config_file(&work_tree.repository, ".lfsconfig").await?;
        let pointers = self.select_pointers(work_tree, &config, pointers).await?;
        if pointers.is_empty() {
            return Ok(());
        }

        // A fork's commit may use only the LFS server that a commit of the repository itself names.
        if let Some(trusted_tree) = work_tree.trusted_tree().await? {
            let trusted_config =
                trusted_tree.read_config_file(&work_tree.repository, ".lfsconfig").await?;
            if configured_server(&trusted_config) != configured_server(&config) {
                let cause = format!("the LFS server differs from that at {}", trusted_tree.commit);
                return Err(GitError::new(GitErrorKind::Untrusted, OPERATION, cause));
            }
        }

        let server = self.lfs_server(work_tree, &config)?;
        for pointer in &pointers {
            if pointer.has_extension {
                let cause = format!("{:?} needs an LFS extension", pointer.entry.path);
                return Err(GitError::new(GitErrorKind::Refused, OPERATION, cause));
            }
            self.size.add_bytes(pointer.bytes)?;
        }

        let cache = work_tree.repository.dir.join(LFS_DIR);
        let bytes_max = self.size.bytes_max;
        let replace_cached = |pointers| {
            let (cache, dir) = (cache.clone(), work_tree.dir.clone());
            disk_io(move || lfs_cache::replace_cached(pointers, &cache, &dir))
        };
        let uncached_pointers = replace_cached(pointers.clone()).await?;
        if uncached_pointers.is_empty() {
            return Ok(());
        }

        let cache_to_trim = cache.clone();
        disk_io(move || lfs_cache::trim(&cache_to_trim, &pointers, bytes_max)).await?;
        self.download(work_tree, &server, &uncached_pointers).await?;
        let Some(pointer) = replace_cached(uncached_pointers).await?.pop() else { return Ok(()) };
        let cause = format!("git-lfs did not deliver the content of {:?}", pointer.entry.path);
        Err(GitError::new(GitErrorKind::NotPushed, OPERATION, cause))
    }

    /// Returns the pointers that a clone replaces, and records the others in the checkout.
    async fn select_pointers(
        &mut self,
        work_tree: &WorkTree,
        config: &LfsConfig,
        pointers: Vec<LfsPointer>,
    ) -> Result<Vec<LfsPointer>, GitError> {
        let path_of = |pointer: &LfsPointer| pointer.entry.path.as_os_str().as_bytes().to_vec();
        let command = self
            .git_command(work_tree, "read the attributes of LFS files")
            .args(["check-attr", "--cached", "-z", "--stdin", "filter"])
            .stdin(pointers.iter().map(path_of).collect::<Vec<_>>().join(&0));
        let output = command.run().await?;
        let fields: Vec<&[u8]> = output.split(|&byte| byte == 0).collect();
        let records = fields.as_chunks().0.iter();
        let tracked_paths: BTreeSet<&[u8]> =
            records.filter_map(|&[path, _, filter]| (filter == b"lfs").then_some(path)).collect();

        let included_paths = self.matching_paths(work_tree, config.get("lfs.fetchinclude")).await?;
        let excluded_paths = self.matching_paths(work_tree, config.get("lfs.fetchexclude")).await?;
        let (selected_pointers, skipped_pointers): (Vec<_>, Vec<_>) =
            pointers.into_iter().partition(|pointer| {
                let path = path_of(pointer);
                tracked_paths.contains(path.as_slice())
                    && included_paths.as_ref().is_none_or(|paths| paths.contains(&path))
                    && excluded_paths.as_ref().is_none_or(|paths| !paths.contains(&path))
            });

        if let Some(LfsPointer { entry, .. }) = skipped_pointers.first() {
            tracing::warn!(
                commit = work_tree.commit,
                count = skipped_pointers.len(),
                first = ?entry.path,
                "leaving untracked or excluded LFS pointer files"
            );
        }
        let dir = work_tree.dir.strip_prefix(self.checkout.path()).unwrap_or(&work_tree.dir);
        self.checkout
            .skipped_lfs_pointers
            .extend(skipped_pointers.iter().map(|pointer| dir.join(&pointer.entry.path)));
        Ok(selected_pointers)
    }

    /// Returns the paths that match comma-separated gitignore patterns, if there are any patterns.
    async fn matching_paths(
        &self,
        work_tree: &WorkTree,
        patterns: Option<&String>,
    ) -> Result<Option<BTreeSet<Vec<u8>>>, GitError> {
        let Some(patterns) = patterns.filter(|text| !text.trim().is_empty()) else {
            return Ok(None);
        };

        let file = self.checkout.temp_dir.path().join("lfs-patterns");
        let lines: Vec<&str> = patterns.split(',').map(str::trim).collect();
        fs_err::write(&file, lines.join("\n")).map_err(GitError::disk)?;

        let command = self.git_command(work_tree, "apply the patterns in .lfsconfig").args([
            "ls-files",
            "-z",
            "--cached",
            "--ignored",
            "--exclude-from",
        ]);
        let output = command.args([file]).run().await?;
        Ok(Some(output.split(|&byte| byte == 0).map(<[u8]>::to_vec).collect()))
    }

    /// Returns the LFS API's URL, or an SSH or local URL from which git-lfs derives it.
    fn lfs_server(&self, work_tree: &WorkTree, config: &LfsConfig) -> Result<GitUrl, GitError> {
        let refuse =
            |reason| GitError::new(GitErrorKind::Refused, "use the LFS server's URL", reason);
        let mut url = match configured_server(config) {
            Some(url) => GitUrl::parse_remote(url).map_err(refuse)?,
            None => work_tree.url.clone(),
        };
        let is_api = url.kind == UrlKind::Http && configured_server(config).is_some();

        url = self.connector.reachable_url(url);
        if url.kind == UrlKind::Ssh && !self.connector.has_ssh_key_for(&url) {
            url = url.on_http_server(&format!("https://{}", url.host)).unwrap_or(url);
        }

        // Git-lfs puts the path into a command for the server's shell without quoting it.
        let is_plain = |c: char| c.is_alphanumeric() || "/._-~+@".contains(c);
        if url.kind == UrlKind::Ssh && !url.path.chars().all(is_plain) {
            return Err(refuse("its path contains special characters"));
        }

        if url.kind == UrlKind::Http && !is_api {
            url = url.with_git_suffix();
            url.path += "/info/lfs";
        }
        Ok(url)
    }

    async fn download(
        &self,
        work_tree: &WorkTree,
        server: &GitUrl,
        pointers: &[LfsPointer],
    ) -> Result<(), GitError> {
        // A tree of just these pointers makes git-lfs fetch nothing else.
        let tree_line = |pointer: &LfsPointer| format!("100644 blob {0}\t{0}\n", pointer.entry.id);
        let lines: String =
            pointers.iter().map(tree_line).collect::<BTreeSet<_>>().into_iter().collect();
        let tree =
            work_tree.repository.git_command(OPERATION).args(["mktree"]).stdin(lines).run().await?;
        let tree = String::from_utf8_lossy(&tree);

        let fetch_command = |token_scope: &str| {
            let mut command = work_tree
                .repository
                .git_command(OPERATION)
                .config("remote.origin.url", &server.to_string())
                .config("lfs.ssh.autoMultiplex", "false")
                .config("lfs.transfer.maxRetries", "2")
                .args([Path::new("-C"), &work_tree.repository.dir])
                .args(["lfs", "fetch", "origin", tree.trim()])
                .limit_dir_growth(&work_tree.repository.dir.join(LFS_DIR), self.size.bytes_max);
            if server.kind == UrlKind::Http {
                command = command
                    .config("lfs.url", &server.to_string())
                    .config("lfs.basicTransfersOnly", "true");
            }
            self.connector.add_remote_access(command, server, Some(token_scope))
        };

        // Forges return an Authorization header for each download, and refuse a request with two, so the
        // token first goes only to the batch API. Other servers expect it with the downloads too.
        let batch_path = format!("{}/objects/batch", server.path.trim_end_matches('/'));
        let mut result = fetch_command(&batch_path)?.run().await;
        let is_refused = result.as_ref().is_err_and(|error| error.kind == GitErrorKind::Credential);
        if is_refused && self.connector.has_token_for(server) {
            let all_paths = "";
            result = fetch_command(all_paths)?.run().await;
        }
        result.map(drop).map_err(|error| self.connector.refine_credential_error(server, error))
    }
}

fn configured_server(config: &LfsConfig) -> Option<&String> {
    config.get("lfs.url").or_else(|| config.get("remote.origin.lfsurl"))
}

/// Reads the small files of the work tree, which needs no process, and returns the pointers.
async fn find_pointers(
    work_tree: &WorkTree,
    tree: &CommitTree,
) -> Result<Vec<LfsPointer>, GitError> {
    let small_files =
        tree.of_kind(EntryKind::File).filter(|entry| POINTER_BYTES.contains(&entry.bytes));
    let candidates: Vec<_> = small_files.cloned().collect();
    let dir = work_tree.dir.clone();

    disk_io(move || {
        let mut pointers = Vec::new();
        for entry in candidates {
            let content = fs_err::read(dir.join(&entry.path))?;
            pointers.extend(LfsPointer::parse(entry, &content));
        }
        Ok(pointers)
    })
    .await
}
