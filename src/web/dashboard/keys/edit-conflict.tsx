import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { ByteString } from "../../../base/byte-string.ts";
import { Alert } from "../alert.tsx";
import { useAction } from "../hooks.ts";
import { ObjectView } from "../kubernetes/object-view.tsx";
import { FullValueView, VersionDiff } from "./key-history.tsx";
import { fetchKey, type KeyAtRevision, type KeyState } from "./store.ts";

interface EditConflictProps {
  readonly keyName: ByteString;
  /** The version with which the edit began; null if the key did not exist. */
  readonly base: KeyAtRevision | null;
  /** Called with the state that the user has seen, and that a save may now replace. */
  readonly onKeepEdit: (seen: KeyState) => void;
}

/**
 * Shows what another client has made of a key that has an unsaved edit. The key is read only on a click, so that the
 * value cannot change between the user's look and their decision.
 */
export function EditConflict({ keyName, base, onKeepEdit }: EditConflictProps) {
  const [other, setOther] = useState<KeyState | null>(null);
  const { isRunning, error, run } = useAction();
  const section = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    if (other !== null) section.current?.scrollIntoView({ block: "nearest" });
  }, [other]);
  return (
    <section ref={section} class="stack scrolled-to" aria-label="Conflict">
      <div class="row">
        <button aria-disabled={isRunning} onClick={() => run(async () => setOther(await fetchKey(keyName)))}>
          Show the other value
        </button>
      </div>
      <Alert error={error} />
      {other?.current === null && <p>The key is deleted.</p>}
      {other?.current && (
        <ObjectView value={other.current.value} diffBaseValue={base?.value ?? ""}>
          <VersionDiff older={base} newer={other.current} />
          <FullValueView version={other.current} startsOpen />
        </ObjectView>
      )}
      {other !== null && (
        <div class="row">
          <button onClick={() => onKeepEdit(other)}>Keep my edit</button>
          <p class="grow muted small">
            {other.current === null
              ? '"Create" then writes the key again, without a lease.'
              : '"Save" then replaces the other value. First copy what you need of it into your edit.'}
          </p>
        </div>
      )}
    </section>
  );
}
