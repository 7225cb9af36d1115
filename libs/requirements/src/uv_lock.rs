//! Restores the index of each package in the export of a `uv.lock`, which names none.

use toml::{Table, Value};

use super::reader::RequirementsReader;
use super::requirement_lines::{
    folder_of, local_project, logical_lines, option_value, resolve_path,
};
use super::snapshot_reader::{items, lookup, text_of};
use super::spec::{LockedPackage, normalize_package_name, requirement_name};
use super::uv_settings::{UvSettings, is_outside_snapshot};

/// The registry that uv records if no index is configured. The node's default index replaces it.
const PYPI: &str = "https://pypi.org/simple";

/// Reads the lock file at `path`, given its `uv export` output.
pub(super) fn read(
    reader: &mut RequirementsReader<'_>,
    path: &str,
    exported: &str,
) -> Result<(), String> {
    let folder = folder_of(path);
    let lock = reader.files.toml(path)?;
    let settings = UvSettings::read(&mut reader.files, folder)?;

    for line in logical_lines(exported) {
        let editable = option_value(&line, "-e", "--editable");
        if let Some((directory, _)) = local_project(editable.unwrap_or(&line), editable.is_some()) {
            // The lock already pins the project's dependencies.
            reader.add_source_dir(&resolve_path(folder, directory)?)?;
            continue;
        }

        let mut registry = registry(&lock, &line)?.filter(|url| url.trim_end_matches('/') != PYPI);
        if let Some(url) = registry.take_if(|url| !is_outside_snapshot(url)) {
            reader.report_local_index(url);
        }
        let index = registry.map(|url| settings.index_at(url));
        reader.collected.spec.locked.push(LockedPackage { requirement: line, index });
    }

    reader.collected.spec.no_build_isolation = settings.no_build_isolation;
    Ok(())
}

/// Returns the registry of the locked package that an exported line stands for.
fn registry<'l>(lock: &'l Table, line: &str) -> Result<Option<&'l str>, String> {
    let pin = line.split([' ', ';']).next().unwrap_or_default();
    let Some((name, (_, version))) = requirement_name(pin).zip(pin.split_once("==")) else {
        return Ok(None);
    };

    let is_pinned_package = |package: &&Table| {
        text_of(package, "version") == Some(version)
            && text_of(package, "name")
                .is_some_and(|locked_name| normalize_package_name(locked_name) == name)
    };
    let mut packages: Vec<&Table> =
        items(lock.get("package")).filter_map(Value::as_table).filter(is_pinned_package).collect();
    if packages.len() > 1 {
        // Different platforms take this version from different indexes. The hashes tell them apart.
        let has_hashes = line.contains("--hash=");
        packages.retain(|package| {
            let files = items(package.get("wheels")).chain(package.get("sdist"));
            let mut hashes = files.filter_map(|file| file.get("hash")?.as_str()).peekable();
            hashes.peek().is_some() == has_hashes && hashes.all(|hash| line.contains(hash))
        });
        if packages.is_empty() || (packages.len() > 1 && !has_hashes) {
            return Err(format!(
                "`{pin}` is locked on several indexes without hashes that tell them apart; use \
                 `python: pyproject.toml` instead"
            ));
        }
    }

    Ok(packages.first().and_then(|package| lookup(package, &["source", "registry"])?.as_str()))
}
