//! Runs a job of a gate that needs this node's data, in the gate's child process and as the project's
//! user. The child limits its own resources, and answers with counts and names only.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use runyard_blobs::Downloader;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{SurveyReport, SurveyRequest};
use runyard_runtime::Account;
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};

use crate::client::CoordinatorClient;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum size of an answer's part. An answer may name millions of files.
const PART_BYTES_MAX: usize = runyard_proto::MESSAGE_BYTES_MAX / 4;

/// Sends empty reports while the job runs, and then its answer. The job is downloaded into a temporary
/// directory inside `scratch`.
pub(super) async fn handle(
    client: &CoordinatorClient,
    request: SurveyRequest,
    user: Option<Account>,
    scratch: PathBuf,
) {
    let mut work = Box::pin(run(client, &request, user, scratch));
    let mut leader = AgentClient::new(client.channels.unary());
    let report = SurveyReport { ticket: request.ticket.clone(), ..SurveyReport::default() };
    let answer = loop {
        if let Ok(answer) = tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            break answer;
        }
        if !leader.surveyed(report.clone()).await.is_ok_and(|done| !done.get_ref().unwanted) {
            return;
        }
    };
    for report in final_reports(report, answer) {
        if let Err(status) = leader.surveyed(report).await {
            // The next leader repeats the request.
            tracing::debug!(%status, "failed to report a gate's job");
            return;
        }
    }
}

/// Returns a refusal, or the parts of the answer. Each part has the size of the whole in `bytes`.
fn final_reports(empty: SurveyReport, answer: io::Result<Vec<u8>>) -> Vec<SurveyReport> {
    let refused = match answer {
        Ok(answer) if answer.is_empty() => "the job gave no answer".to_owned(),
        Ok(answer) => {
            let report = SurveyReport { bytes: answer.len() as u64, ..empty };
            let parts = answer.chunks(PART_BYTES_MAX).map(|part| part.to_vec().into());
            return parts
                .map(|gate_answer| SurveyReport { gate_answer, ..report.clone() })
                .collect();
        }
        Err(error) => error_chain(&error),
    };
    vec![SurveyReport { refused, ..empty }]
}

/// Returns the child's output. Dropping the future kills the child.
async fn run(
    client: &CoordinatorClient,
    request: &SurveyRequest,
    user: Option<Account>,
    scratch: PathBuf,
) -> io::Result<Vec<u8>> {
    let project = ProjectName::new(&request.project).map_err(io::Error::other)?;
    let root = Digest::parse(&request.gate_job).map_err(io::Error::other)?;
    let folder = tempfile::Builder::new().prefix(".gate-job-").tempdir_in(scratch)?;
    let downloader = Downloader::new(client.remote_store(&project));
    downloader.fetch(root, folder.path()).await.map_err(io::Error::other)?;

    let mut command = tokio::process::Command::new("/proc/self/exe");
    command.arg("__gate").env_clear().env("RUNYARD_GATE_FINDS_COPIES", "1").current_dir("/");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    if let Some(account) = user {
        account.apply_to(command.as_std_mut());
    }

    let mut child = command.spawn()?;
    let mut stdin = child.stdin.take().ok_or(ErrorKind::BrokenPipe)?;
    for number in 0_u32.. {
        match tokio::fs::File::open(folder.path().join(number.to_string())).await {
            Err(error) if error.kind() == ErrorKind::NotFound => break,
            part => tokio::io::copy(&mut part?, &mut stdin).await?,
        };
    }
    drop(stdin);
    Ok(child.wait_with_output().await?.stdout)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_beyond_one_message_is_sent_in_parts() {
        let answer = b"paths".repeat(1 << 20);
        let mut received: Vec<u8> = Vec::new();
        for report in final_reports(SurveyReport::default(), Ok(answer.clone())) {
            assert!(report.gate_answer.len() < runyard_proto::MESSAGE_BYTES_MAX);
            assert_eq!(report.bytes, answer.len() as u64);
            received.extend_from_slice(&report.gate_answer);
        }
        assert_eq!(received, answer);
    }
}
