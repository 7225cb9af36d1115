//! Builds the request with which an agent resolves a git requirement. The coordinator itself never
//! contacts a URL that a submitter wrote.

use std::collections::BTreeSet;

use runyard_leader::secrets::delivery::secrets_for_git_lookup;
use runyard_pipeline::SecretName;
use runyard_proto::agent::{GitLookup, Secret};
use runyard_requests::audit::AuditRecord;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::RunRef;
use runyard_support::{error_chain, wall_ms};
use runyard_types::NodeName;
use runyard_types::states::AuditResult;
use tonic::Status;

use super::InputLookupContext;

/// A git requirement of a run. Runs share no lookups, because their access may differ.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GitSubject {
    pub run: RunRef,
    /// The requirement as `URL@REF`.
    pub requirement: String,
    /// The stage's secrets that the requirement references.
    pub secrets: BTreeSet<SecretName>,
    pub is_fork: bool,
}

/// Returns the request for `node`.
pub(super) async fn build_lookup_request(
    ctx: &InputLookupContext,
    subject: &GitSubject,
    node: &NodeName,
) -> Result<GitLookup, Status> {
    let secrets = if subject.secrets.is_empty() {
        Vec::new()
    } else {
        decrypt_secrets(ctx, subject, node).await?
    };
    Ok(GitLookup { requirement: subject.requirement.clone(), secrets, fork: subject.is_fork })
}

/// Decrypts the subject's secrets, and records in the audit log that `node` gets them.
async fn decrypt_secrets(
    ctx: &InputLookupContext,
    subject: &GitSubject,
    node: &NodeName,
) -> Result<Vec<Secret>, Status> {
    // A deposed leader may not know of a revoked role, so use a linearizable read.
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let (project, run_name) = &subject.run;
    let run =
        view.state.run(project, run_name).ok_or_else(|| Status::not_found("run not found"))?;
    let secrets = secrets_for_git_lookup(&view.state, run, &subject.secrets, || {
        let key = ctx.identity.encryption_key_for_state(&view.state);
        key.map_err(|error| Status::internal(error_chain(&error)))
    })?;

    let names: Vec<&str> = secrets.iter().map(|secret| secret.name.as_str()).collect();
    ctx.audit.record(AuditRecord {
        at_ms: wall_ms(),
        user: format!("node {node}"),
        call: "Agent/Secrets".to_owned(),
        project: project.to_string(),
        subject: run_name.to_string(),
        result: AuditResult::Ok.into(),
        message: format!("{}, to resolve a git requirement", names.join(", ")),
        request: ulid::Ulid::generate().to_string(),
        times: 1,
        ..AuditRecord::default()
    });
    Ok(secrets)
}
