// The outputs of a run's tasks, and the artifacts of its MLflow runs. The URL parameter `source` chooses one.

import { useRpc, type Output, type Run, type Task } from "../../api";
import { FileBrowser } from "../../artifacts/FileBrowser";
import { Card, CliCommand, EmptyState, ErrorBox, Icon, Loading } from "../../components";
import { formatBytes, plural } from "../../format";
import { hrefWith, links, useParam } from "../../router";
import { SideList, type SideListItem } from "./SideList";
import { allTasks, isFinal, shortKey, taskName } from "./tasks";

interface ArtifactSource {
  key: string;
  name: string;
  detail: string;
  output?: { task: Task; output: Output };
  mlflowId?: string;
}

export function outputSource(task: Task, name: string): string {
  return `output:${task.key}:${name}`;
}

export function ArtifactsTab({ run }: { run: Run }) {
  const [wanted] = useParam("source");
  const tracked = useRpc("Experiments/CompareRuns", { targets: [run.name], summary_only: true }, { intervalMs: isFinal(run) ? 0 : 10_000 });
  const sources: ArtifactSource[] = [
    ...allTasks(run).flatMap((task) => task.outputs.map((output) => ({
      key: outputSource(task, output.name),
      name: output.name,
      detail: `${taskName(task)} · ${output.expired === undefined ? formatBytes(output.bytes) : "expired"}`,
      output: { task, output },
    }))),
    ...(tracked.data?.items[0]?.mlflow_runs ?? []).map(({ target, label, mlflow }) => ({
      key: `mlflow:${target}`,
      name: label || target,
      detail: `${shortKey(mlflow?.task ?? "")} · MLflow run`,
      mlflowId: target,
    })),
  ];
  const current = wanted ? sources.find(({ key }) => key === wanted) : sources[0];
  const items = sources.map(({ key, name, detail, output }): SideListItem => ({
    key,
    text: `${name} ${detail}`,
    href: () => hrefWith({ source: key, path: undefined, file: undefined, view: undefined, column: undefined }),
    render: () => (
      <>
        <Icon name={output ? "folder" : "chart"} />
        <span class="grow run-source" title={`${name}, ${detail}`}><span class="truncate">{name}</span><span class="truncate muted small">{detail}</span></span>
      </>
    ),
  }));
  if (!current && tracked.isLoading) return <Loading />;
  return (
    <div class="stack">
      {tracked.error && <ErrorBox error={new Error(`failed to list this run's MLflow runs: ${tracked.error.message}`)} onRetry={tracked.refresh} />}
      <Card flush>
        {sources.length === 0 ? (
          <EmptyState title={isFinal(run) ? "No artifacts" : "No artifacts yet"}>
            The files that a stage lists under <code>outputs:</code> appear here when it succeeds, as do those that it logs through MLflow.
          </EmptyState>
        ) : (
          <div class="run-panes with-side">
            <SideList label="Artifacts" items={items} current={current?.key} />
            {current ? <SourceFiles source={current} /> : <EmptyState title="Artifact not found">This run has no {wanted}. Choose one from the list.</EmptyState>}
          </div>
        )}
      </Card>
    </div>
  );
}

function SourceFiles({ source: { key, name, output, mlflowId } }: { source: ArtifactSource }) {
  if (output?.output.expired !== undefined) {
    return <EmptyState title={`${name} has expired`}>Its files are no longer kept: {output.output.expired}</EmptyState>;
  }
  return (
    <div class="run-files">
      <FileBrowser source={key} />
      <div class="table-foot">
        {output && <><span class="nowrap">{plural(output.output.files, "file")}, {formatBytes(output.output.bytes)}</span><CliCommand args={["artifacts", "get", output.task.key, name]} /></>}
        {mlflowId && <a href={links.mlflow(mlflowId)}>Open the MLflow run</a>}
      </div>
    </div>
  );
}
