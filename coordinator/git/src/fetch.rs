//! Lists a server's refs, and fetches refs and submodule commits into a bare repository.

use std::collections::{BTreeMap, BTreeSet};

use crate::disk::{children, disk_io, remove};
use crate::error::{GitError, GitErrorKind};
use crate::names::{is_object_id, is_ref_name, mirror_ref};
use crate::process::GitCommand;
use crate::remote::Connector;
use crate::store::BareRepository;
use crate::url::GitUrl;

/// The branches, tags and GitLab merge trains on a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteRefs {
    /// The branch that `HEAD` names, without `refs/heads/`. `None` if it has no commits.
    pub default_branch: Option<String>,
    /// Commit IDs by full ref name. Annotated tags are peeled. Names that are not UTF-8 are omitted.
    pub refs: BTreeMap<String, String>,
}

/// Lists the refs that match `patterns`, or all refs if it is empty.
pub(crate) async fn list_refs(
    connector: &Connector,
    patterns: &[&str],
) -> Result<RemoteRefs, GitError> {
    let build_command = |url: &str| {
        // Version 0 answers in one HTTP request instead of two.
        GitCommand::new(format!("list the refs of {url}"))
            .config("protocol.version", "0")
            .args(["ls-remote", "--symref", "--", url])
            .args(patterns)
    };
    let output = connector.run(&connector.url, build_command).await?;

    let mut remote_refs = RemoteRefs::default();
    let lines = output.split(|&byte| byte == b'\n').filter_map(|line| str::from_utf8(line).ok());
    for (value, name) in lines.filter_map(|line| line.split_once('\t')) {
        // The peeled value of a tag follows the tag, and replaces it.
        let name = name.strip_suffix("^{}").unwrap_or(name);
        if let (Some(branch), "HEAD") = (value.strip_prefix("ref: refs/heads/"), name) {
            remote_refs.default_branch = Some(branch.to_owned());
        } else if is_object_id(value) && is_ref_name(name) {
            remote_refs.refs.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(remote_refs)
}

/// Fetches from one URL into one repository.
pub(crate) struct Fetcher<'a> {
    pub(crate) connector: &'a Connector,
    pub(crate) url: &'a GitUrl,
    pub(crate) repository: &'a BareRepository,
    pub(crate) bytes_max: u64,
}

impl Fetcher<'_> {
    /// Fetches the full history of each ref whose commit is absent.
    pub(crate) async fn fetch_refs(
        &self,
        ref_commits: &[(String, String)],
    ) -> Result<(), GitError> {
        let Some((_, any_commit)) = ref_commits.first() else { return Ok(()) };
        match self.fetch_missing_refs(ref_commits, any_commit).await {
            // An unrecognized failure may come from a damaged repository, so start with an empty one.
            Err(error) if error.kind == GitErrorKind::Other => {
                self.repository.clear(&error).await?;
                self.fetch_missing_refs(ref_commits, any_commit).await
            }
            result => result,
        }
    }

    async fn fetch_missing_refs(
        &self,
        ref_commits: &[(String, String)],
        any_commit: &str,
    ) -> Result<(), GitError> {
        self.repository.create_or_repair(any_commit).await?;
        let commits: Vec<&str> = ref_commits.iter().map(|(_, commit)| commit.as_str()).collect();
        let present_commits = self.repository.present_commits(&commits).await?;
        let (present_refs, missing_refs): (Vec<_>, Vec<_>) =
            ref_commits.iter().cloned().partition(|(_, commit)| present_commits.contains(commit));
        self.repository.write_mirror_refs(present_refs).await?;

        let mut names: BTreeSet<String> = missing_refs.into_iter().map(|(name, _)| name).collect();
        let refspec = |name: &String| format!("+{name}:{}\n", mirror_ref(name));
        let mut result = self.fetch(any_commit, names.iter().map(refspec).collect(), &[]).await;
        if is_kind(&result, GitErrorKind::RefGone) {
            // One deleted ref fails the whole fetch.
            let no_patterns = [];
            let remote_refs = list_refs(self.connector, &no_patterns).await?;
            names.retain(|name| remote_refs.refs.contains_key(name));
            result = self.fetch(any_commit, names.iter().map(refspec).collect(), &[]).await;
        }

        if is_kind(&result, GitErrorKind::TooLarge) && names.len() > 1 {
            // One oversized ref must not keep the others out.
            result = Ok(());
            for name in &names {
                match self.fetch(any_commit, refspec(name), &[]).await {
                    Err(error) if error.is_permanent() => result = Err(error),
                    ref_result => ref_result?,
                }
            }
        }
        result
    }

    /// Fetches a submodule's commit if it is absent, without history if the server allows that.
    pub(crate) async fn fetch_commit(&self, commit: &str) -> Result<(), GitError> {
        self.repository.create_or_repair(commit).await?;
        if self.has_commit(commit).await? {
            return Ok(());
        }

        let refspec = format!("+{commit}:refs/runyard/newest\n");
        let result = self.fetch(commit, refspec, &["--depth=1"]).await;
        if !is_kind(&result, GitErrorKind::RefGone) && !is_kind(&result, GitErrorKind::Other) {
            return result;
        }

        // Either the server sends only the tips of refs, or the cache is damaged. Starting afresh
        // also removes the shallow boundaries that would hide the commit.
        if let Err(error) = &result {
            self.repository.clear(error).await?;
        }
        let all_refs = "+refs/heads/*:refs/runyard/heads/*\n+refs/tags/*:refs/runyard/tags/*\n";
        self.fetch(commit, all_refs.to_owned(), &[]).await?;
        if self.has_commit(commit).await? {
            return Ok(());
        }

        let cause = format!("{} does not have it", self.url);
        Err(GitError::new(GitErrorKind::NotPushed, format!("fetch commit {commit}"), cause))
    }

    async fn has_commit(&self, commit: &str) -> Result<bool, GitError> {
        Ok(self.repository.present_commits(&[commit]).await?.contains(commit))
    }

    /// Runs one `git fetch` with the extra `flags`. `commit` determines the object format (SHA-1 or
    /// SHA-256).
    async fn fetch(&self, commit: &str, refspecs: String, flags: &[&str]) -> Result<(), GitError> {
        if refspecs.is_empty() {
            return Ok(());
        }

        self.repository.create_or_repair(commit).await?;
        let objects = self.repository.dir.join("objects");
        let packs = objects.join("pack");
        let old_packs: BTreeSet<_> = children(&packs).collect();

        let build_command = |url: &str| {
            self.repository
                .git_command(format!("fetch from {url}"))
                // A pack appears all at once, so a killed fetch leaves no commit without its files.
                .config("fetch.unpackLimit", "1")
                .args(["fetch", "--quiet", "--no-tags", "--no-auto-gc", "--no-write-fetch-head"])
                .args(["--no-recurse-submodules", "--stdin"])
                .args(flags)
                .args(["--", url])
                .stdin(refspecs.as_str())
                .limit_dir_growth(&objects, self.bytes_max)
        };
        let result = self.connector.run(self.url, build_command).await.map(drop);

        if is_kind(&result, GitErrorKind::TooLarge) {
            // A fast fetch ends before it is stopped, and has then updated its refs.
            let targets = refspecs.lines().filter_map(|refspec| refspec.rsplit_once(':'));
            let refs: Vec<_> = targets
                .map(|(_, name)| self.repository.dir.join(name.trim_end_matches('*')))
                .collect();
            disk_io(move || {
                let new_packs = children(&packs).filter(|path| !old_packs.contains(path));
                refs.into_iter().chain(new_packs).try_for_each(|path| remove(&path))
            })
            .await?;
        }
        result
    }
}

fn is_kind(result: &Result<(), GitError>, kind: GitErrorKind) -> bool {
    result.as_ref().is_err_and(|error| error.kind == kind)
}
