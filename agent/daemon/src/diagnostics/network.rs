//! Measures latency and throughput to the coordinators.
//!
//! The coordinator initiates probes between nodes; see [`node_probe`](super::node_probe).

use std::time::{Duration, Instant};

use runyard_proto::agent::MeasureRequest;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::v1::HostCheck;
use runyard_types::ByteSize;
use tonic::Status;
use tonic::transport::Channel;

const NAME: &str = "network";
/// Number of empty requests used to measure latency. The fastest counts, since either side may
/// delay the others.
const LATENCY_REQUESTS: u32 = 5;
/// Payload size of a throughput request. `THROUGHPUT_REQUESTS` such requests are made in each direction.
const PAYLOAD_BYTES: u32 = 1 << 20;
const THROUGHPUT_REQUESTS: u32 = 4;
/// Warning thresholds. Higher latency or lower throughput noticeably slows every operation.
const LATENCY_MAX: Duration = Duration::from_millis(300);
const BYTES_PER_SECOND_MIN: u64 = 2 << 20;

/// Measures the connection to the coordinator. Takes about a second.
pub(super) async fn check(channel: Channel) -> HostCheck {
    match measure(AgentClient::new(channel)).await {
        Ok(link) => judge_link(&link),
        Err(status) => {
            let summary = format!(
                "failed to measure the connection to the coordinator: {}",
                status.message()
            );
            HostCheck::warn(
                NAME,
                summary,
                "try again, and check whether the coordinator is older than this agent",
            )
        }
    }
}

#[derive(Debug)]
struct LinkMeasurement {
    latency: Duration,
    /// Upload throughput in bytes per second; `download` is the download throughput.
    upload: u64,
    download: u64,
}

async fn measure(mut client: AgentClient<Channel>) -> Result<LinkMeasurement, Status> {
    let mut latency = Duration::MAX;
    for _ in 0..LATENCY_REQUESTS {
        latency = latency.min(time_request(&mut client, 0, 0).await?);
    }

    let (mut upload, mut download) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..THROUGHPUT_REQUESTS {
        upload += time_request(&mut client, PAYLOAD_BYTES, 0).await?.saturating_sub(latency);
        download += time_request(&mut client, 0, PAYLOAD_BYTES).await?.saturating_sub(latency);
    }

    let per_second = |time: Duration| {
        let bytes = f64::from(PAYLOAD_BYTES) * f64::from(THROUGHPUT_REQUESTS);
        (bytes / time.as_secs_f64().max(1e-6)) as u64
    };
    Ok(LinkMeasurement { latency, upload: per_second(upload), download: per_second(download) })
}

async fn time_request(
    client: &mut AgentClient<Channel>,
    request_bytes: u32,
    answer_bytes: u32,
) -> Result<Duration, Status> {
    let request = MeasureRequest { payload: vec![0; request_bytes as usize].into(), answer_bytes };
    let started_at = Instant::now();
    client.measure(request).await?;
    Ok(started_at.elapsed())
}

fn judge_link(link: &LinkMeasurement) -> HostCheck {
    let summary = format!(
        "coordinator latency {:.1} ms, upload {}/s, download {}/s",
        link.latency.as_secs_f64() * 1e3,
        ByteSize(link.upload),
        ByteSize(link.download)
    );

    if link.latency > LATENCY_MAX || link.upload.min(link.download) < BYTES_PER_SECOND_MIN {
        let remedy =
            "inputs and results will transfer slowly; check the network link and any proxy or VPN";
        HostCheck::warn(NAME, summary, remedy)
    } else {
        HostCheck::ok(NAME, summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_check_warns_on_high_latency_or_low_throughput() {
        let link = |ms, upload, download| LinkMeasurement {
            latency: Duration::from_millis(ms),
            upload,
            download,
        };
        let usual = judge_link(&link(20, 12 << 20, 90 << 20));
        assert_eq!(usual.state, "ok");
        assert!(usual.found.contains("latency 20.0 ms"), "{}", usual.found);
        assert_eq!(judge_link(&link(400, 12 << 20, 90 << 20)).state, "warn");
        assert_eq!(judge_link(&link(20, 12 << 20, 1 << 20)).state, "warn");
    }
}
