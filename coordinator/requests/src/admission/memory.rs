//! Reads this process's memory limit and current memory use.

use std::path::{Path, PathBuf};

use nix::unistd::{SysconfVar, sysconf};

/// The limit assumed if the system reports none: that of a small machine.
const ASSUMED_BYTES: u64 = 2 << 30;

/// Returns the memory limit in bytes: the machine's total memory or this process's lowest cgroup
/// limit, whichever is smaller.
pub fn limit() -> u64 {
    let machine_total =
        fs_err::read_to_string("/proc/meminfo").ok().and_then(|text| parse_total_memory(&text));
    let cgroups = fs_err::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = cgroups
        .lines()
        .filter_map(|line| lowest_cgroup_memory_limit(Path::new("/sys/fs/cgroup"), line));
    limits.chain(machine_total).min().unwrap_or(ASSUMED_BYTES)
}

/// Parses `MemTotal` from `/proc/meminfo`, in bytes.
fn parse_total_memory(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// Returns the lowest memory limit between the cgroup named by a line of `/proc/self/cgroup` and
/// the root.
fn lowest_cgroup_memory_limit(root: &Path, line: &str) -> Option<u64> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, cgroup) = rest.split_once(':')?;
    let (root, file) = match controllers {
        "" => (root.to_owned(), "memory.max"),
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            (root.join("memory"), "memory.limit_in_bytes")
        }
        _ => return None,
    };

    let cgroup = cgroup.trim_start_matches('/');
    let limit_files = Path::new(cgroup).ancestors().map(|cgroup| root.join(cgroup).join(file));
    limit_files
        .filter_map(|path: PathBuf| fs_err::read_to_string(path).ok()?.trim().parse().ok())
        .min()
}

/// Returns this process's private resident memory, in bytes. File-backed pages are excluded,
/// because the kernel can reclaim them at any time.
pub(super) fn used() -> Option<u64> {
    let text = fs_err::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split(' ').skip(1).map_while(|word| word.parse::<u64>().ok());
    let (resident, shared) = (pages.next()?, pages.next()?);
    let page_bytes = u64::try_from(sysconf(SysconfVar::PAGE_SIZE).ok()??).ok()?;
    Some(resident.saturating_sub(shared) * page_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tightest_ancestor_memory_limit_applies_in_cgroup_v1_and_v2() {
        let dir = tempfile::tempdir().expect("a folder");
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs_err::create_dir_all(path.parent().expect("below the root")).expect("a folder");
            fs_err::write(path, text).expect("written");
        };
        write("a/memory.max", "1000\n");
        write("a/b/memory.max", "max\n");
        write("memory/x/memory.limit_in_bytes", "9223372036854771712\n");
        write("memory/x/y/memory.limit_in_bytes", "500\n");
        for (line, expected) in [
            ("0::/a/b", Some(1_000)),
            ("0::/", None),
            ("4:memory:/x/y", Some(500)),
            ("4:memory:/x", Some(9_223_372_036_854_771_712)),
            ("3:cpu,cpuacct:/x/y", None),
            ("garbled", None),
        ] {
            assert_eq!(lowest_cgroup_memory_limit(dir.path(), line), expected, "{line}");
        }
        assert_eq!(parse_total_memory("MemTotal:       16 kB\nMemFree: 1 kB\n"), Some(16 << 10));
        let (limit, used) = (limit(), used().expect("Linux says it"));
        assert!(used > 0 && used < limit, "{used} of {limit}");
    }
}
