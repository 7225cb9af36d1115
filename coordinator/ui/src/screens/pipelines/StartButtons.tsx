// The buttons that start a run at a ref or repeat one, and their form.

import "./pipelines.css";

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { ApiError, refreshQueries, rpc, useRpc, type GetParametersResponse, type Parameter, type PipelineSummary, type Query, type SubmitResponse } from "../../api";
import { CliCommand, Dialog, ErrorBox, Loading, Message } from "../../components";
import { links, navigate } from "../../router";
import { roleIncludes, useRole } from "../../session";
import { startWarnings } from "../run/startWarnings";
import { changedParams, describeParameter, idempotencyKey, type Edits, type FailedStart } from "./form";

interface OpenerProps {
  label: string;
  title: string;
  kind?: string;
  form: (close: () => void) => ComponentChildren;
}

/** A button that opens a form. A viewer gets none. */
function Opener({ label, title, kind, form }: OpenerProps) {
  const [isOpen, setOpen] = useState(false);
  const close = () => setOpen(false);
  if (!roleIncludes(useRole(), "submitter")) return null;
  return (
    <>
      <button type="button" class={kind} title={title} onClick={() => setOpen(true)}>{label}</button>
      {isOpen && <Dialog title={title} onClose={close}>{form(close)}</Dialog>}
    </>
  );
}

export function StartButton({ pipeline, defaultBranch }: { pipeline: PipelineSummary; defaultBranch: string }) {
  const form = (close: () => void) => <RefForm pipeline={pipeline} defaultBranch={defaultBranch} onClose={close} />;
  return <Opener label="Start a run" title={`Start ${pipeline.name || pipeline.file}`} kind="primary" form={form} />;
}

export function RepeatButton({ run }: { run: string }) {
  return <Opener label="Repeat" title={`Repeat ${run}`} form={(close) => <RepeatForm run={run} onClose={close} />} />;
}

function RefForm({ pipeline: { repository, file }, defaultBranch, onClose }: { pipeline: PipelineSummary; defaultBranch: string; onClose: () => void }) {
  const [draft, setDraft] = useState(defaultBranch);
  // Each ref costs the coordinator a request to the git server, so the draft is not looked up while it is typed.
  const [ref, setRef] = useState(defaultBranch);
  const [releases, setReleases] = useState(false);
  const target = { repository, file, ref };
  const query = useRpc("Pipelines/GetParameters", ref ? target : null, { intervalMs: 0 });
  const preview = query.isLoading || query.error ? undefined : query.data;
  const mayRelease = preview?.no_promote === "";
  // The ref may have moved since the preview, so only the user's tick lets a run release.
  const noPromote = !(mayRelease && releases);
  const applyDraft = () => setRef(draft.trim());
  const applyOnEnter = (event: KeyboardEvent) => {
    if (event.key !== "Enter" || draft.trim() === ref) return;
    event.preventDefault();
    applyDraft();
  };
  return (
    <RunForm
      query={query}
      isCurrent={draft.trim() === ref}
      cli={["run", `--ref=${ref}`, "--repo", repository, "-f", file, ...(noPromote ? ["--no-promote"] : [])]}
      start={(params, key) => rpc("Pipelines/Start", { ...target, params, idempotency_key: key, no_promote: noPromote })}
      onClose={onClose}
    >
      <label class="field">
        Branch, tag or commit
        <input name="ref" class="mono" required autocomplete="off" spellcheck={false} value={draft} onInput={(event) => setDraft(event.currentTarget.value)} onBlur={applyDraft} onKeyDown={applyOnEnter} />
        {preview && <small>Now at commit <code>{preview.commit.slice(0, 12)}</code></small>}
      </label>
      {mayRelease && <label><input type="checkbox" name="releases" checked={releases} onChange={(event) => setReleases(event.currentTarget.checked)} />Let it register, promote and deploy</label>}
    </RunForm>
  );
}

function RepeatForm({ run, onClose }: { run: string; onClose: () => void }) {
  const query = useRpc("Pipelines/GetParameters", { run }, { intervalMs: 0 });
  return (
    <RunForm query={query} isCurrent cli={["run", "--repeat", run]} start={(params, key) => rpc("Pipelines/Repeat", { run, params, idempotency_key: key })} onClose={onClose}>
      <p class="muted">The new run has the same code, pipeline and data versions. Stages that do not change come from the cache. Gates compare with today's champion.</p>
    </RunForm>
  );
}

interface RunFormProps {
  query: Query<GetParametersResponse>;
  /** Whether `query` is for what the fields in `children` say. */
  isCurrent: boolean;
  /** The arguments of the equivalent command, without the parameters. */
  cli: string[];
  start: (params: Record<string, string>, idempotencyKey: string) => Promise<SubmitResponse>;
  onClose: () => void;
  children: ComponentChildren;
}

function RunForm({ query, isCurrent, cli, start, onClose, children }: RunFormProps) {
  const [edits, setEdits] = useState<Edits>(new Map());
  const [isPending, setPending] = useState(false);
  const [failure, setFailure] = useState<FailedStart>();
  const preview = query.isLoading || query.error ? undefined : query.data;
  const params = changedParams(preview?.parameters ?? [], edits);
  const args = [...cli, ...params.flatMap(([name, value]) => ["-p", `${name}=${value}`])];
  const request = JSON.stringify(args);
  const canStart = preview !== undefined && isCurrent && !isPending;
  const showRun = ({ run, warnings }: SubmitResponse) => {
    startWarnings.set({ run, warnings });
    navigate(links.run(run));
    refreshQueries();
  };
  const submit = (event: Event) => {
    event.preventDefault();
    if (!canStart) return;
    setPending(true);
    const key = idempotencyKey(request, failure);
    const fail = (error: Error) => setFailure({ request, key, error, status: error instanceof ApiError ? error.status : 0 });
    start(Object.fromEntries(params), key).then(showRun, fail).finally(() => setPending(false));
  };
  return (
    <form class="stack run-form" onSubmit={submit}>
      {children}
      {query.isLoading && <Loading />}
      {query.error && <ErrorBox error={query.error} onRetry={query.refresh} />}
      {preview?.parameters.map((parameter) => (
        <ParameterField key={parameter.name} parameter={parameter} value={edits.get(parameter.name) ?? parameter.value ?? ""} onChange={(value) => setEdits(new Map(edits).set(parameter.name, value))} />
      ))}
      {preview?.no_promote && <p class="muted">Gates will judge, but nothing will be promoted or deployed: <Message text={preview.no_promote} />.</p>}
      <CliCommand args={args} />
      {failure?.request === request && isCurrent && !isPending && <ErrorBox error={failure.error} />}
      <div class="row dialog-buttons">
        <button type="button" onClick={onClose}>Close</button>
        <button type="submit" class="primary" disabled={!canStart}>Start</button>
      </div>
    </form>
  );
}

function ParameterField({ parameter, value, onChange }: { parameter: Parameter; value: string; onChange: (value: string) => void }) {
  const choices = parameter.choices.length === 0 && parameter.kind === "bool" ? ["true", "false"] : parameter.choices;
  const common = { name: `param:${parameter.name}`, value, required: parameter.value === undefined, disabled: parameter.fixed };
  return (
    <label class="field">
      <code>{parameter.name}</code>
      {choices.length > 0 ? (
        <select {...common} onChange={(event) => onChange(event.currentTarget.value)}>
          {[...new Set([...choices, value])].map((choice) => <option key={choice} value={choice}>{choice}</option>)}
        </select>
      ) : (
        <input {...common} class="mono" autocomplete="off" spellcheck={false} onInput={(event) => onChange(event.currentTarget.value)} />
      )}
      <small>{describeParameter(parameter)}</small>
    </label>
  );
}
