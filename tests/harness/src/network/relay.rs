//! Links that pass through a thread, for kernels without `netem`: it has packets come late, overtake each other, come twice
//! or not at all.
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

/// `TUNSETIFF`: makes a device of that name, whose cable is the descriptor.
const SET_DEVICE: libc::c_ulong = 0x4004_54ca;
/// A frame with an Ethernet header, and nothing before it.
const FRAMES: i16 = 0x0002 | 0x1000;
/// More than a frame ever has.
const FRAME_MAX: usize = 2_048;
/// When nothing is under way, it is looked so often whether the network is still there.
const IDLE: Duration = Duration::from_millis(100);

/// What a host's link does to packets, in both directions. Between two hosts lie two links.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkConditions {
    /// For so long each packet is under way.
    pub delay: Duration,
    /// Of a hundred, so many take half as long again, and are overtaken by others.
    pub overtaken: u8,
    /// Of a hundred, so many come twice.
    pub doubled: u8,
    /// Of a hundred, so many do not come.
    pub lost: u8,
}

impl LinkConditions {
    /// When a packet arrives, each time that it does.
    fn arrivals(self, dice: &mut SeededRng) -> impl Iterator<Item = Duration> + use<> {
        let mut is = |percent: u8| dice.between(0, 100) < u64::from(percent);
        let delay = if is(self.overtaken) { self.delay * 3 / 2 } else { self.delay };
        let times = if is(self.lost) { 0 } else { 1 + usize::from(is(self.doubled)) };
        std::iter::repeat_n(delay, times)
    }
}

/// The thread between a host's device and the hub's. It ends with this.
#[derive(Debug)]
pub(super) struct PacketRelay(Arc<Mutex<LinkConditions>>);

impl PacketRelay {
    /// Carries frames between two devices, at first as a cable does.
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

/// Makes a device on this thread's network; what is written to the file arrives there.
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
    // SAFETY: the descriptor is open, and the call reads and writes a request of this form, which outlives it.
    match unsafe { libc::ioctl(file.as_raw_fd(), SET_DEVICE as _, &raw mut request) } {
        0 => Ok(file),
        _ => Err(io::Error::last_os_error()),
    }
}

fn carry(ends: &[File; 2], way: &Weak<Mutex<LinkConditions>>) {
    // By the time at which they are due, in the order in which they came: the end that they leave by, and the frames.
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
            // What a device does not take is lost, as on any network.
            let _ = (&ends[to]).write(&frame);
        }
        let next = under_way.first_key_value().map(|((due, _), _)| *due - now);
        // Rounded up, so that it does not turn in circles for the last part of a millisecond.
        let wait = next.unwrap_or(IDLE).min(IDLE) + Duration::from_millis(1);
        let mut ready = ends.each_ref().map(|end| PollFd::new(end.as_fd(), PollFlags::POLLIN));
        let _ = poll(&mut ready, PollTimeout::try_from(wait).unwrap_or(PollTimeout::ZERO));
    }
}
