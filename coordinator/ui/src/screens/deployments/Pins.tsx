// The pins that make releases wait, and the buttons that set and remove one.

import { rpc, useRpc, type ReleasePin } from "../../api";
import { ActionButton, Loaded, Message, Notice } from "../../components";

/** Absent once a user has pinned `name`. A rollback's pin ends with the next approval, so it can still be made to last. */
export function PinButton({ name, pins }: { name: string; pins: ReleasePin[] }) {
  if (pins.some((it) => it.name === name && !it.from_rollback)) return null;
  return (
    <ActionButton
      label={pins.some((it) => it.name === name) ? "Keep pinned" : "Pin"}
      title={`Pin ${name}?`}
      role="operator"
      reason="required"
      cli={(reason) => ["pin", name, `--reason=${reason || "TEXT"}`]}
      perform={(reason) => rpc("Models/Pin", { name, reason })}
    >
      Runs still train and are judged, but each release waits for an operator. A rollout in progress is paused. This pin stays after an approval.
    </ActionButton>
  );
}

export function Pins({ pins }: { pins: ReleasePin[] }) {
  return <>{pins.map((pin) => <PinNotice key={pin.message} pin={pin} />)}</>;
}

function PinNotice({ pin: { name, message } }: { pin: ReleasePin }) {
  return (
    <Notice>
      <div class="row">
        <p class="pin-message"><b>Releases wait for an operator:</b> <Message text={message} /></p>
        <ActionButton
          label="Unpin"
          title={`Unpin ${name || "this project's triggers"}?`}
          role="operator"
          reason="optional"
          cli={(reason) => ["unpin", name || "--restore", ...(reason ? [`--reason=${reason}`] : [])]}
          perform={(reason) => rpc("Models/Unpin", { name, restore: !name, reason })}
        >
          <UnpinEffects name={name} />
        </ActionButton>
      </div>
    </Notice>
  );
}

function UnpinEffects({ name }: { name: string }) {
  const query = useRpc("Models/Unpin", { name, restore: !name, dry_run: true }, { intervalMs: 0 });
  return <Loaded query={query}>{({ notes }) => <ul>{notes.map((note) => <li key={note}><Message text={note} /></li>)}</ul>}</Loaded>;
}
