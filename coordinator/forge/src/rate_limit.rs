//! Reads rate limits from responses, and keeps each token below GitHub's limits on writes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use ring::digest::{SHA256, digest};
use url::Url;

use crate::transport::HttpResponse;

/// The wait that GitHub asks for when a response names none.
const WAIT_DEFAULT_S: i64 = 60;
/// No forge has a longer window, so a larger value is a mistake.
const WAIT_MAX_S: i64 = 3600;
/// GitHub's content creation limits. The extra second allows for varying latency.
const WRITE_LIMITS: [(usize, Duration); 2] = [(80, Duration::from_secs(61)), (500, WRITE_HISTORY)];
const WRITE_HISTORY: Duration = Duration::from_secs(3601);

/// Returns how long to wait if this failed response reports a rate limit.
pub(crate) fn rate_limit_wait(response: &HttpResponse) -> Option<Duration> {
    let header = |name| response.header(name);
    let parse_date =
        |text: &str| Some(DateTimeParser::new().parse_timestamp(text).ok()?.as_second());
    // The server's clock is the reference for its reset times.
    let now_s = header("date").and_then(parse_date).unwrap_or_else(|| Timestamp::now().as_second());
    let retry_after = header("retry-after")
        .and_then(|text| text.parse::<i64>().ok().or_else(|| Some(parse_date(text)? - now_s)));

    let remaining = header("x-ratelimit-remaining").or_else(|| header("ratelimit-remaining"));
    let body = String::from_utf8_lossy(&response.body);
    let is_limited = match response.status.as_u16() {
        429 => true,
        403 => retry_after.is_some() || remaining == Some("0") || body.contains("rate limit"),
        422 => body.contains("submitted too quickly"),
        503 => retry_after.is_some(),
        _ => false,
    };

    // While requests remain, the reset time belongs to a limit other than the exceeded one.
    let is_exhausted = remaining.is_none_or(|remaining| remaining == "0");
    let reset_header = if is_exhausted {
        header("x-ratelimit-reset").or_else(|| header("ratelimit-reset"))
    } else {
        None
    };
    let reset = reset_header
        .and_then(|text| text.parse::<i64>().ok())
        // Forges send Unix time, and proxies that follow the IETF draft send seconds to wait.
        .map(|reset| if reset > 1_000_000_000 { reset - now_s } else { reset });

    let seconds = retry_after.or(reset).unwrap_or(WAIT_DEFAULT_S).clamp(1, WAIT_MAX_S);
    is_limited.then(|| Duration::from_secs(seconds.unsigned_abs()))
}

/// The rate limit state of one token on one server, shared by the whole process.
pub(crate) struct TokenRateLimiter {
    key: Vec<u8>,
}

impl TokenRateLimiter {
    pub(crate) fn new(api: &Url, token: Option<&str>) -> Self {
        let name = format!("{} {}", api.origin().ascii_serialization(), token.unwrap_or_default());
        Self { key: digest(&SHA256, name.as_bytes()).as_ref().to_vec() }
    }

    /// Admits one request, or returns how long to wait. `is_write` counts it as content creation.
    pub(crate) fn admit(&self, is_write: bool) -> Result<(), Duration> {
        self.update(|usage, now| usage.admit(is_write, now))
    }

    /// Admits no request for `wait`. GitHub may ban a client that keeps sending while limited.
    pub(crate) fn pause(&self, wait: Duration) {
        self.update(|usage, now| usage.paused_until = usage.paused_until.max(Some(now + wait)));
    }

    fn update<T>(&self, change: impl FnOnce(&mut TokenUsage, Instant) -> T) -> T {
        static USAGE: Mutex<BTreeMap<Vec<u8>, TokenUsage>> = Mutex::new(BTreeMap::new());
        let mut tokens = USAGE.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        tokens.retain(|_, usage| usage.is_worth_keeping(now));
        change(tokens.entry(self.key.clone()).or_default(), now)
    }
}

#[derive(Default)]
struct TokenUsage {
    paused_until: Option<Instant>,
    /// Times of the writes within [`WRITE_HISTORY`], oldest first.
    writes: VecDeque<Instant>,
}

impl TokenUsage {
    fn admit(&mut self, is_write: bool, now: Instant) -> Result<(), Duration> {
        self.writes.retain(|&written_at| written_at + WRITE_HISTORY > now);

        let limits: &[_] = if is_write { &WRITE_LIMITS } else { &[] };
        let window_ends = limits.iter().filter_map(|&(count, window)| {
            Some(self.writes[self.writes.len().checked_sub(count)?] + window)
        });
        if let Some(until) = window_ends.chain(self.paused_until).max().filter(|&end| end > now) {
            return Err(until - now);
        }

        if is_write {
            self.writes.push_back(now);
        }
        Ok(())
    }

    fn is_worth_keeping(&self, now: Instant) -> bool {
        self.paused_until > Some(now)
            || self.writes.back().is_some_and(|&written_at| written_at + WRITE_HISTORY > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_s(status: u16, headers: &[(&'static str, &str)], body: &str) -> Option<u64> {
        // Unix time 1445412480.
        let date = [("date", "Wed, 21 Oct 2015 07:28:00 GMT")];
        let headers = headers.iter().chain(&date);
        let response = HttpResponse {
            status: status.try_into().unwrap(),
            headers: headers.map(|(k, v)| (k.parse().unwrap(), v.parse().unwrap())).collect(),
            body: body.into(),
        };
        rate_limit_wait(&response).map(|wait| wait.as_secs())
    }

    #[test]
    fn wait_is_read_from_each_documented_header() {
        let reset = ("x-ratelimit-reset", "1445412600");
        let (none_left, some_left) =
            (("x-ratelimit-remaining", "0"), ("x-ratelimit-remaining", "9"));
        assert_eq!(wait_s(429, &[("retry-after", "7"), reset], ""), Some(7));
        assert_eq!(wait_s(503, &[("retry-after", "Wed, 21 Oct 2015 07:28:30 GMT")], ""), Some(30));
        assert_eq!(wait_s(403, &[none_left, reset], ""), Some(120));
        assert_eq!(wait_s(429, &[("ratelimit-reset", "1445412490")], ""), Some(10));
        assert_eq!(wait_s(429, &[("ratelimit-reset", "15")], ""), Some(15));
        assert_eq!(wait_s(403, &[some_left, reset], "a secondary rate limit"), Some(60));
        assert_eq!(wait_s(403, &[some_left, reset], "Forbidden"), None);
        assert_eq!(wait_s(429, &[("retry-after", "9999999999999")], ""), Some(3600));
        assert_eq!(wait_s(429, &[("retry-after", "-5")], ""), Some(1));
    }

    #[test]
    fn writes_stay_within_80_a_minute_and_500_an_hour() {
        let (mut usage, mut now, mut sent) = (TokenUsage::default(), Instant::now(), Vec::new());
        while sent.len() < 1200 {
            match usage.admit(true, now) {
                Ok(()) => sent.push(now),
                Err(wait) => {
                    assert_eq!(usage.admit(false, now), Ok(()), "reads are not limited");
                    now += wait;
                }
            }
        }
        assert!(sent.windows(81).all(|run| (run[80] - run[0]).as_secs() > 60));
        assert!(sent.windows(501).all(|run| (run[500] - run[0]).as_secs() > 3600));
        assert!((now - sent[0]).as_secs() < 2 * 3600 + 180);
    }
}
