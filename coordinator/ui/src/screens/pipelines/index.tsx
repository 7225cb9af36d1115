// The project's pipelines: what starts them, whether their repositories work, and their last results.

import "../runs/runs.css";
import "./pipelines.css";

import { useRpc, type PipelineSummary, type Repository, type Run } from "../../api";
import { Age, Card, Chip, DataTable, EmptyState, Facts, Loaded, Message, Notice, Page, RunStateBadge, SearchInput, StateBadge, useNow, type Column } from "../../components";
import { formatDuration, formatTime, plural } from "../../format";
import { links, useParam } from "../../router";
import { describeTrigger } from "../run/origin";
import { GateCell } from "../runs/GateCell";
import { RepeatButton, StartButton } from "./StartButtons";

function RepositoryState({ repository: { paused, polled_ms, problems, problems_persist, blocked } }: { repository: Repository }) {
  if (paused) return <StateBadge state="paused" tone="warn" />;
  if (problems.length > 0) return <StateBadge state="error" tone={problems_persist ? "bad" : "warn"} />;
  if (blocked.some((it) => it.affects_releases)) return <StateBadge state="blocked" tone="bad" />;
  return <StateBadge state={polled_ms ? "ok" : "pending"} />;
}

function RepositoryFindings({ repository: { problems, blocked, warnings, undelivered } }: { repository: Repository }) {
  const describe = ({ error, remedy }: Repository["problems"][number]) => `${error}; ${remedy}`;
  const lines = [...problems.map(describe), ...blocked.map(({ message }) => message), ...warnings.map(describe)];
  if (undelivered > 0) lines.push(`${plural(undelivered, "status or comment", "statuses and comments")} not delivered yet`);
  return <>{lines.map((line, index) => <div key={index}><Message text={line} /></div>)}</>;
}

const REPOSITORY_COLUMNS: Column<Repository>[] = [
  { key: "state", title: "Health", render: (it) => <RepositoryState repository={it} /> },
  { key: "name", title: "Repository", render: (it) => <b title={it.settings?.url}>{it.name}</b> },
  { key: "branch", title: "Default branch", render: (it) => it.default_branch },
  { key: "findings", title: "Problems and warnings", wide: true, render: (it) => <RepositoryFindings repository={it} /> },
  { key: "polled", title: "Polled", numeric: true, class: "muted", render: (it) => <Age ms={it.polled_ms} /> },
];

function describeStart({ repeats, trigger, principal }: Run): string {
  if (repeats) return `repeat of ${repeats} by ${principal}`;
  return trigger ? describeTrigger(trigger) : `submitted by ${principal}`;
}

const RUN_COLUMNS: Column<Run>[] = [
  { key: "state", title: "State", class: "recent-state", render: (run) => <RunStateBadge run={run} /> },
  { key: "name", title: "Run", render: (run) => <a class="run-name" href={links.run(run.name)}>{run.name}</a> },
  { key: "start", title: "Started by", wide: true, render: describeStart },
  { key: "gate", title: "Gate", render: (run) => <GateCell run={run} /> },
  { key: "created", title: "Submitted", numeric: true, class: "muted", render: (run) => <Age ms={run.created_ms} /> },
  { key: "repeat", title: "", render: (run) => <RepeatButton run={run.name} /> },
];

function NextFiring({ ms }: { ms: number }) {
  const now = useNow(30_000);
  return <time>{formatTime(ms)}{ms > now && <span class="muted"> (in {formatDuration(ms - now)})</span>}</time>;
}

function PipelineCard({ pipeline, repository }: { pipeline: PipelineSummary; repository: Repository | undefined }) {
  const { name, file, triggers, next_firing_ms, problem, data_trigger, runs } = pipeline;
  const firing = data_trigger?.firings.at(-1);
  const hasVerdicts = runs.some(({ gate }) => gate);
  const actions = (
    <>
      {runs.length > 0 && <a class="button" href={links.runs({ pipeline: name })}>All runs</a>}
      {repository && !repository.paused && <StartButton pipeline={pipeline} defaultBranch={repository.default_branch} />}
    </>
  );
  return (
    <Card title={name || file} actions={actions} flush class="pipeline-card">
      <div class="stack pipeline-facts">
        {problem && <Notice>{problem}</Notice>}
        <Facts
          items={[
            ["File", repository ? <><code>{file}</code> of {repository.name} <RepositoryState repository={repository} /></> : file && <code>{file}</code>],
            ["Triggers", triggers.length > 0 ? <span class="row">{triggers.map((it, index) => <Chip key={index}>{it}</Chip>)}</span> : !problem && "None: it runs when someone starts it"],
            ["Next firing", next_firing_ms > 0 && <NextFiring ms={next_firing_ms} />],
            ["Last new data", firing && <Message text={[`${firing.cause}: ${firing.state}`, firing.run, firing.reason && `(${firing.reason})`].filter(Boolean).join(" ")} />],
          ]}
        />
      </div>
      {runs.length > 0 && <DataTable label={`Runs of ${name}`} columns={RUN_COLUMNS.filter(({ key }) => key !== "gate" || hasVerdicts)} rows={runs} rowKey={(run) => run.name} />}
    </Card>
  );
}

export function PipelinesScreen() {
  const query = useRpc("Pipelines/List", {});
  const [search, setSearch] = useParam("q");
  const matches = ({ name, repository, file }: PipelineSummary) => `${name} ${repository} ${file}`.toLowerCase().includes(search.toLowerCase());
  const empty = search ? <EmptyState title="No pipeline has such a name" /> : (
    <EmptyState title="No pipelines yet" cli={["repos", "add", "URL"]}>Connect a repository, or submit a pipeline with <code>runyard run</code>.</EmptyState>
  );
  return (
    <Page title="Pipelines" cli={["pipelines"]} actions={<SearchInput label="Search pipelines" value={search} onChange={setSearch} />}>
      <Loaded query={query}>
        {({ items, repositories, notes }) => (
          <>
            {notes.map((note) => <Notice key={note}>{note}</Notice>)}
            {repositories.length > 0 && <Card flush><DataTable label="Repositories" columns={REPOSITORY_COLUMNS} rows={repositories} rowKey={(it) => it.name} /></Card>}
            {items.filter(matches).map((it) => (
              <PipelineCard key={it.repository ? `${it.repository}/${it.file}` : it.name} pipeline={it} repository={repositories.find(({ name }) => name === it.repository)} />
            ))}
            {!items.some(matches) && <Card>{empty}</Card>}
          </>
        )}
      </Loaded>
    </Page>
  );
}
