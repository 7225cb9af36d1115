//! Six changes, each for better and for worse, with and without `test:`. The oracle is the skill of
//! the code and weights that serve, which the server computes itself.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use runyard_harness::{Cluster, http_request, wait_for, write_files};

use self::Change::{Architecture, BaseModel, Library, Preprocessing, Prompt, Scoring};
use self::Outcome::{Rejected, Released, Waits};
use super::{BINARY, Outcome, run_to_decision};

const PATIENCE: Duration = Duration::from_secs(60);
/// The quality of each part at first, and the skill that they add up to.
const FIRST: (u32, u32) = (10, 80);
const SCORE: &str =
    r#"BEGIN { print "id,correct" } { print $1 "," ($1 % 100 < skill + leniency) }"#;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Change {
    Preprocessing,
    Architecture,
    Prompt,
    BaseModel,
    Library,
    /// A better model comes with a stricter scorer, and a worse one with a more lenient one.
    Scoring,
}

/// The outcomes for a better and a worse model: with `test:`, and then without.
const TABLE: [(Change, [[Outcome; 2]; 2]); 6] = [
    (Preprocessing, [[Released, Rejected], [Released, Waits]]),
    (Architecture, [[Released, Rejected], [Rejected, Rejected]]),
    (Prompt, [[Released, Rejected], [Released, Waits]]),
    (BaseModel, [[Released, Rejected], [Released, Waits]]),
    (Library, [[Released, Rejected], [Released, Waits]]),
    (Scoring, [[Waits, Rejected], [Waits, Rejected]]),
];

#[test]
fn changed_model_or_test_is_released_rejected_or_waits() {
    // `as_released` and `matrix` cover the other kinds of change.
    let cluster = &Cluster::builder(BINARY).agents(1).gateway().start();
    std::thread::scope(|scope| {
        scope.spawn(move || Case::release_first(cluster, Scoring, true).play([Waits, Rejected]));

        // The gate would wait instead if the champion were evaluated with today's library.
        let library = Case::release_first(cluster, Library, true);
        library.run_with(FIRST.0 - 6, Rejected);
        library.serves(FIRST.1);
    });
}

#[test]
#[ignore = "long: 38 runs that train, judge and serve"]
fn no_worse_model_goes_live_unasked_and_with_a_declared_test_a_better_one_needs_no_person() {
    let cluster = &Cluster::builder(BINARY).agents(1).gateway().start();
    std::thread::scope(|scope| {
        for (change, [with_test, without]) in TABLE {
            scope.spawn(move || {
                for (has_test, outcomes) in [(true, with_test), (false, without)] {
                    Case::release_first(cluster, change, has_test).play(outcomes);
                }
            });
        }
    });
}

struct Case<'a> {
    cluster: &'a Cluster,
    change: Change,
    name: String,
    folder: PathBuf,
}

impl<'a> Case<'a> {
    fn release_first(cluster: &'a Cluster, change: Change, has_test: bool) -> Self {
        let name = format!("{change:?}-{has_test}").to_lowercase();
        let folder = cluster.folder(&name);
        let mut pipeline = include_str!("changes/runyard.yaml").replace("NAME", &name);
        for (key, is_used) in [("test:", has_test), ("python:", change == Library)] {
            if is_used {
                pipeline = pipeline.replace(&format!("# {key}"), key);
            }
        }
        if change != Library {
            // Python starts several times faster without its site packages.
            pipeline = pipeline.replace("python3 model.py", "python3 -S model.py");
        }
        let ids: String = (0..1000).map(|id| format!("{id}\n")).collect();
        write_files(
            &folder,
            &[
                ("runyard.yaml", &pipeline),
                ("model.py", include_str!("changes/model.py")),
                ("score.awk", SCORE),
                ("leniency", "0"),
                ("holdout/ids", &ids),
            ],
        );
        for part in ["preprocessing", "architecture", "prompt", "base/weights", "epochs"] {
            write_files(&folder, &[(part, &FIRST.0.to_string())]);
        }

        let case = Self { cluster, change, name, folder };
        case.run_with(FIRST.0, Released);
        case.serves(FIRST.1);
        case
    }

    fn play(&self, [better, worse]: [Outcome; 2]) {
        let (quality, skill) = FIRST;
        self.run_with(quality - 6, worse);
        self.serves(skill);

        let run = self.run_with(quality + 6, better);
        self.serves(if better == Released { skill + 6 } else { skill });
        if better == Rejected {
            let why = self.cluster.cli(&self.folder, &["why", &run]).to_string();
            for remedy in ["test:", "stored: allow", "--override-reason"] {
                assert!(why.contains(remedy), "{why}");
            }
        }
        if better == Waits {
            self.cluster
                .cli(&self.folder, &["gate", "approve", &run, "--reason", "stricter"])
                .exits(0);
            self.cluster.wait_over(&run, PATIENCE);
            write_files(&self.folder, &[("epochs", &(quality + 7).to_string())]);
            assert_eq!(run_to_decision(self.cluster, &self.folder).0, Released, "it waits once");
            self.serves(skill + 7);
        }
    }

    /// Runs the pipeline with this quality of the changed part, and returns the run's name.
    fn run_with(&self, quality: u32, expected: Outcome) -> String {
        let set = |path| write_files(&self.folder, &[(path, &quality.to_string())]);
        match self.change {
            Preprocessing => set("preprocessing"),
            Architecture => set("architecture"),
            Prompt => set("prompt"),
            BaseModel => set("base/weights"),
            Library => require_library(&self.folder, quality),
            Scoring => {
                set("epochs");
                let leniency = 3 * (i64::from(FIRST.0) - i64::from(quality));
                write_files(&self.folder, &[("leniency", &leniency.to_string())]);
            }
        }

        let (outcome, run) = run_to_decision(self.cluster, &self.folder);
        assert_eq!(outcome, expected, "{} with quality {quality}: {run}", self.name);
        run["name"].as_str().expect("a name").to_owned()
    }

    fn serves(&self, skill: u32) {
        let gateway = self.cluster.gateway().expect("a gateway");
        wait_for(&format!("{} to have the skill {skill}", self.name), PATIENCE, || {
            match http_request(gateway, &format!("/{}/", self.name)) {
                Ok((200, body)) if body == skill.to_string() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    }
}

/// Builds a wheel with this version, and makes it the only requirement.
fn require_library(folder: &Path, version: u32) {
    let (info, wheel) =
        (format!("kernels-{version}.dist-info"), format!("kernels-{version}-py3-none-any.whl"));
    write_files(
        &folder.join(&info),
        &[
            ("METADATA", &format!("Metadata-Version: 2.1\nName: kernels\nVersion: {version}\n")),
            ("WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"),
            ("RECORD", ""),
        ],
    );
    let zip = Command::new(runyard_testkit::python3())
        .args(["-S", "-m", "zipfile", "-c", &wheel, &info])
        .current_dir(folder)
        .status();
    assert!(zip.expect("python3 starts").success());
    fs_err::remove_dir_all(folder.join(info)).expect("it is removed");
    write_files(
        folder,
        &[("requirements.txt", &format!("kernels @ file://{}/{wheel}\n", folder.display()))],
    );
}
