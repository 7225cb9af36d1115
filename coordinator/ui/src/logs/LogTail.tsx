import { useState } from "preact/hooks";
import { useQuery } from "../api";
import { parseLine, PLAIN } from "./ansi";
import { AnsiText } from "./AnsiText";
import { readLogLines } from "./hooks";

/** Shows the last lines of a worker's log, or nothing while it is empty. */
export function LogTail({ worker, count }: { worker: string; count: number }) {
  const [completeWorker, setCompleteWorker] = useState("");
  const load = async (signal: AbortSignal) => {
    const tail = await readLogLines(worker, -count, count, signal);
    if (tail.is_complete) setCompleteWorker(worker);
    return tail;
  };
  const { data, error } = useQuery(["log-tail", worker, count], load, { intervalMs: completeWorker === worker ? 0 : 3000 });
  if (!data) return error ? <p class="muted">The log is unavailable: {error.message}</p> : null;
  if (data.lines.length === 0) return data.note ? <p class="muted">{data.note}</p> : null;
  let style = PLAIN;
  return (
    <div class="terminal log-tail" role="region" aria-label={`The end of the log of ${worker}`} tabIndex={0}>
      <div>
        {data.lines.map(({ text }, index) => {
          const { spans, endStyle } = parseLine(text, style);
          style = endStyle;
          return <p key={data.from + index}><AnsiText spans={spans} /></p>;
        })}
      </div>
    </div>
  );
}
