//! The calls on model versions.

use axum::extract::State;
use runyard_requests::new_version::NewVersion;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{DraftChange, OutputRoot};
use runyard_state::{
    AddModelVersion, Command, ModelNotes, RecordRegistryUse, RegistryAction, RemoveModelVersion,
    UpdateModelVersion, VersionContent,
};
use runyard_types::{AttemptKey, Digest, ModelName, ProjectName};

use super::catalog::{ModelCatalog, RegisteredModel, requested_number};
use super::details::{self, VersionDetails};
use super::query::{RegistryQuery, reply_after_change};
use super::source;
use super::stage_use::{self, begin_change, drafting_attempt, record_draft};
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::{MlflowError, MlflowResult};
use crate::request::{MlflowRequest, RequestFields};
use crate::response::empty_reply;

/// A version that a client asks for.
struct RequestedVersion {
    model: ModelName,
    root: Digest,
    details: VersionDetails,
    notes: ModelNotes,
}

/// Registers the files at `source`. As with `runyard models add`, files that equal the latest version's return that version,
/// so a client's retry adds nothing.
pub(super) async fn create(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let name = fields.text("name")?.to_owned();
    let model = catalog.model(&name)?;
    let drafting = drafting_attempt(&caller);
    if drafting.is_none() {
        begin_change(&ctx, &catalog.state, &caller, &model.id).await?;
    }

    // The tree of a single file is new, and nothing refers to it yet.
    let _guard = ctx.store.guard_against_collection();
    let uri = fields.text("source")?;
    let (root, source_run) = source::resolve(&ctx, &caller, &catalog, uri).await?;
    let version = RequestedVersion {
        model: model.id.clone(),
        root,
        details: VersionDetails {
            source: uri.to_owned(),
            run_id: fields.optional_string("run_id")?.or(source_run).unwrap_or_default(),
            run_link: fields.optional_string("run_link")?.unwrap_or_default(),
            ..VersionDetails::default()
        },
        notes: new_notes(fields, &model, root)?,
    };

    let number = match drafting {
        Some(attempt) => version.draft(&ctx, attempt).await?,
        None => version.register(&ctx, &caller).await?,
    };
    caller.audit.set_subject(format!("{}@{number}", model.id));
    reply_after_change(&ctx, &caller, RegistryQuery::Version { name, number }).await
}

/// Returns the request's description and tags. If the latest version has the files `root`, those that
/// it has already are left out, because they describe the run that registered it.
fn new_notes(
    fields: RequestFields<'_>,
    model: &RegisteredModel<'_>,
    root: Digest,
) -> Result<ModelNotes, MlflowError> {
    let mut notes = ModelNotes {
        description: fields.optional_string("description")?,
        tags: fields.tags("tags")?.into_iter().map(|(key, value)| (key, Some(value))).collect(),
    };

    let latest = model.versions().find(|version| !version.stored.outdated);
    if let Some(same) = latest.map(|version| version.stored).filter(|stored| stored.root == root) {
        notes.tags.retain(|key, _| !same.tags.contains_key(key));
        notes.description.take_if(|_| !same.description.is_empty());
    }
    Ok(notes)
}

impl RequestedVersion {
    async fn register(
        self,
        ctx: &MlflowContext,
        caller: &MlflowCaller,
    ) -> Result<u64, MlflowError> {
        let Self { model, root, details, notes } = self;
        let command = |content| {
            Command::AddModelVersion(Box::new(AddModelVersion {
                project: caller.project.clone(),
                model: model.clone(),
                content,
                source: details.source.clone(),
                notes,
                alias: None,
                principal: caller.user_name().to_owned(),
                task: caller.as_pipeline_stage().map(|(attempt, _)| attempt.task.clone()),
            }))
        };
        let number = add(ctx, &caller.project, root, Box::new(command)).await?;

        let attempt = stage_use::recorded_attempt(caller);
        if let Some(attempt) = attempt {
            stage_use::record(ctx, attempt, RegistryAction::Change(model.clone(), Some(number)))
                .await?;
        }

        let tracking = ctx.tracking.project(&caller.project);
        let document = details::version_document(&model, number);
        details::update(&tracking, &document, |old| Ok(old.or(Some(details)))).await?;
        Ok(number)
    }

    async fn draft(self, ctx: &MlflowContext, attempt: &AttemptKey) -> Result<u64, MlflowError> {
        let Self { model, root, details: VersionDetails { source, run_id, .. }, notes } = self;
        let command = |VersionContent { root, bytes, files }| {
            let tree = OutputRoot { root, kind: "model".to_owned(), bytes, files };
            let change = DraftChange::Version { number: 0, tree, source, run_id, notes };
            let action = RegistryAction::Draft(model, change);
            Command::RecordRegistryUse(Box::new(RecordRegistryUse {
                attempt: attempt.clone(),
                action,
            }))
        };
        add(ctx, &attempt.task.project, root, Box::new(command)).await
    }
}

/// Checks and measures the tree `root`, proposes the `command` for it, and returns the version's number.
async fn add(
    ctx: &MlflowContext,
    project: &ProjectName,
    root: Digest,
    command: Box<dyn FnOnce(VersionContent) -> Command + Send + '_>,
) -> Result<u64, MlflowError> {
    let root = &root.to_string();
    let new_version = NewVersion {
        project,
        root,
        in_place_location: None,
        check_only: false,
        idempotency_key: None,
    };
    let added = new_version.add(&ctx.replicated, &ctx.store, command).await?;
    added.map(|(number, _)| number).ok_or_else(|| MlflowError::internal("no version was added"))
}

/// Answers a call that has changed the version that `request` names.
pub(super) async fn reply_with_version(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    request: &MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let (name, number) = (fields.text("name")?.to_owned(), requested_number(fields)?);
    reply_after_change(ctx, caller, RegistryQuery::Version { name, number }).await
}

/// Changes the notes of the version that the request names. Removing a tag that it lacks is no error.
async fn change_notes(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    request: &MlflowRequest,
    mut notes: ModelNotes,
) -> Result<(), MlflowError> {
    let fields = request.fields();
    let catalog = ModelCatalog::load(ctx, caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let stored = model.requested_version(fields)?.stored;
    caller.audit.set_subject(format!("{}@{}", model.id, stored.number));

    if let Some(attempt) = drafting_attempt(caller) {
        let change = DraftChange::VersionNotes { number: stored.number, notes };
        return record_draft(ctx, attempt, &model.id, change).await;
    }

    begin_change(ctx, &catalog.state, caller, &model.id).await?;
    notes.tags.retain(|key, value| value.is_some() || stored.tags.contains_key(key));
    let command = Command::UpdateModelVersion(UpdateModelVersion {
        project: caller.project.clone(),
        model: model.id.clone(),
        version: stored.number,
        notes,
        principal: caller.user_name().to_owned(),
    });
    let idempotency_key = None;
    propose_idempotent(&ctx.replicated, idempotency_key, command).await?;
    Ok(())
}

pub(super) async fn update(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let description = request.fields().text_if_present("description")?.map(str::to_owned);
    change_notes(&ctx, &caller, &request, ModelNotes { description, ..Default::default() }).await?;
    reply_with_version(&ctx, &caller, &request).await
}

pub(super) async fn set_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let (key, value) = request.fields().key_value()?;
    let notes = ModelNotes { description: None, tags: [(key, Some(value))].into() };
    change_notes(&ctx, &caller, &request, notes).await?;
    empty_reply()
}

pub(super) async fn delete_tag(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let key = request.fields().text("key")?.to_owned();
    let notes = ModelNotes { description: None, tags: [(key, None)].into() };
    change_notes(&ctx, &caller, &request, notes).await?;
    empty_reply()
}

/// Removes a version, under the rules of `runyard models rm`.
pub(super) async fn delete(
    State(ctx): State<MlflowContext>,
    caller: MlflowCaller,
    request: MlflowRequest,
) -> MlflowResult {
    let fields = request.fields();
    let catalog = ModelCatalog::load(&ctx, &caller).await?;
    let model = catalog.model(fields.text("name")?)?;
    let number = model.requested_version(fields)?.stored.number;
    caller.audit.set_subject(format!("{}@{number}", model.id));

    let command = Command::RemoveModelVersion(RemoveModelVersion {
        project: caller.project.clone(),
        model: model.id.clone(),
        version: number,
        principal: caller.user_name().to_owned(),
    });
    let idempotency_key = None;
    propose_idempotent(&ctx.replicated, idempotency_key, command).await?;
    empty_reply()
}
