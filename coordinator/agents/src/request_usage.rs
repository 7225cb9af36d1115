//! Receives a gateway's counts of requests and tokens.

use runyard_proto::agent::RequestBatch;
use runyard_proto::v1::RequestUsage;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_state::entity::{BatchNumber, RequestAccount};
use runyard_state::{Command, RecordRequests};
use runyard_types::{NodeName, RequestCounts};
use tonic::Status;

use crate::context::ReportContext;

const ROWS_MAX: usize = 1_000;
const NAME_BYTES_MAX: usize = 128;

pub(crate) async fn receive(
    ctx: &ReportContext,
    node: NodeName,
    batch: RequestBatch,
) -> Result<(), Status> {
    if batch.rows.len() > ROWS_MAX {
        return Err(Status::invalid_argument(format!("a batch may have {ROWS_MAX} rows")));
    }

    let command = RecordRequests {
        node,
        batch: BatchNumber { sender: batch.sender, sequence: batch.sequence },
        rows: batch.rows.into_iter().map(parse_row).collect::<Result<_, _>>()?,
    };
    ctx.replicated.propose(Command::RecordRequests(command)).await.map_err(proposal_status)?;
    Ok(())
}

fn parse_row(row: RequestUsage) -> Result<(RequestAccount, RequestCounts), Status> {
    let RequestUsage { requests, prompt_tokens, completion_tokens, uncounted_answers, .. } = row;
    if row.key.len().max(row.adapter.len()) > NAME_BYTES_MAX {
        return Err(Status::invalid_argument("the name of a key or an adapter is too long"));
    }
    let account = RequestAccount {
        project: names::parse_project(&row.project)?,
        key: row.key,
        deployment: names::parse_deployment(&row.deployment)?,
        adapter: row.adapter,
    };
    Ok((account, RequestCounts { requests, prompt_tokens, completion_tokens, uncounted_answers }))
}
