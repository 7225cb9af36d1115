//! Detects network file systems, on which every host that mounts them sees the same contents.

use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{StatFs, fstatfs, statfs};

/// The statfs(2) magic numbers of network file systems. FUSE is excluded because it could be backed
/// by anything.
const NETWORK_FS_MAGICS: [u32; 14] = [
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
    0x6b41_4653, // AFS (in-kernel client)
    0x0116_1970, // GFS2
    0x7461_636f, // OCFS2
];

/// Returns whether `path` is on a network file system. If statfs fails, the path counts as local.
pub(super) fn is_on_network_fs(path: &Path) -> bool {
    statfs(path).is_ok_and(|stats| is_network_fs(&stats))
}

/// Returns whether an open directory is on a network file system.
pub(super) fn is_open_dir_on_network_fs(folder: impl AsFd) -> bool {
    fstatfs(folder).is_ok_and(|stats| is_network_fs(&stats))
}

fn is_network_fs(stats: &StatFs) -> bool {
    // On some architectures `f_type` is wider and sign-extended.
    NETWORK_FS_MAGICS.contains(&(stats.f_type as u32))
}
