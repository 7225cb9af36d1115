//! Detects which cgroup controllers the agent can use on this host, and where they are mounted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::cpu_weight::CPU_WEIGHT_ONLY;
use crate::spec::CgroupLimits;

/// The kind of cgroup hierarchy on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CgroupHierarchy {
    /// No cgroup file system is mounted.
    #[default]
    None,
    /// Only v1.
    V1,
    /// v1 controllers alongside a v2 tree that lacks them.
    Hybrid,
    /// Only v2.
    V2,
}

/// The cgroup controllers under which the agent can create cgroups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CgroupLayout {
    /// The kind of hierarchy.
    pub hierarchy: CgroupHierarchy,
    /// The agent's directory for each controller. The key `v2` stands for the unified tree.
    pub writable: BTreeMap<String, PathBuf>,
    /// Controllers that exist but that the agent cannot use, with the reason.
    pub unusable: BTreeMap<String, String>,
    /// The cgroup for shims, if they do not share the agent's. See [`crate::Launcher::set_shim_cgroup`].
    pub shim_cgroup: Option<PathBuf>,
}

const CONTROLLERS: [&str; 4] = ["memory", "pids", "cpu", "freezer"];
/// The leaf cgroup that this process moves into when its own cgroup becomes the parent of the
/// workers' cgroups.
const AGENT_LEAF: &str = "runyard-agent";
/// The leaf cgroup for shims, when workers run outside the agent's cgroup.
const SHIMS_LEAF: &str = "runyard-shims";

impl CgroupLayout {
    /// Detects this process's cgroups. On v2, it also moves this process into its own leaf and
    /// enables the controllers for sibling cgroups, as v2 requires. Call it before spawning
    /// children, which would be left behind.
    pub fn detect() -> Self {
        Self::detect_and_delegate(None)
    }

    /// Like `detect`, but workers run under `sibling`, a sibling of this process's cgroup.
    ///
    /// This is needed because a service manager cannot restart the agent in a cgroup that still
    /// delegates controllers to running workers. It also lets a shutdown stop the workers before
    /// the services and file systems that they use.
    pub fn detect_with_sibling_cgroup(sibling: &str) -> Self {
        Self::detect_and_delegate(Some(sibling))
    }

    fn detect_and_delegate(sibling: Option<&str>) -> Self {
        let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
        let (proc_cgroup, mountinfo) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
        let mut layout = Self::parse(&proc_cgroup, &mountinfo);
        if let Some(sibling) = sibling {
            if layout.hierarchy == CgroupHierarchy::V2 {
                layout.use_sibling_cgroup(sibling);
            } else {
                layout.use_v1_sibling_cgroup(sibling, systemd_v1_cgroup(&proc_cgroup, &mountinfo));
            }
        }
        layout.retain_writable_controllers();

        if layout.hierarchy == CgroupHierarchy::V2
            && let Some(dir) = layout.writable.get("v2").cloned()
        {
            let delegation = match &layout.shim_cgroup {
                // The sibling cgroup holds a placeholder process that keeps it alive. That process
                // must move to the leaf first.
                Some(leaf) => move_processes_to_leaf(&dir, leaf)
                    .and_then(|()| enable_subtree_controllers(&dir)),
                None => enter_leaf_and_delegate(&dir),
            };

            let read_file = |file| std::fs::read_to_string(dir.join(file)).unwrap_or_default();
            let available = read_file("cgroup.controllers");
            let enabled = read_file("cgroup.subtree_control");
            let contains = |list: &str, name| list.split_whitespace().any(|word| word == name);
            for controller in ["memory", "pids", "cpu"] {
                if !contains(&enabled, controller) {
                    let reason = match &delegation {
                        Err(error) if contains(&available, controller) => error.as_str(),
                        _ => "not delegated to the agent",
                    };
                    layout.unusable.insert(controller.into(), reason.into());
                }
            }
        }
        layout
    }

    /// Parses the contents of `/proc/self/cgroup` and `/proc/self/mountinfo`. Creates nothing.
    pub fn parse(proc_cgroup: &str, mountinfo: &str) -> Self {
        let mounts: Vec<CgroupMount> = mountinfo.lines().filter_map(CgroupMount::parse).collect();
        let mut layout = Self::default();
        let mut v2_dir = None;

        for line in proc_cgroup.lines() {
            let mut parts = line.splitn(3, ':');
            let (Some(_), Some(names), Some(path)) = (parts.next(), parts.next(), parts.next())
            else {
                continue;
            };
            if names.is_empty() {
                // A process that was re-executed in place is already in its leaf.
                let path = path
                    .strip_suffix(AGENT_LEAF)
                    .and_then(|parent| parent.strip_suffix('/'))
                    .unwrap_or(path);
                v2_dir = mounts.iter().find(|mount| mount.v2).map(|mount| mount.directory_of(path));
                continue;
            }

            for name in names.split(',').filter(|name| CONTROLLERS.contains(name)) {
                let mount = mounts.iter().find(|mount| !mount.v2 && mount.has(name));
                if let Some(mount) = mount {
                    layout.writable.insert(name.into(), mount.directory_of(path));
                }
            }
        }

        layout.hierarchy = match (layout.writable.is_empty(), v2_dir.is_some()) {
            (true, true) => CgroupHierarchy::V2,
            (true, false) => CgroupHierarchy::None,
            (false, true) => CgroupHierarchy::Hybrid,
            (false, false) => CgroupHierarchy::V1,
        };
        layout.writable.extend(v2_dir.map(|path| ("v2".to_string(), path)));
        layout
    }

    fn use_sibling_cgroup(&mut self, name: &str) {
        let Some(agent_cgroup) = self.writable.remove("v2") else { return };
        let dir = agent_cgroup.with_file_name(name);
        if dir.is_dir() {
            self.shim_cgroup = Some(dir.join(SHIMS_LEAF));
            self.writable.insert("v2".into(), dir);
        } else {
            // Do not fall back to our own cgroup, or the agent could not be restarted while its
            // workers run.
            let reason =
                format!("{} does not exist; start `{name}` before the agent", dir.display());
            self.unusable.extend(
                ["memory", "pids", "cpu"].map(|controller| (controller.into(), reason.clone())),
            );
        }
    }

    /// Uses the sibling only in the tree in which systemd tracks a unit's processes: v2 on a hybrid
    /// host, and otherwise that of `systemd_cgroup`. The v1 controllers stay below the agent's cgroups.
    fn use_v1_sibling_cgroup(&mut self, name: &str, systemd_cgroup: Option<PathBuf>) {
        let sibling_of = |own: &PathBuf| Some(own.with_file_name(name)).filter(|dir| dir.is_dir());
        if let Some(dir) = self.writable.get("v2").and_then(sibling_of) {
            self.writable.insert("v2".into(), dir.clone());
            self.shim_cgroup = Some(dir);
        } else {
            self.shim_cgroup = systemd_cgroup.as_ref().and_then(sibling_of);
        }
    }

    /// Keeps only the controllers in which a directory can be created.
    fn retain_writable_controllers(&mut self) {
        let name = format!("runyard-probe-{}", std::process::id());
        let refused = &mut self.unusable;
        self.writable.retain(|controller, path| {
            let probe = path.join(&name);
            let created = std::fs::create_dir(&probe);
            if let Err(error) = &created {
                refused.insert(
                    controller.clone(),
                    format!("cannot create {}: {error}", probe.display()),
                );
            }
            let _ = std::fs::remove_dir(&probe);
            created.is_ok()
        });
    }

    /// Returns whether this controller's limits can be set.
    pub fn can_limit(&self, controller: &str) -> bool {
        match self.hierarchy {
            CgroupHierarchy::V2 => {
                self.writable.contains_key("v2") && !self.unusable.contains_key(controller)
            }
            _ => self.writable.contains_key(controller),
        }
    }

    /// Returns whether a whole cgroup can be killed at once.
    pub fn can_kill(&self) -> bool {
        self.writable.contains_key("v2") || self.writable.contains_key("freezer")
    }

    /// Plans the cgroup directories that a worker needs for `limits`, for
    /// [`crate::WorkerSpec::cgroups`].
    ///
    /// The plan is minimal, because creating and removing cgroups is the most expensive part of a
    /// start. A cgroup needed only for the CPU weight is created later. `needs_kill_cgroup` requests
    /// a cgroup for finding and killing stray processes, for use when there is no PID namespace.
    pub fn plan(
        &self,
        worker_uid: &str,
        limits: &CgroupLimits,
        needs_kill_cgroup: bool,
    ) -> Vec<(String, PathBuf)> {
        let leaf = super::directory_name(worker_uid);
        let dir = |controller: &str| {
            self.writable.get(controller).map(|parent| (controller.to_string(), parent.join(&leaf)))
        };
        let requested =
            [("memory", limits.memory_bytes.is_some()), ("pids", limits.pids.is_some())];
        let has_limit = requested.iter().any(|(_, is_requested)| *is_requested);
        let weight_only = |controller: &str| {
            let (_, path) = dir(controller)?;
            limits.cpu_milli.is_some().then(|| (CPU_WEIGHT_ONLY.to_string(), path))
        };

        if self.hierarchy == CgroupHierarchy::V2 {
            let cgroup = if has_limit || needs_kill_cgroup { dir("v2") } else { weight_only("v2") };
            return cgroup.into_iter().collect();
        }

        let mut plan = Vec::new();
        for (controller, _) in requested.iter().filter(|(_, is_requested)| *is_requested) {
            plan.extend(dir(controller));
        }
        plan.extend(weight_only("cpu"));
        if needs_kill_cgroup {
            plan.extend(dir("v2").or_else(|| dir("freezer")));
        }
        plan
    }
}

/// Returns this process's directory in systemd's own v1 tree, which has no controller.
fn systemd_v1_cgroup(proc_cgroup: &str, mountinfo: &str) -> Option<PathBuf> {
    let (_, path) = proc_cgroup.lines().find_map(|line| line.split_once(":name=systemd:"))?;
    let mut mounts = mountinfo.lines().filter_map(CgroupMount::parse);
    Some(mounts.find(|mount| mount.has("name=systemd"))?.directory_of(path))
}

fn error_at(path: &Path) -> impl FnOnce(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Moves this process into its leaf cgroup and enables the controllers. If the kernel requires it,
/// also moves the cgroup's other processes, such as the parent shell or other processes in the same
/// container. They remain under the same limits.
fn enter_leaf_and_delegate(dir: &Path) -> Result<(), String> {
    let leaf = dir.join(AGENT_LEAF);
    move_to_leaf(&leaf, &std::process::id().to_string())?;
    // Try without moving other processes first: the root cgroup may, and must, keep some.
    enable_subtree_controllers(dir).or_else(|_| {
        move_processes_to_leaf(dir, &leaf).and_then(|()| enable_subtree_controllers(dir))
    })
}

/// Moves a process into `leaf`, creating it if needed. v2 forbids processes in a cgroup that
/// enables controllers for its children.
fn move_to_leaf(leaf: &Path, pid: &str) -> Result<(), String> {
    match std::fs::create_dir(leaf) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
            return Err(error_at(leaf)(error));
        }
        _ => {}
    }
    let procs = leaf.join("cgroup.procs");
    std::fs::write(&procs, pid).map_err(error_at(&procs))
}

fn move_processes_to_leaf(dir: &Path, leaf: &Path) -> Result<(), String> {
    let procs = dir.join("cgroup.procs");
    let pids = std::fs::read_to_string(&procs).map_err(error_at(&procs))?;
    // Ignore errors for processes that have exited in the meantime. `docker exec` and `podman exec`
    // keep working after the move: runc and crun fall back to the cgroup of the container's first
    // process.
    let results = pids.lines().map(|pid| move_to_leaf(leaf, pid)).collect::<Vec<_>>();
    let remaining = std::fs::read_to_string(&procs).map_err(error_at(&procs))?;
    if remaining.is_empty() { Ok(()) } else { results.into_iter().collect() }
}

fn enable_subtree_controllers(dir: &Path) -> Result<(), String> {
    let control = dir.join("cgroup.subtree_control");
    // Enable the controllers one by one, so that an unavailable one does not block the others.
    let writes =
        ["+memory", "+pids", "+cpu"].map(|controller| std::fs::write(&control, controller));
    writes.into_iter().collect::<Result<(), _>>().map_err(error_at(&control))
}

#[derive(Debug)]
struct CgroupMount {
    root: String,
    point: PathBuf,
    v2: bool,
    options: String,
}

impl CgroupMount {
    /// Parses a mountinfo line: `36 35 98:0 /root /point opts shared:1 - type source superoptions`.
    fn parse(line: &str) -> Option<Self> {
        let (mount_fields, filesystem_fields) = line.split_once(" - ")?;
        let mut mount_fields = mount_fields.split(' ').skip(3);
        let (root, point) = (mount_fields.next()?, mount_fields.next()?);
        let mut filesystem_fields = filesystem_fields.split(' ');
        let kind = filesystem_fields.next()?;
        let options = filesystem_fields.nth(1).unwrap_or_default().to_string();

        let v2 = kind == "cgroup2";
        (v2 || kind == "cgroup").then(|| Self {
            root: root.into(),
            point: point.into(),
            v2,
            options,
        })
    }

    fn has(&self, controller: &str) -> bool {
        self.options.split(',').any(|option| option == controller)
    }

    /// Maps a path from `/proc/self/cgroup` to its directory. That path is relative to the
    /// hierarchy's root, but a container mounts only the part below `root`.
    fn directory_of(&self, path: &str) -> PathBuf {
        let relative = match self.root.as_str() {
            "/" => path,
            root => path.strip_prefix(root).unwrap_or("/"),
        };
        self.point.join(relative.trim_start_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str =
        "8:pids:/\n6:freezer:/\n4:memory:/a/b\n1:cpu,cpuacct:/\n9:name=systemd:/\n0::/x\n";
    const MOUNTS: &str = "\
31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct
36 31 0:33 / /sys/fs/cgroup/memory rw,relatime shared:4 - cgroup cgroup rw,memory
37 31 0:34 / /sys/fs/cgroup/freezer rw - cgroup cgroup rw,freezer
39 31 0:36 / /sys/fs/cgroup/pids rw - cgroup cgroup rw,pids
41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw
";

    fn limits() -> CgroupLimits {
        CgroupLimits { memory_bytes: Some(1), pids: None, cpu_milli: Some(1) }
    }

    #[test]
    fn hybrid_cgroup_layout_is_parsed_and_planned() {
        let layout = CgroupLayout::parse(HYBRID, MOUNTS);
        assert_eq!(layout.hierarchy, CgroupHierarchy::Hybrid);
        let memory = PathBuf::from("/sys/fs/cgroup/memory/a/b");
        assert_eq!(layout.writable["memory"], memory);
        let plan = layout.plan("u", &limits(), true);
        let names: Vec<&str> = plan.iter().map(|(c, _)| c.as_str()).collect();
        assert_eq!(names, ["memory", "share", "v2"]);
        assert_eq!(plan[1].1, PathBuf::from("/sys/fs/cgroup/cpu,cpuacct/runyard-u"));
        assert_eq!(plan[0].1, memory.join("runyard-u"));
        assert!(layout.plan("u", &CgroupLimits::default(), false).is_empty());
    }

    #[test]
    fn cgroup_v2_plan_uses_one_directory_for_all_controllers() {
        let mounts = "25 23 0:22 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n";
        let layout = CgroupLayout::parse("0::/user.slice/a.service\n", mounts);
        assert_eq!(layout.hierarchy, CgroupHierarchy::V2);
        let plan = layout.plan("u", &limits(), true);
        let dir = PathBuf::from("/sys/fs/cgroup/user.slice/a.service/runyard-u");
        assert_eq!(plan, [("v2".to_string(), dir.clone())]);
        let only_cpu = CgroupLimits { memory_bytes: None, ..limits() };
        assert_eq!(layout.plan("u", &only_cpu, false), [("share".to_string(), dir)]);
    }

    #[test]
    fn agent_in_leaf_cgroup_plans_worker_cgroups_as_siblings() {
        let mounts = "25 23 0:22 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw,nsdelegate\n";
        let unit = PathBuf::from("/sys/fs/cgroup/a.service");
        for own in ["0::/a.service\n", "0::/a.service/runyard-agent\n"] {
            assert_eq!(CgroupLayout::parse(own, mounts).writable["v2"], unit, "{own}");
        }
        // The agent runs alone in its own cgroup namespace.
        let root = CgroupLayout::parse("0::/runyard-agent\n", mounts);
        assert_eq!(root.writable["v2"], PathBuf::from("/sys/fs/cgroup/"));
    }

    #[test]
    fn worker_cgroups_use_sibling_unit_or_are_disabled() {
        let slice = tempfile::tempdir().expect("a folder");
        let agent_cgroup = slice.path().join("agent.service");
        let layout = || CgroupLayout {
            hierarchy: CgroupHierarchy::V2,
            writable: [("v2".to_string(), agent_cgroup.clone())].into(),
            ..CgroupLayout::default()
        };
        let mut without = layout();
        without.use_sibling_cgroup("workers.service");
        assert!(!without.can_limit("memory") && without.plan("u", &limits(), true).is_empty());
        assert!(without.unusable["memory"].contains("workers.service"), "{without:?}");
        let workers = slice.path().join("workers.service");
        std::fs::create_dir(&workers).expect("made");
        let mut with = layout();
        with.use_sibling_cgroup("workers.service");
        assert_eq!(with.shim_cgroup, Some(workers.join("runyard-shims")));
        let plan = with.plan("u", &limits(), false);
        assert_eq!(plan, [("v2".to_string(), workers.join("runyard-u"))]);
    }

    #[test]
    fn shims_on_v1_join_the_sibling_unit_where_systemd_tracks_it() {
        let own = "4:memory:/agent.service\n1:name=systemd:/agent.service\n0::/agent.service\n";
        let root = tempfile::tempdir().expect("a folder");
        let mounts = format!(
            "{MOUNTS}42 31 0:39 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd\n"
        );
        let mounts = mounts.replace("/sys/fs/cgroup", &root.path().to_string_lossy());
        let layout = || {
            let mut layout = CgroupLayout::parse(own, &mounts);
            layout.use_v1_sibling_cgroup("workers.service", systemd_v1_cgroup(own, &mounts));
            layout
        };
        assert_eq!(layout(), CgroupLayout::parse(own, &mounts));

        for tree in ["systemd", "unified"] {
            let workers = root.path().join(tree).join("workers.service");
            std::fs::create_dir_all(&workers).expect("made");
            assert_eq!(layout().shim_cgroup, Some(workers));
        }
        assert_eq!(layout().writable["v2"], root.path().join("unified/workers.service"));
        assert_eq!(layout().writable["memory"], root.path().join("memory/agent.service"));
    }

    #[test]
    fn cgroup_path_in_container_is_relative_to_mount_root() {
        let mounts = "25 23 0:22 /docker/abc /sys/fs/cgroup ro - cgroup2 cgroup2 rw\n";
        let layout = CgroupLayout::parse("0::/docker/abc/x\n", mounts);
        assert_eq!(layout.writable["v2"], PathBuf::from("/sys/fs/cgroup/x"));
        assert_eq!(CgroupLayout::parse("", "").hierarchy, CgroupHierarchy::None);
    }
}
