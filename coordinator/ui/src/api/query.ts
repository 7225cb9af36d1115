// Hooks that load data and keep it current.

import { useEffect, useRef, useState } from "preact/hooks";
import { sessionStore } from "../session";
import { createStore } from "../store";
import { ApiError, rpc, type RpcName, type RpcRequest, type RpcResponse } from "./client";

const DEFAULT_INTERVAL_MS = 5000;
const SETTLED_INTERVAL_MS = 60_000;
const CACHED_QUERIES_MAX = 20;

export interface Query<T> {
  /** The last successful result. It stays when a later request fails. */
  data: T | undefined;
  /** Why the last request failed. */
  error: Error | undefined;
  /** When `data` arrived. */
  updatedMs: number;
  /** Whether the first request with this key is still under way. */
  isLoading: boolean;
  refresh: () => void;
}

export interface QueryOptions<T> {
  /** The pause between requests; 5 s by default. Cluster events shorten it. With 0, the data is loaded once. */
  intervalMs?: number;
  /** Keeps the previous key's data until the new key's has arrived, as for a changed filter. */
  keepPrevious?: boolean;
  /** Returns whether the data is unlikely to change. It is then loaded once a minute, regardless of events. */
  isSettled?: (data: T) => boolean;
}

interface QueryResult<T> {
  key: string | null;
  data?: T;
  error?: Error;
  updatedMs: number;
}

const changeCount = createStore(0);

/** Recent results, so that going back shows a screen at once. */
const cache = new Map<string, QueryResult<unknown>>();
sessionStore.subscribe(() => sessionStore.get() || cache.clear());

/** Reloads all polling queries, after an action or a cluster event. */
export function refreshQueries(): void {
  changeCount.set(changeCount.get() + 1);
}

function remember(key: string, result: QueryResult<unknown>): void {
  cache.delete(key);
  cache.set(key, result);
  for (const oldest of [...cache.keys()].slice(0, -CACHED_QUERIES_MAX)) cache.delete(oldest);
}

function isTransient(error: unknown): boolean {
  return error instanceof ApiError && (error.status === 0 || error.status === 429 || error.status > 501);
}

/**
 * Calls `load` now and periodically while the page is visible, one request at a time.
 * `keyParts` identifies the data among all queries, as JSON. With `null`, nothing is loaded.
 */
export function useQuery<T>(keyParts: unknown[] | null, load: (signal: AbortSignal) => Promise<T>, options: QueryOptions<T> = {}): Query<T> {
  const { intervalMs = DEFAULT_INTERVAL_MS, keepPrevious = false } = options;
  const key = keyParts && JSON.stringify(keyParts);
  const [result, setResult] = useState<QueryResult<T>>({ key: null, updatedMs: 0 });
  const latest = useRef({ load, isSettled: options.isSettled });
  latest.current = { load, isSettled: options.isSettled };
  const refresh = useRef(() => {});

  useEffect(() => {
    if (key === null) return;
    const controller = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let isRunning = false;
    let isOutdated = false;
    let last: QueryResult<T> | undefined;
    const poll = () => {
      if (document.hidden && intervalMs > 0) return;
      const isResting = last?.data !== undefined && latest.current.isSettled?.(last.data) && Date.now() - last.updatedMs < SETTLED_INTERVAL_MS;
      if (!isResting) return void run();
      clearTimeout(timer);
      timer = setTimeout(poll, intervalMs);
    };
    const run = async () => {
      isOutdated = isRunning;
      if (isRunning) return;
      isRunning = true;
      clearTimeout(timer);
      let pauseMs = intervalMs;
      try {
        const loaded = { key, data: await latest.current.load(controller.signal), updatedMs: Date.now() };
        if (controller.signal.aborted) return;
        remember(key, loaded);
        setResult((last = loaded));
      } catch (thrown) {
        if (controller.signal.aborted) return;
        const error = thrown instanceof Error ? thrown : new Error(String(thrown));
        if (isTransient(error)) pauseMs ||= DEFAULT_INTERVAL_MS;
        setResult({ updatedMs: 0, ...(last ?? (cache.get(key) as QueryResult<T> | undefined)), key, error });
      }
      isRunning = false;
      if (isOutdated) void run();
      else if (pauseMs > 0) timer = setTimeout(poll, pauseMs);
    };
    refresh.current = () => void run();
    void run();
    const unsubscribe = intervalMs > 0 ? changeCount.subscribe(poll) : undefined;
    return () => {
      controller.abort();
      clearTimeout(timer);
      unsubscribe?.();
      refresh.current = () => {};
    };
  }, [key, intervalMs]);

  const isLoading = key !== null && result.key !== key;
  const cached = isLoading ? (cache.get(key) as QueryResult<T> | undefined) : undefined;
  const shown = key === null ? undefined : isLoading ? (cached ?? (keepPrevious ? result : undefined)) : result;
  return {
    data: shown?.data,
    error: isLoading ? undefined : shown?.error,
    updatedMs: shown?.updatedMs ?? 0,
    isLoading,
    refresh: () => refresh.current(),
  };
}

/** Polls a gRPC method. With a `null` request, nothing is loaded. */
export function useRpc<M extends RpcName>(method: M, request: RpcRequest<M> | null, options?: QueryOptions<RpcResponse<M>>): Query<RpcResponse<M>> {
  return useQuery(request && [method, request], (signal) => rpc(method, request ?? {}, signal), options);
}
