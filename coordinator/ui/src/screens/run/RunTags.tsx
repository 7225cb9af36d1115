import type { Run } from "../../api";
import { sortedEntries } from "./tasks";

/** A run's tags, as `NAME` or `NAME=VALUE`. */
export function RunTags({ run }: { run: Run }) {
  const tags = sortedEntries(run.tags).map(([name, value]) => (value ? `${name}=${value}` : name));
  return <>{tags.map((tag) => <span key={tag} class="chip tone-idle" title={tag}>{tag}</span>)}</>;
}
