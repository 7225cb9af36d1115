//! Links relayed by a thread that delays, reorders, duplicates and drops packets, for kernels
//! without `netem`.
#![expect(unsafe_code, reason = "nix has no wrapper for the ioctl that names a network device")]

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::rng::SeededRng;

/// `TUNSETIFF`: creates a named network device attached to the descriptor.
const SET_DEVICE: libc::c_ulong = 0x4004_54ca;
/// `IFF_TAP | IFF_NO_PI`: Ethernet frames without a packet information prefix.
const FRAMES: i16 = 0x0002 | 0x1000;
/// An upper bound on the frame size, in bytes.
const FRAME_MAX: usize = 2_048;
/// How often an idle relay checks whether the network still exists.
const IDLE: Duration = Duration::from_millis(100);

/// The impairments that a host's link applies in both directions. Two links lie between any two
/// hosts.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkConditions {
    /// The delay of each packet.
    pub delay: Duration,
    /// The percentage of packets that take 1.5 times the delay, and so are reordered.
    pub overtaken: u8,
    /// The percentage of packets that are duplicated.
    pub doubled: u8,
    /// The percentage of packets that are dropped.
    pub lost: u8,
}

impl LinkConditions {
    /// Returns the delay of each delivered copy of a packet.
    fn arrivals(self, dice: &mut SeededRng) -> impl Iterator<Item = Duration> + use<> {
        let mut is = |percent: u8| dice.between(0, 100) < u64::from(percent);
        let delay = if is(self.overtaken) { self.delay * 3 / 2 } else { self.delay };
        let times = if is(self.lost) { 0 } else { 1 + usize::from(is(self.doubled)) };
        std::iter::repeat_n(delay, times)
    }
}

/// The thread that relays between a host's device and the hub's. It stops on drop.
#[derive(Debug)]
pub(super) struct PacketRelay(Arc<Mutex<LinkConditions>>);

impl PacketRelay {
    /// Starts relaying frames between two devices, initially without impairments.
    pub(super) fn begin(ends: [File; 2]) -> Self {
        let way = Arc::new(Mutex::new(LinkConditions::default()));
        let watched = Arc::downgrade(&way);
        std::thread::spawn(move || carry(&ends, &watched));
        Self(way)
    }

    pub(super) fn set(&self, way: LinkConditions) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = way;
    }
}

/// Creates a TAP device in this thread's network namespace. Frames written to the file arrive on
/// that device.
pub(super) fn device(name: &str) -> io::Result<File> {
    #[repr(C)]
    struct InterfaceRequest {
        name: [u8; libc::IFNAMSIZ],
        flags: i16,
        rest: [u8; 22],
    }

    let mut options = File::options();
    let file =
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut request = InterfaceRequest { name: [0; libc::IFNAMSIZ], flags: FRAMES, rest: [0; 22] };
    request.name[..name.len()].copy_from_slice(name.as_bytes());
    // SAFETY: the descriptor is open, and the ioctl reads and writes a request with this layout,
    // which outlives the call.
    match unsafe { libc::ioctl(file.as_raw_fd(), SET_DEVICE as _, &raw mut request) } {
        0 => Ok(file),
        _ => Err(io::Error::last_os_error()),
    }
}

fn carry(ends: &[File; 2], way: &Weak<Mutex<LinkConditions>>) {
    // Frames in flight and their output end, ordered by due time and then by arrival.
    let mut under_way: BTreeMap<(Instant, u64), (usize, Vec<u8>)> = BTreeMap::new();
    let (mut dice, mut came, mut frame) = (SeededRng::of(1), 0, [0; FRAME_MAX]);
    while let Some(way) = way.upgrade() {
        let way = *way.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        for (from, mut end) in ends.iter().enumerate() {
            while let Ok(bytes) = end.read(&mut frame) {
                for delay in way.arrivals(&mut dice) {
                    came += 1;
                    under_way.insert((now + delay, came), (1 - from, frame[..bytes].to_vec()));
                }
            }
        }
        while let Some(first) = under_way.first_entry().filter(|first| first.key().0 <= now) {
            let (to, frame) = first.remove();
            // A frame that the device rejects is dropped, as on any network.
            let _ = (&ends[to]).write(&frame);
        }
        let next = under_way.first_key_value().map(|((due, _), _)| *due - now);
        // Round up, to avoid spinning for the last fraction of a millisecond.
        let wait = next.unwrap_or(IDLE).min(IDLE) + Duration::from_millis(1);
        let mut ready = ends.each_ref().map(|end| PollFd::new(end.as_fd(), PollFlags::POLLIN));
        let _ = poll(&mut ready, PollTimeout::try_from(wait).unwrap_or(PollTimeout::ZERO));
    }
}
