//! Detail views of a model and of a deployment.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, age, escape_controls, glyph, join_lines,
    json_of, shorten, tone,
};
use runyard_proto::v1;
use runyard_types::states::TaskStatus;
use serde_json::Value;

use super::model_version::{
    format_findings, format_key_values, format_metrics, status_label, version_cell,
};
use super::{capture, format_fields, health, live, outcomes, rollout, tokens};

/// Printable details of a model and its versions.
#[derive(Debug)]
pub(crate) struct ModelView(pub(crate) v1::Model);

impl Printable for ModelView {
    fn json(&self) -> Result<Value> {
        json_of("Model", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0
            .versions
            .iter()
            .map(|version| format!("{}@{}", self.0.name, version.version))
            .collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::new("VERSION"),
            Column::new("ALIASES"),
            Column::new("STATUS"),
            Column::new("RUN"),
            Column::new("COMMIT"),
            Column::new("AGE"),
            Column::wide_only("ROOT"),
            Column::wide_only("GATE RECORD"),
            Column::wide_only_if(
                "TAGS",
                self.0.versions.iter().all(|version| version.tags.is_empty()),
            ),
            Column::wide_only_if(
                "DESCRIPTION",
                self.0.versions.iter().all(|version| version.description.is_empty()),
            ),
        ];

        let mut table = Table::new(columns, format!("`{}` has no versions.", self.0.name));
        for version in &self.0.versions {
            let aliases: Vec<&str> = self
                .0
                .aliases
                .iter()
                .filter(|alias| alias.version == version.version)
                .map(|alias| alias.name.as_str())
                .collect();
            let status = status_label(version);
            table.row([
                version_cell(version.version, version.outdated),
                Cell::new(aliases.join(",")),
                Cell::with_csv(format!("{} {status}", glyph(status)), &version.status)
                    .with_tone(tone(status)),
                Cell::new(&version.run),
                Cell::with_csv(format!("{:.8}", version.commit), &version.commit),
                Cell::age(options, version.created_ms),
                Cell::new(&version.root),
                Cell::new(&version.gate_record),
                Cell::new(format_key_values(&version.tags)),
                Cell::with_csv(
                    shorten(&join_lines(&version.description), 60),
                    &version.description,
                ),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let aliases: Vec<String> =
            self.0.aliases.iter().map(|alias| describe_alias(alias, options)).collect();
        let header = format_fields(&[
            ("model", self.0.name.clone()),
            ("aliases", aliases.join("; ")),
            ("pinned", describe_pins(&self.0.pins)),
        ]);
        let findings = format_findings(&self.0, options);
        Some(format!("{header}{findings}\n{}", self.table(options).render(options)))
    }
}

fn describe_pins(pins: &[v1::ReleasePin]) -> String {
    Vec::from_iter(pins.iter().map(|pin| pin.message.as_str())).join("; ")
}

fn describe_alias(alias: &v1::Alias, options: &RenderOptions) -> String {
    let mut facts = vec![age(options.now_ms, alias.moved_ms)];
    facts.extend(alias.pending.then(|| "pending until it reaches production".to_owned()));
    facts.extend(alias.protected.then(|| "protected".to_owned()));
    facts.extend((!alias.owner.is_empty()).then(|| format!("owned by pipeline {}", alias.owner)));
    format!("{} → {} ({})", alias.name, alias.version, facts.join(", "))
}

/// Describes the latest rollout, if it failed or was rolled back. The serving
/// revision does not show this, because it may have been restarted since.
pub(crate) fn describe_failed_rollout(deployment: &v1::Deployment) -> Option<String> {
    let newest = deployment.failed_rollouts().next()?;
    Some(format!("revision {} {}", newest.number, newest.describe_failure()?))
}

/// Printable details of a deployment and its revisions.
#[derive(Debug)]
pub(crate) struct DeploymentView(pub(crate) v1::Deployment);

impl Printable for DeploymentView {
    fn json(&self) -> Result<Value> {
        json_of("Deployment", &self.0)
    }

    fn names(&self) -> Vec<String> {
        vec![self.0.name.clone()]
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let traffic_column = |title| Column::wide_only_if(title, self.0.published);
        let columns = [
            Column::new("REVISION"),
            Column::new("STATE"),
            Column::new("MODEL"),
            traffic_column("WEIGHT"),
            traffic_column("READY"),
            traffic_column("REQUESTS"),
            traffic_column("ERRORS"),
            Column::new("AGE"),
            Column::new("REASON"),
            Column::wide_only("E-VALUE"),
            Column::wide_only("RUN"),
            Column::wide_only("IMAGE"),
            Column::wide_only("GIT"),
            Column::wide_only_if(
                "REJECTED",
                self.0.revisions.iter().all(|revision| revision.rejected == 0),
            ),
            traffic_column("SUCCESS"),
        ];

        let mut table = Table::new(columns, format!("`{}` has no revisions.", self.0.name));
        for revision in &self.0.revisions {
            let ready = revision.replicas.iter().filter(|replica| replica.ready).count();
            let commits = revision.git_commits.iter();
            let commits: Vec<_> = commits.map(|(key, commit)| format!("{key}={commit}")).collect();
            table.row([
                Cell::new(revision.number),
                health::state_cell(
                    &revision.state,
                    if revision.number == self.0.serving_revision {
                        self.0.health.as_str()
                    } else {
                        ""
                    },
                    "",
                ),
                model_cell(&self.0, revision),
                Cell::with_csv(
                    format!("{}%", f64::from(revision.weight_permille) / 10.0),
                    revision.weight_permille,
                ),
                Cell::new(if self.0.published {
                    String::new()
                } else {
                    format!("{ready}/{}", revision.replicas.len())
                }),
                outcomes::count_cell(std::slice::from_ref(revision), |it| it.requests),
                outcomes::count_cell(std::slice::from_ref(revision), |it| it.errors),
                Cell::age(options, revision.created_ms),
                Cell::with_csv(
                    capture::without_replay_summary(&self.0, &revision.reason),
                    &revision.reason,
                ),
                // The sequential test's evidence of a regression.
                Cell::new(runyard_output::number(revision.e_value)),
                Cell::new(&revision.run),
                Cell::new(&revision.image),
                Cell::new(commits.join(", ")),
                // The requests refused because of overload.
                Cell::new(revision.rejected),
                outcomes::success_cell(&self.0, revision),
            ]);
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let deployment = &self.0;
        let alias = if deployment.alias.is_empty() {
            String::new()
        } else {
            format!("{}@{}", deployment.model, deployment.alias)
        };
        let waiting = deployment.waiting_release.as_ref().map(|release| release.status.clone());
        let alarm = deployment
            .describe_alarm()
            .map(|(alarm, at_ms)| format!("{alarm} ({})", age(options.now_ms, at_ms)));
        let (state_tone, state) = health::state_with_health(
            &deployment.state,
            deployment.describe_condition().unwrap_or_default(),
        );

        let stop = deployment.stopped_release.as_ref().or(deployment.unserved_alias.as_ref());
        let stop = stop.cloned().unwrap_or_default();
        let tier = if deployment.tier == "staging" { "staging" } else { "" };

        let mut fields = vec![
            ("deployment", deployment.name.clone()),
            ("tier", tier.to_owned()),
            ("state", format!("{} {state}", state_tone.glyph())),
            ("health", deployment.health_reason.clone()),
            ("release", stop.text),
            ("remedy", stop.remedy),
            (
                "pinned",
                capture::without_replay_summary(deployment, &describe_pins(&deployment.pins)),
            ),
            ("follows", alias),
            (
                "serving",
                match deployment.serving_revision {
                    0 => "nothing".to_owned(),
                    number => format!("revision {number}"),
                },
            ),
            ("scores", format_metrics(&deployment.metrics)),
            ("alarms", rollout::describe_alarm_rollback(deployment).unwrap_or_default()),
            ("requests", outcomes::describe_failures(deployment)),
            ("restart", rollout::describe_restart(deployment).unwrap_or_default()),
            ("waiting", waiting.unwrap_or_default()),
            ("last rollout", describe_failed_rollout(deployment).unwrap_or_default()),
            (
                "rollout",
                deployment.rollout.as_ref().map(rollout::describe_status).unwrap_or_default(),
            ),
            ("steps", deployment.rollout.as_ref().map(rollout::describe_steps).unwrap_or_default()),
            ("alarm", alarm.unwrap_or_default()),
            ("autoscaling", rollout::describe_autoscaling(deployment).unwrap_or_default()),
            ("addresses", deployment.addresses.join(", ")),
            ("hosts", deployment.hosts.join(", ")),
            ("API key", describe_key_requirement(deployment)),
        ];
        if let Some(status) = &deployment.capture {
            fields.extend(capture::capture_fields(status, options));
        }
        let header = format_fields(&fields);

        let mut replicas = String::new();
        for replica in deployment.revisions.iter().flat_map(|revision| &revision.replicas) {
            let state = if replica.ready { "ready" } else { replica.state.as_str() };
            let location = match replica.node.as_str() {
                // Its node is that of an earlier attempt.
                _ if replica.state == TaskStatus::Queued => {
                    format!(": see `runyard why {}`", replica.task)
                }
                "" => String::new(),
                node if deployment.published => format!(" on {node}"),
                node => format!(" on {node} {}", replica.address),
            };
            // A revision has one publish command, so its name is enough for `runyard logs`.
            let revision =
                replica.task.strip_suffix("/replica[0]").filter(|_| deployment.published);
            replicas.push_str(&format!(
                "  {} {}{} ({})\n",
                glyph(state),
                escape_controls(revision.unwrap_or(&replica.task)),
                escape_controls(location.trim_end()),
                escape_controls(state)
            ));
            if let Some(server) = &replica.starting_server {
                let probe = escape_controls(&server.last_probe);
                replicas.push_str(&format!("    not ready yet: {probe}\n"));
            }
        }

        let replicas_title = if replicas.is_empty() {
            ""
        } else if deployment.published {
            "\npublish commands\n"
        } else {
            "\nreplicas\n"
        };
        let tokens = tokens::render_tokens(deployment, options).unwrap_or_default();
        let watch = rollout::render_signals(deployment, options).unwrap_or_default();
        let live = deployment
            .live
            .as_ref()
            .filter(|it| options.wide || !live::is_irrelevant(it, deployment));
        let live = live.map(|report| live::render_live(report, options)).unwrap_or_default();
        let replay = capture::render_replay(deployment, options).unwrap_or_default();
        Some(format!(
            "{header}\n{}{tokens}{watch}{live}{replay}{replicas_title}{replicas}",
            self.table(options).render(options)
        ))
    }
}

/// Names a revision's model, and except in CSV the models among its inputs, such as adapters.
fn model_cell(deployment: &v1::Deployment, revision: &v1::Revision) -> Cell {
    let model = format!("{}@{}", deployment.model, revision.model_version);
    let all = std::iter::once(&model).chain(revision.input_models.values());
    Cell::with_csv(Vec::from_iter(all.map(String::as_str)).join(" + "), &model)
}

fn describe_key_requirement(deployment: &v1::Deployment) -> String {
    match deployment.gateways_keeping_keys.as_slice() {
        [] => deployment.key_requirement.clone(),
        nodes => format!(
            "lost in a restore, but still required on {}; see `runyard deploy keys ls {}`",
            nodes.join(", "),
            deployment.name
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployment_view_explains_an_unproven_revision_and_its_blind_signal() {
        let blind = v1::WatchSignal {
            name: "field label".into(),
            blind_reason: "no answer has that field\u{1b}[2J".into(),
            ..Default::default()
        };
        let serving = v1::Revision {
            number: 2,
            state: "serving".into(),
            unproven: true,
            wanted_replicas: 3,
            replicas_to_restart: 2,
            outcomes: [("success".into(), 3), ("client_error".into(), 1)].into(),
            signals: vec![blind],
            feedback: Some(v1::FeedbackDifference {
                difference: -0.016,
                low: Some(-0.023),
                high: Some(-0.009),
                level: 0.95,
                ..Default::default()
            }),
            ..Default::default()
        };
        let retired = v1::Revision { number: 1, state: "retired".into(), ..Default::default() };
        let revisions = vec![retired, serving];
        let shown = v1::Deployment { serving_revision: 2, revisions, ..Default::default() };

        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = DeploymentView(shown).text(&options).expect("text");
        for part in [
            "revision 2 has answered few requests so far, so any alarm rolls it back",
            "75% of 4 requests to revision 2 ended well (1 client error)",
            "2 of 3 replicas still to replace",
            "-0.016 (95% interval -0.023 to -0.009, however often you look): revision 2 is worse",
            "blind: no answer has that field",
        ] {
            assert!(text.contains(part), "`{part}` is missing in {text}");
        }
        assert!(!text.contains('\u{1b}') && !text.contains("unproven"), "{text}");
    }

    #[test]
    fn chat_shows_a_failed_replay_once_and_advice_on_drift_only_if_wide() {
        let summary = "replay failed: 5 of 5 answers changed".to_owned();
        let reason = format!("{summary}; see `runyard deploy get chat`");
        let drift = v1::LiveDrift { unavailable_reason: "no table".into(), ..Default::default() };
        let view = DeploymentView(v1::Deployment {
            name: "chat".into(),
            pins: vec![v1::ReleasePin { message: reason.clone(), ..Default::default() }],
            live: Some(v1::LiveReport { drift: Some(drift), ..Default::default() }),
            revisions: vec![v1::Revision {
                reason,
                replay: Some(v1::ReplayReport { summary, ..Default::default() }),
                tokens: Some(Default::default()),
                ..Default::default()
            }],
            ..Default::default()
        });

        for wide in [false, true] {
            let options = RenderOptions { now_ms: 0, wide, width: None, color: false };
            let text = view.text(&options).expect("text");
            assert_eq!((text.matches("5 of 5").count(), text.contains("no table")), (1, wide));
        }
    }

    #[test]
    fn published_deployment_shows_no_traffic_and_no_port() {
        let command = v1::Replica {
            task: "shop@1/replica[0]".into(),
            node: "a".into(),
            address: "a:4100".into(),
            ..Default::default()
        };
        let revisions = vec![v1::Revision { replicas: vec![command], ..Default::default() }];
        let shown = v1::Deployment { published: true, revisions, ..Default::default() };

        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = DeploymentView(shown).text(&options).expect("text");
        assert!(text.contains("shop@1 on a (") && !text.contains("ERRORS"), "{text}");
    }

    #[test]
    fn deployment_view_separates_serving_revision_from_last_rollout() {
        let revision = |number, state: &str, run: &str| v1::Revision {
            number,
            state: state.into(),
            run: run.into(),
            ..Default::default()
        };
        let mut shown = v1::Deployment {
            name: "shop".into(),
            model: "churn".into(),
            state: "serving".into(),
            serving_revision: 3,
            revisions: vec![
                revision(1, "retired", "shop-1"),
                revision(2, "failed", "shop-2"),
                v1::Revision { restarts: 1, ..revision(3, "serving", "shop-1") },
            ],
            ..Default::default()
        };
        assert_eq!(describe_failed_rollout(&shown).as_deref(), Some("revision 2 failed"));
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = DeploymentView(shown.clone()).text(&options).expect("text");
        assert!(text.contains("serving:      revision 3"), "{text}");
        shown.revisions.push(revision(4, "serving", "shop-3"));
        assert_eq!(describe_failed_rollout(&shown), None);
        assert!(!text.contains("follows"), "{text}");

        shown.revisions.push(revision(5, "rolled_back", ""));
        assert_eq!(describe_failed_rollout(&shown).as_deref(), Some("revision 5 was rolled back"));
        shown.revisions.push(v1::Revision { model_version: 2, ..revision(6, "serving", "") });
        assert_eq!(describe_failed_rollout(&shown), None);

        shown.serving_revision = 0;
        let text = DeploymentView(shown).text(&options).expect("text");
        assert!(text.contains("nothing"), "{text}");
    }
}
