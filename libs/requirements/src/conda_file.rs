//! Reads a conda `environment.yml`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::reader::RequirementsReader;
use super::requirement_lines::folder_of;
use super::spec::CondaPackages;

/// Unknown keys are refused, because a misspelled `channels` would silently select other packages.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EnvironmentFile {
    channels: Option<Vec<String>>,
    dependencies: Vec<Value>,
    variables: Option<BTreeMap<String, String>>,
    #[serde(rename = "name")]
    _name: Option<IgnoredAny>,
    #[serde(rename = "prefix")]
    _prefix: Option<IgnoredAny>,
    #[serde(rename = "platforms")]
    _platforms: Option<IgnoredAny>,
    #[serde(rename = "category")]
    _category: Option<IgnoredAny>,
}

/// Reads the file at `path`. Paths in its `pip:` section are relative to the file, as in conda.
pub(super) fn read(reader: &mut RequirementsReader<'_>, path: &str) -> Result<(), String> {
    reader.set_base(folder_of(path));
    let file: EnvironmentFile = serde_saphyr::from_str(&reader.files.text(path)?)
        .map_err(|error| format!("not a conda environment file: {error}"))?;
    let channels = file.channels.unwrap_or_default();
    if let Some(channel) = channels.iter().find(|channel| channel.starts_with('.')) {
        return Err(format!(
            "cannot use the channel `{channel}` in the code snapshot; publish it on a server"
        ));
    }

    let mut packages = Vec::new();
    for entry in &file.dependencies {
        let invalid =
            || format!("`{entry}` in `dependencies` is neither a package nor a `pip:` list");
        if let Some(package) = entry.as_str() {
            packages.push(package.to_owned());
            continue;
        }
        for (key, value) in entry.as_object().ok_or_else(invalid)? {
            match (key.as_str(), value) {
                ("pip", Value::Array(lines)) => {
                    for line in lines {
                        reader.add_lines(line.as_str().ok_or_else(invalid)?, folder_of(path))?;
                    }
                }
                ("pip", Value::Null) | ("sel(osx)" | "sel(win)", _) => {}
                ("sel(linux)" | "sel(unix)", Value::String(package)) => {
                    packages.push(package.clone())
                }
                _ => return Err(invalid()),
            }
        }
    }

    let requirements = &mut reader.collected;
    if packages.is_empty()
        && requirements.spec.requirements.is_empty()
        && requirements.setup_projects.is_empty()
    {
        return Err("`dependencies` lists no package".into());
    }
    requirements.spec.conda = Some(CondaPackages { channels, packages });
    requirements.variables = file.variables.unwrap_or_default();

    let is_invalid = |(name, value): &(&String, &String)| {
        name.is_empty()
            || name.starts_with("RUNYARD_")
            || name.contains(['=', '\0'])
            || value.contains('\0')
    };
    match requirements.variables.iter().find(is_invalid) {
        Some((name, _)) => Err(format!("`variables` cannot set `{name}`")),
        None => Ok(()),
    }
}
