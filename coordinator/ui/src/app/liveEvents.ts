// Follows the project's events, so that screens update as soon as something changes.

import { useEffect, useState } from "preact/hooks";
import { apiUrl, refreshQueries } from "../api";

/** Events within this time cause one refresh. */
const REFRESH_DELAY_MS = 1000;
const RECONNECT_DELAY_MS = 3000;

/** Refreshes all queries after events, and when the page becomes visible. Returns whether the stream is open. */
export function useLiveEvents(): boolean {
  const [isOpen, setOpen] = useState(false);
  useEffect(() => {
    let source: EventSource | undefined;
    let refreshTimer: ReturnType<typeof setTimeout> | undefined;
    let reconnectTimer: ReturnType<typeof setTimeout> | undefined;
    const refreshSoon = () => {
      refreshTimer ??= setTimeout(() => {
        refreshTimer = undefined;
        refreshQueries();
      }, REFRESH_DELAY_MS);
    };
    const connect = () => {
      source = new EventSource(apiUrl("events/stream"));
      source.addEventListener("open", () => setOpen(true));
      source.addEventListener("event", refreshSoon);
      for (const name of ["error", "failed", "end"]) source.addEventListener(name, reconnect);
    };
    const reconnect = () => {
      source?.close();
      setOpen(false);
      refreshSoon();
      clearTimeout(reconnectTimer);
      reconnectTimer = setTimeout(connect, RECONNECT_DELAY_MS);
    };
    connect();
    document.addEventListener("visibilitychange", refreshQueries);
    return () => {
      source?.close();
      clearTimeout(refreshTimer);
      clearTimeout(reconnectTimer);
      document.removeEventListener("visibilitychange", refreshQueries);
    };
  }, []);
  return isOpen;
}
