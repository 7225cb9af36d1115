// The log of one worker, with its toolbar. The URL parameters are `line`, `find`, `times` and `hide`.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { apiUrl } from "../api";
import { ErrorBox, Icon, Notice, SearchInput } from "../components";
import { formatCount, plural } from "../format";
import { hrefWith, setParams, useParam } from "../router";
import { useLogBuffer, useLogSearch, type LineChoice } from "./hooks";
import { markMatches, visibleText } from "./ansi";
import { AnsiText } from "./AnsiText";
import type { LineRange } from "./buffer";
import { formatLineRange, parseLineRange, ROW_HEIGHT, ScrollGeometry } from "./geometry";
import { FOLLOW, LogRows } from "./LogRows";

/** Rows shown above a linked line. */
const CONTEXT_ROWS = 6;
/** Rows do not wrap, so a selected line of this length is also shown whole below them. */
const WRAPPED_CHARS_MIN = 120;

interface LogViewerProps {
  worker: string;
  /** Shown above the lines. */
  notice?: ComponentChildren;
  /** The start of the toolbar. */
  children?: ComponentChildren;
}

export function LogViewer(props: LogViewerProps) {
  const show = useParam("hide")[0] === "server" ? "command" : "all";
  // Line numbers, and thus the scroll position, hold only for one worker and one choice of lines.
  return <LogLines key={`${props.worker} ${show}`} {...props} show={show} />;
}

function LogLines({ worker, show, notice, children }: LogViewerProps & { show: LineChoice }) {
  const [line] = useParam("line");
  const [find] = useParam("find");
  const [times, setTimes] = useParam("times");
  const selection = parseLineRange(line);
  const [offset, setOffset] = useState(selection ? (selection.start - CONTEXT_ROWS) * ROW_HEIGHT : FOLLOW);
  const [viewportHeight, setViewportHeight] = useState(600);
  const { buffer, error, retry } = useLogBuffer(worker, show, (total) => new ScrollGeometry(total, viewportHeight).rows(offset));
  const geometry = new ScrollGeometry(buffer.total, viewportHeight);
  const selectedSpans = selection && selection.end - selection.start === 1 ? buffer.line(selection.start)?.spans : undefined;

  const reveal = ({ start, end }: LineRange) => {
    const firstVisible = Math.ceil(geometry.clamp(offset) / ROW_HEIGHT);
    setOffset(geometry.reveal(Math.max(Math.min(firstVisible, end - 1), start), offset));
  };
  useLayoutEffect(() => {
    if (selection && buffer.isLoaded) reveal(selection);
  }, [line]);
  // The wrapped copy of a long line takes space from the rows, and must not cover that line.
  const lastGeometry = useRef(geometry);
  useLayoutEffect(() => {
    const last = lastGeometry.current;
    const wasVisible = selection && last.reveal(selection.start, offset) === last.clamp(offset);
    if (wasVisible && buffer.isLoaded && offset !== FOLLOW && viewportHeight < last.viewportHeight) reveal(selection);
    lastGeometry.current = geometry;
  });
  // A link names the worker, so that it still leads to the same line after a retry.
  const linkTo = (range: LineRange) => ({ task: worker, line: formatLineRange(range) });
  const select = (range: LineRange) => {
    setParams(linkTo(range));
    reveal(range);
  };
  const toggleFollow = () => {
    if (offset !== FOLLOW) setParams({ line: undefined });
    setOffset(offset === FOLLOW ? geometry.offsetMax : FOLLOW);
  };

  return (
    <div class="log-viewer">
      <div class="log-toolbar">
        {children}
        <span class="grow" />
        <LogFinder worker={worker} show={show} text={find} total={buffer.isLoaded ? buffer.total : undefined} line={selection?.start} onFind={(start) => select({ start, end: start + 1 })} />
        <button type="button" aria-pressed={times !== ""} onClick={() => setTimes(times ? "" : "1")}>Timestamps</button>
        {(show === "command" || buffer.hasServerLines) && (
          <button type="button" class="log-hide-server" aria-pressed={show === "command"} onClick={() => setParams({ hide: show === "command" ? undefined : "server", line: undefined })}>Hide the server</button>
        )}
        {buffer.isLoaded && !buffer.isComplete && <button type="button" aria-pressed={offset === FOLLOW} onClick={toggleFollow}>Follow</button>}
        <a class="button" href={apiUrl(`log-file/${worker}`)} download title="Download the log" aria-label="Download the log"><Icon name="download" /></a>
      </div>
      {error && <ErrorBox error={error} onRetry={retry} />}
      {notice}
      {buffer.note && <Notice>{buffer.note}</Notice>}
      {buffer.isLoaded && selection && selection.start >= buffer.total && (
        <Notice>The link names line {formatCount(selection.start + 1)}, but this log has {plural(buffer.total, "line")}.</Notice>
      )}
      <LogRows
        buffer={buffer}
        geometry={geometry}
        offset={offset}
        onScroll={setOffset}
        onResize={setViewportHeight}
        selection={selection}
        onSelect={select}
        hrefOf={(range) => hrefWith(linkTo(range))}
        highlight={find}
        showTimes={times !== ""}
      />
      {selectedSpans && visibleText(selectedSpans).length >= WRAPPED_CHARS_MIN && (
        <div class="terminal log-wrapped" role="region" aria-label="The selected line" tabIndex={0}><AnsiText spans={markMatches(selectedSpans, find)} /></div>
      )}
      <div class="log-status">
        <span class="number">{buffer.isLoaded ? `${plural(buffer.total, "line")} · ${buffer.isComplete ? "complete" : "live"}` : error ? "" : "Loading…"}</span>
        <span class="grow truncate log-hint">Click a line number for its link and its whole text; shift-click for a range</span>
        <button type="button" class="quiet" onClick={() => setOffset(0)}><Icon name="up" size={12} /> Start</button>
        <button type="button" class="quiet" onClick={() => setOffset(FOLLOW)}><Icon name="down" size={12} /> End</button>
      </div>
    </div>
  );
}

interface LogFinderProps {
  worker: string;
  show: LineChoice;
  text: string;
  /** Unknown until the log has loaded. */
  total: number | undefined;
  /** The index of the selected line. */
  line: number | undefined;
  onFind: (line: number) => void;
}

/** The search field. Enter goes to the next match, and Shift+Enter to the previous one. */
function LogFinder({ worker, show, text, total, line, onFind }: LogFinderProps) {
  const { search, isSearching, error } = useLogSearch(worker, show, text, total ?? 0);
  const { matches } = search;
  /** The text whose first match is shown when it arrives. A link to a line keeps that line. */
  const pendingText = useRef(line === undefined ? text : undefined);
  useEffect(() => {
    if (pendingText.current !== text || matches[0] === undefined) return;
    pendingText.current = undefined;
    onFind(matches[0]);
  });
  const change = (next: string) => {
    pendingText.current = next;
    setParams({ find: next });
  };
  const step = (direction: 1 | -1) => {
    const match = search.neighbor(line, direction);
    if (match !== undefined) onFind(match);
  };
  const handleKey = (event: KeyboardEvent) => {
    if (event.key === "Enter" && event.target instanceof HTMLInputElement && event.target.value === text) step(event.shiftKey ? -1 : 1);
  };
  const position = line === undefined ? 0 : matches.indexOf(line) + 1;
  const count = formatCount(matches.length) + (isSearching || search.isTruncated ? "+" : "");
  const found = position > 0 ? `${formatCount(position)} of ${count}` : `${count} ${count === "1" ? "match" : "matches"}`;
  return (
    <div class="log-finder" role="search" onKeyDown={handleKey}>
      <span class={`log-matches number ${error ? "bad" : "muted"}`} role="status">
        {text && total !== undefined && (error ? `The search failed: ${error.message}` : matches.length > 0 ? found : isSearching ? "Searching…" : "No matches")}
      </span>
      {matches.length > 0 && (
        <>
          <button type="button" class="quiet" aria-label="Previous match" title="Previous match (Shift+Enter)" onClick={() => step(-1)}><Icon name="up" /></button>
          <button type="button" class="quiet" aria-label="Next match" title="Next match (Enter)" onClick={() => step(1)}><Icon name="down" /></button>
        </>
      )}
      <SearchInput key="input" label="Search the log" value={text} onChange={change} />
    </div>
  );
}
