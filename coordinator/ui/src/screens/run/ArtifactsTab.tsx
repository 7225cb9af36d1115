// The outputs and kept files of a run's tasks, the artifacts of its MLflow runs, and its code. The URL parameter `source` chooses one.

import type { ComponentChildren } from "preact";
import { useRpc, type ExperimentRun, type Output, type Run, type Task } from "../../api";
import { FileBrowser } from "../../artifacts/FileBrowser";
import { Card, Chip, CliCommand, EmptyState, ErrorBox, Icon, Loading, Message, Notice, type IconName } from "../../components";
import { formatBytes, formatCount, plural } from "../../format";
import { hrefWith, links, useParam } from "../../router";
import { describeKeptSize, downloadArguments, keptEntries, type KeptEntry } from "./keptFiles";
import { SideList, type SideListItem } from "./SideList";
import { allTasks, isFinal, rankTasks, shortKey, taskName } from "./tasks";

export const CODE_SOURCE = "code";

interface ArtifactSource {
  key: string;
  name: string;
  detail: string;
  icon: IconName;
  isPartial?: boolean;
  rank?: number;
  render: () => ComponentChildren;
}

export function outputSource(task: Task, name: string): string {
  return `output:${task.key}:${name}`;
}

export function ArtifactsTab({ run }: { run: Run }) {
  const [wanted] = useParam("source");
  const tracked = useRpc("Experiments/CompareRuns", { targets: [run.name], summary_only: true }, { intervalMs: isFinal(run) ? 0 : 10_000 });
  const tasks = allTasks(run);
  const ranks = rankTasks(run);
  const results: ArtifactSource[] = [
    ...tasks.flatMap((task) => task.outputs.map((output) => ({ ...fromOutput(task, output), rank: ranks.get(task) }))),
    ...tasks.flatMap((task) => keptEntries(task).map((entry) => ({ ...fromKept(task, entry), rank: ranks.get(task) }))),
    ...(tracked.data?.items[0]?.mlflow_runs ?? []).map(fromMlflowRun),
  ];
  const sources = run.code_root ? [...results, fromCode(run)] : results;
  const current = wanted ? sources.find(({ key }) => key === wanted) : results[0];
  const items = sources.map(({ key, name, detail, icon, isPartial, rank }): SideListItem => ({
    key,
    rank,
    text: `${name} ${detail}`,
    href: () => hrefWith({ source: key, path: undefined, file: undefined, view: undefined, column: undefined }),
    render: () => (
      <>
        <Icon name={icon} />
        <span class="grow run-source" title={`${name}, ${detail}`}><span class="truncate">{name}</span><span class="truncate muted small">{detail}</span></span>
        {isPartial && <Chip tone="warn">partial</Chip>}
      </>
    ),
  }));
  if (!current && tracked.isLoading) return <Loading />;

  const [uploading, ...otherUploading] = tasks.filter((task) => task.is_uploading_kept);
  const missing = wanted ? <EmptyState title="Artifact not found">This run has no {wanted}. Choose one from the list.</EmptyState> : (
    <EmptyState title={isFinal(run) && !uploading ? "No artifacts" : "No artifacts yet"}>
      The files that a stage lists under <code>outputs:</code> appear here when it ends, as do its checkpoints and the files that it logs through MLflow.
    </EmptyState>
  );
  return (
    <div class="stack">
      {tracked.error && <ErrorBox error={new Error(`failed to list this run's MLflow runs: ${tracked.error.message}`)} onRetry={tracked.refresh} />}
      {uploading && (
        <Notice tone="idle">
          The files of {taskName(uploading)}{otherUploading.length > 0 && ` and ${formatCount(otherUploading.length)} more`} are still uploading.
        </Notice>
      )}
      <Card flush>
        {sources.length === 0 ? missing : (
          <div class="run-panes with-side">
            <SideList label="Artifacts" items={items} current={current?.key} />
            {current ? current.render() : missing}
          </div>
        )}
      </Card>
    </div>
  );
}

function fromOutput(task: Task, { name, bytes, files, expired }: Output): ArtifactSource {
  const key = outputSource(task, name);
  const render = () => expired !== undefined ? <Expired name={name} reason={expired} /> : (
    <SourceFiles source={key}>
      <span class="nowrap">{plural(files, "file")}, {formatBytes(bytes)}</span>
      <CliCommand args={["artifacts", "get", task.key, name]} />
    </SourceFiles>
  );
  return { key, name, detail: `${taskName(task)} · ${expired === undefined ? formatBytes(bytes) : "expired"}`, icon: "folder", render };
}

function fromKept(task: Task, entry: KeptEntry): ArtifactSource {
  const { key, name, kindLabel, origin, files } = entry;
  const detail = `${origin} · ${kindLabel} · ${describeKeptSize(files)}`;
  return { key, name, detail, icon: "folder", isPartial: files.kind === "partial", render: () => <KeptSourceFiles task={task} entry={entry} /> };
}

function fromMlflowRun({ target, label, mlflow }: ExperimentRun): ArtifactSource {
  const key = `mlflow:${target}`;
  const render = () => <SourceFiles source={key}><a href={links.mlflow(target)}>Open the MLflow run</a></SourceFiles>;
  // There may be one for each shard.
  return { key, rank: Infinity, name: label || target, detail: `${shortKey(mlflow?.task ?? "")} · MLflow run`, icon: "chart", render };
}

function fromCode({ name, code_root: root, code_expired: expired, git }: Run): ArtifactSource {
  const render = () => expired !== undefined ? <Expired name="The code" reason={expired} /> : (
    <SourceFiles source={`tree:${root}`}>
      <span class="nowrap">The code as it was submitted</span>
      <CliCommand args={["artifacts", "get", name, "--code"]} />
    </SourceFiles>
  );
  const detail = expired !== undefined ? "expired" : git?.dirty ? "with uncommitted changes" : "as submitted";
  return { key: CODE_SOURCE, name: "Code", detail, icon: "branch", render };
}

function KeptSourceFiles({ task, entry: { name, kindLabel, explanation, origin, files } }: { task: Task; entry: KeptEntry }) {
  if (files.expired !== undefined) return <Expired name={name} reason={files.expired} />;
  if (!files.root) return <EmptyState title={`${name} could not be kept`}><Message text={files.note} /></EmptyState>;

  const notice = (explanation || files.note) && (
    <Notice tone={files.kind === "partial" || files.note ? "warn" : "idle"}>
      <p><b>The {kindLabel} of <a href={links.logs(files.attempt || task.key)}>{origin}</a>.</b> <Message text={explanation} /></p>
      {files.note && <p><Message text={files.note} /></p>}
    </Notice>
  );
  return (
    <SourceFiles source={`tree:${files.root}`} notice={notice}>
      <span class="nowrap">{describeKeptSize(files)}</span>
      <CliCommand args={downloadArguments(task, files)} />
    </SourceFiles>
  );
}

function Expired({ name, reason }: { name: string; reason: string }) {
  return <EmptyState title={`${name} has expired`}>Its files are no longer kept: <Message text={reason} /></EmptyState>;
}

/** `children` are shown below the files. */
function SourceFiles({ source, notice, children }: { source: string; notice?: ComponentChildren; children: ComponentChildren }) {
  return (
    <div class="run-files">
      <div>{notice}</div>
      <FileBrowser source={source} />
      <div class="table-foot">{children}</div>
    </div>
  );
}
