//! Finds the files that the `source` of a new model version names.

use runyard_tracking::ArtifactOwner;
use runyard_types::{Digest, escape_invisible};

use super::catalog::ModelCatalog;
use crate::artifact_path::ArtifactLocation;
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowError;
use crate::ownership::visible_run_id;

/// Returns the tree at `uri`, and the MLflow run that logged it. The caller holds a collection guard.
pub(super) async fn resolve(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    catalog: &ModelCatalog,
    uri: &str,
) -> Result<(Digest, Option<String>), MlflowError> {
    let ArtifactLocation { mut owner, path } = locate(caller, catalog, uri)?;
    if let ArtifactOwner::Run(id) = &mut owner {
        *id = visible_run_id(caller, &catalog.tracking, id);
    }

    let tracking = ctx.tracking.project(&caller.project);
    let root = match tracking.artifact_root(&owner, &path).await? {
        Some(directory) => Some(directory),
        None => tracking.single_file_root(&owner, &path).await?,
    };
    let root = root.ok_or_else(|| {
        MlflowError::invalid(format!(
            "the source '{}' has no files; log the model before you register it",
            escape_invisible(uri, 250)
        ))
    })?;

    let run = match owner {
        ArtifactOwner::Run(id) => Some(id),
        ArtifactOwner::Model(id) => catalog.tracking.active_model(&id)?.source_run_id.clone(),
        ArtifactOwner::Tree(_) => None,
    };
    Ok((root, run))
}

fn locate(
    caller: &MlflowCaller,
    catalog: &ModelCatalog,
    uri: &str,
) -> Result<ArtifactLocation, MlflowError> {
    let top_directory = |owner| Ok(ArtifactLocation { owner, path: String::new() });
    let (scheme, rest) = uri.trim_end_matches('/').split_once(":/").unwrap_or_default();
    match (scheme, rest.split_once('/')) {
        ("mlflow-artifacts", _) => ArtifactLocation::from_uri(&catalog.state, caller, uri),
        ("models", None) => top_directory(ArtifactOwner::Model(rest.to_owned())),
        ("models", Some((name, version))) => {
            let model = catalog.model(name)?;
            top_directory(ArtifactOwner::Tree(
                model.version(version.parse().unwrap_or(0))?.stored.root,
            ))
        }
        ("runs", None) => top_directory(ArtifactOwner::Run(rest.to_owned())),
        ("runs", Some((run, path))) => {
            // MLflow 3 stores a run's model outside the run, but still accepts this form.
            let run = &visible_run_id(caller, &catalog.tracking, run);
            let outputs = catalog.tracking.run(run)?.model_outputs.iter().rev();
            let mut logged =
                outputs.filter_map(|output| catalog.tracking.active_model(&output.model_id).ok());
            match logged.find(|model| model.name == path) {
                Some(model) => top_directory(ArtifactOwner::Model(model.id.clone())),
                None => Ok(ArtifactLocation {
                    owner: ArtifactOwner::Run(run.to_owned()),
                    path: path.to_owned(),
                }),
            }
        }
        _ => Err(MlflowError::invalid(format!(
            "the source '{}' is not stored in Runyard; log the model with `log_model`, or upload \
             it with `runyard models add`",
            escape_invisible(uri, 250)
        ))),
    }
}
