import { useEffect, useState } from "preact/hooks";
import { cleanText, shellQuote } from "../format";
import { currentProject, DEFAULT_PROJECT, sessionStore } from "../session";
import { useStore } from "../store";
import { Icon } from "./Icon";

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  const [outcome, setOutcome] = useState<"check" | "cross">();
  useEffect(() => {
    if (!outcome) return;
    const timer = setTimeout(() => setOutcome(undefined), 1500);
    return () => clearTimeout(timer);
  }, [outcome]);
  const copy = () => void navigator.clipboard.writeText(text).then(() => setOutcome("check"), () => setOutcome("cross"));
  return (
    <button type="button" class="quiet" title={label} aria-label={label} onClick={copy}>
      <Icon name={outcome ?? "copy"} />
    </button>
  );
}

/** A command's arguments after `runyard`, which are quoted here, or a whole line that the coordinator has quoted. */
type CommandText = { args: string[] } | { line: string };

/** Shows a command to copy. It adds `--project` unless `clusterWide` is set. */
export function CliCommand({ clusterWide = false, ...text }: CommandText & { clusterWide?: boolean }) {
  // The shell's current project may be any that the user has.
  const projects = [currentProject(), ...(useStore(sessionStore)?.projects ?? []).map(({ name }) => name)];
  const isOnlyProject = projects.every((name) => name === DEFAULT_PROJECT);
  const project = clusterWide || isOnlyProject ? [] : ["--project", currentProject()];
  // The text that is copied must not differ from the text that is shown.
  const start = "line" in text ? cleanText(text.line) : ["runyard", ...text.args].map(shellQuote).join(" ");
  const command = [start, ...project.map(shellQuote)].join(" ");
  return (
    <span class="cli">
      <code title={command}>{command}</code>
      <CopyButton text={command} label="Copy the command" />
    </span>
  );
}
