//! Finds where a symlink leads, one component at a time, without looking outside a root.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use nix::sys::stat::SFlag;
use runyard_types::STABLE_WORKSPACE;

use super::dir_entry::{file_kind, parse_name};
use super::{FileError, RootDir};
use crate::tree::RelPath;

/// The most links that one path may pass through, as on Linux.
const HOPS_MAX: u32 = 40;

const OUTSIDE: &str = "which is outside the directory that can be stored; write a copy instead, \
                       for example with `cp -L`";
const DANGLING: &str = "which does not exist; remove the link";
const LOOP: &str = "which leads to a loop of links; remove the link";

/// Returns the path from `root` of the entry that `path` finally names. The result contains no
/// symlink. An absolute link may begin with the root's path, also as a stage sees it, or with one of
/// `root_aliases`.
///
/// # Errors
/// [`FileError::BadLink`] if a link dangles, loops or leaves `root`.
pub fn resolve_link(
    root: &RootDir,
    path: &RelPath,
    root_aliases: &[PathBuf],
) -> Result<RelPath, FileError> {
    // The components that are left, last first.
    let mut remaining: Vec<OsString> = path.components().map(OsString::from).collect();
    remaining.reverse();
    let mut resolved = RelPath::default();
    let mut hops = 0;
    let mut first_link: Option<(RelPath, PathBuf)> = None;
    let refuse = |first_link: &Option<(RelPath, PathBuf)>, reason| match first_link {
        Some((link, link_text)) => bad_link(link, link_text, reason),
        None => FileError::Missing(path.to_string(), root.path().to_owned()),
    };

    while let Some(name) = remaining.pop() {
        if name == ".." {
            let (parent, _) =
                resolved.parent_and_name().ok_or_else(|| refuse(&first_link, OUTSIDE))?;
            resolved = parent;
            continue;
        }

        let next = resolved.join(&parse_name(&resolved, name.as_bytes())?)?;
        let kind = match root.stat(&next) {
            Err(FileError::Missing(..)) => return Err(refuse(&first_link, DANGLING)),
            stat => file_kind(&stat?),
        };
        if kind != SFlag::S_IFLNK {
            if kind != SFlag::S_IFDIR && !remaining.is_empty() {
                return Err(refuse(&first_link, DANGLING));
            }
            resolved = next;
            continue;
        }

        let link_text = root.read_link(&next)?;
        first_link.get_or_insert_with(|| (next, link_text.clone()));
        hops += 1;
        if hops > HOPS_MAX {
            return Err(refuse(&first_link, LOOP));
        }

        let mut rest = link_text.as_path();
        if rest.is_absolute() {
            let relative = strip_root(root, root_aliases, rest);
            rest = relative.ok_or_else(|| refuse(&first_link, OUTSIDE))?;
            resolved = RelPath::default();
        }
        remaining.extend(rest.iter().rev().filter(|name| *name != ".").map(OsString::from));
    }
    Ok(resolved)
}

/// Returns the rest of the absolute path `link_text` after one of the root's names.
fn strip_root<'t>(root: &RootDir, aliases: &[PathBuf], link_text: &'t Path) -> Option<&'t Path> {
    let mut names = aliases.iter().map(PathBuf::as_path).chain([root.path()]);
    let as_written = names.find_map(|name| link_text.strip_prefix(name).ok());
    // A program that asks for its working directory gets the canonical path.
    as_written
        .or_else(|| link_text.strip_prefix(root.proc_fd_path().canonicalize().ok()?).ok())
        .or_else(|| strip_stable_root(root.path(), link_text))
}

/// Like [`strip_root`], for a `root` in a workspace that its stage sees at [`STABLE_WORKSPACE`].
fn strip_stable_root<'t>(root: &Path, link_text: &'t Path) -> Option<&'t Path> {
    let in_workspace = link_text.strip_prefix(STABLE_WORKSPACE).ok()?;
    // The agent names every workspace `space`. A directory inside it may have that name too.
    let workspaces = root.ancestors().filter(|dir| dir.ends_with("space"));
    workspaces.filter_map(|dir| in_workspace.strip_prefix(root.strip_prefix(dir).ok()?).ok()).last()
}

pub(super) fn bad_link(link: &RelPath, link_text: &Path, reason: &'static str) -> FileError {
    let target = link_text.to_string_lossy().chars().take(300).collect();
    FileError::BadLink { path: link.to_string(), target, reason }
}
