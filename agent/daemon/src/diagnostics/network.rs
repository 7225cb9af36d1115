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
const CALLS: u32 = 5;
/// Payload size of a throughput request. `TIMES` such requests are made in each direction.
const BYTES: u32 = 1 << 20;
const TIMES: u32 = 4;
/// Warning thresholds. Higher latency or lower throughput noticeably slows every operation.
const ANSWER_MAX: Duration = Duration::from_millis(300);
const PER_SECOND_MIN: u64 = 2 << 20;

/// Measures the connection to the coordinator. Takes about a second.
pub(super) async fn check(channel: Channel) -> HostCheck {
    match measure(AgentClient::new(channel)).await {
        Ok(way) => judge(&way),
        Err(status) => {
            let found = format!(
                "failed to measure the connection to the coordinator: {}",
                status.message()
            );
            HostCheck::warn(
                NAME,
                found,
                "try again, and check whether the coordinator is older than this agent",
            )
        }
    }
}

#[derive(Debug)]
struct LinkMeasurement {
    answer: Duration,
    /// Upload throughput in bytes per second; `back` is the download throughput.
    there: u64,
    back: u64,
}

async fn measure(mut client: AgentClient<Channel>) -> Result<LinkMeasurement, Status> {
    let mut answer = Duration::MAX;
    for _ in 0..CALLS {
        answer = answer.min(took(&mut client, 0, 0).await?);
    }
    let (mut there, mut back) = (Duration::ZERO, Duration::ZERO);
    for _ in 0..TIMES {
        there += took(&mut client, BYTES, 0).await?.saturating_sub(answer);
        back += took(&mut client, 0, BYTES).await?.saturating_sub(answer);
    }
    let per_second = |time: Duration| {
        let bytes = f64::from(BYTES) * f64::from(TIMES);
        (bytes / time.as_secs_f64().max(1e-6)) as u64
    };
    Ok(LinkMeasurement { answer, there: per_second(there), back: per_second(back) })
}

async fn took(
    client: &mut AgentClient<Channel>,
    bytes: u32,
    answer_bytes: u32,
) -> Result<Duration, Status> {
    let request = MeasureRequest { payload: vec![0; bytes as usize].into(), answer_bytes };
    let begun = Instant::now();
    client.measure(request).await?;
    Ok(begun.elapsed())
}

fn judge(way: &LinkMeasurement) -> HostCheck {
    let found = format!(
        "coordinator latency {:.1} ms, upload {}/s, download {}/s",
        way.answer.as_secs_f64() * 1e3,
        ByteSize(way.there),
        ByteSize(way.back)
    );
    match way.answer > ANSWER_MAX || way.there.min(way.back) < PER_SECOND_MIN {
        true => HostCheck::warn(
            NAME,
            found,
            "inputs and results will transfer slowly; check the network link and any proxy or VPN",
        ),
        false => HostCheck::ok(NAME, found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_check_warns_on_high_latency_or_low_throughput() {
        let way =
            |ms, there, back| LinkMeasurement { answer: Duration::from_millis(ms), there, back };
        let usual = judge(&way(20, 12 << 20, 90 << 20));
        assert_eq!(usual.state, "ok");
        assert!(usual.found.contains("latency 20.0 ms"), "{}", usual.found);
        assert_eq!(judge(&way(400, 12 << 20, 90 << 20)).state, "warn");
        assert_eq!(judge(&way(20, 12 << 20, 1 << 20)).state, "warn");
    }
}
