//! Tests that an image does not open files that the project's user may not read.

use std::os::unix::fs::PermissionsExt;

use super::*;

#[test]
fn container_reads_only_what_its_projects_user_may() {
    let Some(podman) = Podman::here() else { return };
    let data = podman.dir().join("data");
    write_files(&data, &[("public", "public rows\n"), ("clinic/table", "private rows\n")]);
    for (path, mode) in [("", 0o755), ("public", 0o644), ("clinic", 0o744)] {
        fs_err::set_permissions(data.join(path), PermissionsExt::from_mode(mode)).expect("changed");
    }

    let users = ["--stage-user", "nobody", "--stage-user", "clinic=daemon"];
    let cluster = podman.builder(1).mount(&data).agent_flags(&users).start();
    let stages = "  parent: { run: 'cat DATA/public && ! cat DATA/clinic/table', image: IMAGE, inputs: { data: 'mount:DATA' } }
  installs: { run: touch /etc/installed, image: IMAGE }
";
    let run = |name: &str, stages: &str| {
        let stages = stages.replace("DATA", &data.to_string_lossy());
        cluster.wait_over(&submit(&cluster, name, &stages), OVER)
    };
    let allowed = run("allowed", stages);
    assert_eq!(allowed["state"], "succeeded", "{allowed}");

    let stage = "  reads: { run: 'true', image: IMAGE, inputs: { data: 'mount:DATA/clinic' } }\n";
    let refused = run("refused", stage).to_string();
    assert!(refused.contains("the stage user `nobody` may not read"), "{refused}");
}
