//! Tests isolation by namespaces and cgroups, where they are available.

mod cgroup_v2;

use crate::common::{Yard, await_output, bytes, ended, heard, kill9, records, text, until};
use runyard_runtime::cgroup::CgroupLayout;
use runyard_runtime::spool::OutputStream;
use runyard_runtime::{CgroupLimits, Isolation, IsolationMode, PIDS_BY_NAMESPACE_MIN};
use runyard_testkit::skip;

#[test]
fn isolation_probe_matches_worker_isolation() {
    let yard = Yard::new();
    let got = Isolation::probe(&yard.launcher, yard.path()).expect("probed");
    eprintln!("{got:?}\n{}", got.cleanup_guarantee());
    let (_, status) = yard.run(&yard.script("true"));
    let has = status.isolation_report.split(' ').any(|w| w == "pid-namespace");
    assert_eq!(got.pid_namespace, has, "{}", status.isolation_report);
    assert!(got.pid_namespace || !got.missing_features.is_empty(), "nothing got and nothing said");
    let leftovers = std::fs::read_dir(yard.path()).expect("listed").flatten();
    let leftovers: Vec<_> = leftovers
        .map(|e| e.file_name())
        .filter(|n| n.to_string_lossy().contains("probe"))
        .collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[test]
fn a_stage_sees_only_its_own_processes_and_tmp() {
    let yard = Yard::new();
    // A name that nothing else uses in the host's `/tmp`.
    let mine = format!("mine-{}", std::process::id());
    for isolate in [IsolationMode::Auto, IsolationMode::User] {
        let tmp = yard.path().join("private");
        let _ = std::fs::create_dir(&tmp);
        let mut spec = yard.script(&format!("ls -d /proc/[0-9]* | wc -l; ls -A /tmp; echo x > /tmp/{mine}; pwd; ls source; ls /dev/shm | wc -l; id -u"));
        std::fs::write(yard.path().join("source"), "").expect("written");
        (spec.isolation, spec.tmp, spec.private_shm) = (isolate, Some(tmp.clone()), true);
        let (worker, status) = yard.run(&spec);
        if !status.isolation_report.contains("private-tmp private-shm")
            || status.isolation_report.contains("no-private")
        {
            skip(format!("namespaces at {isolate:?}: {}", status.isolation_report));
            continue;
        }
        let seen = text(&worker);
        let lines: Vec<&str> = seen.lines().collect();
        let processes: u32 = lines[0].parse().expect("a number");
        assert!(processes <= 5, "{processes} processes are visible: {seen}");
        let first = yard
            .path()
            .strip_prefix("/tmp")
            .map(|p| p.iter().next().map(|n| n.to_string_lossy().into_owned()));
        let mut expected = Vec::new();
        if let Ok(Some(name)) = &first {
            expected.push(name.as_str());
        }
        let cwd = yard.path().to_string_lossy();
        let uid = nix::unistd::Uid::effective().to_string();
        expected.extend([&*cwd, "source", "0", &*uid]);
        assert_eq!(lines[1..], expected, "{isolate:?}");
        assert!(tmp.join(&mine).exists() && !std::path::Path::new("/tmp").join(&mine).exists());
        std::fs::remove_dir_all(&tmp).expect("removed");
    }
}

#[test]
fn file_kept_with_its_directory_in_private_tmp_retains_content() {
    let yard = Yard::new();
    let host = tempfile::tempdir_in("/tmp").expect("a folder");
    let input = host.path().join("input.csv");
    std::fs::write(&input, "a,b\n").expect("written");
    let tmp = yard.path().join("private");
    std::fs::create_dir(&tmp).expect("made");
    let mut spec = yard.script(&format!("cat {}", input.display()));
    spec.tmp = Some(tmp);
    spec.preserved_paths = vec![host.path().into(), input.clone()];
    let (worker, status) = yard.run(&spec);
    if !status.isolation_report.contains("private-tmp")
        || status.isolation_report.contains("no-private-tmp")
    {
        return skip(format!("a file that is kept: {}", status.isolation_report));
    }
    assert_eq!(text(&worker), "a,b\n");
    assert_eq!(std::fs::read_to_string(&input).expect("is there"), "a,b\n");
}

#[test]
fn private_tmp_setup_is_all_or_nothing() {
    let yard = Yard::new();
    let host = tempfile::tempdir_in("/tmp").expect("a folder");
    let name = host.path().file_name().expect("a name");
    for isolate in [IsolationMode::Auto, IsolationMode::User] {
        // Make the bind mount of the kept path fail, by putting a file where its directory should
        // be.
        let tmp = yard.path().join("private");
        std::fs::create_dir(&tmp).expect("made");
        std::fs::write(tmp.join(name), "").expect("written");
        let mut spec = yard.script(&format!("ls -d {}/", host.path().display()));
        (spec.isolation, spec.tmp) = (isolate, Some(tmp.clone()));
        (spec.preserved_paths, spec.cwd) = (vec![host.path().into()], "/".into());
        let (worker, status) = yard.run(&spec);
        std::fs::remove_dir_all(&tmp).expect("removed");
        if !status.isolation_report.contains("mount-namespace") {
            skip(format!("a mount that fails at {isolate:?}: {}", status.isolation_report));
            continue;
        }
        assert!(status.isolation_report.contains("no-private-tmp:"), "{}", status.isolation_report);
        assert_eq!(status.code, Some(0), "half of it was left: {}", text(&worker));
    }
}

#[test]
fn f31_oom_kill_is_reported_with_peak_memory() {
    let layout = CgroupLayout::detect();
    if !layout.can_limit("memory") {
        return skip(format!("a limit of memory: no cgroup for it: {:?}", layout.unusable));
    }
    let yard = Yard::new();
    let neighbour = yard.start(&yard.script("sleep 100"));
    let mut spec = yard.script("echo up; exec tail /dev/zero");
    spec.limits = CgroupLimits { memory_bytes: Some(64 << 20), ..CgroupLimits::default() };
    spec.cgroups = layout.plan(&spec.uid, &spec.limits, false);
    let (worker, status) = yard.run(&spec);
    assert!(status.oom() && !status.success(), "{status:?}");
    assert_eq!(status.signal, Some(9), "{status:?}");
    let peak = status.peak_memory_bytes;
    assert!((60 << 20..=64 << 20).contains(&peak), "peak {peak}");
    assert!(
        status.isolation_report.split(' ').any(|w| w == "memory"),
        "{}",
        status.isolation_report
    );
    assert_eq!(text(&worker), "up\n");
    assert!(neighbour.is_alive().expect("looked"), "the neighbour died");
    for (_, dir) in &spec.cgroups {
        assert!(!dir.exists(), "{} was left", dir.display());
    }
    heard(|| neighbour.stop(std::time::Duration::ZERO));
    assert!(!ended(&neighbour).oom());
}

#[test]
fn cpu_bound_stages_share_cpu_in_proportion_to_requests() {
    let layout = CgroupLayout::detect();
    if !layout.can_limit("cpu") {
        return skip(format!("a share of processors: no cgroup for it: {:?}", layout.unusable));
    }
    let yard = Yard::new();
    // The second stage has twice as many processes, so without weights it would get twice the CPU
    // time.
    let spin = |times: u32, milli: u64, memory_bytes: Option<u64>| {
        let mut spec = yard.script(&format!(
            "n=$(($(nproc) * {times})); while [ $n -gt 0 ]; do while :; do :; done & n=$((n-1)); done; sleep 6"
        ));
        spec.limits =
            CgroupLimits { cpu_milli: Some(milli), memory_bytes, ..CgroupLimits::default() };
        spec.cgroups = layout.plan(&spec.uid, &spec.limits, false);
        (yard.start(&spec), spec.cgroups)
    };
    // On cgroup v2, the first stage starts in its cgroup because of its memory limit. The second is
    // moved into one later.
    let memory = layout.can_limit("memory").then_some(1 << 30);
    let (most, least) = (spin(1, 4_000, memory), spin(2, 1_000, None));
    let used = [&most, &least].map(|(worker, _)| {
        let status = ended(worker);
        assert!(
            status.isolation_report.split(' ').any(|w| w == "cpu"),
            "{}",
            status.isolation_report
        );
        status.cpu_ms
    });
    assert!(2 * used[0] > 3 * used[1], "{used:?} ms, where four cores and one were asked for");
    for (_, dir) in most.1.iter().chain(&least.1) {
        assert!(!dir.exists(), "{} was left", dir.display());
    }
}

#[test]
fn stage_runs_with_no_new_privs() {
    let yard = Yard::new();
    for isolate in [IsolationMode::Auto, IsolationMode::User, IsolationMode::None] {
        let mut spec = yard.script("grep NoNewPrivs /proc/self/status");
        spec.isolation = isolate;
        assert_eq!(text(&yard.run(&spec).0), "NoNewPrivs:\t1\n", "{isolate:?}");
    }
    // A container client is exempt, because rootless podman needs a setuid helper.
    let mut client = yard.script("grep NoNewPrivs /proc/self/status");
    (client.isolation, client.container_env) =
        (IsolationMode::None, vec![("A".into(), "1".into())]);
    // A restricted container sets the flag for the test itself.
    let inherited = u8::from(nix::sys::prctl::get_no_new_privs().expect("the flag"));
    assert_eq!(text(&yard.run(&client).0), format!("NoNewPrivs:\t{inherited}\n"));
}

#[test]
fn f31_a_fork_bomb_stays_within_its_limit_and_ends() {
    let layout = CgroupLayout::detect();
    if !layout.can_limit("pids") {
        return skip(format!("a limit of processes: no cgroup for it: {:?}", layout.unusable));
    }
    let yard = Yard::new();
    let mut spec =
        yard.script("echo up; i=0; while [ $i -lt 60 ]; do sleep 1000 & i=$((i+1)); done; wait");
    spec.limits = CgroupLimits { pids: Some(20), ..CgroupLimits::default() };
    spec.cgroups = layout.plan(&spec.uid, &spec.limits, false);
    let worker = yard.start(&spec);
    await_output(&worker, "fork");
    let alive = worker.live_processes().expect("looked").len();
    assert!(alive <= 21, "{alive} processes under a limit of 20");
    heard(|| worker.stop(std::time::Duration::ZERO));
    ended(&worker);
    let err = bytes(&records(&worker), Some(OutputStream::Stderr));
    assert!(String::from_utf8_lossy(&err).to_lowercase().contains("fork"));
}

#[test]
fn f31_a_fork_bomb_stays_within_its_pid_namespace_and_no_cgroup_is_made() {
    let yard = Yard::new();
    let got = Isolation::probe(&yard.launcher, yard.path()).expect("probed");
    let host = std::fs::read_to_string("/proc/sys/kernel/pid_max").expect("read");
    for isolate in [IsolationMode::Auto, IsolationMode::User] {
        // The inner shell gives up when fork fails, and its children keep running.
        let mut spec = yard.script(
            "sh -c 'i=0; while [ $i -lt 600 ]; do sleep 1000 & i=$((i+1)); done'; echo full; while :; do :; done",
        );
        let limit = PIDS_BY_NAMESPACE_MIN;
        (spec.isolation, spec.limits.pids) = (isolate, Some(limit));
        if !got.pids_by_namespace {
            let status = yard.run(&yard.script("true")).1;
            skip(format!("a limit by namespace: {}", status.isolation_report));
            continue;
        }
        let worker = yard.start(&spec);
        await_output(&worker, "full");
        let alive = worker.live_processes().expect("looked").len() as u64;
        // Init does not count towards the stage's limit.
        assert!((limit - 10..=limit + 1).contains(&alive), "{alive} processes, {limit} allowed");
        heard(|| worker.stop(std::time::Duration::ZERO));
        let status = ended(&worker);
        assert!(
            status.isolation_report.split(' ').any(|w| w == "pids"),
            "{}",
            status.isolation_report
        );
    }
    let now = std::fs::read_to_string("/proc/sys/kernel/pid_max").expect("read");
    assert_eq!(now, host, "the host's own limit was changed");
}

#[test]
fn f25_sysv_ipc_objects_are_removed_with_killed_stage() {
    // Creates System V shared memory, semaphores and a message queue.
    const LEAVE: &str = "perl -e 'shmget($ARGV[0], 4096, 01600); semget($ARGV[0], 1, 01600); msgget($ARGV[0], 01600)'";
    let key = std::process::id().to_string();
    let left = || {
        let text = |kind| std::fs::read_to_string(format!("/proc/sysvipc/{kind}")).expect("read");
        let all = ["shm", "sem", "msg"].map(text).concat();
        let own = all.lines().filter(|line| line.split_whitespace().next() == Some(&key));
        own.map(str::to_owned).collect::<Vec<_>>()
    };
    let yard = Yard::new();
    if yard.run(&yard.script("perl -e 1")).1.code != Some(0) {
        return skip("memory without a process: no perl here that could make some");
    }
    for isolate in [IsolationMode::Auto, IsolationMode::User] {
        let mut spec = yard.script("true");
        spec.isolation = isolate;
        let words = yard.run(&spec).1.isolation_report;
        if !words.contains("pid-namespace") || words.contains("no-ipc-namespace") {
            skip(format!("an IPC namespace at {isolate:?}: {words}"));
            continue;
        }
        let mut spec = yard.script(&format!(
            "{LEAVE} {key}; echo $(cat /proc/sysvipc/* | grep -cw {key}) are there; sleep 1000"
        ));
        spec.isolation = isolate;
        let worker = yard.start(&spec);
        await_output(&worker, "3 are there\n");
        kill9(worker.shim_pid().expect("readable").expect("a shim"));
        until("the lock to fall", || !worker.is_alive().expect("looked"));
        assert_eq!(left(), [""; 0], "{isolate:?}");
    }
}
