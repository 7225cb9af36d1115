// How the metrics of an alias's version have changed as the alias moved.

import { useQuery, useRpc, type Alias, type Model, type ModelVersion } from "../../api";
import { Card, LineChart, Loaded, Segmented } from "../../components";
import { links, useParam } from "../../router";
import { formatExact, formatValue } from "../gate/figures";
import { aliasMoves, type AliasMove } from "./aliasMoves";
import { loadEvents, SLOW_POLL, useVersionsBefore } from "./shared";

const MOVES_SHOWN = 30;
const CHARTS_SHOWN = 6;

type ScoredMove = AliasMove & { target: ModelVersion | undefined };

/** Returns the alias that the URL selects, or else the one that a gate protects. */
export function useChosenAlias({ aliases }: Model): Alias | undefined {
  const [name] = useParam("alias");
  return aliases.find((it) => it.name === name) ?? aliases.find((it) => it.protected) ?? aliases[0];
}

export function AliasTrend({ model, alias }: { model: Model; alias: Alias }) {
  const [, setAlias] = useParam("alias");
  const events = useQuery(["alias-trend", model.name, alias.name, alias.revision], (signal) => loadEvents(`${model.name}@${alias.name}`, signal), { intervalMs: 0 });
  // `model` may hold a page of older versions.
  const versions = useRpc("Models/GetModel", useVersionsBefore() > 0 ? { name: model.name } : null, SLOW_POLL).data?.versions ?? model.versions;
  const score = (move: AliasMove): ScoredMove => ({ ...move, target: versions.find((it) => it.version === move.version) });
  const choice = model.aliases.length > 1 && (
    <Segmented label="Alias" options={model.aliases.map((it) => [it.name, it.name])} value={alias.name} onChange={setAlias} />
  );
  return (
    <Card title={`@${alias.name} over time`} actions={choice} class="trend">
      <Loaded query={events}>{(items) => <TrendCharts moves={aliasMoves(model.name, alias, items).slice(-MOVES_SHOWN).map(score)} />}</Loaded>
    </Card>
  );
}

function TrendCharts({ moves }: { moves: ScoredMove[] }) {
  const names = [...new Set(moves.toReversed().flatMap((move) => move.target?.metrics.map((it) => it.check) ?? []))];
  if (names.length === 0) return <p class="muted">Metrics appear here once a gate has measured a version of this alias on a whole evaluation set.</p>;
  const gate = moves.at(-1)?.target?.metrics_gate;
  return (
    <div class="stack">
      <div class="trend-charts">{names.slice(0, CHARTS_SHOWN).map((name) => <TrendChart key={name} name={name} moves={moves} />)}</div>
      <p class="muted small">
        {names.length > CHARTS_SHOWN && `The first ${CHARTS_SHOWN} of ${names.length} checks. `}
        Each version's score is from its own gate, on the test set of that time.
        {gate && <> <a href={links.gate(gate)}>{gate}</a> has the evidence for the current one.</>}
      </p>
    </div>
  );
}

function TrendChart({ name, moves }: { name: string; moves: ScoredMove[] }) {
  const scores = moves.map((move) => move.target?.metrics.find((it) => it.check === name));
  const isShare = scores.every((score) => score?.is_share ?? true);
  const current = scores.at(-1);
  const [x, y] = [moves.map((move) => move.atMs), scores.map((score) => score?.value ?? NaN)];
  // Leave space for the last version's label, and for the labels above the best value.
  const [start, end] = [Math.min(...x), Math.max(...x)];
  const [least, most] = [Math.min(...y.filter(Number.isFinite)), Math.max(...y.filter(Number.isFinite))];
  return (
    <figure>
      <figcaption>
        <span class="muted truncate" title={name}>{name}</span>
        <b class="trend-value">{current ? formatValue(current.value, isShare) : "not measured"}</b>
      </figcaption>
      {moves.length > 1 && (
        <LineChart
          label={`${name} over time`}
          series={[{ label: name, x, y, shape: "steps", color: "--series-0" }, { label: "when the alias moved", x, y, shape: "points", color: "--series-0" }]}
          xKind="time"
          xRange={[start - (end - start) * 0.02, end + (end - start) * 0.1]}
          yRange={[null, most > least ? most + (most - least) * 0.2 : null]}
          formatY={(value) => formatExact(Number(value.toPrecision(4)), isShare, false)}
          markers={moves.map((move) => ({ x: move.atMs, label: move.version === undefined ? "removed" : `v${move.version}` }))}
          height={180}
          syncKey="trend"
        />
      )}
    </figure>
  );
}
