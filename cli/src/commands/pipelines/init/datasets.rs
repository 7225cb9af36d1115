//! Offers to make datasets of the data that git ignores, so that a triggered run has it too.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_user_path};
use runyard_client::CommandContext;
use runyard_errors::Result;
use runyard_output::escape_controls;

use super::ask;
use crate::commands::data::datasets;
use crate::commands::runs::run::set_replaced_by_dataset;

/// Adds each path in `proposed` to its dataset, if the user agrees. Returns whether it did.
/// First removes the paths that have credentials.
pub(super) async fn offer(
    env: &CommandContext,
    root: &Path,
    proposed: &mut BTreeMap<String, String>,
) -> Result<bool> {
    for path in Vec::from_iter(proposed.keys().cloned()) {
        let listing = scan_user_path(&root.join(&path), ScanLimits::default());
        if let Some(found) = listing.ok().and_then(|it| it.listed_credentials(|_| false)) {
            let note =
                format!("  made no dataset of `{path}`, which has {found}; use secrets instead");
            env.printer.note(&escape_controls(&note));
            set_replaced_by_dataset(root, &path, false)?;
            proposed.remove(&path);
        }
    }
    if proposed.is_empty() {
        return Ok(false);
    }
    let paths = Vec::from_iter(proposed.keys().map(|path| format!("`{path}`"))).join(", ");
    let problem = escape_controls(&format!("triggers need {paths}, which git ignores"));
    let question = format!("{problem}. Make datasets, and read those instead of your files?");
    let (flags, _) = env.flags_and_config();
    let is_accepted = flags.yes || ask::is_interactive(env) && env.confirm(&question).is_ok();
    if !is_accepted {
        env.printer.note(&format!("  {problem}; to make datasets, repeat this with --force --yes"));
        proposed.keys().try_for_each(|path| set_replaced_by_dataset(root, path, false))?;
        return Ok(false);
    }

    for (path, name) in &*proposed {
        datasets::add_quietly(env, name, &root.join(path)).await?;
        set_replaced_by_dataset(root, path, true)?;
        let path = runyard_text::shell_quote_if_needed(path);
        env.printer.note(&escape_controls(&format!(
            "✓ added the dataset {name}; when the files change, run `runyard datasets add {name} {path}`"
        )));
    }
    Ok(true)
}
