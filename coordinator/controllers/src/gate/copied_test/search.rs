//! Searches a training's files for a test, in the gate's child process. Only the test is kept in memory.
//!
//! Stored files follow the job in the child's input. On a node, either side may be the host's.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::statvfs::statvfs;
use runyard_blobs::chunk::{Chunker, UNSPLIT_FILE_BYTES_MAX};
use runyard_blobs::tree::ContentRef;
use runyard_checks::{CopyCounter, RowSearch, TestColumns};
use runyard_pipeline::IncludeFilter;
use runyard_tables::{TableBytes, TableFile, TableFormat};
use runyard_types::Digest;
use serde::{Deserialize, Serialize};
use tempfile::SpooledData;

use super::archive::{archive_stem, for_each_member};
use super::test_files::TestFiles;
use super::{Finding, TEST_TABLE_BYTES_MAX, file_finding};
use crate::gate::job::{read_exactly, read_job};
use crate::leaks::{self, FileRole, HostPath, is_held_out, is_hub_cache, is_weights, role_of};

/// Limit on the files that are listed on a host, so that the list fits in the child's memory.
const FILES_MAX: usize = 5_000_000;
/// Limit on archives inside each other.
const DEPTH_MAX: usize = 3;
/// The note shows fewer.
const UNLISTED_MAX: usize = 10;
/// Reading a table needs random access, so one from a stream is first copied: to memory, or else to disk.
const SPOOL_MEMORY_BYTES: u64 = 128 << 20;
const SPOOL_FOLDER: &str = "/var/tmp";

/// A file's location, its path in its source, and its size.
pub(super) type JobFile = (String, String, u64);

/// The path in its source and the size of each file, by its location.
type HostFiles = BTreeMap<String, (String, u64)>;

/// The contents of `test_tables` and then of `stored` follow it in the child's input.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SearchJob {
    pub(super) test: TestFiles,
    pub(super) test_tables: Vec<JobFile>,
    pub(super) columns: TestColumns,
    /// Whether to answer with the files that the test's rows name.
    #[serde(default)]
    pub(super) lists_named_files: bool,
    /// The training's tables, and then its archives.
    pub(super) stored: Vec<JobFile>,
    /// All of the training's stored files, if they are searched on the test's node instead of `paths`.
    pub(super) stored_ids: BTreeMap<String, Digest>,
    /// The sizes of the files in `stored_ids`.
    pub(super) stored_sizes: BTreeSet<u64>,
    /// What the training has read on its host.
    pub(super) paths: Vec<HostPath>,
    /// The evaluation's mounts, which hold further files of the test.
    pub(super) test_mounts: Vec<HostPath>,
    /// What the evaluation has read on its host.
    pub(super) test_paths: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(in crate::gate) struct SearchAnswer {
    pub(super) found: Option<Finding>,
    pub(super) left_out: BTreeSet<String>,
    pub(super) has_test: bool,
    pub(super) has_test_rows: bool,
    #[serde(default)]
    pub(super) named_files: BTreeSet<String>,
}

/// Fails if the job is for a host, and this one has none of its paths.
pub(in crate::gate) fn search(mut input: impl Read) -> Result<SearchAnswer, String> {
    let mut job: SearchJob = read_job(&mut input)?;
    let mut unlisted = BTreeSet::new();
    let mut on_host = list_host_files(&job.paths, &job.test_paths, &mut unlisted);
    let is_on_host = !job.paths.is_empty() && job.stored_ids.is_empty();
    if !is_on_host {
        // The training's paths then only show which files of a mount are no test.
        unlisted.clear();
    }
    let host_tables = add_host_test(&mut job, &mut on_host, &mut unlisted);

    let (files, rows) = (job.test.counter(), RowSearch::new(job.columns.clone()));
    let has_test_rows = !job.test_tables.is_empty() || !host_tables.is_empty();
    let mut search = Search { job: &job, files, rows, has_test_rows, unlisted };
    for (location, path, _) in &host_tables {
        // A test may have more tables than a process may keep open.
        let result = fs_err::read(location).and_then(|bytes| {
            let table = TableFile::Shared(Arc::new(bytes));
            search.rows.add_test(location, path, table).map_err(io::Error::other)
        });
        search.note(location, result);
    }
    for (location, path, size) in &job.test_tables {
        let table = TableFile::Shared(Arc::new(read_exactly(&mut input, *size as usize)?));
        let result = search.rows.add_test(location, path, table).map_err(io::Error::other);
        search.note(location, result);
    }

    let needed = if is_on_host { &job.paths } else { &job.test_mounts };
    if !needed.is_empty() && !needed.iter().any(|path| Path::new(&path.root).exists()) {
        return Err("the node lacks the data".to_owned());
    }
    let on_host = on_host.into_iter().map(|(location, (path, size))| (location, path, size));
    let mut files: Vec<JobFile> = if is_on_host { on_host.collect() } else { job.stored.clone() };
    let has_test = !job.test.sizes.is_empty();
    if is_on_host && !has_test {
        files.clear();
    }
    let is_test = |at: &str| job.stored_ids.get(at).is_some_and(|id| job.test.contains(at, *id));
    for (location, id) in job.stored_ids.iter().filter(|(location, _)| !is_test(location)) {
        search.files.add(*id, location);
    }

    // Counted together, an archive and its unpacked files would look like data that repeats by chance.
    let mut found = None;
    for is_archive in [false, true] {
        let files = files.iter().filter(|(_, path, _)| archive_stem(path).is_some() == is_archive);
        for (location, path, size) in files {
            let result = if is_on_host {
                search.add_host_file(location, path, *size)
            } else {
                let mut content = (&mut input).take(*size);
                let result = if is_test(location) {
                    Ok(())
                } else {
                    search.add_stream(location, path, &mut content, 0)
                };
                io::copy(&mut content, &mut io::sink()).and(result)
            };
            search.note(location, result);
        }

        let files = file_finding(std::mem::replace(&mut search.files, job.test.counter()));
        found = files.or(search.rows.take_copies().map(|copies| (copies, "rows".to_owned())));
        if found.is_some() {
            break;
        }
    }
    if !job.stored_ids.is_empty() {
        // An agent discards the answer of a child that has not read all of its input.
        io::copy(&mut input, &mut io::sink()).map_err(|error| error.to_string())?;
    }
    let named_files =
        if job.lists_named_files { search.rows.named_files() } else { BTreeSet::new() };
    Ok(SearchAnswer { found, left_out: search.unlisted, has_test, has_test_rows, named_files })
}

struct Search<'a> {
    job: &'a SearchJob,
    files: CopyCounter<Digest>,
    rows: RowSearch,
    has_test_rows: bool,
    unlisted: BTreeSet<String>,
}

impl Search<'_> {
    fn add_host_file(&mut self, location: &str, path: &str, size: u64) -> io::Result<()> {
        let open = || File::open(location);
        let may_be_copy = self.job.test.sizes.contains(&size);
        let content = if may_be_copy { Some(content_of(open()?)?) } else { None };

        if !self.add_file(location, content) {
            Ok(())
        } else if archive_stem(path).is_some() {
            self.add_stream(location, path, &mut open()?, 0)
        } else if self.wants_rows(path) {
            let table = TableFile::Shared(Arc::new(DiskTable(open()?)));
            self.rows.add(location, path, &table).map_err(io::Error::other)
        } else {
            Ok(())
        }
    }

    /// Searches a file that is inside `depth` archives. Outside any, it has been counted as a file already.
    fn add_stream(
        &mut self,
        location: &str,
        path: &str,
        content: &mut dyn Read,
        depth: usize,
    ) -> io::Result<()> {
        if archive_stem(path).is_some() && depth < DEPTH_MAX {
            return for_each_member(content, &mut |path, content| {
                let location = format!("{location}/{path}");
                let result = self.add_stream(&location, path, content, depth + 1);
                self.note(&location, result);
            });
        }
        if !self.wants_rows(path) {
            self.add_file(location, Some(content_of(content)?));
            return Ok(());
        }

        let free = statvfs(SPOOL_FOLDER).map_or(0, |it| it.blocks_available() * it.fragment_size());
        let mut content = content.take((free / 2).max(SPOOL_MEMORY_BYTES));
        let mut spool = tempfile::spooled_tempfile_in(SPOOL_MEMORY_BYTES as usize, SPOOL_FOLDER);
        io::copy(&mut content, &mut spool)?;
        spool.rewind()?;
        if depth > 0 && !self.add_file(location, Some(content_of(&mut spool)?)) {
            return Ok(());
        }

        let table = match spool.into_inner() {
            SpooledData::InMemory(bytes) => TableFile::Shared(Arc::new(bytes.into_inner())),
            SpooledData::OnDisk(file) => TableFile::Shared(Arc::new(DiskTable(file))),
        };
        let result = self.rows.add(location, path, &table).map_err(io::Error::other);
        if content.limit() == 0 { Err(ErrorKind::FileTooLarge.into()) } else { result }
    }

    /// Counts a file, and returns true, unless it is the test itself.
    fn add_file(&mut self, location: &str, content: Option<ContentRef>) -> bool {
        // Files of other sizes count as distinct, or equal label files would explain any copies.
        let id = content.filter(|it| self.job.test.sizes.contains(&it.size)).map(|it| it.id);
        let id = id.unwrap_or_else(|| Digest::of(format!("\0other {location}").as_bytes()));
        let is_test = self.job.test.contains(location, id);
        if !is_test {
            self.files.add(id, location);
        }
        !is_test
    }

    fn wants_rows(&self, path: &str) -> bool {
        self.has_test_rows && TableFormat::of_path(path).is_some()
    }

    /// Leaves out the error's text, which may quote the data.
    fn note(&mut self, location: &str, result: io::Result<()>) {
        let reason = match result {
            Ok(()) => return,
            Err(error) if error.kind() == ErrorKind::FileTooLarge => "too large",
            Err(_) => "unreadable",
        };
        if self.unlisted.len() < UNLISTED_MAX {
            self.unlisted.insert(format!("{location} ({reason})"));
        }
    }
}

/// Adds the files of the evaluation's mounts to the job's test, and takes them out of `training`.
/// Returns the tables among them. Reads only files that can have a copy, because a mount may be huge.
fn add_host_test(
    job: &mut SearchJob,
    training: &mut HostFiles,
    unlisted: &mut BTreeSet<String>,
) -> Vec<JobFile> {
    let tests =
        Vec::from_iter(job.test_mounts.iter().map(|it| take_test_files(it, training, unlisted)));

    let compared = training.values().filter(|_| job.stored_ids.is_empty());
    let sizes: BTreeSet<u64> =
        compared.clone().map(|(_, size)| *size).chain(job.stored_sizes.iter().copied()).collect();
    // An archive's members may have any size.
    let mut paths =
        compared.map(|(path, _)| path).chain(job.stored.iter().map(|(_, path, _)| path));
    let has_archive = paths.any(|path| archive_stem(path).is_some());

    let (mut tables, mut bytes) = (Vec::new(), 0);
    for (mount, test) in job.test_mounts.iter().zip(tests) {
        let mut files = Vec::new();
        for (location, (path, size)) in test {
            let id = if has_archive || sizes.contains(&size) {
                File::open(&location).and_then(content_of).map(|content| content.id)
            } else {
                Ok(Digest::of(format!("\0test {location}").as_bytes()))
            };
            let Ok(id) = id else {
                unlisted.insert(format!("files of {} (unreadable)", mount.root));
                continue;
            };
            job.test.sizes.insert(size);
            files.push((leaks::location(&mount.source, &path), id));
            if TableFormat::of_path(&path).is_none() {
                continue;
            }
            if bytes + size > TEST_TABLE_BYTES_MAX {
                unlisted.insert(format!("tables of {} (too large)", mount.root));
            } else {
                bytes += size;
                tables.push((location, path, size));
            }
        }
        job.test.add(files.iter(), &job.columns);
    }
    tables
}

/// Lists the test's files in `mount`, and takes them out of `training`.
fn take_test_files(
    mount: &HostPath,
    training: &mut HostFiles,
    unlisted: &mut BTreeSet<String>,
) -> HostFiles {
    let is_all_held_out =
        mount.root.trim_end_matches('/').rsplit('/').next().is_some_and(is_held_out);
    let mut files = list_host_files(std::slice::from_ref(mount), &[], unlisted);

    // Opens in a mount are not observed, so only names tell a model's own files from examples.
    let folder_of = |path: &str| Path::new(path).with_file_name("");
    let weights = files.values().filter(|(path, _)| is_weights(path));
    let model_folders: BTreeSet<PathBuf> =
        weights.map(|(path, _)| folder_of(path.as_str())).collect();
    let is_of_model = |location: &str, path: &str| {
        location.contains("/models--")
            || is_hub_cache(path)
            || !is_all_held_out
                && path.ends_with(".json")
                && model_folders.contains(&folder_of(path))
    };

    // Without `examples:`, the code may take only one split, or share a corpus with the training.
    files.retain(|location, (path, _)| match &mount.examples {
        Some((place, examples)) => examples.contains(&place.join(path.as_str())),
        None if role_of(path) != FileRole::Examples => false,
        None if !mount.is_declared_test && is_of_model(location.as_str(), path.as_str()) => false,
        None => is_all_held_out || is_held_out(path) || !training.contains_key(location),
    });
    if let Some((place, examples)) = &mount.examples {
        examples.remove_other_splits(&mut files, |(path, _)| place.join(path));
    }
    for location in files.keys() {
        training.remove(location);
    }
    files
}

/// Lists each file once, without the files and subfolders in `test_paths`.
fn list_host_files(
    paths: &[HostPath],
    test_paths: &[String],
    unlisted: &mut BTreeSet<String>,
) -> HostFiles {
    let mut files = HostFiles::new();
    for HostPath { root, include, listed, .. } in paths {
        let filter = IncludeFilter::new(include).ok();
        let mut pending = vec![PathBuf::from(root)];
        let mut visit = |path: &Path, pending: &mut Vec<PathBuf>| {
            let metadata = fs_err::metadata(path).ok()?;
            let is_root = path == Path::new(root);
            let is_test = test_paths.iter().any(|test| path == Path::new(test));
            if metadata.is_dir()
                && is_root
                && let Some(listed) = listed
            {
                pending.extend(listed.iter().map(|name| path.join(name)));
                return Some(());
            }
            if metadata.is_dir() && (is_root || !is_test && !path.is_symlink()) {
                for entry in fs_err::read_dir(path).ok()? {
                    pending.push(entry.ok()?.path());
                }
                return Some(());
            }

            let name = if is_root {
                Path::new(path.file_name()?)
            } else {
                path.strip_prefix(root).ok()?
            };
            let (name, location, size) = (name.to_str()?, path.to_str()?, metadata.len());
            if size > 0 && !is_test && filter.as_ref()?.matches(name) {
                (metadata.is_file() && files.len() < FILES_MAX).then_some(())?;
                files.insert(location.to_owned(), (name.to_owned(), size));
            }
            Some(())
        };
        while let Some(path) = pending.pop() {
            if visit(&path, &mut pending).is_none() {
                unlisted.insert(format!("files of {root} (unreadable, or too many)"));
            }
        }
    }
    files
}

/// Returns the reference that the store would give the content.
fn content_of(content: impl Read) -> io::Result<ContentRef> {
    let mut chunker = Chunker::new(content, UNSPLIT_FILE_BYTES_MAX as u64)?;
    let mut chunks = Vec::new();
    while let Some(chunk) = chunker.next_chunk()? {
        chunks.push(chunk.reference());
    }
    ContentRef::from_chunks(&chunks, &mut Vec::new()).map_err(io::Error::other)
}

struct DiskTable(File);

impl TableBytes for DiskTable {
    fn size(&self) -> u64 {
        self.0.metadata().map_or(0, |metadata| metadata.len())
    }

    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.size().saturating_sub(offset).min(length as u64) as usize];
        self.0.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::job::job_header;

    fn table(rows: std::ops::Range<u32>) -> String {
        format!("x,label\n{}", rows.map(|x| format!("{x},a\n")).collect::<String>())
    }

    /// Returns a job whose test is a mount with `files`, and whose training has read one stored file.
    fn mounted(folder: &Path, files: &[(&str, &str)]) -> SearchJob {
        let root = folder.join("share");
        for (path, content) in files {
            let path = root.join(path);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            fs_err::write(path, content).expect("a file");
        }
        let root = root.display().to_string();
        let mount = HostPath { source: format!("mount:{root}"), root, ..HostPath::default() };
        let stored_ids = [("train.csv".to_owned(), Digest::of(b"train"))].into();
        SearchJob { test_mounts: vec![mount], stored_ids, ..SearchJob::default() }
    }

    #[test]
    fn weights_in_a_mount_do_not_hide_its_test() {
        for (path, is_declared_test, is_test) in [
            ("rows.csv", false, true),
            ("images/1.jpg", false, true),
            ("questions/all.json", false, true),
            ("eval_results.json", false, false),
            ("datasets--a--b/test.csv", false, false),
            ("datasets--a--b/test.csv", true, true),
        ] {
            let folder = tempfile::tempdir().expect("a directory");
            let mut job = mounted(folder.path(), &[("model.onnx", "w"), (path, "x")]);
            let mount = HostPath { is_declared_test, ..job.test_mounts.remove(0) };
            let test = take_test_files(&mount, &mut HostFiles::new(), &mut BTreeSet::new());
            assert_eq!(test.len(), usize::from(is_test), "{path}");
        }
    }

    #[test]
    fn mounted_file_is_read_only_if_the_training_may_have_a_copy() {
        let id = content_of(&b"image"[..]).expect("a content").id;
        for (path, size, is_read) in [("1.jpg", 5, true), ("1.jpg", 6, false), ("a.tar", 6, true)] {
            for is_stored in [false, true] {
                let folder = tempfile::tempdir().expect("a directory");
                let mut job = mounted(folder.path(), &[("1.jpg", "image")]);
                let mut training = HostFiles::new();
                if is_stored {
                    job.stored_sizes.insert(size);
                    job.stored.push((path.to_owned(), path.to_owned(), size));
                } else {
                    job.stored_ids.clear();
                    training.insert(format!("/train/{path}"), (path.to_owned(), size));
                }

                add_host_test(&mut job, &mut training, &mut BTreeSet::new());
                assert_eq!(job.test.contains("share/1.jpg", id), is_read, "{path}, {size}");
            }
        }
    }

    #[test]
    fn answer_has_every_file_that_a_thousand_mounted_tables_name() {
        let row = |table: u32, row: u32| format!("{table}/{row:0>250}.png,a\n");
        let tables = Vec::from_iter((0..1_100).map(|table| {
            let rows: String = (0..16).map(|number| row(table, number)).collect();
            (format!("{table}.csv"), format!("image,label\n{rows}"))
        }));
        let files = Vec::from_iter(tables.iter().map(|(path, text)| (&**path, &**text)));
        let folder = tempfile::tempdir().expect("a directory");
        let mut job = mounted(folder.path(), &files);
        job.columns.files.insert("image".to_owned(), String::new());
        job.lists_named_files = true;

        let header = job_header(&job, 0).expect("a header");
        let answer = search(header.as_slice()).expect("an answer");
        assert_eq!((answer.named_files.len(), answer.left_out), (1_100 * 16, BTreeSet::new()));
    }

    #[test]
    fn search_on_a_node_reads_the_archives_that_follow_a_finding() {
        let folder = tempfile::tempdir().expect("a directory");
        let mut job = mounted(folder.path(), &[("rows.csv", &table(0..50))]);
        let training = table(30..200);
        let file = |name: &str, size: usize| (name.to_owned(), name.to_owned(), size as u64);
        job.stored = vec![file("train.csv", training.len()), file("images.tar", 1024)];
        let header = job_header(&job, 2).expect("a header");
        let bytes = [header, training.into_bytes(), vec![0; 1024]].concat();

        let mut input = bytes.as_slice();
        assert!(search(&mut input).expect("an answer").found.is_some());
        assert!(input.is_empty());
    }
}
