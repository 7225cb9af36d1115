//! The mock's bare repository, served through `git http-backend`.

use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::server::{RecordedRequest, Reply};

#[derive(Clone, Debug)]
pub(crate) struct BareRepository {
    pub(crate) dir: PathBuf,
}

impl BareRepository {
    pub(crate) fn create(dir: &Path) -> Self {
        fs_err::create_dir_all(dir).expect("the temporary directory is writable");
        let repository = Self { dir: dir.to_owned() };
        repository.expect(&["init", "--bare", "--quiet", "--template=", "--initial-branch=main"]);
        // As on the real forges, a fork's commits are reachable only through pull requests, and
        // the refs of pull requests are read-only.
        let mut config = fs_err::OpenOptions::new().append(true).open(dir.join("config"));
        let settings = "[uploadpack]\nhideRefs = refs/forks\nallowReachableSHA1InWant = true\n\
                        [receive]\nhideRefs = refs/pull\nhideRefs = refs/merge-requests\n\
                        autogc = false\n";
        let config = config.as_mut().expect("git wrote its configuration");
        config.write_all(settings.as_bytes()).expect("the configuration is writable");
        repository
    }

    /// Returns the object ID of each ref.
    pub(crate) fn refs(&self) -> BTreeMap<String, String> {
        let listing = self.expect(&["for-each-ref", "--format=%(refname) %(objectname)"]);
        let pairs = listing.lines().filter_map(|line| line.split_once(' '));
        pairs.map(|(name, id)| (name.to_owned(), id.to_owned())).collect()
    }

    /// Returns the branches that contain `commit`, or `None` if there is no such commit.
    pub(crate) fn branches_containing(&self, commit: &str) -> Option<Vec<String>> {
        let contains = format!("--contains={commit}");
        let listing = self.run(&["for-each-ref", "--format=%(refname)", &contains])?;
        Some(
            listing.lines().filter_map(|l| l.strip_prefix("refs/heads/")).map(Into::into).collect(),
        )
    }

    pub(crate) fn is_ancestor(&self, commit: &str, descendant: &str) -> bool {
        self.run(&["merge-base", "--is-ancestor", commit, descendant]).is_some()
    }

    pub(crate) fn add_empty_commit(&self, name: &str) -> String {
        let refs = self.refs();
        let parent = refs.get(name).or_else(|| refs.get("refs/heads/main"));
        let tree = parent.map_or_else(|| self.expect(&["mktree"]), |id| format!("{id}^{{tree}}"));
        let mut args = vec!["commit-tree", "-m", name, &tree];
        args.extend(parent.into_iter().flat_map(|id| ["-p", id]));
        let commit = self.expect(&args);
        self.expect(&["update-ref", name, &commit]);
        commit
    }

    /// Points the ref `name` to a new merge of `head` into `base`, with the files of `head`.
    pub(crate) fn add_merge_commit(&self, name: &str, base: &str, head: &str) -> String {
        let tree = format!("{head}^{{tree}}");
        let commit = self.expect(&["commit-tree", "-m", name, &tree, "-p", base, "-p", head]);
        self.expect(&["update-ref", name, &commit]);
        commit
    }

    /// Returns the parents of `commit`, or `None` if there is no such commit.
    pub(crate) fn parents(&self, commit: &str) -> Option<Vec<String>> {
        let listing = self.run(&["show", "--no-patch", "--format=%P", commit])?;
        Some(listing.split_whitespace().map(Into::into).collect())
    }

    /// Answers a smart HTTP request. `path` is the part after the repository's URL.
    pub(crate) fn serve(&self, request: &RecordedRequest, path: &str) -> Reply {
        let mut input = tempfile::tempfile().expect("the temporary directory is writable");
        input.write_all(&request.body).and_then(|()| input.rewind()).expect("the disk has space");
        let header = |name| request.header(name).unwrap_or_default();
        let output = self
            .command(&["http-backend"])
            .env("GIT_PROJECT_ROOT", &self.dir)
            .env("GIT_HTTP_EXPORT_ALL", "1")
            .env("REMOTE_USER", "user")
            .env("PATH_INFO", path)
            .env("REQUEST_METHOD", &request.method)
            .env("QUERY_STRING", &request.query)
            .env("CONTENT_LENGTH", request.body.len().to_string())
            .env("CONTENT_TYPE", header("content-type"))
            .env("HTTP_CONTENT_ENCODING", header("content-encoding"))
            .env("GIT_PROTOCOL", header("git-protocol"))
            .stdin(input)
            .output()
            .expect("git is installed");
        let Some(end) = output.stdout.windows(4).position(|bytes| bytes == b"\r\n\r\n") else {
            return Reply::new(500, output.stderr);
        };
        let mut reply = Reply::new(200, &output.stdout[end + 4..]);
        for line in String::from_utf8_lossy(&output.stdout[..end]).lines() {
            match line.split_once(": ") {
                Some(("Status", status)) => reply.status = status[..3].parse().expect("a status"),
                Some((name, value)) => reply = reply.header(name, value),
                None => {}
            }
        }
        reply
    }

    pub(crate) fn expect(&self, args: &[&str]) -> String {
        self.run(args).unwrap_or_else(|| panic!("git {args:?} failed"))
    }

    fn run(&self, args: &[&str]) -> Option<String> {
        let output = self.command(args).output().expect("git is installed");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new("git");
        command
            .args(["-c", "user.name=mock", "-c", "user.email=mock@example.invalid"])
            .args(args)
            .current_dir(&self.dir)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .env("GIT_CONFIG_NOSYSTEM", "1");
        command
    }
}
