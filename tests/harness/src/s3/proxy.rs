//! An HTTP proxy on loopback that fails, delays or holds requests.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::message::HttpMessage;
use super::server::{S3Server, client_variables};
use crate::SeededRng;

const SLOW_DOWN: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Error><Code>SlowDown</Code>\
                         <Message>Please reduce your request rate.</Message></Error>";

/// The share of requests that gets each fault. The default is no faults.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProxyFaults {
    /// The proxy answers 503 and does not forward the request.
    pub unavailable_percent: u64,
    /// The connection is reset. Half of these requests have taken effect on the server.
    pub reset_percent: u64,
    /// The connection closes after half of the response's body.
    pub truncate_percent: u64,
    /// The request waits for up to `delay_max`, in addition to any other fault.
    pub delay_percent: u64,
    pub delay_max: Duration,
}

impl ProxyFaults {
    /// Returns a mix of all faults that a client with retries gets through.
    pub fn flaky() -> Self {
        Self {
            unavailable_percent: 8,
            reset_percent: 4,
            truncate_percent: 4,
            delay_percent: 20,
            delay_max: Duration::from_millis(200),
        }
    }
}

/// A request that the proxy has received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxiedRequest {
    pub method: String,
    /// The path and query, percent-encoded.
    pub target: String,
}

/// A proxy in front of one HTTP server. It passes `Host` on unchanged, so signatures stay valid.
///
/// The seed fixes the sequence of faults, but concurrent requests can arrive in any order.
pub struct FaultProxy {
    address: SocketAddr,
    shared: Arc<SharedProxyState>,
}

struct SharedProxyState {
    state: Mutex<ProxyState>,
    hold_changed: Condvar,
}

type RequestFilter = Box<dyn Fn(&ProxiedRequest) -> bool + Send>;

struct ProxyState {
    faults: ProxyFaults,
    rng: SeededRng,
    hold: Option<RequestFilter>,
    held: usize,
    requests: Vec<ProxiedRequest>,
    faults_injected: u64,
    is_stopped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InjectedFault {
    Unavailable,
    ResetBeforeForwarding,
    ResetAfterForwarding,
    Truncate,
}

impl FaultProxy {
    /// Starts a proxy to an S3 server, without faults.
    pub fn start(server: &S3Server, seed: u64) -> Self {
        Self::to(server.address(), seed)
    }

    /// Starts a proxy to any HTTP server, without faults.
    ///
    /// # Panics
    /// Panics if `server` is not on loopback.
    pub fn to(server: SocketAddr, seed: u64) -> Self {
        assert!(server.ip().is_loopback(), "tests reach only loopback servers, not {server}");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = listener.local_addr().expect("a bound address");
        let state = Mutex::new(ProxyState {
            faults: ProxyFaults::default(),
            rng: SeededRng::of(seed),
            hold: None,
            held: 0,
            requests: Vec::new(),
            faults_injected: 0,
            is_stopped: false,
        });
        let shared = Arc::new(SharedProxyState { state, hold_changed: Condvar::new() });
        let accepting = Arc::clone(&shared);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if accepting.lock().is_stopped {
                    return;
                }
                let shared = Arc::clone(&accepting);
                // An error closes the connection, which is how the client learns of it.
                std::thread::spawn(move || shared.serve(&client, server));
            }
        });
        Self { address, shared }
    }

    /// Returns the proxy's URL.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the `AWS_*` variables with which a client reaches the server through the proxy.
    pub fn variables(&self) -> BTreeMap<String, String> {
        client_variables(self.address)
    }

    /// Sets the faults for the requests that follow.
    pub fn set_faults(&self, faults: ProxyFaults) {
        self.shared.lock().faults = faults;
    }

    /// Holds all further requests until [`release`](Self::release).
    pub fn hold(&self) {
        self.hold_matching(|_| true);
    }

    /// Holds the requests that `filter` accepts, and releases all others.
    pub fn hold_matching(&self, filter: impl Fn(&ProxiedRequest) -> bool + Send + 'static) {
        self.shared.lock().hold = Some(Box::new(filter));
        self.shared.hold_changed.notify_all();
    }

    /// Forwards the held requests, including those whose client has gone, as a slow network would.
    pub fn release(&self) {
        self.hold_matching(|_| false);
    }

    /// Returns the number of requests that are being held.
    pub fn held(&self) -> usize {
        self.shared.lock().held
    }

    /// Returns all requests so far, in order of arrival.
    pub fn requests(&self) -> Vec<ProxiedRequest> {
        self.shared.lock().requests.clone()
    }

    /// Returns how many requests got a fault other than a delay.
    pub fn faults_injected(&self) -> u64 {
        self.shared.lock().faults_injected
    }
}

impl std::fmt::Debug for FaultProxy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FaultProxy").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        // Holding the lock keeps the listener open until the connection below has woken its thread.
        let mut state = self.shared.lock();
        state.is_stopped = true;
        self.shared.hold_changed.notify_all();
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
    }
}

impl SharedProxyState {
    fn lock(&self) -> MutexGuard<'_, ProxyState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, mut client: &TcpStream, server: SocketAddr) -> io::Result<()> {
        let mut reader = BufReader::new(client);
        let mut request = HttpMessage::read_head(&mut reader)?;
        if request.remove_header("expect") {
            client.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
        }
        request.read_body(&mut reader)?;
        let (delay, fault) = self.admit(&request);
        std::thread::sleep(delay);
        if self.lock().is_stopped {
            return Ok(());
        }
        let reset = || socket2::SockRef::from(client).set_linger(Some(Duration::ZERO));
        let mut response = match fault {
            Some(InjectedFault::ResetBeforeForwarding) => return reset(),
            Some(InjectedFault::Unavailable) => HttpMessage {
                first_line: "HTTP/1.1 503 Service Unavailable".into(),
                headers: vec![("content-length".into(), SLOW_DOWN.len().to_string())],
                body: if request.word(0) == "HEAD" { Vec::new() } else { SLOW_DOWN.into() },
            },
            _ => request.exchange(server)?,
        };
        match fault {
            Some(InjectedFault::ResetAfterForwarding) => return reset(),
            Some(InjectedFault::Truncate) => response.body.truncate(response.body.len() / 2),
            _ => {}
        }
        response.write(client)
    }

    /// Records a request, waits while it is held, and draws its delay and fault.
    fn admit(&self, request: &HttpMessage) -> (Duration, Option<InjectedFault>) {
        let request =
            ProxiedRequest { method: request.word(0).into(), target: request.word(1).into() };
        let mut state = self.lock();
        state.requests.push(request.clone());
        state.held += 1;
        let is_held = |state: &mut ProxyState| {
            !state.is_stopped && state.hold.as_ref().is_some_and(|filter| filter(&request))
        };
        let waited = self.hold_changed.wait_while(state, is_held);
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        state.held -= 1;

        let faults = state.faults;
        let [delayed, share, kind, side] = [(); 4].map(|()| state.rng.between(0, 100));
        let delay = match delayed < faults.delay_percent {
            true => faults.delay_max.mul_f64(share as f64 / 100.0),
            false => Duration::ZERO,
        };
        let resets_below = faults.unavailable_percent + faults.reset_percent;
        let fault = match kind {
            _ if kind < faults.unavailable_percent => Some(InjectedFault::Unavailable),
            _ if kind < resets_below && side < 50 => Some(InjectedFault::ResetBeforeForwarding),
            _ if kind < resets_below => Some(InjectedFault::ResetAfterForwarding),
            _ if kind < resets_below + faults.truncate_percent => Some(InjectedFault::Truncate),
            _ => None,
        };
        state.faults_injected += u64::from(fault.is_some());
        (delay, fault)
    }
}
