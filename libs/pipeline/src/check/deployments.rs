//! Checks that deployments have distinct host names and known tiers, and the variables that hold their URLs.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::StageGraph;
use super::variables::{CommandOfStage, mentioned_variables};
use crate::codes::Code;
use crate::env::deployment_variable;
use crate::model::{Deploy, Protocol, StageKind};
use crate::read::{PipelineDraft, ReadContext, StageDraft, StagePart};

/// A deploy stage whose deployment has a URL.
struct ServedDeployment<'d> {
    stage: &'d StageDraft,
    deploy: &'d Deploy,
    variable: String,
}

/// Checks the deployments. `order` lists the stages' indices in dependency order.
pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft, order: &[usize]) {
    let served = draft.stages.iter().filter_map(|stage| match &stage.stage.kind {
        StageKind::Deploy(deploy) if deploy.protocol != Protocol::None => {
            Some(ServedDeployment { stage, deploy, variable: deployment_variable(&deploy.name) })
        }
        _ => None,
    });
    let mut served: Vec<_> = served.collect();
    reject_shared_hosts(cx, &served);
    require_tiers(cx, draft);

    served.sort_by(|a, b| a.variable.cmp(&b.variable));
    // For each stage, which elements of `served` are the stage itself or upstream of it.
    let mut upstream_masks: BTreeMap<&str, Vec<bool>> = BTreeMap::new();
    for stage in order.iter().map(|index| &draft.stages[*index]) {
        let mut mask: Vec<_> =
            served.iter().map(|deployment| std::ptr::eq(deployment.stage, stage)).collect();
        for need_mask in stage.links.iter().filter_map(|link| upstream_masks.get(link.to.as_str()))
        {
            mask.iter_mut().zip(need_mask).for_each(|(bit, need_bit)| *bit |= need_bit);
        }

        if let Some(command) = &stage.stage.run {
            let upstream: Vec<_> = served
                .iter()
                .zip(&mask)
                .filter_map(|(deployment, is_upstream)| is_upstream.then_some(deployment))
                .collect();
            reject_shared_variable(cx, &upstream);
            check_deployment_variables(cx, stage, command, &upstream, &served);
        }
        upstream_masks.insert(stage.stage.name.as_str(), mask);
    }
}

/// Requires `tier:` of a deploy stage before another one of the same model. It may be staging, or the
/// first region.
fn require_tiers(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    let graph = StageGraph::new(draft);
    for (index, stage) in draft.stages.iter().enumerate() {
        let Some(deploy) = stage.stage.deploy().filter(|it| it.tier.is_none()) else { continue };
        let mut later = graph.downstream(index).into_iter().map(|it| &draft.stages[it].stage);
        if let Some(next) = later.find(|it| it.deploy().is_some_and(|it| it.model == deploy.model))
        {
            let message = format!(
                "stage `{}` is missing `tier`, because `{}` deploys {} after it",
                stage.stage.name, next.name, deploy.model
            );
            cx.error(Code::MissingKey, &stage.span_of(&StagePart::Deployment), message);
            cx.help(
                "add `tier: production` under `deploy` if it serves users, or else `tier: staging`",
            );
        }
    }
}

fn reject_shared_hosts(cx: &mut ReadContext<'_>, served: &[ServedDeployment<'_>]) {
    let mut owners = BTreeMap::new();
    for deployment in served {
        for host in &deployment.deploy.options.traffic.hosts {
            let owner = *owners.entry(host).or_insert(deployment);
            if owner.deploy.name != deployment.deploy.name {
                report_collision(cx, owner, deployment, &format!("have the host name `{host}`"));
                cx.help("a host name selects one deployment; change one of the `hosts`");
            }
        }
    }
}

/// Rejects two deployments that would set the same variable in one stage. `upstream` is sorted by
/// variable.
fn reject_shared_variable(cx: &mut ReadContext<'_>, upstream: &[&ServedDeployment<'_>]) {
    let mut pairs = upstream.iter().zip(upstream.iter().skip(1));
    if let Some((a, b)) =
        pairs.find(|(a, b)| a.variable == b.variable && a.deploy.name != b.deploy.name)
    {
        report_collision(cx, a, b, &format!("map to `${}`", a.variable));
        cx.help("rename one of them");
    }
}

fn report_collision(
    cx: &mut ReadContext<'_>,
    first: &ServedDeployment<'_>,
    second: &ServedDeployment<'_>,
    predicate: &str,
) {
    let (a, b) = (&first.deploy.name, &second.deploy.name);
    let message = format!("the deployments `{a}` and `{b}` both {predicate}");
    cx.error(Code::NamesCollide, &second.stage.span_of(&StagePart::Deployment), message);
    cx.related(&first.stage.span_of(&StagePart::Deployment), "conflicts with this deployment");
}

fn check_deployment_variables(
    cx: &mut ReadContext<'_>,
    stage: &StageDraft,
    command: &str,
    upstream: &[&ServedDeployment<'_>],
    served: &[ServedDeployment<'_>],
) {
    /// Each warning searches the command, so their number is bounded.
    const WARNINGS_MAX: usize = 8;

    // After an error, `served` may lack the deployment that the command means.
    if cx.has_errors() {
        return;
    }

    let only_expansions = true;
    let mut unset_variables: BTreeSet<_> = mentioned_variables(command, only_expansions)
        .filter(|variable| variable.starts_with("RUNYARD_DEPLOYMENT_"))
        .collect();
    for deployment in upstream {
        unset_variables.remove(deployment.variable.as_str());
    }

    for variable in unset_variables.into_iter().take(WARNINGS_MAX) {
        CommandOfStage::own(stage, command).report_unset(cx, variable);
        cx.help(
            match (
                served.iter().find(|deployment| deployment.variable == variable),
                upstream.first(),
            ) {
                (Some(intended), _) => format!("add `{}` to `needs`", intended.stage.stage.name),
                (None, Some(available)) => {
                    format!(
                        "the URL of deployment `{}` is in `${}`",
                        available.deploy.name, available.variable
                    )
                }
                (None, None) => {
                    "a stage gets the URLs of the HTTP and gRPC deployments that it `needs`".into()
                }
            },
        );
    }
}
