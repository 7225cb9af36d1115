//! The subcommands, grouped by subject.
//!
//! Each subcommand is a module with its flags (`Args`) and a `run` function. To add one, create its
//! file in a subject's directory, then declare the module and add a line to `verbs!`, both below.
//! The subject modules are inline so that this file is the only one to edit. The exception is
//! `host`, which the client build replaces with `host_stub`.

mod admin {
    //! Cluster administration: nodes, access control, quotas, certificates and backups.

    pub(super) mod audit;
    pub(super) mod backup;
    pub(super) mod cache;
    pub(super) mod cert;
    pub(super) mod cluster;
    mod dependents;
    pub(super) mod nodes;
    pub(super) mod projects;
    pub(super) mod quota;
    pub(super) mod secrets;
    pub(super) mod sso;
    pub(super) mod storage;
    pub(super) mod token;
    pub(super) mod user;
}

mod ci {
    //! Connected repositories, and approvals of runs and stages.

    pub(super) mod approve;
    mod decision;
    pub(super) mod pipelines;
    pub(super) mod reject;
    pub(super) mod repos;
    mod schedules;
    pub(super) mod triggers;
}

mod data {
    //! Datasets, and the transfers that they share with models.

    pub(super) mod added;
    pub(super) mod datasets;
    mod edited_tree;
    mod placeholders;
    mod previous_download;
    pub(super) mod pull;
    mod remote;
    pub(super) mod source;
}

#[cfg(feature = "host")]
pub(crate) mod host;
#[cfg(not(feature = "host"))]
pub(crate) mod host_stub;
#[cfg(not(feature = "host"))]
pub(crate) use host_stub as host;

mod inspect {
    //! Read-only views that span runs, nodes and models.

    pub(super) mod describe;
    pub(super) mod doctor;
    pub(super) mod events;
    pub(super) mod open;
    pub(super) mod queue;
    pub(super) mod top;
    pub(super) mod usage;
    pub(super) mod why;
}

mod interactive {
    //! Access to running stages: commands, shells, files and ports.

    pub(super) mod attach;
    pub(super) mod cp;
    pub(super) mod exec;
    pub(super) mod port_forward;
    mod remote_command;
    pub(super) mod shell;
    pub(super) mod ssh_config;
}

mod models {
    //! Evaluation results, the model registry, gates and deployments.

    pub(super) mod deploy;
    pub(super) mod evaluate;
    pub(super) mod gate;
    pub(super) mod lineage;
    pub(super) mod pin;
    pub(super) mod registry;
    pub(super) mod releases;
    pub(super) mod reproduce;
    pub(super) mod results;
    pub(super) mod rollback;
    pub(super) mod unpin;
}

mod pipelines {
    //! Creating and checking pipeline files. These commands need no cluster.

    pub(super) mod code_search;
    pub(super) mod explain;
    pub(super) mod init;
    pub(super) mod pipeline_file;
    pub(super) mod schema;
    pub(super) mod validate;
}

mod runs {
    //! Submitting and managing runs, and reading their logs, metrics and artifacts.

    pub(super) mod artifacts;
    mod batch;
    pub(super) mod cancel;
    pub(super) mod compare;
    pub(super) mod label;
    pub(super) mod logs;
    pub(super) mod metrics;
    pub(super) mod plan;
    pub(super) mod ps;
    pub(super) mod retry;
    pub(super) mod rm;
    pub(super) mod run;
    mod series_parts;
    pub(super) mod sweep;
    pub(super) mod watch;
}

mod setup {
    //! Setup of this client: login, contexts, configuration, shell completions and the manual.

    pub(super) mod completions;
    pub(super) mod config;
    pub(super) mod context;
    pub(super) mod docs;
    pub(super) mod login;
    pub(super) mod logout;
    mod sso_login;
    pub(super) mod version;
    pub(super) mod whoami;
}

mod build_info;
mod external_ca;
mod list;
mod projects;
mod stdin;
mod value_parsers;

use clap::{Parser, Subcommand};
use runyard_client::{CommandContext, GlobalArgs};
use runyard_errors::{CliError, ExitOutcome};

/// CI/CD for machine learning on your own GPU machines.
#[derive(Debug, Parser)]
#[command(
    name = "runyard",
    version,
    disable_help_subcommand = true,
    subcommand_required = true,
    arg_required_else_help = true,
    max_term_width = 100,
    after_help = "Refer to work by name: digits-42 (run), digits-42/train (stage), \
                  digits-42/train[3] (task), digits-42/train[3].2 (attempt), a unique UID \
                  prefix, or @last.\n\n\
                  To get started, run `runyard run -- python train.py` in your repository; it \
                  offers to start a workstation. `runyard init --from-run RUN --serve COMMAND` \
                  then writes the pipeline, and `runyard run` judges the model through that \
                  server and deploys it. `runyard demo` shows an example."
)]
pub(crate) struct App {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

macro_rules! verbs {
    ($($heading:literal {
        $($(#[$meta:meta])* $variant:ident => $subject:ident::$module:ident,)*
    })*) => {
        /// The headings of `runyard --help`, each with the names of its [`Command`] variants.
        pub(crate) const HELP_GROUPS: &[(&str, &[&str])] =
            &[$(($heading, &[$(stringify!($variant)),*])),*];

        /// The subcommands of `runyard`.
        #[derive(Debug, Subcommand)]
        #[expect(clippy::large_enum_variant, reason = "a process parses one command")]
        pub(crate) enum Command {
            $($($(#[$meta])* $variant($subject::$module::Args),)*)*
        }

        impl Command {
            /// Adds only the subcommand `name` to `root`. Returns `None` for an alias or an unknown name.
            pub(crate) fn add_one(root: clap::Command, name: &str) -> Option<clap::Command> {
                $($({
                    #[derive(Subcommand)]
                    enum One {
                        $(#[$meta])* $variant($subject::$module::Args),
                    }
                    if One::has_subcommand(name) {
                        return Some(One::augment_subcommands(root));
                    }
                })*)*
                None
            }

            /// Runs the subcommand.
            pub(crate) async fn run(self, env: &CommandContext) -> Result<ExitOutcome, CliError> {
                match self {
                    // Boxed, because some commands hold large messages across await points.
                    $($(Self::$variant(args) => {
                        Box::pin($subject::$module::run(args, env)).await
                    })*)*
                }
            }
        }
    };
}

// `--help` lists the headings and commands in this order.
verbs! {
    "Run pipelines" {
        /// Run a pipeline, or one command (`run -- CMD`)
        #[command(visible_aliases = ["up", "submit"])]
        Run => runs::run,
        /// List runs
        #[command(visible_alias = "ls")]
        Ps => runs::ps,
        /// Print the log of a run, stage, task or attempt
        Logs => runs::logs,
        /// Show details of a run, stage, task, node, dataset, model or deployment
        #[command(visible_alias = "show")]
        Describe => inspect::describe,
        /// Explain why a task is not running, or show the lineage of NAME@ALIAS
        Why => inspect::why,
        /// Watch a run until it finishes
        Watch => runs::watch,
        /// Open the web UI in a browser, already logged in
        ///
        /// The link works once, for ten minutes, and gives the browser your token's rights. It is
        /// printed if there is no browser. $BROWSER names the program that opens it.
        Open => inspect::open,
        /// Cancel runs
        #[command(visible_alias = "stop")]
        Cancel => runs::cancel,
        /// Retry the parts of a run that did not succeed
        ///
        /// The code and parameters stay the same. If the code has changed, use `runyard run`: it
        /// starts a new run, which takes unchanged stages from the cache. To change only parameters,
        /// use `runyard run --repeat RUN -p KEY=VALUE`.
        #[command(visible_alias = "rerun")]
        Retry => runs::retry,
        /// Change the title and tags of runs
        Label => runs::label,
        /// Permanently delete finished runs
        #[command(visible_alias = "delete")]
        Rm => runs::rm,
        /// List and download stage outputs
        Artifacts => runs::artifacts,
        /// Show the metrics of a run
        Metrics => runs::metrics,
        /// Compare the parameters, metrics and curves of runs
        Compare => runs::compare,
        /// Show, extend or stop a hyperparameter sweep
        Sweep => runs::sweep,
    }
    "Get started and write pipelines" {
        /// Run an end-to-end demo on a temporary local cluster
        Demo => host::demo,
        /// Run a cluster on this host: for development, or with its GPUs (--workstation)
        Dev => host::dev,
        /// Generate a runyard.yaml for this repository
        Init => pipelines::init,
        /// Check a pipeline file without a cluster
        #[command(visible_alias = "lint")]
        Validate => pipelines::validate,
        /// Preview a run: stage graph, cache hits and nodes
        Plan => runs::plan,
        /// Print a page of the manual, or list the pages
        Docs => setup::docs,
        /// Explain a diagnostic code, e.g. RY0101
        Explain => pipelines::explain,
        /// Print the JSON Schema of runyard.yaml
        Schema => pipelines::schema,
    }
    "Start runs from git" {
        /// Manage the repositories whose pushes and pull requests start runs
        Repos => ci::repos,
        /// List pipelines with their triggers, next firing and last result
        Pipelines => ci::pipelines,
        /// Show or remove the triggers with which new data starts runs
        Triggers => ci::triggers,
        /// Approve what a run waits for: a verdict, a stage, a rollout's step or a pull request
        ///
        /// If several stages wait, name one. A pull request is approved for that commit only, and needs no
        /// reason. A fork that also changes a gate needs two approvals: the first starts the run, and the
        /// second accepts the gates.
        Approve => ci::approve,
        /// Reject what a run waits for
        ///
        /// A gate or a stage fails, and a run that waits at a rollout's step or as a fork's is cancelled.
        /// `runyard retry` asks again.
        Reject => ci::reject,
    }
    "Work inside a running stage" {
        /// Stream a stage's new output and exit with its status
        Attach => interactive::attach,
        /// Run a command in a running stage
        Exec => interactive::exec,
        /// Open a shell in a running stage or in a new one
        Shell => interactive::shell,
        /// Copy files to or from a running stage
        Cp => interactive::cp,
        /// Forward local ports to a running stage
        PortForward => interactive::port_forward,
        /// Print an SSH configuration for connecting to running stages
        SshConfig => interactive::ssh_config,
    }
    "Version data, and evaluate and deploy models" {
        /// Try an evaluation in this shell, against a server that you have started
        Evaluate => models::evaluate,
        /// Check the results files of an evaluation
        Results => models::results,
        /// Add, download and compare versions of datasets
        Datasets => data::datasets,
        /// Manage registered models
        Models => models::registry,
        /// Show what a version or a deployment was made from, and what used it
        Lineage => models::lineage,
        /// Run the stages that made a version again, and compare the outputs
        ///
        /// The run uses the recorded code, parameters, data and environment. It bypasses the cache,
        /// and never promotes, registers or deploys. The exit code is 0 only if the version's files
        /// are the same.
        Reproduce => models::reproduce,
        /// Inspect, approve or reject gates
        Gate => models::gate,
        /// Manage deployments
        Deploy => models::deploy,
        /// Show the release history of a model or a deployment
        Releases => models::releases,
        /// Roll a deployment or a model back to an earlier release
        Rollback => models::rollback,
        /// Make releases to a deployment or a model wait for an operator, or list the pins
        Pin => models::pin,
        /// Remove a pin, and say what will now go out
        Unpin => models::unpin,
    }
    "Inspect the cluster" {
        /// Show nodes, GPUs, and running and queued work on one screen
        Top => inspect::top,
        /// Show the waiting tasks in order, and each user's share and use
        Queue => inspect::queue,
        /// Report GPU-hours and utilization by project and user
        Usage => inspect::usage,
        /// Show cluster events
        Events => inspect::events,
        /// Check this installation and its connection to the cluster
        Doctor => inspect::doctor,
    }
    "Set up this client" {
        /// Log in to a cluster
        ///
        /// The token comes from RUNYARD_TOKEN, stdin or a prompt. If the cluster has single sign-on, the
        /// prompt shows a link, and also takes the code to which the link leads.
        Login => setup::login,
        /// Remove a context and its token
        Logout => setup::logout,
        /// Show which user you are logged in as
        Whoami => setup::whoami,
        /// Manage contexts, the saved connections to clusters
        Context => setup::context,
        /// Show the effective settings and their sources
        Config => setup::config,
        /// Print a shell completion script
        Completions => setup::completions,
        /// Show the client and coordinator versions
        Version => setup::version,
    }
    "Manage access" {
        /// List your projects; a role or a run in a new one creates it
        Projects => admin::projects,
        /// Manage users and their roles
        User => admin::user,
        /// Manage tokens of users, agents and coordinators
        Token => admin::token,
        /// Set up single sign-on, and map groups to roles
        Sso => admin::sso,
        /// Manage secrets for stages
        Secrets => admin::secrets,
        /// Manage the resource quotas of projects
        Quota => admin::quota,
        /// Measure, clean and check the blob store, and set how long data is kept
        Storage => admin::storage,
        /// Show the audit log of requests and their outcomes
        Audit => admin::audit,
    }
    "Operate the cluster" {
        /// Manage the cluster's nodes
        Nodes => admin::nodes,
        /// Manage the nodes' caches of code, inputs and environments
        Cache => admin::cache,
        /// Manage the cluster's coordinators
        Cluster => admin::cluster,
        /// Manage the cluster's certificates
        Cert => admin::cert,
        /// Save, check and restore backups of the cluster's state
        Backup => admin::backup,
        /// Run a coordinator
        Server => host::server,
        /// Run an agent on this host
        Agent => host::agent,
    }
}
