//! Finds the files that an ad hoc run unpacked, by comparing them with the members of its archives.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use runyard_blobs::FileEntry;
use runyard_client::{Client, CommandContext};
use runyard_init::ObservedRun;
use runyard_output::Progress;

/// The most bytes of archives that are downloaded, and the most that are read.
const ARCHIVES_BYTES_MAX: u64 = 4_000_000_000;

/// Returns [`ObservedRun::unpacked`]. An archive that this host cannot read explains no file.
pub(super) async fn find(
    client: &Client,
    env: &CommandContext,
    run: &ObservedRun,
    written: &[FileEntry],
) -> Vec<BTreeSet<String>> {
    let (Ok(dir), [_, _, ..]) = (tempfile::tempdir(), written) else { return Vec::new() };
    let mut downloaded = written.to_vec();
    let mut fits = archive_filter();
    downloaded.retain(|file| fits(Path::new(file.path.as_str()), file.size));
    if !downloaded.is_empty() {
        let _ = client.fetch_files(&downloaded, dir.path(), &Progress::new(&env.printer)).await;
    }

    let is_opened = |file: &&String| run.reads.files.as_ref().is_none_or(|it| it.contains(file));
    let opened = run.code_files.iter().filter(is_opened).chain(run.reads.host.keys());
    let opened = opened.map(|path| run.submission.folder.join(path)).flat_map(|path| {
        let inner = path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
        inner.chain([path])
    });
    let archives = downloaded.iter().map(|it| dir.path().join(it.path.as_str())).chain(opened);

    let files: Vec<_> = written.iter().map(|file| (file.path.as_str(), file.size)).collect();
    let mut fits = archive_filter();
    let archives = archives.filter(|path| path.metadata().is_ok_and(|it| fits(path, it.len())));
    let found = archives.filter_map(|archive: PathBuf| {
        let mut found = extracted(&members(&archive)?, &files)?;
        found.extend(archive.strip_prefix(dir.path()).ok().map(|it| it.display().to_string()));
        Some(found)
    });
    tokio::task::block_in_place(|| found.collect())
}

/// Returns a filter for paths and sizes that accepts archives up to [`ARCHIVES_BYTES_MAX`] in total.
fn archive_filter() -> impl FnMut(&Path, u64) -> bool {
    let mut left = ARCHIVES_BYTES_MAX;
    move |path: &Path, size: u64| {
        let name = path.to_string_lossy();
        let is_archive = [".zip", ".tar", ".tar.gz", ".tgz"].iter().any(|it| name.ends_with(it));
        let is_accepted = is_archive && size <= left;
        left -= if is_accepted { size } else { 0 };
        is_accepted
    }
}

/// Returns the sizes of an archive's members by path, without empty and hidden ones. Blocks.
fn members(archive: &Path) -> Option<BTreeMap<String, u64>> {
    let mut members = Vec::new();
    let extension = archive.extension()?;
    if extension == "zip" {
        let bytes = fs_err::read(archive).ok()?;
        let listed = runyard_tables::zip_members(&bytes).ok()?;
        members.extend(listed.into_iter().map(|(path, member)| (path, member.size())));
    } else {
        let mut input: Box<dyn Read> = Box::new(BufReader::new(fs_err::File::open(archive).ok()?));
        if extension != "tar" {
            input = Box::new(flate2::read::MultiGzDecoder::new(input));
        }
        for entry in tar::Archive::new(input).entries().ok()?.map_while(Result::ok) {
            members.push((String::from_utf8_lossy(&entry.path_bytes()).into_owned(), entry.size()));
        }
    }
    let members =
        members.iter().map(|(path, size)| (path.trim_start_matches("./").to_owned(), *size));
    Some(members.filter(|(path, size)| *size > 0 && !path.contains("/.")).collect())
}

/// Returns the `files` of the folder that has most of the `members`, if one does. A member in another
/// folder is a copy that the training made, such as the labels beside its model.
fn extracted(members: &BTreeMap<String, u64>, files: &[(&str, u64)]) -> Option<BTreeSet<String>> {
    let mut by_folder = BTreeMap::<&str, BTreeSet<String>>::new();
    for (file, size) in files {
        for start in file.match_indices('/').map(|(at, _)| at + 1).chain([0]) {
            if members.get(&file[start..]) == Some(size) {
                by_folder.entry(&file[..start]).or_default().insert((*file).to_owned());
            }
        }
    }
    by_folder.into_values().find(|found| found.len() * 2 > members.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unpacked_files_have_their_members_paths_and_sizes_in_one_folder() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("pets.tgz");
        let file = fs_err::File::create(&path).expect("made");
        let mut archive =
            tar::Builder::new(flate2::write::GzEncoder::new(file, Default::default()));
        for name in ["./a/1.png", "a/2.png", "a/._2.png", "labels.txt"] {
            let mut header = tar::Header::new_gnu();
            header.set_size(3);
            archive.append_data(&mut header, name, &b"abc"[..]).expect("added");
        }
        archive.into_inner().expect("ended").finish().expect("written");
        let members = members(&path).expect("is read");

        let files =
            [("m/labels.txt", 3), ("m/d/a/1.png", 3), ("m/d/labels.txt", 3), ("m/d/a/2.png", 4)];
        let found = extracted(&members, &files).expect("is unpacked");
        assert!(found.iter().eq(["m/d/a/1.png", "m/d/labels.txt"]), "{found:?}");
        assert_eq!(extracted(&members, &files[..1]), None);
    }
}
