//! Tests that a scan sees a file change that the kernel does not know about, as when another host
//! writes to a file server. The test acts as the server through FUSE, whose attributes the kernel
//! caches as it does for NFS.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::lstat;

use super::walk::{WalkProgress, fingerprint};

/// Opcodes from `linux/fuse.h`: the two that are handled, and `FORGET`, which takes no reply.
const GETATTR: u32 = 3;
const INIT: u32 = 26;
const FORGET: u32 = 2;
/// How long the kernel may cache attributes, in seconds.
const REMEMBERED: u64 = 3_600;

/// Serves a file system that consists of one file of `size` bytes, until it is unmounted.
fn serve(mut fuse: File, size: &AtomicU64) {
    let mut request = vec![0; 128 << 10];
    while fuse.read(&mut request).is_ok() {
        let operation = u32::from_ne_bytes(request[4..8].try_into().expect("four bytes"));
        let (error, answer) = match operation {
            FORGET => continue,
            // Protocol version; no read-ahead, flags or limit; the smallest allowed `max_write`.
            INIT => (0, [7_u32, 31, 0, 0, 0, 4096].map(u32::to_ne_bytes).concat()),
            GETATTR => {
                let size = size.load(Ordering::SeqCst);
                // Cache timeout; inode, size and blocks; three timestamps.
                let long = [REMEMBERED, 0, 1, size, 0, 0, 0, 0].map(u64::to_ne_bytes).concat();
                // The timestamps' nanoseconds; mode, links, owner, group, device, block size,
                // flags.
                let short = [0, 0, 0, 0o100_644, 1, 0, 0, 0, 4096, 0_u32].map(u32::to_ne_bytes);
                (0, [long, short.concat()].concat())
            }
            _ => (-(Errno::ENOSYS as i32), Vec::new()),
        };
        let length = 16 + answer.len() as u32;
        let head = [length.to_ne_bytes(), error.to_ne_bytes()].concat();
        // The write fails only if the request was interrupted.
        let _ = fuse.write_all(&[&head[..], &request[8..16], &answer].concat());
    }
}

/// Mounts the file system over a file, in a mount namespace that ends with this thread.
fn mount_for_this_thread(at: &Path, size: Arc<AtomicU64>) -> Result<(), std::io::Error> {
    let fuse = File::options().read(true).write(true).open("/dev/fuse")?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    let options = format!("fd={},rootmode=100644,user_id=0,group_id=0", fuse.as_raw_fd());
    mount(Some("server"), at, Some("fuse"), MsFlags::empty(), Some(options.as_str()))?;
    std::thread::spawn(move || serve(fuse, &size));
    Ok(())
}

#[test]
fn mount_scan_bypasses_kernel_attribute_cache() {
    let dir = tempfile::tempdir().expect("a folder");
    let root = dir.path().canonicalize().expect("it is there").join("data");
    fs_err::write(&root, "").expect("written");
    let looked = std::thread::spawn(move || {
        let size = Arc::new(AtomicU64::new(1));
        if let Err(error) = mount_for_this_thread(&root, Arc::clone(&size)) {
            runyard_testkit::skip(format!("no file system can be mounted here: {error}"));
            return;
        }
        let looked = || {
            fingerprint(&root, false, None, &WalkProgress::default(), &|| true).expect("it is read")
        };
        let before = looked();
        assert_eq!(lstat(&root).expect("it is there").st_size, 1);
        size.store(2, Ordering::SeqCst);
        assert_eq!(lstat(&root).expect("it is there").st_size, 1, "the kernel remembers");
        assert_ne!(looked().digest, before.digest);
    });
    looked.join().expect("no panic");
}
