//! Placeholders: files that have their own name, owner and mode, but take their content from a shared
//! file until they are first written.
//!
//! A placeholder is a sparse file with the attributes by which overlayfs marks a "metadata only" copy.
//! It shows its content through an overlay mount whose lower layer is the [`PlaceholderLayer`], and
//! through [`RootDir::open_file`]. Any other reader sees zeros.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr, lgetxattr, lsetxattr};
use rustix::io::Errno;

use super::{FileError, RootDir};
use crate::tree::RelPath;

/// Present until the kernel has copied the content into the file.
const METACOPY: &str = "trusted.overlay.metacopy";
/// The content's path in the lower layer.
const REDIRECT: &str = "trusted.overlay.redirect";
/// Marks the directory that holds a layer and its placeholders. Only root can set it.
const LAYER_MARK: &str = "trusted.runyard.placeholders";
const LAYER_DIR: &str = "overlay";
const LOWER_DIR: &str = "overlay/lower";
const SCRATCH_DIR: &str = "overlay/scratch";
/// The only entry of the lower layer. Its name is short, so that a redirect fits into the inode.
const CONTENTS_DIR: &str = ".shared";

/// The contents of one workspace's placeholders, as hard links. They stay valid whatever happens to
/// the cache, and are deleted with the workspace.
#[derive(Debug, Clone)]
pub struct PlaceholderLayer {
    parent: PathBuf,
    /// The directory in the lower layer that gets the links.
    section: String,
    next_number: Arc<AtomicU64>,
}

impl PlaceholderLayer {
    /// Creates the layer in `parent`, for the placeholders in its subdirectory `workspace`. Requires
    /// root.
    pub fn create(parent: &Path, workspace: &Path) -> io::Result<Self> {
        lsetxattr(parent, LAYER_MARK, b"", XattrFlags::empty())?;
        std::fs::DirBuilder::new().mode(0o700).create(parent.join(LAYER_DIR))?;
        fs_err::create_dir_all(parent.join(LOWER_DIR).join(CONTENTS_DIR))?;
        fs_err::create_dir(parent.join(SCRATCH_DIR))?;

        // In the overlay, this file hides the lower layer's directory of the same name.
        fs_err::write(workspace.join(CONTENTS_DIR), "")?;
        Ok(Self {
            parent: parent.to_owned(),
            section: CONTENTS_DIR.into(),
            next_number: Arc::default(),
        })
    }

    /// Returns a handle whose links go to a new directory, so that they can be moved together.
    pub(crate) fn add_section(&self) -> io::Result<Self> {
        let added = Self {
            parent: self.parent.clone(),
            section: self.next_name(),
            next_number: Arc::default(),
        };
        fs_err::create_dir(added.contents_dir()).map(|()| added)
    }

    pub(crate) fn section(&self) -> &str {
        &self.section
    }

    pub(crate) fn contents_dir(&self) -> PathBuf {
        self.lower_dir().join(&self.section)
    }

    pub(crate) fn parent(&self) -> &Path {
        &self.parent
    }

    fn next_name(&self) -> String {
        format!("{}/{}", self.section, self.next_number.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns whether a layer was created in `parent`.
    pub fn exists_in(parent: &Path) -> bool {
        parent.join(LOWER_DIR).is_dir()
    }

    /// Returns the overlay's lower layer.
    pub fn lower_dir(&self) -> PathBuf {
        self.parent.join(LOWER_DIR)
    }

    /// Returns the empty directory that overlayfs needs for its temporary files.
    pub fn scratch_dir(&self) -> PathBuf {
        self.parent.join(SCRATCH_DIR)
    }

    /// Makes the empty file `placeholder` stand for the file at `content`. If this fails with
    /// [`io::ErrorKind::TooManyLinks`], it has changed nothing.
    pub fn attach(&self, placeholder: &File, content: &Path, size: u64) -> io::Result<()> {
        // Each placeholder gets a link of its own. The kernel would take two placeholders whose
        // content has only one link for the same file.
        let name = self.next_name();
        fs_err::hard_link(content, self.lower_dir().join(&name))?;

        fsetxattr(placeholder, REDIRECT, format!("/{name}").as_bytes(), XattrFlags::empty())?;
        fsetxattr(placeholder, METACOPY, b"", XattrFlags::empty())?;
        placeholder.set_len(size)
    }
}

/// Opens the content that `file` stands for. Returns `None` unless it is a placeholder.
pub fn placeholder_content(file: &File) -> io::Result<Option<File>> {
    let mut value = [0; 256];
    match fgetxattr(file, METACOPY, &mut value[..]) {
        Ok(_) => {}
        Err(error @ (Errno::IO | Errno::NOMEM)) => return Err(error.into()),
        // The attribute is absent, or this file system or user has none of its kind.
        Err(_) => return Ok(None),
    }

    let len = fgetxattr(file, REDIRECT, &mut value[..])?;
    let redirect = String::from_utf8_lossy(&value[..len]);
    let name = RelPath::parse(redirect.trim_start_matches('/')).map_err(io::Error::other)?;

    // The file may have been moved or linked anywhere below the marked directory.
    let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let is_marked = |dir: &&Path| lgetxattr(*dir, LAYER_MARK, &mut [0_u8; 1][..]).is_ok();
    let parent = path.ancestors().filter(is_marked).last().ok_or_else(|| {
        io::Error::other("its content is in a lower layer of an overlay; read it through the mount")
    })?;

    let open =
        || -> Result<_, FileError> { RootDir::open(&parent.join(LOWER_DIR))?.open_entry(&name) };
    open().map(Some).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn moved_placeholder_is_read_with_its_content_or_not_at_all() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name);
        fs_err::create_dir_all(at("worker/space/out")).expect("creates");
        fs_err::write(at("object"), "rows").expect("writes");
        let layer = match PlaceholderLayer::create(&at("worker"), &at("worker/space")) {
            Ok(layer) => layer,
            Err(error) => return runyard_harness::skip(format!("trusted attributes: {error}")),
        };
        let placeholder = File::create_new(at("worker/space/data")).expect("creates");
        layer.attach(&placeholder, &at("object"), 4).expect("attaches");
        fs_err::remove_file(at("object")).expect("is evicted");

        let read = |path: &str| {
            let root = RootDir::open(dir.path()).expect("opens");
            let mut text = String::new();
            let mut file = root.open_file(&RelPath::parse(path).expect("a path"))?;
            file.read_to_string(&mut text).expect("reads");
            Ok::<_, FileError>(text)
        };
        fs_err::rename(at("worker/space/data"), at("worker/space/out/moved")).expect("moves");
        assert_eq!(read("worker/space/out/moved").expect("opens"), "rows");
        fs_err::rename(at("worker/space/out/moved"), at("outside")).expect("moves");
        read("outside").expect_err("it must not read as zeros");
    }
}
