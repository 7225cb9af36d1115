// A run's first view: what needs attention, then the pipeline, then the details.

import { useRpc, type Run, type Stage } from "../../api";
import { Markdown } from "../../artifacts/Markdown";
import { Card, CliCommand, Facts, Message, Notice } from "../../components";
import { formatCount, formatNumber, plural } from "../../format";
import { links, useParam } from "../../router";
import { useStore } from "../../store";
import { GateSummary } from "../gate";
import { ApprovalRequest } from "./Actions";
import { DriftCards } from "./DriftCards";
import { Explanation } from "./Explanation";
import { KeyCurves } from "./KeyCurves";
import { PipelineGraph } from "./PipelineGraph";
import { RunFacts } from "./RunFacts";
import { StageApprovalRequest } from "./StageApproval";
import { startWarnings } from "./startWarnings";
import { TaskDetails } from "./TaskDetails";
import { findByKey, groupsOfKind, hasFailed, isFinal, taskName, type ExplainedTasks } from "./tasks";
import { TaskTable } from "./TaskTable";

const GROUPS_SHOWN = 3;
const SUMMARIES_SHOWN = 8;

export function Overview({ run }: { run: Run }) {
  const [stageName] = useParam("stage");
  const [taskKey] = useParam("task");
  const selection = findByKey(run, taskKey);
  const stage = run.stages.find(({ name }) => name === stageName);
  const shownStages = stage ? [stage] : run.stages;
  // A stage with one task is that task.
  const task = selection?.task ?? (stage?.tasks.length === 1 && !stage.sweep ? stage.tasks[0] : undefined);
  const taskStage = selection?.stage ?? stage;
  const failures = groupsOfKind(run, "failure");
  const needsExplanation = task && (!isFinal(task) || (hasFailed(task) && !failures.slice(0, GROUPS_SHOWN).some((group) => group.task === task)));
  const gates = run.stages.flatMap(({ kind, tasks }) => (kind === "gate" ? tasks.filter(({ state }) => state === "succeeded" || state === "running") : []));
  return (
    <div class="stack">
      <ApprovalRequest run={run} />
      {run.stages.map((it) => <StageApprovalRequest key={it.name} run={run} stage={it} />)}
      <RunNotices run={run} />
      <Explanations run={run} groups={failures} />
      {run.reuse_command && (
        <Card class="run-resume">
          <div class="row">To run your current code on the results of the stages that succeeded: <CliCommand line={run.reuse_command} /></div>
        </Card>
      )}
      {run.resume_command && (
        <Card class="run-resume">
          <div class="row">This run left checkpoints. To continue from them with your current code: <CliCommand line={run.resume_command} /></div>
        </Card>
      )}
      {gates.map(({ key, state }) => <GateSummary key={key} task={key} state={state} />)}
      <PipelineGraph run={run} selected={taskStage?.name} />
      <div class="run-columns">
        <div class="stack">
          {task && taskStage && <TaskDetails key={task.key} run={run} stage={taskStage} task={task} />}
          {needsExplanation && taskStage && <Explanations run={run} groups={[{ target: task.key, stage: taskStage, task, alike: 0 }]} />}
          <DriftCards tasks={shownStages.flatMap(({ tasks }) => tasks)} selected={task} />
          {!task && !stage && <Explanations run={run} groups={groupsOfKind(run, "wait", "progress")} />}
          {shownStages.map((shown) => <SweepCard key={shown.name} run={run} stage={shown} />)}
          {!task && !stage && <KeyCurves run={run} />}
          {(!task || !stage || stage.tasks.length > 1 || stage.sweep) && <TaskTable run={run} stage={stage} selected={task} />}
          {!task && <Summaries run={run} stages={shownStages} />}
        </div>
        <RunFacts run={run} />
      </div>
    </div>
  );
}

function RunNotices({ run }: { run: Run }) {
  const lastStart = useStore(startWarnings);
  const responseWarnings = lastStart.run === run.name ? lastStart.warnings : [];
  const warnings = new Set([...responseWarnings, ...run.start_warnings, ...(run.trigger?.warnings ?? []), ...run.alias_warnings]);
  const warned = groupsOfKind(run, "warning");

  return (
    <>
      {run.state === "cancelled" && <Notice tone="idle"><b>This run was {run.outcome || "cancelled"}.</b> <Message text={run.reason} /></Notice>}
      {run.waiting_for && !run.trigger?.awaits_approval && <Notice tone="idle">Waiting for <Message text={run.waiting_for} /></Notice>}
      {[...warnings].map((warning) => <Notice key={warning}><Message text={warning} /></Notice>)}
      {warned.slice(0, GROUPS_SHOWN).map(({ target, task, alike }) => task && (
        <Notice key={target}>
          <a href={links.run(run.name, { task: target })}>{taskName(task)}</a>{alike > 0 && ` and ${formatCount(alike)} more`}: <Message text={task.warning} />
        </Notice>
      ))}
      <OmittedTasks run={run} groups={warned} />
    </>
  );
}

/** Names the tasks of the groups that are not shown. */
function OmittedTasks({ run, groups }: { run: Run; groups: ExplainedTasks[] }) {
  const omitted = groups.slice(GROUPS_SHOWN);
  const stages = [...new Set(omitted.map(({ stage }) => stage.name))];
  return omitted.length === 0 ? null : (
    <p class="muted">
      And {plural(omitted.reduce((sum, { alike }) => sum + alike + 1, 0), "more task")}, in{" "}
      {stages.map((stage, index) => <span key={stage}>{index > 0 && ", "}<a href={links.run(run.name, { stage })}>{stage}</a></span>)}.
    </p>
  );
}

function Explanations({ run, groups }: { run: Run; groups: ExplainedTasks[] }) {
  return (
    <>
      {groups.slice(0, GROUPS_SHOWN).map((group) => {
        const View = group.stage.kind === "gate" && hasFailed(group.stage) ? GateFailure : Explanation;
        return <View key={`${group.target} ${group.task?.state} ${group.task?.ended_ms}`} run={run} group={group} />;
      })}
      <OmittedTasks run={run} groups={groups} />
    </>
  );
}

/** A gate fails either by its verdict, or before it has one. */
function GateFailure({ run, group }: { run: Run; group: ExplainedTasks }) {
  const { data, isLoading } = useRpc("Models/GetGate", { target: group.target }, { intervalMs: 0 });
  if (data?.verdict) return <GateSummary task={group.target} state={group.stage.state} />;
  return isLoading ? null : <Explanation run={run} group={group} />;
}

function SweepCard({ run, stage: { name, sweep, tasks } }: { run: Run; stage: Stage }) {
  if (!sweep || tasks.length === 0) return null;
  const { confirmed, best_task: best } = sweep;
  const interval = confirmed?.low === undefined ? "" : ` (95% interval ${formatNumber(confirmed.low)} to ${formatNumber(confirmed.high)})`;
  return (
    <Card title={`Sweep ${name}`} actions={<a class="button" href={links.sweep(`${run.name}/${name}`)}>Open the sweep</a>}>
      <Facts
        items={[
          ["Trials", `${sweep.finished} of ${sweep.planned} finished: ${sweep.complete} complete, ${sweep.stopped} stopped early, ${sweep.failed} failed`],
          ["Best", best && <a href={links.run(run.name, { task: best })}>{sweep.metric} {formatNumber(sweep.best_value)}</a>],
          ["Parameters", best && <code>{Object.entries(sweep.best_params).sort().map(([key, value]) => `${key}=${value}`).join("  ")}</code>],
          ["Confirmed", confirmed && formatNumber(confirmed.value) + interval],
          ["Warnings", sweep.warnings.length > 0 && sweep.warnings.map((warning) => <p key={warning} class="warn"><Message text={warning} /></p>)],
        ]}
      />
    </Card>
  );
}

/** The Markdown that tasks wrote to `$RUNYARD_SUMMARY`. Of a sweep, only the best trial's is shown. */
function Summaries({ run, stages }: { run: Run; stages: Stage[] }) {
  const tasks = stages.flatMap(({ tasks, sweep }) => tasks.filter(({ key, summary }) => summary && (!sweep || key === sweep.best_task)));
  return (
    <>
      {tasks.slice(0, SUMMARIES_SHOWN).map((task) => (
        <Card key={task.key} title={<span>Summary of <a href={links.run(run.name, { task: task.key })}>{taskName(task)}</a></span>}>
          <div class="run-summary"><Markdown text={task.summary} /></div>
        </Card>
      ))}
      {tasks.length > SUMMARIES_SHOWN && <p class="muted">{formatCount(tasks.length - SUMMARIES_SHOWN)} more tasks have a summary. Choose a task to read it.</p>}
    </>
  );
}
