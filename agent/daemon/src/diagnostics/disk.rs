//! Checks that the working disk stores data correctly, and measures its throughput.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use runyard_proto::v1::HostCheck;
use runyard_types::ByteSize;

const NAME: &str = "disk speed";
const TEST_FILE_BYTES: usize = 8 << 20;
/// Minimum throughput in bytes per second. A worn-out or overloaded disk is slower; a single hard
/// disk is ten times as fast.
const THROUGHPUT_MIN: u64 = 10_000_000;

/// Measured disk throughput, in bytes per second.
#[derive(Debug)]
pub(crate) struct DiskThroughput {
    written: u64,
    /// Measured from the disk itself if the kernel drops the file from the page cache.
    read: u64,
}

/// Writes a file, fsyncs it, reads it back and removes it. Returns `None` if the disk is full.
///
/// # Errors
/// Returns a message for the user on any other I/O error, or if the data read back differs.
pub(crate) fn measure(dir: &Path) -> Result<Option<DiskThroughput>, String> {
    let path = dir.join(format!("probe-{:x}.disk", rand::random::<u64>()));
    let result = measure_disk_throughput(&path);
    let _ = std::fs::remove_file(&path);
    match result {
        Ok(speed) => Ok(Some(speed)),
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(None),
        Err(error) => Err(format!("disk test failed in {}: {error}", dir.display())),
    }
}

fn measure_disk_throughput(path: &Path) -> std::io::Result<DiskThroughput> {
    // Knuth's multiplicative hash gives each word a different value.
    let words =
        (0..TEST_FILE_BYTES as u32 / 4).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes());
    let written: Vec<u8> = words.collect();

    let started_at = Instant::now();
    let mut file = std::fs::File::create(path)?;
    file.write_all(&written)?;
    file.sync_all()?;
    let write_time = started_at.elapsed();

    // Best effort: on an in-memory file system, the page cache is the only copy.
    let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    let started_at = Instant::now();
    let mut read = Vec::with_capacity(TEST_FILE_BYTES);
    std::fs::File::open(path)?.read_to_end(&mut read)?;
    let read_time = started_at.elapsed();

    if read != written {
        return Err(std::io::Error::other("the data read back differs from the data written"));
    }
    let per_second =
        |time: Duration| (TEST_FILE_BYTES as f64 / time.as_secs_f64().max(1e-6)) as u64;
    Ok(DiskThroughput { written: per_second(write_time), read: per_second(read_time) })
}

/// Measures the disk that holds `dir` and formats the result as a host check.
pub(super) fn check(dir: &Path) -> HostCheck {
    match measure(dir) {
        Ok(None) => {
            HostCheck::warn(NAME, "not enough free disk space to measure", "free up disk space")
        }
        Ok(Some(speed)) => rate_throughput(&speed),
        Err(reason) => {
            HostCheck::fail(NAME, reason, "check `dmesg`; replace the disk before results are lost")
        }
    }
}

fn rate_throughput(speed: &DiskThroughput) -> HostCheck {
    let DiskThroughput { written, read } = speed;
    let summary = format!("writes {}/s, reads {}/s", ByteSize(*written), ByteSize(*read));
    if written.min(read) < &THROUGHPUT_MIN {
        let remedy =
            "a slow disk delays every start and result; check for other load or a failing disk";
        HostCheck::warn(NAME, summary, remedy)
    } else {
        HostCheck::ok(NAME, summary)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_check_measures_throughput_and_fails_if_unwritable() {
        let dir = std::env::temp_dir().join(format!("runyard-test-disk-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let speed = measure(&dir).expect("it works").expect("there is room");
        assert!(speed.written > 0 && speed.read > 0, "{speed:?}");
        assert_eq!(std::fs::read_dir(&dir).expect("a folder").count(), 0, "nothing is left");
        std::fs::remove_dir(&dir).expect("empty");
        let why = measure(&dir).expect_err("it is gone");
        assert!(why.contains(&dir.display().to_string()), "{why}");
        assert_eq!(
            rate_throughput(&DiskThroughput { written: 9_000_000, read: 1 << 30 }).state,
            "warn"
        );
    }
}
