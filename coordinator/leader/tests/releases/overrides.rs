//! Tests that parameters which differ from run to run do not undo a rollback.

use runyard_state::entity::{RepositorySettings, RunTrigger, TriggerEvent};
use runyard_state::{ChangeRepository, Command, RepositoryChange, SubmitRun};
use runyard_testkit::case_step;
use runyard_types::DurationMs;

use crate::age::with_two_dataset_versions;
use crate::cluster::Cluster;
use crate::rollbacks::with_unrepeatable_training;
use crate::team::{name, project};

type Submission = fn(&mut SubmitRun);

const DEFAULTS: Submission = |_| {};
const OTHER_RATE: Submission = |run| drop(run.params.insert("rate".into(), "9".into()));
const OTHER_CONFIG: Submission = |run| drop(run.params.insert("config".into(), "big.yaml".into()));
const UNDECLARED: Submission = |run| drop(run.params.insert("note".into(), "x".into()));
const RATE_OF_TRIGGER: Submission = |run| by_trigger(run, OTHER_RATE);
const CONFIG_OF_TRIGGER: Submission = |run| by_trigger(run, OTHER_CONFIG);

fn by_trigger(run: &mut SubmitRun, set_params: Submission) {
    set_params(run);
    run.policy.trigger = Some(Box::new(RunTrigger {
        repository: name("origin"),
        file: "runyard.yaml".into(),
        git_ref: "refs/heads/main".into(),
        commit: run.git.commit.clone(),
        event: TriggerEvent::Push,
        status_name: "runyard/m".into(),
        withheld_secrets: Default::default(),
        warnings: Vec::new(),
    }));
}

impl Cluster {
    fn push_with(&mut self, submission: Submission) -> &mut Self {
        self.repository.commits.push(self.repository.working_tree.clone());
        self.run_commit(self.repository.commits.len() - 1, submission)
    }
}

/// Connects a repository, and declares the parameters `rate` and `config`.
fn with_parameters(mut cluster: Cluster) -> Cluster {
    let settings = RepositorySettings {
        url: "/srv/ml.git".into(),
        forge: None,
        api: String::new(),
        credential: None,
        github_app: None,
        ssh_key: None,
        webhook_secret: None,
        poll_interval: DurationMs(30_000),
        files: vec!["runyard.yaml".into()],
        release_refs: Vec::new(),
        branch_secrets: Default::default(),
        web_ui_url: String::new(),
    };
    cluster.apply(Command::ChangeRepository(Box::new(ChangeRepository {
        repository: (project(), name("origin")),
        change: RepositoryChange::Add(settings),
        principal: "ann".into(),
    })));

    cluster.edit("small.yaml", "layers: 1").edit("big.yaml", "layers: 2");
    cluster.edit_pipeline("stages:", "params: { rate: 5, config: small.yaml }\nstages:");
    cluster
}

#[test]
fn parameters_of_the_restored_release_do_not_free_the_rolled_back_code() {
    for other in [OTHER_RATE, OTHER_CONFIG, UNDECLARED, RATE_OF_TRIGGER] {
        for (restored, rolled_back) in [(other, DEFAULTS), (DEFAULTS, other)] {
            let mut cluster = with_parameters(with_unrepeatable_training());
            cluster.push_with(restored).edit("layers.py", "faulty").push_with(rolled_back);
            cluster.has_live(3).roll_back();

            cluster.push_with(restored).has_live(2).says("m-4/gate", "sources: file layers.py");

            cluster.edit("layers.py", "fixed").push_with(rolled_back).has_live(4);
        }
    }
}

#[test]
fn override_of_a_suspected_default_frees_a_release_only_without_suspected_code() {
    let rolled_back = |layers| {
        let mut cluster = with_parameters(with_unrepeatable_training());
        cluster.push().edit_pipeline("rate: 5", "rate: 7").train(layers).has_live(3).roll_back();
        cluster
    };

    rolled_back("first").push_with(RATE_OF_TRIGGER).has_live(4);

    let mut cluster = rolled_back("faulty");
    cluster.push_with(RATE_OF_TRIGGER).has_live(2).says("m-4/gate", "code: file layers.py;");
    cluster.edit_pipeline("rate: 7", "rate: 5").push().has_live(4);
}

#[test]
fn fix_of_a_file_that_a_trigger_chooses_goes_out() {
    let mut cluster = with_parameters(with_unrepeatable_training());
    cluster.push_with(CONFIG_OF_TRIGGER).edit("big.yaml", "faulty").edit("layers.py", "b");
    cluster.push_with(CONFIG_OF_TRIGGER).has_live(3).roll_back();

    cluster.edit("big.yaml", "fixed").push_with(CONFIG_OF_TRIGGER).has_live(4);
}

#[test]
fn run_without_a_suspected_file_that_a_parameter_chose_does_not_free_the_other_code() {
    for with_config in [CONFIG_OF_TRIGGER, OTHER_CONFIG] {
        for without_config in [DEFAULTS, RATE_OF_TRIGGER] {
            let mut cluster = with_parameters(with_unrepeatable_training());
            cluster
                .push_with(with_config)
                .edit("big.yaml", "layers: 3")
                .edit("layers.py", "faulty");
            cluster.push_with(with_config).has_live(3).roll_back();

            cluster.push_with(without_config).has_live(2).says("m-4/gate", "code: file layers.py;");

            cluster.edit("layers.py", "fixed").push_with(without_config).has_live(4);
        }
    }
}

#[test]
fn run_without_the_only_suspected_file_goes_out() {
    let mut cluster = with_parameters(with_unrepeatable_training());
    cluster.push_with(CONFIG_OF_TRIGGER).edit("big.yaml", "faulty");
    cluster.push_with(CONFIG_OF_TRIGGER).has_live(3).roll_back();

    cluster.push_with(DEFAULTS).has_live(4);
}

#[test]
fn third_file_in_place_of_one_that_a_parameter_chose_goes_out() {
    let mut cluster = with_parameters(with_unrepeatable_training());
    cluster.push().push_with(OTHER_CONFIG).has_live(3).roll_back();

    cluster.edit("medium.yaml", "layers: 3").edit_pipeline("small.yaml", "medium.yaml");
    cluster.push().has_live(4);
}

#[test]
fn other_data_does_not_free_what_a_trigger_sets() {
    for (restored, rolled_back) in
        [(DEFAULTS, RATE_OF_TRIGGER), (CONFIG_OF_TRIGGER, CONFIG_OF_TRIGGER)]
    {
        let mut cluster = with_parameters(with_two_dataset_versions());
        cluster.push_with(restored).edit("big.yaml", "faulty").edit_pipeline("rows@2", "rows@1");
        cluster.push_with(rolled_back).has_live(3).roll_back();

        cluster.edit_pipeline("rows@1", "rows@2").push_with(rolled_back).has_live(2);
    }
}

#[test]
fn other_parameters_do_not_free_rolled_back_data() {
    for other in [RATE_OF_TRIGGER, CONFIG_OF_TRIGGER, OTHER_RATE] {
        for (restored, rolled_back) in [(other, DEFAULTS), (DEFAULTS, other)] {
            let mut cluster = with_parameters(with_two_dataset_versions());
            cluster.push_with(restored).edit_pipeline("rows@2", "rows@1");
            cluster.push_with(rolled_back).has_live(3).roll_back();

            cluster.push_with(restored).has_live(2).says("m-4/gate", ": dataset rows");

            cluster.edit("layers.py", "b").edit_pipeline("rows@1", "rows@2");
            cluster.push_with(restored).has_live(4);
        }
    }
}

#[test]
fn no_combination_of_parameters_brings_back_a_fault() {
    let submissions = [DEFAULTS, CONFIG_OF_TRIGGER, OTHER_RATE];
    let faults: [fn(&mut Cluster) -> &mut Cluster; 3] = [
        |cluster| cluster.edit("codec.py", "faulty").edit("small.yaml", "layers: 3"),
        |cluster| cluster.edit("layers.py", "faulty").edit("big.yaml", "layers: 3"),
        |cluster| cluster.edit("layers.py", "faulty").edit_pipeline("rows@2", "rows@1"),
    ];

    // The quick sample has every two of the three choices together once.
    let step = case_step(submissions.len());
    for (first, add_fault) in faults.into_iter().enumerate() {
        for (restored, index) in submissions.into_iter().zip(first..) {
            for rolled_back in submissions.into_iter().skip(index % step).step_by(step) {
                let mut cluster = with_parameters(with_two_dataset_versions());
                add_fault(cluster.push_with(restored));
                cluster.push_with(rolled_back).has_live(3).roll_back();

                for later in submissions {
                    cluster.push_with(later).has_live(2);
                }
            }
        }
    }
}
