//! The verbs, grouped by subject.
//!
//! Each verb is a module with its flags (`Args`) and a `run` function. To add a verb, create its
//! file in a subject's folder, then declare the module and add a line to `verbs!`, both below. The
//! subject modules are inline so that this file is the only one to edit.

mod admin {
    //! Cluster administration: nodes, access control, quotas, certificates and backups.

    pub(super) mod audit;
    pub(super) mod backup;
    pub(super) mod cache;
    pub(super) mod cert;
    pub(super) mod cluster;
    pub(super) mod nodes;
    pub(super) mod quota;
    pub(super) mod secrets;
    pub(super) mod token;
    pub(super) mod user;
}

mod host {
    //! Verbs that run cluster processes on this host.

    pub(super) mod agent;
    pub(super) mod demo;
    pub(super) mod dev;
    pub(super) mod server;
    mod signals;
}

mod inspect {
    //! Read-only views that span runs, nodes and models.

    pub(super) mod describe;
    pub(super) mod doctor;
    pub(super) mod events;
    pub(super) mod top;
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
    pub(super) mod gate;
    pub(super) mod registry;
    pub(super) mod results;
    pub(super) mod rollback;
}

mod pipelines {
    //! Creating and checking pipeline files. These verbs need no cluster.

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
    pub(super) mod logs;
    pub(super) mod metrics;
    pub(super) mod plan;
    pub(super) mod ps;
    pub(super) mod retry;
    pub(super) mod rm;
    pub(super) mod run;
    pub(super) mod watch;
}

mod setup {
    //! Setup of this client: login, contexts, configuration and shell completions.

    pub(super) mod completions;
    pub(super) mod config;
    pub(super) mod context;
    pub(super) mod login;
    pub(super) mod logout;
    pub(super) mod version;
    pub(super) mod whoami;
}

mod list;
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
    after_help = "Names: digits-42 (run), digits-42/train (stage), digits-42/train[3] (task), \
                  digits-42/train[3].2 (attempt), a unique prefix of a uid, or @last.\n\
                  First steps: `runyard demo`, then `runyard init` in a repository of your own."
)]
pub(crate) struct App {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

macro_rules! verbs {
    ($($(#[$meta:meta])* $variant:ident => $subject:ident::$module:ident),* $(,)?) => {
        /// The verbs.
        #[derive(Debug, Subcommand)]
        pub(crate) enum Command {
            $($(#[$meta])* $variant($subject::$module::Args),)*
        }

        impl Command {
            /// Does what the verb says.
            pub(crate) async fn run(self, env: &CommandContext) -> Result<ExitOutcome, CliError> {
                match self {
                    // Boxed, because some verbs keep large messages across their waits.
                    $(Self::$variant(args) => Box::pin($subject::$module::run(args, env)).await,)*
                }
            }
        }
    };
}

// `--help` lists the verbs in this order.
verbs! {
    /// Show the main job end to end on a cluster of its own
    Demo => host::demo,
    /// Keep a small cluster of several processes on this host
    Dev => host::dev,
    /// Read this repository and write a runyard.yaml that runs
    Init => pipelines::init,
    /// Check a pipeline file without a cluster
    #[command(visible_alias = "lint")]
    Validate => pipelines::validate,
    /// What a run would do: graph, cache hits, nodes
    Plan => runs::plan,
    /// Run a pipeline, or one command (`run -- CMD`)
    #[command(visible_aliases = ["up", "submit"])]
    Run => runs::run,
    /// List runs
    #[command(visible_alias = "ls")]
    Ps => runs::ps,
    /// Print the log of a run, stage, task or attempt
    Logs => runs::logs,
    /// Show what a stage writes from now on, and end as it does
    Attach => interactive::attach,
    /// Run a command beside a stage that runs
    Exec => interactive::exec,
    /// A shell in a stage that runs, or in one of its own
    Shell => interactive::shell,
    /// Copy files to or from a stage that runs
    Cp => interactive::cp,
    /// Ports of a stage that runs, on this machine
    PortForward => interactive::port_forward,
    /// How ssh, and what goes by it, gets into a stage that runs
    SshConfig => interactive::ssh_config,
    /// All of a run, stage, task, node, model or deployment
    #[command(visible_alias = "show")]
    Describe => inspect::describe,
    /// Why a task is not running, or how NAME@ALIAS came to be
    Why => inspect::why,
    /// Watch a run until it is done
    Watch => runs::watch,
    /// Stop runs
    #[command(visible_alias = "stop")]
    Cancel => runs::cancel,
    /// Run again what did not succeed
    ///
    /// Its code and parameters stay what they are. For code that was changed since, `runyard run` makes another run, which
    /// takes from the cache what is as it was.
    #[command(visible_alias = "rerun")]
    Retry => runs::retry,
    /// Delete runs that are over, for ever
    #[command(visible_alias = "delete")]
    Rm => runs::rm,
    /// What stages wrote
    Artifacts => runs::artifacts,
    /// Metrics of a run
    Metrics => runs::metrics,
    /// Check results files of an evaluation
    Results => models::results,
    /// Registered models
    Models => models::registry,
    /// Gates: show, approve, reject
    Gate => models::gate,
    /// Deployments
    Deploy => models::deploy,
    /// Put the previous (or a given) revision of a deployment back
    Rollback => models::rollback,
    /// Nodes of the cluster
    Nodes => admin::nodes,
    /// Nodes and their GPUs, what works there and what waits, on one screen
    Top => inspect::top,
    /// What nodes keep of code, inputs and environments
    Cache => admin::cache,
    /// What happened
    Events => inspect::events,
    /// Check this installation and its way to the cluster
    Doctor => inspect::doctor,
    /// The page of a diagnostic, e.g. RY0101
    Explain => pipelines::explain,
    /// The JSON Schema of runyard.yaml
    Schema => pipelines::schema,
    /// Completions for a shell
    Completions => setup::completions,
    /// Versions of this program and of the coordinator
    Version => setup::version,
    /// Log in to a cluster
    Login => setup::login,
    /// Forget a context and its token
    Logout => setup::logout,
    /// Who the cluster takes you for
    Whoami => setup::whoami,
    /// Contexts: clusters that you use
    Context => setup::context,
    /// What this program works with, and where it comes from
    Config => setup::config,
    /// Users and their roles
    User => admin::user,
    /// Tokens of users, agents and coordinators
    Token => admin::token,
    /// Secrets that stages are given
    Secrets => admin::secrets,
    /// What projects may hold at one time
    Quota => admin::quota,
    /// Certificates of the group
    Cert => admin::cert,
    /// Who asked for what, and what came of it
    Audit => admin::audit,
    /// The coordinators of the group
    Cluster => admin::cluster,
    /// Copies of the group's state: save, check, restore
    Backup => admin::backup,
    /// Run a coordinator
    Server => host::server,
    /// Run an agent on this host
    Agent => host::agent,
}
