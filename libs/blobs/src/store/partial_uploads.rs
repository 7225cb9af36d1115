//! Partial pack uploads, retained for a limited time so that their clients can resume.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use fs_err as fs;

use super::StoreError;
use crate::pack::PackId;

/// How long a partial upload is retained for resumption.
const PARTIAL_UPLOAD_TTL: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of idle partial uploads, regardless of their size.
const COUNT_MAX: usize = 1_024;

const SUFFIX: &str = ".part";

/// Returns the path of a pack's partial upload.
pub(crate) fn partial_upload_path(uploads_dir: &Path, pack: PackId) -> PathBuf {
    uploads_dir.join(format!("{pack}{SUFFIX}"))
}

/// Removes partial uploads that have not grown for a day, then the oldest until at most `bytes_max`
/// bytes remain. Active uploads, for which `is_active` returns `true`, are neither removed nor
/// counted. Returns the bytes freed.
pub(super) fn remove_abandoned_uploads(
    uploads_dir: &Path,
    bytes_max: u64,
    now: SystemTime,
    is_active: impl Fn(PackId) -> bool,
) -> Result<u64, StoreError> {
    let mut idle = Vec::new();
    for file in fs::read_dir(uploads_dir).map_err(StoreError::io("list", uploads_dir))? {
        let file = file.map_err(StoreError::io("list", uploads_dir))?;
        let name = file.file_name().to_string_lossy().into_owned();
        // In a cluster, the writer keeps other files in the same directory.
        let Some(name) = name.strip_suffix(SUFFIX) else { continue };
        if PackId::parse(name).is_some_and(&is_active) {
            continue;
        }
        // The file may have been removed in the meantime.
        let Ok(meta) = file.metadata() else { continue };
        let modified = meta.modified().unwrap_or(now);
        idle.push((modified, meta.len(), file.path()));
    }

    idle.sort();
    let mut bytes: u64 = idle.iter().map(|(_, len, _)| len).sum();
    let (mut count, mut freed_bytes) = (idle.len(), 0);
    for (modified, len, path) in idle {
        let is_expired = now.duration_since(modified).is_ok_and(|age| age > PARTIAL_UPLOAD_TTL);
        if !is_expired && bytes <= bytes_max && count <= COUNT_MAX {
            break;
        }

        match fs::remove_file(&path) {
            Ok(()) => {
                tracing::info!(path = %path.display(), len, "removed partial upload");
                freed_bytes += len;
            }
            Err(error) => tracing::warn!(%error, "failed to remove partial upload"),
        }
        bytes -= len;
        count -= 1;
    }
    Ok(freed_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(dir: &Path, n: u8, len: usize, age: Duration, now: SystemTime) -> PackId {
        let pack = PackId::for_pack_index(&[n]);
        let path = partial_upload_path(dir, pack);
        fs::write(&path, vec![n; len]).expect("writes");
        let file = fs::File::options().write(true).open(&path).expect("opens");
        file.file().set_modified(now - age).expect("sets");
        pack
    }

    #[test]
    fn sweep_removes_expired_then_oldest_partial_uploads_and_keeps_active() {
        let dir = tempfile::tempdir().expect("a directory");
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
        let ages = [30, 29, 5, 4, 3];
        let parts: Vec<PackId> =
            (0u8..).zip(ages).map(|(n, age)| part(dir.path(), n, 100, hour * age, now)).collect();
        let parts_exist = || {
            parts
                .iter()
                .map(|pack| partial_upload_path(dir.path(), *pack).exists())
                .collect::<Vec<_>>()
        };
        let busy = |pack| pack == parts[1];
        remove_abandoned_uploads(dir.path(), 300, now, busy).expect("sweeps");
        assert_eq!(
            parts_exist(),
            [false, true, true, true, true],
            "older than a day, and not busy"
        );
        remove_abandoned_uploads(dir.path(), 299, now, busy).expect("sweeps");
        assert_eq!(
            parts_exist(),
            [false, true, false, true, true],
            "the oldest, for the sake of room"
        );
        remove_abandoned_uploads(dir.path(), 299, now + hour * 41 / 2, |_| false).expect("sweeps");
        assert_eq!(parts_exist(), [false, false, false, false, true], "a day later");
    }

    #[test]
    fn sweep_limits_number_of_partial_uploads() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = SystemTime::now();
        for n in 0..COUNT_MAX + 7 {
            fs::write(
                partial_upload_path(dir.path(), PackId::for_pack_index(&n.to_le_bytes())),
                b"x",
            )
            .expect("writes");
        }
        remove_abandoned_uploads(dir.path(), u64::MAX, now, |_| false).expect("sweeps");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), COUNT_MAX);
    }
}
