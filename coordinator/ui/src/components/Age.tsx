// Times that count on while they are shown.

import { useEffect, useState } from "preact/hooks";
import { formatAge, formatDuration, formatTime } from "../format";

/** Returns the current time, and renders the component again every `intervalMs` unless that is 0. */
export function useNow(intervalMs = 1000): number {
  const [, setTick] = useState(0);
  useEffect(() => {
    if (intervalMs === 0) return;
    const timer = setInterval(() => setTick((tick) => tick + 1), intervalMs);
    return () => clearInterval(timer);
  }, [intervalMs]);
  return Date.now();
}

/** Shows how long ago `ms` was, with the full time as a tooltip. Shows nothing for 0. */
export function Age({ ms }: { ms: number }) {
  const now = useNow(Date.now() - ms < 60_000 ? 1000 : 30_000);
  return ms ? <time class="nowrap" title={formatTime(ms)}>{formatAge(now - ms)}</time> : null;
}

/** Shows the duration of something that has started, up to now if `endedMs` is 0. */
export function Elapsed({ startedMs, endedMs }: { startedMs: number; endedMs: number }) {
  const now = useNow(startedMs && !endedMs ? 1000 : 0);
  return startedMs ? <span class="nowrap number">{formatDuration((endedMs || now) - startedMs)}</span> : null;
}
