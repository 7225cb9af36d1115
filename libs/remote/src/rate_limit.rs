//! Reads how long a server that answers 429 wants its client to wait.

use std::time::Duration;

use reqwest::header::{HeaderMap, RETRY_AFTER};

/// Returns the wait from `Retry-After: SECONDS`, or else from `RateLimit: "NAME";r=LEFT;t=SECONDS`.
/// It is at least a second, because servers round it down.
pub(crate) fn requested_wait(headers: &HeaderMap) -> Option<Duration> {
    let retry_after = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = retry_after.and_then(|seconds| seconds.trim().parse::<u64>().ok());
    let seconds = retry_after.or_else(|| seconds_until_reset(headers))?;
    Some(Duration::from_secs(seconds.max(1)))
}

/// The header can list several limits. The one with the fewest requests left is in the way.
fn seconds_until_reset(headers: &HeaderMap) -> Option<u64> {
    let values = headers.get_all("ratelimit").iter().filter_map(|value| value.to_str().ok());
    let limits = values.flat_map(|value| value.split(',')).filter_map(|limit| {
        let parameter = |wanted: &str| {
            let mut parameters = limit.split(';').filter_map(|parameter| parameter.split_once('='));
            parameters.find(|(name, _)| name.trim() == wanted)?.1.trim().parse::<u64>().ok()
        };
        Some((std::cmp::Reverse(parameter("r")?), parameter("t")?))
    });
    limits.max().map(|(_, seconds)| seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_is_that_of_the_exhausted_limit() {
        for (name, value, seconds) in [
            ("ratelimit", r#""resolvers";r=0;t=35"#, Some(35)),
            ("ratelimit", r#""day";r=90;t=8000, "api"; t=7; r=0"#, Some(7)),
            ("ratelimit", r#""api";r=0;t=0"#, Some(1)),
            ("ratelimit", r#""api";r=0;t=-4"#, None),
            ("retry-after", "120", Some(120)),
            ("retry-after", "soon", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            assert_eq!(requested_wait(&headers), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
