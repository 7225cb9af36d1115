//! Checks a `mount:` path against the directories that the agent was started with.

use std::path::{Path, PathBuf};

/// Returns the canonical path of a mount if it is under an allowed directory, or else the reason
/// for rejecting it.
pub(crate) fn canonical_allowed_path(
    wanted: &Path,
    allowed: &[PathBuf],
) -> Result<PathBuf, String> {
    let shown = wanted.display();
    let refused = |why: String| format!("cannot use `mount:{shown}` on this node: {why}");
    let remedy = format!(
        "start the agent with `--mount {}`",
        wanted.parent().filter(|parent| parent.as_os_str().len() > 1).unwrap_or(wanted).display()
    );
    if !wanted.is_absolute() {
        return Err(refused("the path is not absolute".into()));
    }
    // Compare canonical paths, since a symlink may point anywhere.
    let below = |path: &Path| {
        allowed.iter().any(|one| one.canonicalize().is_ok_and(|one| path.starts_with(one)))
    };
    match wanted.canonicalize() {
        Ok(real) if below(&real) => Ok(real),
        Ok(_) if allowed.is_empty() => Err(refused(format!("no mounts are allowed; {remedy}"))),
        Ok(real) => {
            let list: Vec<String> = allowed.iter().map(|one| one.display().to_string()).collect();
            let list = list.join(", ");
            let real = real.display();
            Err(refused(format!("`{real}` is not under an allowed directory ({list}); {remedy}")))
        }
        Err(error) => Err(refused(error.to_string())),
    }
}
