//! Tests what runs outside the release refs may do, and who may connect a local path.

use std::net::TcpListener;

use runyard_harness::{Cluster, SERVED, scored_model_pipeline, scored_model_rows, skip_without};

use super::{FILE, TRIVIAL, pipeline};
use crate::ci::git_repo::{GitRepo, ended, output_of, task};
use crate::ci::start_cluster;

/// Creates a user with `role` in the default project, and returns its token.
fn user_token(cluster: &Cluster, role: &str) -> String {
    let cli = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);
    let name = format!("project-{role}");
    cli(&["user", "set", &name, "--role", role, "--project", "default"]);
    let created = cli(&["token", "create", "user", &name, "-o", "json"]).json();
    created["token"].as_str().expect("a token").to_owned()
}

#[test]
fn only_release_refs_promote_and_only_admins_of_all_projects_add_paths() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let repo = GitRepo::new(&cluster, "app");
    repo.commit("first", &[]);
    repo.push("main");
    let mut add = cluster.command(&repo.work, &["repos", "add", &repo.url]);
    let refused =
        add.env("RUNYARD_TOKEN", user_token(&cluster, "admin")).output().expect("it runs");
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("a path on the coordinator"), "{error}");
    repo.add(&cluster, &[]);

    let file = |stages| scored_model_pipeline("served", stages) + "triggers: { push: {} }\n";
    let files = [(FILE, &*file(SERVED)), ("rows.csv", &*scored_model_rows())];
    let branch = repo.publish(&cluster, "topic", &files).run();
    let mut submit = cluster.command(&repo.work, &["run", "-d", "--no-promote"]);
    submit.env("RUNYARD_TOKEN", user_token(&cluster, "submitter"));
    let manual = output_of(submit, "");
    for (run, reason) in [(&*branch, "not a release ref"), (manual.trim(), "--no-promote")] {
        let run = ended(&cluster, run, "succeeded");
        let (gate, serve) = (task(&run, "gate"), task(&run, "serve"));
        assert_eq!(gate["state"], "succeeded", "{run}");
        assert!(gate.to_string().contains("promotion to served@champion skipped"), "{gate}");
        assert_eq!(serve["state"], "skipped", "{run}");
        assert!(serve["reason"].to_string().contains(reason), "{serve}");
    }
    let model = || cluster.cli(cluster.root(), &["models", "get", "served"]).stdout;
    assert!(!model().contains("champion"), "{}", model());

    ended(&cluster, &repo.publish(&cluster, "main", &[(FILE, &file(""))]).run(), "succeeded");
    assert!(model().contains("champion"), "{}", model());
}

#[test]
fn branches_get_only_branch_secrets_and_no_stage_gets_a_reserved_one() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let receiver = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/hook", receiver.local_addr().expect("an address"));
    let secrets =
        [("OPEN", "open-value"), ("PROD", "prod-value"), ("GIT", "git-value"), ("CHAT", &url)];
    for (name, value) in secrets {
        output_of(cluster.command(cluster.root(), &["secrets", "set", name]), value);
    }
    let naming = |names: &str| {
        let stage = format!(
            "    secrets: [{names}]\n    \
             run: echo \"seen=${{OPEN:+open}},${{PROD:+prod}}\" >> \"$RUNYARD_OUTPUT\"\n"
        );
        pipeline("{}", &stage) + &format!("secrets: [{names}]\n")
    };
    let seen =
        |run: &str| task(&ended(&cluster, run, "succeeded"), "work")["values"]["seen"].clone();
    let repo = GitRepo::new(&cluster, "app");
    repo.commit("first", &[(FILE, &(pipeline("{}", TRIVIAL) + "notify: [{ url: CHAT }]\n"))]);
    repo.push("main");
    repo.add(&cluster, &["--credential", "GIT", "--branch-secret", "OPEN"]).run();

    for (name, words) in [("GIT", "a credential of repository"), ("CHAT", "`notify:` webhook")] {
        repo.publish(&cluster, "topic", &[(FILE, &naming(name))]).assert_no_run(words);
        let manual = cluster.cli(&repo.work, &["run", "-d"]);
        assert!(manual.code != Some(0) && manual.stderr.contains(words), "{manual}");
    }
    let branch = repo.publish(&cluster, "topic", &[(FILE, &naming("OPEN, PROD"))]).run();
    assert_eq!(seen(&branch), "open,");
    repo.push("main");
    assert_eq!(seen(&repo.poll(&cluster).run()), "open,prod");
}
