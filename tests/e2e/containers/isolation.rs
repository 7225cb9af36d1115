//! Tests container isolation.

use std::io::Write as _;
use std::process::{Command, Stdio};

use runyard_fake_driver::{DriverScenario, FakeGpu, SCENE_VARIABLE, library};
use runyard_harness::ProcessSweeper;

use super::*;

#[test]
fn a29_a30_container_has_no_ungranted_descriptors_devices_or_capabilities() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let script = r#"
      for p in 1 self; do for f in /proc/$p/fd/*; do echo "fd $p $(readlink $f)"; done; done
      echo "hold $(touch hold/x 2>&1)"
      echo "mount $(mount -t tmpfs none /etc 2>&1)"
      echo "mknod $(mknod /tmp/kmsg c 1 11 2>&1)"
      grep -e NoNewPrivs -e CapEff /proc/self/status
      echo "host $(ls /home /var/lib/containers 2>&1 | head -1)"
      ls /dev | tr '\n' ' '
"#;
    let stage = format!(
        "  one:\n    run: |{script}    image: IMAGE\n    inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }}\n"
    );
    let name = submit(&cluster, "walls", &stage);
    let run = cluster.wait_over(&name, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    let log = cluster.cli(cluster.root(), &["logs", &name]).exits(0).stdout;
    let of = |word: &str| log.lines().filter(|line| line.contains(word)).collect::<Vec<_>>();
    for line in [of("fd 1 "), of("fd self ")].concat() {
        let target = line.rsplit(' ').next().unwrap_or_default();
        // The last entry belongs to the init process.
        let known =
            ["pipe:", "/dev/null", "/memfd:", "(deleted)", "/proc/", "anon_inode:[signalfd]"];
        assert!(
            known.iter().any(|one| target.starts_with(one)) || line.ends_with("fd self "),
            "{line}"
        );
    }
    assert!(of("hold ")[0].contains("Read-only file system"), "{log}");
    assert!(
        of("mount ")[0].contains("denied") || of("mount ")[0].contains("not permitted"),
        "{log}"
    );
    assert!(of("mknod ")[0].contains("not permitted"), "{log}");
    // Only capabilities for files, users, signals and `chroot`; none that affect the host.
    assert!(of("CapEff:")[0].ends_with("\t00000000000400fb"), "{log}");
    assert!(of("NoNewPrivs:")[0].ends_with('1'), "{log}");
    for device in ["kmsg", "mem", "vda", "sda", "kvm"] {
        assert!(
            !log.lines().last().unwrap_or_default().split(' ').any(|one| one == device),
            "{log}"
        );
    }
    assert_eq!(podman.containers(), [""; 0]);
}

#[test]
fn a14_malicious_image_names_are_rejected_at_submit() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let folder = cluster.folder("hostile");
    for name in ["--privileged", "-v/:/host", "dir:/etc", "docker-archive:/etc/x", "a b", "../x"] {
        let text = format!("version: 3\nname: h\nstages:\n  a: {{ run: x, image: '{name}' }}\n");
        write_files(&folder, &[("runyard.yaml", &text)]);
        let refused = cluster.cli(&folder, &["run", "-d"]).exits(3);
        assert!(refused.stderr.contains("RY0117"), "{refused}");
    }
}

/// Files that a test added to the host's devices. They are removed on drop.
struct Planted(Vec<std::path::PathBuf>);

impl Drop for Planted {
    fn drop(&mut self) {
        self.0.iter().for_each(|path| drop(fs_err::remove_file(path)));
    }
}

#[test]
fn a_container_gets_the_gpus_of_its_stage_by_cdi() {
    let Some(podman) = Podman::here() else {
        return;
    };
    let cluster = podman.cluster(0);
    // Use GPU numbers that no other test uses, because the CDI specification is host-wide.
    let scene = DriverScenario::of([FakeGpu::new(900), FakeGpu::new(901)]);
    scene.write(&cluster.root().join("scene.json"));
    let node = format!("/dev/runyard-test-{}", std::process::id());
    let made = Command::new("mknod").args([&node, "c", "1", "5"]).status().expect("it runs");
    assert!(made.success());
    let device = |gpu: &FakeGpu| {
        let edits = serde_json::json!({
            "env": [format!("CDI_{}=given", gpu.uuid.replace('-', "_"))],
            "deviceNodes": [{ "path": node }],
        });
        serde_json::json!({ "name": gpu.uuid, "containerEdits": edits })
    };
    let devices: Vec<Value> = scene.gpus.iter().map(device).collect();
    let spec =
        serde_json::json!({ "cdiVersion": "0.3.0", "kind": "nvidia.com/gpu", "devices": devices });
    fs_err::create_dir_all("/var/run/cdi").expect("made");
    let file = format!("/var/run/cdi/runyard-test-{}.json", std::process::id());
    let _planted = Planted(vec![file.clone().into(), node.clone().into()]);

    let said = cluster.cli(cluster.root(), &["token", "create", "agent", "gpu", "-o", "json"]);
    let token = said.exits(0).json()["token"].as_str().expect("a token").to_owned();
    let dir = cluster.folder("gpu");
    let _sweep = ProcessSweeper::of(&dir);
    let mut agent = podman.told(Command::new(BINARY));
    agent.args(["agent", "--node", "gpu", "--cpus", "2", "--join"]);
    agent.arg(format!("{token}@{}", cluster.address())).arg("--dir").arg(dir.join("state"));
    agent.env("RUNYARD_NVML_LIB", library()).env(SCENE_VARIABLE, cluster.root().join("scene.json"));
    agent.env("RUNYARD_CONTAINER_ENGINE", "podman");
    let log = std::fs::File::create(dir.join("agent.log")).expect("a log");
    let mut agent = agent.stdin(Stdio::null()).stderr(log).spawn().expect("it starts");
    cluster.wait_nodes("ready", 1);
    let doctor_says = |words: &str| {
        wait_for(&format!("the doctor to say `{words}`"), OVER, || {
            let said = cluster.cli(cluster.root(), &["doctor", "--node", "gpu", "-o", "json"]);
            if said.stdout.contains(words) { Ok(()) } else { Err(said.to_string()) }
        });
    };
    let write_with = |change: &dyn Fn(&mut Value)| {
        let mut spec = spec.clone();
        change(&mut spec);
        fs_err::write(&file, spec.to_string()).expect("written");
    };
    // The host may have its own CDI specification.
    if ["/etc/cdi", "/var/run/cdi"].into_iter().flat_map(std::fs::read_dir).flatten().count() == 0 {
        doctor_says("nvidia-ctk cdi generate");
        write_with(&|spec| {
            spec["devices"][0]["name"] = "0".into();
            spec["devices"][1]["name"] = "all".into();
        });
        doctor_says("by its UUID");
    }
    if podman.run(&["--version"]).contains("version 4.") {
        write_with(&|spec| {
            spec["cdiVersion"] = "0.7.0".into();
            spec["devices"][0]["containerEdits"]["additionalGids"] = serde_json::json!([44]);
        });
        doctor_says("which has CDI version 0.7.0");
    }
    write_with(&|spec| {
        spec["devices"][0]["containerEdits"]["deviceNodes"][0]["major"] = 510.into();
    });
    doctor_says("the device number 510:0, but the host has 1:5");
    // Only starting a container shows that a specification names a file that is gone.
    write_with(&|spec| {
        spec["devices"][0]["containerEdits"]["deviceNodes"][0]["path"] = "/dev/runyard-gone".into();
    });
    doctor_says("a test container failed to start");
    write_with(&|spec| {
        spec["devices"][0]["containerEdits"]["deviceNodes"][0] =
            serde_json::json!({ "path": node, "major": 1, "minor": 5 });
    });
    doctor_says("a test container started with 2 GPU");

    let script = format!(
        "echo \"memlock $(ulimit -l).\"; env | grep CDI_; [ -c {node} ] && echo \"a node for $CUDA_VISIBLE_DEVICES\""
    );
    let run = submit(
        &cluster,
        "cdi",
        &format!("  one: {{ run: '{script}', image: IMAGE, resources: {{ gpu: 1 }} }}\n"),
    );
    let over = cluster.wait_over(&run, OVER);
    let log = cluster.cli(cluster.root(), &["logs", &run]).stdout;
    agent.kill().expect("it lives");
    agent.wait().expect("it ends");
    assert_eq!(over["state"], "succeeded", "{over}\n{log}");
    assert_eq!(log.matches("=given").count(), 1, "one of the two: {log}");
    assert!(log.contains("a node for 0"), "{log}");
    // The container inherits the agent's limit, however low it is.
    let own = Command::new("sh").args(["-c", "ulimit -l"]).output().expect("it runs").stdout;
    let own = String::from_utf8_lossy(&own).trim().to_owned();
    assert!(log.contains(&format!("memlock {own}.")), "{own}: {log}");
}

#[test]
fn a27_secret_reaches_container_without_being_written_to_disk() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let secret = ["owl", "feather", "0815"].join("+");
    let layout = cluster.coordinator_dir();
    let token = fs_err::read_to_string(layout.join("admin.token")).expect("a token");
    let mut set = Command::new(BINARY)
        .args(["secrets", "set", "KEY"])
        .env("RUNYARD_ADDRESS", cluster.address())
        .env("RUNYARD_CA", layout.with_file_name("ca.pem"))
        .env("RUNYARD_TOKEN", token.trim())
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("it starts");
    set.stdin.take().expect("piped").write_all(secret.as_bytes()).expect("written");
    assert!(set.wait().expect("it ends").success());
    let folder = cluster.folder("repository-told");
    let script = "echo \\\"${#KEY} $KEY\\\"; while [ ! -e hold/go ]; do sleep 0.1; done";
    let text = format!(
        "version: 3\nname: told\nsecrets: KEY\nstages:\n  one: {{ run: \"{script}\", image: \"{IMAGE}\", secrets: KEY, \
         inputs: {{ hold: {{ from: \"mount:HOLD\", at: hold }} }} }}\n"
    );
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(&text))]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    wait_said(&cluster, &run, &format!("{} ***", secret.len()));
    let holders = |folder: &std::path::Path| {
        let found = Command::new("grep").args(["-rlF", "--", &secret]).arg(folder).output();
        String::from_utf8_lossy(&found.expect("it runs").stdout).into_owned()
    };
    fs_err::write(podman.dir().join("planted"), &secret).expect("written");
    assert!(holders(podman.dir()).contains("planted"), "the search finds what is there");
    fs_err::remove_file(podman.dir().join("planted")).expect("removed");
    assert_eq!((holders(podman.dir()), holders(cluster.root())), (String::new(), String::new()));
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
}
