//! Reads XID errors and NVSwitch errors (SXids) from the kernel log, where the driver records them
//! even while no agent is listening.
//!
//! Driver events report errors immediately, but they may report only the last of a burst, and a new
//! listener receives no earlier errors.

use std::fs::{File, OpenOptions};
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::fcntl::OFlag;
use runyard_types::TimestampMs;

use crate::DeviceInfo;
use crate::clock::now;
use crate::health::Symptom;
use crate::pci::PciAddress;

/// Buffer size. It must exceed the longest line, because the kernel returns a line whole or not at
/// all.
const LINE_MAX: usize = 16 << 10;

/// A device error parsed from the kernel log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LoggedXid {
    /// The line's sequence number since boot. Errors are ordered by this number because kernel log
    /// timestamps drift by minutes per month, which would blame a worker for an earlier worker's
    /// error.
    pub(crate) line_number: u64,
    pub(crate) address: PciAddress,
    pub(crate) symptom: Symptom,
    pub(crate) detail: String,
    /// The time of the previous read of the log. The error occurred after it.
    pub(crate) occurred_after: TimestampMs,
}

impl LoggedXid {
    /// Returns whether the error belongs to the device `info`. Errors of MIG instances belong to
    /// the parent device, and errors of an NVSwitch to every device.
    pub(crate) fn concerns(&self, info: &DeviceInfo) -> bool {
        info.mig_parent.is_none()
            && (self.symptom.is_switch_error()
                || info.pci.as_deref().and_then(PciAddress::parse) == Some(self.address))
    }
}

/// An incremental reader of the kernel log.
#[derive(Debug)]
pub(crate) struct KernelLog {
    lines: BufReader<File>,
    /// The incomplete line read so far.
    line: Vec<u8>,
    read_at: TimestampMs,
}

impl KernelLog {
    /// Opens the log. Returns `None` if it is unreadable, for example without root.
    pub(crate) fn open(path: &Path) -> Option<Self> {
        // Non-blocking, so that a read at the end of the log returns immediately.
        let opened =
            OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path);
        let file = opened
            .inspect_err(|error| tracing::debug!(%error, "failed to read kernel log"))
            .ok()?;
        let lines = BufReader::with_capacity(LINE_MAX, file);
        Some(Self { lines, line: Vec::new(), read_at: TimestampMs(0) })
    }

    /// Returns the errors logged since the last call. The first call returns all errors still in
    /// the log.
    pub(crate) fn read_new_errors(&mut self) -> Vec<LoggedXid> {
        let after = std::mem::replace(&mut self.read_at, now());
        let mut logged = Vec::new();
        loop {
            match self.lines.read_until(b'\n', &mut self.line) {
                Ok(_) if self.line.ends_with(b"\n") => {
                    let line = String::from_utf8_lossy(&self.line);
                    logged.extend(parse_errors(&line, after).into_iter().flatten());
                    self.line.clear();
                }
                // Unread lines were overwritten. Reading continues with the oldest remaining line.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                // No more lines for now.
                _ => return logged,
            }
        }
    }
}

/// Parses an XID or SXid line into the errors that it shows. Examples:
/// `4,1234,5678901,-;NVRM: Xid (PCI:0000:3b:00): 79, pid=7, name=python, GPU has fallen off the bus.`
/// `3,1235,5678902,-;nvidia-nvswitch0: SXid (PCI:0000:a9:00.0): 20034, Fatal, Link 30 LTSSM Fault Up`
fn parse_errors(line: &str, after: TimestampMs) -> Option<Vec<LoggedXid>> {
    let (head, text) = line.split_once(';')?;
    let switch_error =
        || text.strip_prefix("nvidia-")?.split_once(": SXid (").map(|(_, rest)| rest);
    let gpu_error = text.strip_prefix("NVRM: Xid (");
    let (location, rest) = gpu_error.or_else(switch_error)?.split_once("): ")?;
    // A MIG instance may follow the address. Old drivers omit `PCI:`.
    let address =
        PciAddress::parse(location.strip_prefix("PCI:").unwrap_or(location).split(' ').next()?)?;

    let (number, message) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
    let number = number.parse().ok()?;
    let message = message.trim_start_matches(',').trim();

    let symptoms = match gpu_error {
        Some(_) => [Some((Symptom::Xid(number), String::new())), implied_by_xid(number, message)],
        None => [
            switch_symptom(number, message).map(|symptom| (symptom, format!("SXid {number}"))),
            None,
        ],
    };

    let line = head.split(',').nth(1)?.parse().ok()?;
    let error = |(symptom, detail)| LoggedXid {
        line_number: line,
        address,
        symptom,
        detail,
        occurred_after: after,
    };
    Some(symptoms.into_iter().flatten().map(error).collect())
}

/// Returns the symptom that an XID's message shows beyond its number, which is all that a driver
/// event has.
fn implied_by_xid(number: u64, message: &str) -> Option<(Symptom, String)> {
    match number {
        // `NETIR_LINK_EVT Fatal XC0 i0 Link 00 (0x025001c6 …)`, or the same with `Nonfatal`.
        144..=149 => message
            .split(' ')
            .any(|word| word == "Fatal")
            .then(|| (Symptom::NvlinkFailed, format!("XID {number}"))),
        // `GPU recovery action changed from 0x0 (None) to 0x2 (Node Reboot Required)`
        154 => {
            let (_, new_action) = message.rsplit_once(" to 0x")?;
            let action = new_action.split(' ').next()?;
            Symptom::from_recovery_action(u64::from_str_radix(action, 16).ok()?)
        }
        _ => None,
    }
}

/// Classifies an SXid as the Fabric Manager user guide does. Returns `None` for the lines of
/// register data that follow an error.
fn switch_symptom(number: u64, message: &str) -> Option<Symptom> {
    let is_always_fatal = matches!(number, 10_003 | 12_020 | 22_003 | 22_011 | 23_001..=23_017);
    match message.split([',', ' ']).next()? {
        "Fatal" if is_always_fatal => Some(Symptom::SwitchFailed),
        "Fatal" => Some(Symptom::SwitchPortFailed),
        "Non-fatal" => Some(Symptom::SwitchError),
        _ => None,
    }
}

/// The number of errors of one kind on one device since boot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceErrorCount {
    /// A name such as `GPU 0`, or the PCI address if the driver does not list the device.
    pub device: String,
    pub symptom: Symptom,
    pub count: usize,
}

/// Counts the errors in the kernel log by device and kind.
pub(crate) fn count_errors(log: &mut KernelLog, devices: &[DeviceInfo]) -> Vec<DeviceErrorCount> {
    let mut counts: Vec<DeviceErrorCount> = Vec::new();
    for error in log.read_new_errors() {
        let symptom = error.symptom;
        let device = match devices.iter().find(|info| error.concerns(info)) {
            _ if symptom.is_switch_error() => format!("NVSwitch {}", error.address),
            Some(info) => format!("GPU {}", info.index),
            None => error.address.to_string(),
        };
        match counts.iter_mut().find(|count| count.device == device && count.symptom == symptom) {
            Some(count) => count.count += 1,
            None => counts.push(DeviceErrorCount { device, symptom, count: 1 }),
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn xid_errors_are_parsed_from_kernel_log_and_reported_once() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("kmsg");
        let mut file = File::create(&path).expect("a log");
        let mut write = |text: &str| file.write_all(text.as_bytes()).expect("written");
        write(
            "6,900,5,-;Linux version 6.8.0\n SUBSYSTEM=pci\n\
             4,1234,6,-;NVRM: Xid (PCI:0000:3b:00): 79, pid='<unknown>', GPU has fallen off the bus.\n\
             4,1235,7,-;NVRM: Xid (PCI:0000:af:00 GPU-I:05): 94, pid=7194, Contained: CE User Channel (0x9).\n\
             4,1236,8,-;NVRM: Xid (0000:3b:00): 31, Ch 0000002\n\
             4,1237,9,-;NVRM: Xid (PCI:[7]): segfault\n4,1238,9,-;NVRM: Xi",
        );
        let mut log = KernelLog::open(&path).expect("opened");
        let mut read_new_errors = || -> Vec<(u64, String, Symptom)> {
            log.read_new_errors()
                .iter()
                .map(|xid_error| {
                    (xid_error.line_number, xid_error.address.to_string(), xid_error.symptom)
                })
                .collect()
        };
        let error = |line, address: &str, xid| (line, address.to_owned(), Symptom::Xid(xid));
        let first = [
            error(1_234, "0000:3b:00", 79),
            error(1_235, "0000:af:00", 94),
            error(1_236, "0000:3b:00", 31),
        ];
        assert_eq!(read_new_errors(), first);
        assert_eq!(read_new_errors(), []);
        write("d (PCI:0000:3b:00): 48, pid=7, An uncorrectable double bit error\n");
        assert_eq!(read_new_errors(), [error(1_238, "0000:3b:00", 48)]);

        let device_info =
            DeviceInfo { index: 3, pci: Some("00000000:3B:00.0".into()), ..DeviceInfo::default() };
        let mut log = KernelLog::open(&path).expect("opened");
        let past = count_errors(&mut log, &[device_info]);
        let error_counts = past.iter().map(|past| (past.device.as_str(), past.symptom, past.count));
        let xid = Symptom::Xid;
        let all = [
            ("GPU 3", xid(79), 1),
            ("0000:af:00", xid(94), 1),
            ("GPU 3", xid(31), 1),
            ("GPU 3", xid(48), 1),
        ];
        assert_eq!(error_counts.collect::<Vec<_>>(), all);
        assert!(KernelLog::open(&dir.path().join("none")).is_none());
    }
}
