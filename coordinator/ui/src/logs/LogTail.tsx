import { useState } from "preact/hooks";
import { useQuery, type WhyResponse } from "../api";
import { parseLine, PLAIN } from "./ansi";
import { AnsiText } from "./AnsiText";
import { readLogLines, type LineChoice } from "./hooks";

const FAILURE_LINES = 12;

/** Shows the lines that `runyard why` prints for a failure. */
export function FailureLog({ why: { log, first_failure } }: { why: WhyResponse }) {
  if (first_failure?.lines.length) return <TailLines worker={first_failure.worker} lines={first_failure.lines} />;
  return log ? <LogTail worker={log} count={FAILURE_LINES} show="failure" /> : null;
}

/** Shows the last lines of a worker's log, or nothing while it is empty. */
export function LogTail({ worker, count, show }: { worker: string; count: number; show?: LineChoice }) {
  const [completeWorker, setCompleteWorker] = useState("");
  const load = async (signal: AbortSignal) => {
    const tail = await readLogLines(worker, -count, count, signal, show);
    if (tail.is_complete) setCompleteWorker(worker);
    return tail;
  };
  const { data, error } = useQuery(["log-tail", worker, count, show], load, { intervalMs: completeWorker === worker ? 0 : 3000 });
  if (!data) return error ? <p class="muted">The log is unavailable: {error.message}</p> : null;
  if (data.lines.length === 0) return data.note ? <p class="muted">{data.note}</p> : null;
  return <TailLines worker={worker} lines={data.lines.map(({ text }) => text)} />;
}

function TailLines({ worker, lines }: { worker: string; lines: string[] }) {
  let style = PLAIN;
  return (
    <div class="terminal log-tail" role="region" aria-label={`The end of the log of ${worker}`} tabIndex={0}>
      <div>
        {lines.map((text, index) => {
          const { spans, endStyle } = parseLine(text, style);
          style = endStyle;
          return <p key={index}><AnsiText spans={spans} /></p>;
        })}
      </div>
    </div>
  );
}
