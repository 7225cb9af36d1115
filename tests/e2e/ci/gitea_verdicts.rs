//! Five kinds of pull request against a real Gitea. The first two lines of each comment must say
//! whether to merge, and Gitea must allow the merge only if they do.

use std::process::Command;

use runyard_harness::{wait_for, write_files};
use runyard_testkit::skip_without;
use serde_json::json;

use super::gitea_project::{PATIENCE, Project};
use super::gitea_server::{PROGRAMS, output_of};
use super::mock_forge::assert_contains;

const FILES: [(&str, &str); 4] = [
    ("runyard.yaml", include_str!("gitea_verdicts/runyard.yaml")),
    ("make_data.py", include_str!("gitea_verdicts/make_data.py")),
    ("train.py", include_str!("gitea_verdicts/train.py")),
    ("evaluate.py", include_str!("gitea_verdicts/evaluate.py")),
];
const CHECK: &str = "runyard/churn";

/// The features of three recipes, whose accuracies are about 80%, 87% and 93%.
const ONE_FEATURE: &str = r#"["age"]"#;
const TWO_FEATURES: &str = r#"["age", "usage"]"#;
const THREE_FEATURES: &str = r#"["age", "usage", "calls"]"#;

/// What Runyard reported on a pull request.
struct Verdict {
    number: u64,
    /// The comment's first two visible lines.
    opening: String,
    comment: String,
}

#[test]
#[ignore = "long: trains three seeds for each of eight commits"]
fn comment_and_status_answer_whether_a_change_helps() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let project = Project::start_with(1, &FILES);
    output_of(
        Command::new(runyard_testkit::python3()).arg("make_data.py").current_dir(&project.folder),
    );
    project.connect(&["--poll", "1s"]);
    edit(&project, "train.py", TWO_FEATURES, ONE_FEATURE);
    let first = release(&project, "Predict churn from age");
    edit(&project, "train.py", ONE_FEATURE, TWO_FEATURES);
    let base = release(&project, "Add usage");
    project.require_status(CHECK);

    edit(&project, "train.py", "FIRST_SEED = 0", "FIRST_SEED = 100");
    let seed = propose(&project, "seed", "success", "Ready to merge: no clear difference");
    assert_contains(&seed.comment, "3 seeds");

    // The branch still has the first recipe, which scores 7 points below the champion.
    project.git(&["checkout", "--detach", &first]);
    write_files(&project.folder, &[("README.md", "Predicts churn.\n")]);
    let behind = propose(&project, "behind", "success", "Ready to merge: equal to the champion");
    assert_contains(&behind.comment, "as merged");

    // The worse recipe does as well as the champion on the examples that are left.
    project.git(&["checkout", "--detach", &base]);
    edit(&project, "train.py", TWO_FEATURES, ONE_FEATURE);
    let easy_rows = r#"[row for row in csv.DictReader(file) if abs(float(row["age"])) > 0.7]"#;
    edit(&project, "evaluate.py", "list(csv.DictReader(file))", easy_rows);
    let weakened = propose(&project, "weakened", "pending", "Do not merge yet: the test changed");
    assert_contains(&weakened.opening, "1385 of 2000 examples dropped");

    project.git(&["checkout", "--detach", &base]);
    let [train, test] =
        ["train", "test"].map(|split| read(&project, &format!("data/{split}/customers.csv")));
    let leaked: String = test.split_inclusive('\n').skip(1).take(200).collect();
    write_files(&project.folder, &[("data/train/customers.csv", &(train + &leaked))]);
    let leak = propose(&project, "leak", "failure", "Do not merge: ");
    assert_contains(&leak.opening, "200 of 2000 test rows");

    project.git(&["checkout", "--detach", &base]);
    edit(&project, "train.py", TWO_FEATURES, THREE_FEATURES);
    let helps = propose(&project, "helps", "success", "Ready to merge: better than the champion");
    assert_contains(&helps.opening, "+6.");

    for blocked in [weakened, leak] {
        let refusal = project.merge(blocked.number).expect_err("the status blocks the merge");
        assert_contains(&refusal, "status checks");
    }
    project.merge(helps.number).expect("the status allows the merge");
    let main = project.gitea.get("branches/main").expect("the default branch");
    wait_released(&project, main["commit"]["id"].as_str().expect("its head"));

    // The earlier verdict was about the champion that has just been replaced.
    wait_for("the old verdict to be withdrawn", PATIENCE, || {
        let (_, comment) = project.wait_comment(seed.number, "");
        if comment.contains("Ready to merge") { Err(comment) } else { Ok(()) }
    });
}

fn read(project: &Project, path: &str) -> String {
    fs_err::read_to_string(project.folder.join(path)).expect("the file exists")
}

fn edit(project: &Project, path: &str, old: &str, new: &str) {
    let text = read(project, path);
    assert_contains(&text, old);
    write_files(&project.folder, &[(path, &text.replace(old, new))]);
}

/// Pushes the working copy to `main`, waits for its model's promotion, and returns the commit.
fn release(project: &Project, message: &str) -> String {
    let commit = project.commit_and_push("main", message);
    wait_released(project, &commit);
    commit
}

fn wait_released(project: &Project, commit: &str) {
    project.wait_status(commit, "runyard/churn (push)", "success");
    assert_eq!(project.champion_commit("churn"), commit);
}

/// Opens a pull request for the working copy, and waits for its headline and the state of its status.
fn propose(project: &Project, branch: &str, state: &str, headline: &str) -> Verdict {
    let head = project.commit_and_push(branch, branch);
    let fields = json!({ "head": branch, "base": "main", "title": branch });
    let pull =
        wait_for("Gitea to see the branch", PATIENCE, || project.gitea.post("pulls", &fields));
    let number = pull["number"].as_u64().expect("its number");

    let (_, comment) = project.wait_comment(number, headline);
    println!("{comment}\n");
    project.wait_status(&head, CHECK, state);

    let visible = comment.lines().filter(|line| !line.is_empty() && !line.starts_with("<!--"));
    let opening: Vec<_> = visible.take(2).collect();
    assert_contains(opening[0], headline);
    Verdict { number, opening: opening.join("\n"), comment }
}
