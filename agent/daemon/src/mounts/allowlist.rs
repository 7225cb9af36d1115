//! Checks a `mount:` path against the directories that the agent was started with.

use std::path::{Path, PathBuf};

/// The real path of a mount, if it is below a folder that this node gives; else why it is not given.
pub(crate) fn real_path(wanted: &Path, allowed: &[PathBuf]) -> Result<PathBuf, String> {
    let shown = wanted.display();
    let refused = |why: String| format!("this node does not give `mount:{shown}`: {why}");
    let remedy = format!(
        "start its agent with `--mount {}`",
        wanted.parent().filter(|parent| parent.as_os_str().len() > 1).unwrap_or(wanted).display()
    );
    if !wanted.is_absolute() {
        return Err(refused("the path is not absolute".into()));
    }
    // By what it really is: a link may lead anywhere.
    let below = |path: &Path| {
        allowed.iter().any(|one| one.canonicalize().is_ok_and(|one| path.starts_with(one)))
    };
    match wanted.canonicalize() {
        Ok(real) if below(&real) => Ok(real),
        Ok(_) if allowed.is_empty() => Err(refused(format!("it allows no mounts; {remedy}"))),
        Ok(real) => {
            let list: Vec<String> = allowed.iter().map(|one| one.display().to_string()).collect();
            let list = list.join(", ");
            let real = real.display();
            Err(refused(format!("`{real}` is not below what it allows ({list}); {remedy}")))
        }
        Err(error) => Err(refused(error.to_string())),
    }
}
