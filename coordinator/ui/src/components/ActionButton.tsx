import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { refreshQueries } from "../api";
import { roleIncludes, useRole, type Role } from "../session";
import { CliCommand } from "./CliCommand";
import { Dialog } from "./Dialog";
import { ErrorBox } from "./Notices";

interface ActionProps {
  /** The text of the button, and of the dialog's confirming button. */
  label: string;
  /** The dialog's question, such as `Cancel digits-3?`. */
  title: string;
  /** The role that the action needs in the project. */
  role: Role;
  /** Whether the dialog asks for a reason. */
  reason?: "optional" | "required";
  /** Returns the arguments of the equivalent `runyard` command. */
  cli: (reason: string) => string[];
  /** Performs the action. Its error is shown in the dialog. All queries are refreshed afterwards. */
  perform: (reason: string) => Promise<unknown>;
  kind?: "primary" | "danger";
  /** What the action will do. */
  children?: ComponentChildren;
}

/** A button that changes the cluster after a confirmation. Without the role, it is disabled and says why. */
export function ActionButton(props: ActionProps) {
  const [isOpen, setOpen] = useState(false);
  const isAllowed = roleIncludes(useRole(), props.role);
  return (
    <>
      <button
        type="button"
        class={props.kind}
        disabled={!isAllowed}
        title={isAllowed ? undefined : `Requires the ${props.role} role in this project`}
        onClick={() => setOpen(true)}
      >
        {props.label}
      </button>
      {isOpen && <Confirmation {...props} onClose={() => setOpen(false)} />}
    </>
  );
}

function Confirmation({ label, title, reason: asksReason, cli, perform, kind, children, onClose }: ActionProps & { onClose: () => void }) {
  const [reason, setReason] = useState("");
  const [isPending, setPending] = useState(false);
  const [error, setError] = useState<Error>();
  const submit = (event: Event) => {
    event.preventDefault();
    if (isPending) return;
    setPending(true);
    setError(undefined);
    perform(reason.trim()).then(onClose, setError).finally(() => {
      setPending(false);
      refreshQueries();
    });
  };
  return (
    <Dialog title={title} onClose={onClose}>
      <form class="stack" onSubmit={submit} onInput={() => setError(undefined)}>
        {children && <div class="muted">{children}</div>}
        {asksReason && (
          <label class="field">
            {asksReason === "optional" ? "Reason (optional)" : "Reason"}
            <input name="reason" autocomplete="off" required={asksReason === "required"} value={reason} onInput={(event) => setReason(event.currentTarget.value)} />
          </label>
        )}
        <CliCommand args={cli(reason.trim())} />
        {error && <ErrorBox error={error} />}
        <div class="row dialog-buttons">
          <button type="button" onClick={onClose}>Close</button>
          <button type="submit" class={kind === "danger" ? "primary danger" : "primary"} disabled={isPending}>{label}</button>
        </div>
      </form>
    </Dialog>
  );
}
