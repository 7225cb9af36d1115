// The fair shares of projects and users, and the GPU time that they have used.

import { rpc, useQuery, useRpc, type FairShare, type QueueResponse, type ResourceShare, type Usage } from "../../api";
import { Card, CliCommand, DataTable, EmptyState, Loaded, Segmented, type Column } from "../../components";
import { formatPercent, formatTime } from "../../format";
import { useParam } from "../../router";
import { Gauge } from "./GpuTile";
import { OTHER_PROJECTS } from "./ProjectLink";

const HOUR_MS = 3_600_000;

const amount = (value: number) => Math.round(value * 100) / 100;

/** A short time does not round to nothing. */
function hours(ms: number): string {
  return ms === 0 ? "0" : ms < 36_000 ? "< 0.01" : (ms / HOUR_MS).toFixed(2);
}

type ShareRow = FairShare & { amounts: ResourceShare };

export function Shares({ queue, hasGpus }: { queue: QueueResponse; hasGpus: boolean }) {
  const [resource, setResource] = useParam("resource", hasGpus ? "gpu" : "cpu");
  const quotas = useRpc("Fleet/ListQuotas", {}, { intervalMs: 30_000 }).data?.items;
  const unit = resource === "cpu" ? "CPU" : "GPU";
  const rows = queue.projects
    .flatMap((project) => [project, ...queue.users.filter((user) => !project.hidden && user.project === project.project)])
    .flatMap((share): ShareRow[] => {
      const amounts = unit === "CPU" ? share.cpu : share.gpu;
      return amounts && amounts.recent_ms + amounts.held + amounts.waiting > 0 ? [{ ...share, amounts }] : [];
    });
  const scale = Math.max(...rows.map(({ amounts }) => amounts.held + amounts.waiting));
  const quotaColumn: Column<ShareRow> = {
    key: "quota",
    title: "Quota",
    numeric: true,
    render: (it) => !it.user && !it.hidden && quotas && (quotas.find((quota) => quota.name === it.project)?.gpus ?? <span class="muted">none</span>),
  };
  const columns: Column<ShareRow>[] = [
    { key: "name", title: "Project and user", render: (it) => (it.user ? <span class="share-user">{it.user}</span> : <b>{it.hidden ? OTHER_PROJECTS : it.project}</b>) },
    { key: "weight", title: "Weight", numeric: true, render: (it) => !it.user && !it.hidden && it.weight },
    ...(unit === "GPU" ? [quotaColumn] : []),
    { key: "share", title: "Fair share", numeric: true, render: (it) => amount(it.amounts.share) },
    { key: "held", title: "Held", numeric: true, render: (it) => <b>{amount(it.amounts.held)}</b> },
    { key: "waiting", title: "Waiting", numeric: true, render: (it) => amount(it.amounts.waiting) },
    { key: "bar", title: <ShareLegend />, wide: true, render: (it) => scale > 0 && <ShareBar amounts={it.amounts} scale={scale} /> },
    {
      key: "recent",
      title: <span title="Allocated time, which counts half after a day">Recent {unit}-hours</span>,
      numeric: true,
      render: ({ amounts }) => <>{hours(amounts.recent_ms)} <span class="muted">({formatPercent(amounts.recent_fraction)})</span></>,
    },
  ];
  const choice = <Segmented label="Resource" options={[["gpu", "GPUs"], ["cpu", "CPUs"]]} value={resource} onChange={setResource} />;
  const empty = <EmptyState title={`No one has used ${unit}s recently`}>Shares divide the fleet between the projects and users that have work.</EmptyState>;
  return (
    <>
      <Card title="Fair share" actions={choice} flush>
        <DataTable label="Fair share" columns={columns} rows={rows} rowKey={(it) => `${it.project}/${it.user}`} empty={empty} />
      </Card>
      <UsageCard />
    </>
  );
}

function ShareLegend() {
  return (
    <span class="row" aria-hidden="true">
      <span><span class="swatch share-held" /> held</span>
      <span><span class="swatch share-waiting" /> waiting</span>
      <span><span class="share-mark" /> fair share</span>
    </span>
  );
}

function ShareBar({ amounts: { held, waiting, share }, scale }: { amounts: ResourceShare; scale: number }) {
  const size = (value: number) => `${(value / scale) * 100}%`;
  return (
    <div class="share-bar" aria-hidden="true">
      <span class="share-held" style={{ width: size(held) }} />
      <span class="share-waiting" style={{ width: size(waiting) }} />
      {share > 0 && <span class="share-mark" style={{ left: size(share) }} />}
    </div>
  );
}

const USAGE_COLUMNS: Column<Usage>[] = [
  { key: "project", title: "Project", render: (it) => <b>{it.hidden ? OTHER_PROJECTS : it.project}</b> },
  { key: "user", title: "User", wide: true, render: (it) => it.user },
  { key: "gpu", title: "GPU-hours", numeric: true, sort: (it) => it.gpu_ms, render: (it) => hours(it.gpu_ms) },
  { key: "held", title: "Held, not running", numeric: true, sort: (it) => it.held_gpu_ms, render: (it) => it.held_gpu_ms !== undefined && hours(it.held_gpu_ms) },
  {
    key: "utilization",
    title: "GPU utilization",
    class: "usage-gauge",
    sort: (it) => it.utilization,
    render: ({ gpu_ms, utilization }) => gpu_ms > 0 && <Gauge label="" ratio={utilization} text={utilization === undefined ? "not measured" : formatPercent(utilization)} />,
  },
  { key: "cpu", title: "CPU-hours", numeric: true, sort: (it) => it.cpu_ms, render: (it) => hours(it.cpu_ms) },
];

function UsageCard() {
  const [period, setPeriod] = useParam("days", "7");
  const days = period === "1" || period === "30" ? Number(period) : 7;
  const query = useQuery(["usage", days], (signal) => rpc("Fleet/GetUsage", { since_ms: Date.now() - days * 24 * HOUR_MS }, signal), { intervalMs: 30_000 });
  const actions = (
    <>
      <CliCommand args={["usage", "--since", `${days}d`]} clusterWide />
      <Segmented label="Period" options={[["1", "1 day"], ["7", "7 days"], ["30", "30 days"]]} value={String(days)} onChange={setPeriod} />
    </>
  );
  return (
    <Card title="Usage" actions={actions} flush>
      <Loaded query={query}>
        {({ items, since_ms }) => (
          <>
            <DataTable label="Usage" columns={USAGE_COLUMNS} rows={items} rowKey={(it) => `${it.project}/${it.user}`} empty={<EmptyState title="Nothing ran in this period" />} />
            <div class="table-foot">{`Since ${formatTime(since_ms)}`}</div>
          </>
        )}
      </Loaded>
    </Card>
  );
}
