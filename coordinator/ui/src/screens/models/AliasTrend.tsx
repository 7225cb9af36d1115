// How the metrics of an alias's version have changed as the alias moved.

import { useQuery, type Alias, type Model } from "../../api";
import { Card, LineChart, Loaded, Segmented } from "../../components";
import { useParam } from "../../router";
import { formatDifference, formatExact, formatValue } from "../gate/figures";
import { loadScores } from "./loadScores";
import { aliasMoves, type AliasMove, type GateScores } from "./scores";
import { loadEvents } from "./shared";

const MOVES_SHOWN = 30;
const CHARTS_SHOWN = 6;

type ScoredMove = AliasMove & { scores: GateScores | undefined };

/** Returns the alias that the URL selects, or else the one that a gate protects. */
export function useChosenAlias({ aliases }: Model): Alias | undefined {
  const [name] = useParam("alias");
  return aliases.find((it) => it.name === name) ?? aliases.find((it) => it.protected) ?? aliases[0];
}

export function AliasTrend({ model, alias }: { model: Model; alias: Alias }) {
  const [, setAlias] = useParam("alias");
  const load = async (signal: AbortSignal): Promise<ScoredMove[]> => {
    const moves = aliasMoves(model.name, alias, await loadEvents(`${model.name}@${alias.name}`, signal)).slice(-MOVES_SHOWN);
    const scores = await loadScores(model.name, moves.flatMap((move) => move.version ?? []), signal);
    return moves.map((move) => ({ ...move, scores: scores.get(move.version ?? 0) }));
  };
  const query = useQuery(["alias-trend", model.name, alias.name, alias.revision], load, { intervalMs: 0 });
  const choice = model.aliases.length > 1 && (
    <Segmented label="Alias" options={model.aliases.map((it) => [it.name, it.name])} value={alias.name} onChange={setAlias} />
  );
  return (
    <Card title={`@${alias.name} over time`} actions={choice} class="trend">
      <Loaded query={query}>{(moves) => <TrendCharts moves={moves} />}</Loaded>
    </Card>
  );
}

function TrendCharts({ moves }: { moves: ScoredMove[] }) {
  const names = [...new Set(moves.toReversed().flatMap((move) => [...(move.scores?.values.keys() ?? [])]))];
  if (names.length === 0) return <p class="muted">Metrics appear here once a gate has measured a version of this alias on a whole evaluation set.</p>;
  const sets = new Set(moves.flatMap((move) => move.scores?.setDigest ?? []));
  return (
    <div class="stack">
      <div class="trend-charts">{names.slice(0, CHARTS_SHOWN).map((name) => <TrendChart key={name} name={name} moves={moves} />)}</div>
      {sets.size > 1 && <p class="warn small">These versions were measured on {sets.size} different evaluation sets, so not all of their values are comparable.</p>}
    </div>
  );
}

function TrendChart({ name, moves }: { name: string; moves: ScoredMove[] }) {
  const scores = moves.map((move) => move.scores?.values.get(name));
  const isShare = scores.every((score) => score?.isShare ?? true);
  const [current, previous] = scores.toReversed();
  const isComparable = moves.at(-1)?.scores?.setDigest === moves.at(-2)?.scores?.setDigest;
  const [x, y] = [moves.map((move) => move.atMs), scores.map((score) => score?.value ?? NaN)];
  // Leave space for the last version's label, and for the labels above the best value.
  const [start, end] = [Math.min(...x), Math.max(...x)];
  const [least, most] = [Math.min(...y.filter(Number.isFinite)), Math.max(...y.filter(Number.isFinite))];
  return (
    <figure>
      <figcaption>
        <span class="muted truncate" title={name}>{name}</span>
        <span>
          <b class="trend-value">{current ? formatValue(current.value, isShare) : "not measured"}</b>
          {current && previous && isComparable && (
            <span class="muted small"> {formatDifference(current.value - previous.value, isShare)} against version {moves.at(-2)?.version}</span>
          )}
        </span>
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
