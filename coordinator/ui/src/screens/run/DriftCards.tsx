// Both distributions of the columns that `drift` checks compared.

import type { ComponentChildren } from "preact";
import type { Task } from "../../api";
import { Card, Chip, Facts, Message } from "../../components";
import { formatCount, formatPercent, plural } from "../../format";
import { barPairs, parseDrift, type ColumnComparison, type DriftReport, type TableComparison } from "./drift";
import { taskName } from "./tasks";

const CARDS_SHOWN = 3;
const SIDES = ["reference", "current"] as const;

/** Shows all comparisons of the `selected` task, or else the first of `tasks` that found drift. */
export function DriftCards({ tasks, selected }: { tasks: Task[]; selected: Task | undefined }) {
  const withComparisons = (selected ? [selected] : tasks).filter((task) => task.drift_json);
  const cards = withComparisons.flatMap((task) => parseDrift(task.drift_json).map((report, index) => ({ task, report, key: `${task.key} ${index}` })));
  const shown = selected ? cards : cards.filter(({ report }) => report.is_drifted).slice(0, CARDS_SHOWN);
  return <>{shown.map(({ task, report, key }) => <DriftCard key={key} task={task} report={report} />)}</>;
}

function DriftCard({ task, report }: { task: Task; report: DriftReport }) {
  const { rows } = report.comparison;
  const verdict = report.is_drifted ? <Chip tone={task.state === "succeeded" ? "warn" : "bad"}>drift</Chip> : <Chip tone="good">no drift found</Chip>;
  return (
    <ComparisonCard
      title={<>Comparison of {taskName(task)} {verdict}</>}
      comparison={report.comparison}
      facts={[
        ["Reference", report.reference],
        ["Files", report.files.join(", ")],
        ["Rows", <>{formatCount(rows[0])} → {formatCount(rows[1])}{report.row_finding && <p class="warn"><Message text={report.row_finding} /></p>}</>],
      ]}
    />
  );
}

interface ComparisonCardProps {
  title: ComponentChildren;
  comparison: TableComparison;
  facts: [name: string, value: ComponentChildren][];
}

export function ComparisonCard({ title, comparison, facts }: ComparisonCardProps) {
  const { tolerance, columns, compared_columns: compared, drifted_columns: driftedCount } = comparison;
  const drifted = columns.filter((column) => column.is_drifted);
  const others = columns.filter((column) => !column.is_drifted);
  const legend = SIDES.map((side) => <span key={side} class="drift-key"><span class={`drift-bar ${side}`} />{side}</span>);
  return (
    <Card class="drift" title={title} actions={legend}>
      <div class="stack">
        <Facts items={[...facts, ["Columns", `${formatCount(driftedCount)} of ${formatCount(compared)} changed by more than the tolerance of ${formatPercent(tolerance, 2)}`]]} />
        {drifted.length > 0 && <Distributions columns={drifted} />}
        {driftedCount > drifted.length && <p class="muted">{plural(driftedCount - drifted.length, "more changed column")} not drawn.</p>}
        {others.length > 0 && (
          <details open={drifted.length === 0}>
            <summary>{plural(others.length, "column")} without drift</summary>
            <Distributions columns={others} />
          </details>
        )}
      </div>
    </Card>
  );
}

function Distributions({ columns }: { columns: ColumnComparison[] }) {
  return (
    <div class="drift-columns">
      {columns.map((column) => (
        <figure key={column.name}>
          <figcaption>
            <b>{column.name}</b> <span class="muted">{column.role}</span>
            {column.changes.map((change, index) => <p key={index} class={column.is_drifted ? "warn" : "muted"}><Message text={change} /></p>)}
          </figcaption>
          {barPairs(column).map(({ label, isSummary, shares, lengths }, index) => (
            <div key={index} class="drift-bin">
              <span class="drift-label" title={label}>{isSummary ? <i>{label}</i> : label}</span>
              <span>
                <span class="drift-bar reference" style={{ width: formatPercent(lengths[0], 1) }} />
                <span class="drift-bar current" style={{ width: formatPercent(lengths[1], 1) }} />
              </span>
              <span class="muted">{formatPercent(shares[0], 1)} → {formatPercent(shares[1], 1)}</span>
            </div>
          ))}
        </figure>
      ))}
    </div>
  );
}
