//! Tests which pushes to a local repository start runs, and how `repos get` explains the others.

mod baseline;
mod permissions;

use std::fmt::Write as _;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use fs_err::os::unix::fs::symlink;
use runyard_harness::{COORDINATOR, skip_without, write_files};

use super::git_repo::{GitRepo, ended, git, output_of, runs, task};
use super::{shared_cluster, start_cluster};

const FILE: &str = "runyard.yaml";
/// A stage that waits for the cluster's barrier.
const HELD: &str = r#"    run: while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
const TRIVIAL: &str = "    run: echo done\n";

/// Returns a pipeline with this `triggers.push` and one stage, `work`.
fn pipeline(push: &str, stage: &str) -> String {
    format!(
        "version: 3\nname: app\nparams: {{ size: small }}\ntriggers:\n  push: {push}\n\
         defaults: {{ resources: {{ cpu: 0.1 }}, retry: 0 }}\nstages:\n  work:\n{stage}"
    )
}

#[test]
fn each_head_starts_one_run_through_polls_restarts_and_pauses() {
    if skip_without(&["git"]) {
        return;
    }
    let mut cluster = start_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let first = repo.commit("first", &[(FILE, &pipeline("{}", TRIVIAL))]);
    repo.push("main");
    repo.commit("second", &[]);
    repo.push("old");
    let run = ended(&cluster, &repo.add(&cluster, &[]).run(), "succeeded");
    assert_eq!(run["git"]["commit"], first);
    assert_eq!(run["trigger"]["ref"], "refs/heads/main");
    repo.poll(&cluster);
    cluster.kill(COORDINATOR);
    cluster.start(COORDINATOR);
    assert_eq!(repo.poll(&cluster).0.len(), 1);
    assert_eq!(runs(&cluster).len(), 1);

    repo.repos(&cluster, "pause", &[]).exits(0);
    let third = repo.commit("third", &[]);
    repo.push("main");
    let refused = repo.repos(&cluster, "poll", &[]);
    assert!(refused.to_string().contains("paused"), "{refused}");
    assert_eq!(runs(&cluster).len(), 1);
    repo.repos(&cluster, "resume", &[]).exits(0);
    let run = ended(&cluster, &repo.poll(&cluster).run(), "succeeded");
    assert_eq!(run["git"]["commit"], third);

    repo.repos(&cluster, "rm", &["--yes"]).exits(0);
    assert_ne!(repo.repos(&cluster, "get", &[]).code, Some(0));
    assert_eq!(runs(&cluster).len(), 2);
}

#[test]
fn clean_clone_has_the_same_code_digest_and_shares_the_cache() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let (library, repo) = (GitRepo::new(&cluster, "library"), GitRepo::new(&cluster, "app"));
    library.commit("first", &[("words.txt", "from the submodule\n")]);
    library.push("main");
    repo.git(&["submodule", "add", "../library.git", "ml/library"]);
    let stage =
        "    run: ./go.sh\n    inputs: { data: \"file:data\" }\n    outputs: { out: 'ou[t]' }\n";
    let script = "#!/bin/sh\ncat link \"$RUNYARD_INPUT_DATA/rows\" > out\n";
    write_files(&repo.work, &[("ml/go.sh", script), ("ml/data/rows", "1\n"), ("README", "x")]);
    fs_err::set_permissions(repo.work.join("ml/go.sh"), Permissions::from_mode(0o755))
        .expect("a mode");
    symlink("library/words.txt", repo.work.join("ml/link")).expect("a link");
    // A tracked file is part of the code even if an ignore rule matches it.
    write_files(&repo.work, &[(".gitignore", "out\n*.txt\n"), ("ml/out", "old\n")]);
    repo.git(&["add", "-f", "ml/out"]);
    // The rules above the pipeline's directory apply to its code, but not to its input.
    write_files(
        &repo.work,
        &[("config/ignore", "logs/\ndata/\n"), ("ml/logs/a", ""), ("web/page", "")],
    );
    write_files(&repo.work, &[(".gitattributes", "*.md eol=crlf\n"), ("ml/notes.md", "a\n")]);
    symlink("config/ignore", repo.work.join(".runyardignore")).expect("a link");
    // These links would fail the run if they were checked out.
    for link in ["web/.runyardignore", "ml/logs/.runyardignore"] {
        symlink("absent", repo.work.join(link)).expect("a link");
    }
    repo.commit("first", &[("ml/runyard.yaml", &pipeline("{}", stage))]);
    repo.push("main");
    let run = repo.add(&cluster, &["--file", "ml/runyard.yaml"]).run();
    let pushed = ended(&cluster, &run, "succeeded");

    git(cluster.root(), &["clone", "--recurse-submodules", &repo.url, "laptop"]);
    let run = cluster.cli(&cluster.root().join("laptop/ml"), &["run", "-d"]).exits(0).stdout;
    let manual = ended(&cluster, run.trim(), "succeeded");
    assert!(pushed["code_root"].is_string(), "{pushed}");
    assert!(pushed["trigger"]["warnings"].to_string().contains("has `out`, which"), "{pushed}");
    assert_eq!(manual["code_root"], pushed["code_root"]);
    assert_eq!(task(&manual, "work")["cached"], true, "{manual}");
}

#[test]
fn stages_come_from_a_submodule_and_its_move_passes_the_path_filter() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let (steps, repo) = (GitRepo::new(&cluster, "steps"), GitRepo::new(&cluster, "app"));
    let publish_step = |name: &str| {
        steps.commit(name, &[("steps.yaml", &format!("stages:\n  {name}:\n{TRIVIAL}"))]);
        steps.push("main");
    };
    publish_step("old");
    repo.git(&["submodule", "add", "../steps.git", "shared"]);
    let file = pipeline("{ paths: [src] }", TRIVIAL);
    repo.commit("first", &[(FILE, &format!("{file}import: shared/steps.yaml\n"))]);
    repo.push("main");
    let first = ended(&cluster, &repo.add(&cluster, &[]).run(), "succeeded");
    assert_eq!(task(&first, "old")["state"], "succeeded");

    publish_step("new");
    repo.git(&["-C", "shared", "pull", "origin", "main"]);
    let second = ended(&cluster, &repo.publish(&cluster, "main", &[]).run(), "succeeded");
    assert_eq!(task(&second, "new")["state"], "succeeded");
}

#[test]
fn releases_queue_in_order_and_survive_rewritten_history() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    repo.commit("first", &[(FILE, &cluster.hold().named_in(&pipeline("{}", HELD)))]);
    repo.push("main");
    let first = repo.add(&cluster, &[]).run();
    repo.commit("[skip ci]", &[]);
    repo.commit("not a head", &[]);
    let second = repo.publish(&cluster, "main", &[("a", "1")]).run();
    let why = cluster.cli(cluster.root(), &["why", &second]).exits(0).stdout;
    let why = why.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(why.contains(&format!("{first}, because releases run in commit order")), "{why}");

    let topic = repo.publish(&cluster, "topic", &[("a", "2")]).run();
    repo.git(&["push", "origin", ":topic"]);
    repo.poll(&cluster).assert_no_run("the ref was deleted");
    ended(&cluster, &topic, "cancelled");

    repo.git(&["reset", "--hard", "HEAD~2"]);
    repo.push("main");
    repo.poll(&cluster).assert_no_run("an older commit is never released after a newer one");
    let rewritten = repo.publish(&cluster, "main", &[("a", "3")]).run();

    cluster.hold().release();
    let order = [first, second, rewritten].map(|run| ended(&cluster, &run, "succeeded"));
    for pair in order.windows(2) {
        let end = pair[0]["ended_ms"].as_u64().expect("a time");
        assert!(task(&pair[1], "work")["ended_ms"].as_u64() >= Some(end), "{pair:#?}");
    }
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn push_of_1000_commits_and_500_branches_runs_only_the_matching_heads() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = start_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let file = pipeline("{ branches: [main, topic-7, topic-499] }", TRIVIAL);
    let first = repo.commit("first", &[(FILE, &file)]);
    repo.push("main");
    repo.add(&cluster, &[]).run();
    let mut stream = format!("reset refs/heads/main\nfrom {first}\n");
    for n in 1..=1000 {
        let committer = format!("committer Test <test@example.com> {} +0000", 1_700_000_000 + n);
        writeln!(stream, "commit refs/heads/main\nmark :{n}\n{committer}\ndata 5\n{n:04}\n")
            .expect("text");
    }
    for n in 1..=500 {
        writeln!(stream, "reset refs/heads/topic-{n}\nfrom :{n}\n").expect("text");
    }
    let mut import = Command::new("git");
    import.args(["fast-import", "--quiet"]).current_dir(&repo.url);
    output_of(import, &stream);
    let decisions = repo.poll(&cluster).0;
    let started = decisions.iter().filter(|one| one["run"].as_str().is_some_and(|r| !r.is_empty()));
    assert!(started.count() >= 3, "the other branches displaced the decisions that started runs");
    repo.poll(&cluster);
    let runs = runs(&cluster);
    let mut subjects: Vec<_> = runs.iter().filter_map(|r| r["git"]["subject"].as_str()).collect();
    subjects.sort_unstable();
    assert_eq!(subjects, ["0007", "0499", "1000", "first"]);
}

#[test]
fn triggers_filter_pushes_and_pass_their_values_as_text() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    let push =
        r#"{ branches: [main, "x*"], tags: "v*", paths: "src/**", params: { size: large } }"#;
    let stage = r#"    run: echo "seen=$KIND $RUNYARD_PARAM_SIZE $BRANCH" >> "$RUNYARD_OUTPUT"
    env: { KIND: "${{ trigger.kind }}", BRANCH: "${{ git.branch }}" }
"#;
    let seen =
        |run: &str| task(&ended(&cluster, run, "succeeded"), "work")["values"]["seen"].clone();
    repo.commit("first", &[(FILE, &pipeline(push, stage))]);
    repo.push("main");
    assert_eq!(seen(&repo.add(&cluster, &[]).run()), "push large main");
    let manual = cluster.cli(&repo.work, &["run", "-d"]).exits(0).stdout;
    assert_eq!(seen(manual.trim()), "manual small main");

    repo.publish(&cluster, "main", &[("docs/a", "1")]).assert_no_run("matches `paths`");
    repo.git(&["push", "origin", "HEAD:refs/tags/other"]);
    repo.poll(&cluster).assert_no_run("does not match `triggers.push`");
    repo.git(&["tag", "-m", "a release", "v1"]);
    repo.git(&["push", "origin", "v1"]);
    assert_eq!(ended(&cluster, &repo.poll(&cluster).run(), "succeeded")["git"]["tag"], "v1");
    repo.commit("tidy up\n\n[skip ci]", &[("src/a", "1")]);
    repo.push("main");
    repo.poll(&cluster).assert_no_run("[skip ci]");
    repo.publish(&cluster, "main", &[("src/a", "2")]).run();
    repo.publish(&cluster, "other", &[("src/a", "3")]).assert_no_run("does not match");

    let hostile = "x$(false)`false`;'\"|&>y${{params.size}}";
    let run = repo.publish(&cluster, hostile, &[("src/a", "4")]).run();
    assert_eq!(seen(&run), format!("push large {hostile}"));
}

#[test]
fn commits_that_cannot_run_are_explained() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = shared_cluster();
    let repo = GitRepo::new(&cluster, "app");
    repo.commit("first", &[("README", "x")]);
    repo.push("main");
    repo.add(&cluster, &[]).assert_no_run("runyard.yaml does not exist in this commit");
    let invalid = pipeline("{}", "    run: echo\n    colour: red\n");
    repo.publish(&cluster, "main", &[(FILE, &invalid)]).assert_no_run("runyard.yaml:10");

    let missing = "`file:data` is not in the repository";
    let reads = pipeline("{}", "    run: echo\n    inputs: { data: \"file:data\" }\n");
    repo.publish(&cluster, "main", &[(FILE, &reads)]).assert_no_run(missing);
    write_files(cluster.root(), &[("outside", "not in git\n")]);
    let outside = cluster.root().join("outside");
    symlink(&outside, repo.work.join("data")).expect("a link");
    repo.publish(&cluster, "main", &[]).assert_no_run(missing);
    fs_err::rename(repo.work.join("data"), repo.work.join(".runyardignore")).expect("renamed");
    repo.publish(&cluster, "main", &[("data", "1")]).assert_no_run(".runyardignore is a symlink");

    let shown = repo.repos(&cluster, "get", &[]).exits(0).stdout;
    for words in ["does not exist", "colour", missing, "is a symlink"] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    assert!(runs(&cluster).is_empty());
    fs_err::remove_file(repo.work.join(".runyardignore")).expect("removed");
    ended(&cluster, &repo.publish(&cluster, "main", &[]).run(), "succeeded");
}
