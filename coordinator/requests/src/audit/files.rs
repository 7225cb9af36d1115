//! Reads, writes and rotates the audit log's files: one per day, or several on a busy day.

use std::io::{BufRead, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use fs_err::os::unix::fs::OpenOptionsExt as _;
use fs_err::{File, OpenOptions};
use runyard_support::wall_ms;

use super::AuditRecord;

/// Size at which a day's log continues in a new file.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Retention period.
const RETENTION: Duration = Duration::from_secs(400 * 86_400);
/// Maximum total size of the files. Thanks to deduplication, neither unauthenticated clients nor a
/// single user can fill this within months.
pub(super) const FOLDER_BYTES_MAX: u64 = 4 << 30;
/// Maximum number of files deleted per rotation, so that a clock that briefly jumps years ahead
/// does not delete them all.
const DELETIONS_PER_ROTATION_MAX: usize = 2;
/// Maximum line length.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of lines per write.
const LINES_PER_WRITE_MAX: usize = 64;
const DAY_MS: u64 = 86_400_000;
const EXTENSION: &str = ".jsonl";

/// Identifies a file by its day (such as `2026-12-17`) and its sequence number within that day.
pub(super) type AuditFileId = (String, u32);

/// Appends records to the current audit file, rotating as needed.
#[derive(Debug)]
pub(super) struct AuditFileWriter {
    dir: PathBuf,
    /// The file being written, and its size in bytes.
    current_file: Option<(AuditFileId, File, u64)>,
    bytes_max: u64,
    /// Whether files have been deleted because of the size limit. Used to log that only once.
    is_full: bool,
    /// Whether the last write failed. Used to log the failure only once.
    is_failing: bool,
}

impl AuditFileWriter {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            current_file: None,
            bytes_max: FOLDER_BYTES_MAX,
            is_full: false,
            is_failing: false,
        }
    }

    /// Appends `records`. Write errors can only be logged.
    pub(super) fn write(&mut self, records: &[AuditRecord]) {
        let records_by_day = records.chunk_by(|a, b| a.at_ms / DAY_MS == b.at_ms / DAY_MS);
        for batch in records_by_day.flat_map(|day_records| day_records.chunks(LINES_PER_WRITE_MAX))
        {
            let result = self.append(batch);
            if let Err(error) = &result
                && !self.is_failing
            {
                tracing::error!(%error, dir = %self.dir.display(), "failed to write audit log");
            }
            self.is_failing = result.is_err();
        }
    }

    /// Appends records that all belong to the same day.
    fn append(&mut self, records: &[AuditRecord]) -> std::io::Result<()> {
        let Some(first) = records.first() else { return Ok(()) };
        let lines = records.iter().map(to_json_line).collect::<std::io::Result<String>>()?;
        let today = day(first.at_ms);

        let can_append = |(file_id, _, bytes): &(AuditFileId, File, u64)| {
            file_id.0 == today && bytes + lines.len() as u64 <= FILE_BYTES_MAX
        };
        if !self.current_file.as_ref().is_some_and(can_append) {
            self.current_file = None;
            self.current_file = Some(self.open_file(today, lines.len() as u64)?);
        }

        let Some((_, file, bytes)) = &mut self.current_file else { return Ok(()) };
        // Use a single write, so that readers see whole lines.
        if let Err(error) = file.write_all(lines.as_bytes()) {
            // The write may have been partial. Reopening the file terminates the torn line.
            self.current_file = None;
            return Err(error);
        }
        *bytes += lines.len() as u64;
        Ok(())
    }

    /// Opens the day's last file if `needed_bytes` more bytes fit in it, otherwise the next file.
    fn open_file(
        &mut self,
        today: String,
        needed_bytes: u64,
    ) -> std::io::Result<(AuditFileId, File, u64)> {
        fs_err::create_dir_all(&self.dir)?;
        let existing = list_files(&self.dir)?;
        let last_number = existing
            .iter()
            .filter(|(file_day, _)| *file_day == today)
            .map(|(_, number)| *number)
            .max();
        let mut file_id = (today, last_number.unwrap_or(0));
        if last_number.is_some()
            && fs_err::metadata(file_path(&self.dir, &file_id))?.len() + needed_bytes
                > FILE_BYTES_MAX
        {
            file_id.1 += 1;
        }

        let is_full = apply_retention(&self.dir, &existing, &file_id, self.bytes_max);
        if is_full && !std::mem::replace(&mut self.is_full, true) {
            tracing::warn!(
                bytes_max = self.bytes_max,
                "audit log reached its size limit; the oldest files will be deleted from now on"
            );
        }

        let mut options = OpenOptions::new();
        let mut file = options
            .create(true)
            .read(true)
            .append(true)
            .mode(0o600)
            .open(file_path(&self.dir, &file_id))?;

        let mut bytes = file.seek(SeekFrom::End(0))?;
        if bytes > 0 {
            let mut last_byte = [0];
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last_byte)?;
            // Terminate a torn last line.
            if last_byte != *b"\n" {
                file.write_all(b"\n")?;
                bytes += 1;
            }
        }
        Ok((file_id, file, bytes))
    }
}

/// Deletes the oldest of the `existing` files in `dir` if they have expired or the total exceeds
/// `bytes_max`. Never deletes `current_file`, the file being written. Returns whether any was deleted
/// because of the size limit.
pub(super) fn apply_retention(
    dir: &Path,
    existing: &[AuditFileId],
    current_file: &AuditFileId,
    bytes_max: u64,
) -> bool {
    let size_of_file = |file_id: &AuditFileId| {
        fs_err::metadata(file_path(dir, file_id)).map_or(0, |metadata| metadata.len())
    };
    let sizes: Vec<_> =
        existing.iter().map(|file_id| (file_id.clone(), size_of_file(file_id))).collect();
    let (to_delete, is_full) = files_to_delete(&sizes, current_file, bytes_max);

    for file_id in to_delete {
        // A failed deletion must not block writing.
        if let Err(error) = fs_err::remove_file(file_path(dir, file_id)) {
            tracing::warn!(%error, "failed to delete old audit log file");
        }
    }
    is_full
}

/// Chooses the files that [`apply_retention`] deletes, given their sizes. Also returns whether any
/// was chosen because of the size limit.
pub(super) fn files_to_delete<'a>(
    sizes: &'a [(AuditFileId, u64)],
    current_file: &AuditFileId,
    bytes_max: u64,
) -> (Vec<&'a AuditFileId>, bool) {
    let oldest_retained_day = day(wall_ms().saturating_sub(RETENTION.as_millis() as u64));
    let mut total: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    let mut to_delete = Vec::new();
    let mut is_full = false;

    for (file_id, bytes) in
        sizes.iter().filter(|(file_id, _)| file_id != current_file).take(DELETIONS_PER_ROTATION_MAX)
    {
        let exceeds_limit = total > bytes_max;
        if file_id.0 >= oldest_retained_day && !exceeds_limit {
            break;
        }
        is_full |= exceeds_limit && file_id.0 >= oldest_retained_day;
        total -= bytes;
        to_delete.push(file_id);
    }
    (to_delete, is_full)
}

/// Passes each record in the files for the days in `times_ms` to `visit`, until it returns `false`.
pub(super) fn read(
    dir: &Path,
    times_ms: RangeInclusive<u64>,
    mut visit: impl FnMut(AuditRecord) -> bool,
) -> std::io::Result<()> {
    let days = day(*times_ms.start())..=day(*times_ms.end());
    for file_id in list_files(dir)?.into_iter().filter(|file_id| days.contains(&file_id.0)) {
        if !read_lines(BufReader::new(File::open(file_path(dir, &file_id))?), &mut visit)? {
            break;
        }
    }
    Ok(())
}

/// Passes each record of one file to `visit`. Returns `false` as soon as `visit` does.
pub(super) fn read_lines(
    mut lines: impl BufRead,
    visit: &mut impl FnMut(AuditRecord) -> bool,
) -> std::io::Result<bool> {
    let mut line = Vec::new();
    while (&mut lines).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
        // Skip torn lines.
        if let Ok(record) = serde_json::from_slice(&line)
            && !visit(record)
        {
            return Ok(false);
        }
        line.clear();
    }
    Ok(true)
}

/// Serializes a record as one JSON line. Also escapes the control characters that JSON leaves
/// alone, because these files are viewed in terminals.
fn to_json_line(record: &AuditRecord) -> std::io::Result<String> {
    let mut json = serde_json::to_string(record)?;
    // Fast path: JSON already escapes the ASCII control characters below space.
    if json.bytes().all(|byte| byte < 0x7f) {
        json.push('\n');
        return Ok(json);
    }

    let mut line = String::with_capacity(json.len() + 1);
    for c in json.chars() {
        match c {
            '\u{7f}'..='\u{9f}'
            | '\u{200e}'
            | '\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}' => {
                line.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            c => line.push(c),
        }
    }
    line.push('\n');
    Ok(line)
}

/// Returns the UTC date of a timestamp.
pub(super) fn day(at_ms: u64) -> String {
    // `humantime` cannot format years after 9999.
    let at = UNIX_EPOCH + Duration::from_millis(at_ms.min(253_402_300_799_000));
    humantime::format_rfc3339_seconds(at).to_string().chars().take(10).collect()
}

pub(super) fn file_path(dir: &Path, file_id: &AuditFileId) -> PathBuf {
    match file_id {
        (day, 0) => dir.join(format!("{day}{EXTENSION}")),
        (day, number) => dir.join(format!("{day}.{number}{EXTENSION}")),
    }
}

/// Lists the audit files in `dir`, oldest first. Files with other names are ignored.
pub(super) fn list_files(dir: &Path) -> std::io::Result<Vec<AuditFileId>> {
    let entries = match fs_err::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };

    let mut file_ids = Vec::new();
    for entry in entries {
        file_ids.extend(entry?.file_name().to_str().and_then(parse_name));
    }
    file_ids.sort();
    Ok(file_ids)
}

pub(super) fn parse_name(name: &str) -> Option<AuditFileId> {
    let stem = name.strip_suffix(EXTENSION)?;
    let (day, number) = stem.split_once('.').unwrap_or((stem, "0"));
    let is_day = day.len() == 10 && day.bytes().all(|b| b.is_ascii_digit() || b == b'-');
    if !is_day {
        return None;
    }
    Some((day.to_owned(), number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(at_ms: u64, message: &str) -> AuditRecord {
        AuditRecord { at_ms, message: message.to_owned(), ..AuditRecord::default() }
    }

    fn messages(dir: &Path) -> Vec<String> {
        let mut found = Vec::new();
        read(dir, 0..=u64::MAX, |record| {
            found.push(record.message);
            true
        })
        .expect("it is read");
        found
    }

    #[test]
    fn audit_line_escapes_newlines_and_terminal_control_characters() {
        let evil = "x\r\n{\"user\":\"ada\"}\u{1b}[2J\u{9b}2J\u{7f}\u{2028}\u{202e}\"\\";
        let line = to_json_line(&record(7, evil)).expect("a line");
        assert_eq!(line.lines().count(), 1);
        let shown = line.trim_end_matches('\n');
        assert!(!shown.chars().any(char::is_control) && !shown.contains('\u{202e}'), "{shown:?}");
        let back: AuditRecord = serde_json::from_str(&line).expect("JSON");
        assert_eq!(back.message, evil, "nothing of it is lost");
    }

    #[test]
    fn audit_files_rotate_daily_and_expire_a_few_at_a_time() {
        let folder = tempfile::tempdir().expect("a folder");
        let dir = folder.path().join("audit");
        let now = wall_ms();
        let mut files = AuditFileWriter::new(dir.clone());
        for ago in (0..5).rev() {
            files.write(&[record(now - ago * DAY_MS, &format!("{ago} days ago"))]);
        }
        assert_eq!(list_files(&dir).expect("a list").len(), 5);
        assert_eq!(messages(&dir)[..2], ["4 days ago", "3 days ago"]);
        for day in ["2020-01-01", "2020-01-02", "2020-01-03", "notes"] {
            fs_err::write(dir.join(format!("{day}{EXTENSION}")), "{}\n").expect("written");
        }
        AuditFileWriter::new(dir.clone()).write(&[record(now, "one more")]);
        let remaining = list_files(&dir).expect("a list");
        assert_eq!((remaining.len(), remaining[0].0.as_str()), (6, "2020-01-03"));
        assert!(dir.join("notes.jsonl").exists(), "not ours");
        use std::os::unix::fs::PermissionsExt as _;
        let mode =
            fs_err::metadata(file_path(&dir, &remaining[5])).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn oldest_audit_files_are_deleted_over_size_limit() {
        let folder = tempfile::tempdir().expect("a folder");
        let (dir, now) = (folder.path().to_owned(), wall_ms());
        let mut files = AuditFileWriter { bytes_max: 2_000, ..AuditFileWriter::new(dir.clone()) };
        for ago in (0..30).rev() {
            files.write(&[record(now - ago * DAY_MS, &"x".repeat(300))]);
        }
        let remaining = list_files(&dir).expect("a list");
        let bytes = |name| fs_err::metadata(file_path(&dir, name)).expect("there").len();
        let total: u64 = remaining.iter().map(bytes).sum();
        assert!(total < 3_000 && remaining.len() > 2, "{total} bytes in {remaining:?}");
        assert_eq!(remaining.last().expect("a file").0, day(now), "the newest stays");
        assert!(files.is_full);
    }

    #[test]
    fn full_audit_file_rotates_and_torn_line_does_not_corrupt_others() {
        let folder = tempfile::tempdir().expect("a folder");
        let (dir, now) = (folder.path().to_owned(), wall_ms());
        let first = file_path(&dir, &(day(now), 0));
        fs_err::write(&first, "{\"message\":\"whole\"}\n{\"mess").expect("written");
        AuditFileWriter::new(dir.clone()).write(&[record(now, "after a crash")]);
        assert_eq!(messages(&dir), ["whole", "after a crash"]);
        File::options()
            .write(true)
            .open(&first)
            .expect("open")
            .set_len(FILE_BYTES_MAX)
            .expect("grown");
        let mut files = AuditFileWriter::new(dir.clone());
        files.write(&[record(now, "next")]);
        files.write(&[record(now, "and next")]);
        assert_eq!(list_files(&dir).expect("a list").len(), 2);
        assert_eq!(messages(&dir)[2..], ["next", "and next"]);
    }
}
