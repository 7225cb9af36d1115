//! Which file systems lie on a server: what one host finds there, all others do that mount it.

use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{StatFs, fstatfs, statfs};

/// By the types that statfs(2) tells. FUSE is not among them, for there may be anything behind it.
const SERVERS: [u32; 14] = [
    0x6969,      // NFS
    0x517b,      // SMB
    0xfe53_4d42, // SMB 2
    0xff53_4d42, // CIFS
    0x00c3_6400, // Ceph
    0x0bd0_0bd0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0xaad7_aaea, // PanFS
    0x2003_0528, // OrangeFS
    0x5346_414f, // AFS
    0x6b41_4653, // AFS, by the kernel's own client
    0x0116_1970, // GFS2
    0x7461_636f, // OCFS2
];

/// Whether a path lies on a file server. One that does not tell is taken for the host's own.
pub(super) fn has(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| is_server(&found))
}

/// The same of an open folder.
pub(super) fn has_open(folder: impl AsFd) -> bool {
    fstatfs(folder).is_ok_and(|found| is_server(&found))
}

fn is_server(found: &StatFs) -> bool {
    // Some machines have them in a wider number, with its sign.
    SERVERS.contains(&(found.f_type as u32))
}
