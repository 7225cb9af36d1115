//! Checks a `mount:` path against the directories that the agent was started with.

use std::path::{Path, PathBuf};

/// Returns the canonical path of a mount if it is under an allowed directory, or else the reason
/// for rejecting it.
pub(crate) fn canonical_allowed_path(mount: &Path, allowed: &[PathBuf]) -> Result<PathBuf, String> {
    let mount_text = mount.display();
    let refusal =
        |reason: String| format!("cannot use `mount:{mount_text}` on this node: {reason}");
    let remedy = format!(
        "start the agent with `--mount {}`",
        mount.parent().filter(|parent| parent.as_os_str().len() > 1).unwrap_or(mount).display()
    );

    if !mount.is_absolute() {
        return Err(refusal("the path is not absolute".into()));
    }

    // Compare canonical paths, since a symlink may point anywhere.
    let is_allowed = |path: &Path| {
        allowed.iter().any(|dir| dir.canonicalize().is_ok_and(|dir| path.starts_with(dir)))
    };
    match mount.canonicalize() {
        Ok(canonical) if is_allowed(&canonical) => Ok(canonical),
        Ok(_) if allowed.is_empty() => Err(refusal(format!("no mounts are allowed; {remedy}"))),
        Ok(canonical) => {
            let list: Vec<String> = allowed.iter().map(|dir| dir.display().to_string()).collect();
            let list = list.join(", ");
            let canonical = canonical.display();
            Err(refusal(format!(
                "`{canonical}` is not under an allowed directory ({list}); {remedy}"
            )))
        }
        Err(error) => Err(refusal(error.to_string())),
    }
}
