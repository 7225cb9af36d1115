// The scores of a champion that does worse than at its release.

import { Stats } from "../../components";
import { plural } from "../../format";
import { formatValue } from "./figures";
import type { ChampionMetric } from "./record";

export function ChampionScores({ metric }: { metric: ChampionMetric }) {
  const score = (value: number | null) => (value === null ? "no score" : formatValue(value, metric.is_share));
  return (
    <Stats
      items={[
        ["Champion at its release", score(metric.released), `${metric.check}, on ${plural(metric.examples, "shared example")}`],
        ["Champion now", score(metric.today), metric.unanswered > 0 && `no answer on ${plural(metric.unanswered, "example")}`],
        ["Candidate's score", score(metric.candidate), `${metric.candidate_passes ? "passes" : "does not pass"} against the released results`],
      ]}
    />
  );
}
