//! Parses the local and remote paths of `runyard cp`.

use std::path::PathBuf;

/// A local path, or a path in a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CopyEndpoint {
    Local(PathBuf),
    Remote { target: String, path: String },
}

impl CopyEndpoint {
    /// Parses a `cp` argument. `digits-42/train:out` is remote, as is `digits-42/train.2:0:out`,
    /// which names a specific worker. `./a:b` is local.
    pub(super) fn parse(text: &str) -> Self {
        let split = if text.starts_with(['/', '.']) { None } else { text.split_once(':') };
        let Some((target, path)) = split else { return Self::Local(text.into()) };

        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        let has_attempt = target.rsplit_once('.').is_some_and(|(_, number)| is_number(number));
        match path.split_once(':') {
            Some((rank, path)) if has_attempt && is_number(rank) => {
                Self::Remote { target: format!("{target}:{rank}"), path: path.to_owned() }
            }
            _ => Self::Remote { target: target.to_owned(), path: path.to_owned() },
        }
    }
}

/// Splits a path into its parent directory and file name. The name is `.` if the path has none.
pub(super) fn split_parent_and_name(path: &str) -> (&str, &str) {
    let trimmed = path.trim_end_matches('/');
    let (folder, name) = match trimmed.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some((folder, name)) => (folder, name),
        None => (".", trimmed),
    };
    match (name, path) {
        ("" | "." | "..", "") => (".", "."),
        ("" | "." | "..", path) => (path, "."),
        _ => (folder, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cp_argument_with_colon_is_a_worker_path() {
        let there = |target: &str, path: &str| CopyEndpoint::Remote {
            target: target.into(),
            path: path.into(),
        };
        for (text, side) in [
            ("digits-42/train:out/a:b", there("digits-42/train", "out/a:b")),
            ("digits-42/train[2]:/tmp/x", there("digits-42/train[2]", "/tmp/x")),
            ("digits-42/train.2:0:out", there("digits-42/train.2:0", "out")),
            ("digits-42/train.2:0", there("digits-42/train.2", "0")),
            ("digits@2:", there("digits@2", "")),
            ("out/model.pt", CopyEndpoint::Local("out/model.pt".into())),
            ("./a:b", CopyEndpoint::Local("./a:b".into())),
            ("/a:b", CopyEndpoint::Local("/a:b".into())),
        ] {
            assert_eq!(CopyEndpoint::parse(text), side, "{text}");
        }
    }

    #[test]
    fn cp_path_splits_into_directory_and_name() {
        for (path, parts) in [
            ("out", (".", "out")),
            ("out/model/", ("out", "model")),
            ("/etc", ("/", "etc")),
            ("/", ("/", ".")),
            ("", (".", ".")),
            ("a/..", ("a/..", ".")),
        ] {
            assert_eq!(split_parent_and_name(path), parts, "{path}");
        }
    }
}
