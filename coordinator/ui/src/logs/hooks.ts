// Hooks that read and search the log of one worker.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { ApiError, getJson } from "../api";
import { LogBuffer, type LineRange, type LogLinesResponse } from "./buffer";
import { LogSearch, type LogSearchResponse } from "./search";

const POLL_MS = 1000;
const RETRY_MS = 3000;

/** All lines, those that are not of the stage's server, or those that `runyard why` shows. */
export type LineChoice = "all" | "command" | "failure";

export function readLogLines(worker: string, from: number, count: number, signal?: AbortSignal, show?: LineChoice): Promise<LogLinesResponse> {
  return getJson(`log-lines/${worker}`, { from, count, show }, signal);
}

function isPermanent(error: unknown): boolean {
  return error instanceof ApiError && error.status >= 400 && error.status < 500 && error.status !== 429;
}

interface LogState {
  buffer: LogBuffer;
  error: Error | undefined;
  retry: () => void;
}

/** Keeps the lines that `wanted` picks in a buffer, one request at a time, and polls until the log is complete. */
export function useLogBuffer(worker: string, show: LineChoice, wanted: (total: number) => LineRange): LogState {
  const [{ error }, setStatus] = useState<{ error?: Error }>({});
  const latestWanted = useRef(wanted);
  latestWanted.current = wanted;
  const { buffer, sync, stop } = useMemo(() => {
    const controller = new AbortController();
    const buffer = new LogBuffer((from, count) => readLogLines(worker, from, count, controller.signal, show));
    let timer: ReturnType<typeof setTimeout> | undefined;
    let isRunning = false;
    let isRefreshDue = false;
    const schedule = (pauseMs: number) => {
      clearTimeout(timer);
      timer = setTimeout(() => (document.hidden ? schedule(pauseMs) : void sync(true)), pauseMs);
    };
    const sync = async (refresh: boolean) => {
      isRefreshDue ||= refresh;
      if (isRunning || controller.signal.aborted) return;
      isRunning = true;
      try {
        for (;;) {
          if (isRefreshDue) {
            isRefreshDue = false;
            await buffer.refresh((total) => latestWanted.current(total));
            if (!buffer.isComplete) schedule(POLL_MS);
          } else {
            const range = latestWanted.current(buffer.total);
            if (!(await buffer.load(range))) break;
            // The coordinator has fewer lines than it reported; asking again at once would not help.
            if (!buffer.line(range.end - 1)) throw new Error("a part of the log is unavailable");
          }
          setStatus({});
        }
      } catch (thrown) {
        if (controller.signal.aborted) return;
        setStatus({ error: thrown as Error });
        if (!isPermanent(thrown)) schedule(RETRY_MS);
      }
      isRunning = false;
    };
    const stop = () => {
      controller.abort();
      clearTimeout(timer);
    };
    return { buffer, sync, stop };
  }, [worker, show]);

  useEffect(() => {
    void sync(true);
    return stop;
  }, [buffer]);
  const { start, end } = wanted(buffer.total);
  useEffect(() => void sync(false), [start, end]);
  return { buffer, error, retry: () => void sync(true) };
}

interface SearchState {
  search: LogSearch;
  isSearching: boolean;
  error: Error | undefined;
}

/** Searches a log of `total` lines for `text`, and goes on as the log grows. */
export function useLogSearch(worker: string, show: LineChoice, text: string, total: number): SearchState {
  const [, setVersion] = useState(0);
  const job = useMemo(() => {
    const controller = new AbortController();
    const search = new LogSearch((from, limit) => getJson<LogSearchResponse>(`log-search/${worker}`, { text, from, limit, show }, controller.signal));
    return { controller, search, isRunning: false, isCaughtUp: false };
  }, [worker, show, text]);
  useEffect(() => () => job.controller.abort(), [job]);
  useEffect(() => {
    if (text === "" || job.isRunning || job.search.covers(total) || isPermanent(job.search.error)) return;
    job.isRunning = true;
    // After an error, the pause keeps the next render from asking again at once.
    void new Promise((resolve) => setTimeout(resolve, job.search.error ? RETRY_MS : 0))
      .then(() => job.search.advance(total))
      .then(() => {
        if (job.controller.signal.aborted) return;
        job.isRunning = false;
        job.isCaughtUp ||= job.search.covers(total);
        setVersion((version) => version + 1);
      });
  });
  return { search: job.search, isSearching: text !== "" && total > 0 && !job.isCaughtUp && !job.search.error, error: job.search.error };
}
