import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { formatSize } from "../../../base/config/amounts.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { hasErrorName } from "../../../client-core/classify.ts";
import { Alert } from "../alert.tsx";
import { editableText, formatCount, formatLeaseId, displayText, toUtf8ByteString } from "../format.ts";
import { hasChangedAfter } from "./history.ts";
import { useAction } from "../hooks.ts";
import { KeyHistoryPanel } from "./key-history.tsx";
import { ObjectView } from "../kubernetes/object-view.tsx";
import { fetchKey, putOrDeleteKeyIfUnchanged, type KeyState, type KeyAtRevision } from "./store.ts";

/** The content of the text field. */
interface Draft {
  readonly text: string;
  readonly isBase64: boolean;
}

function draftFromVersion(source: KeyAtRevision | null): Draft {
  const value = source?.value ?? "";
  const text = editableText(value);
  return { text: text ?? btoa(value), isBase64: text === null };
}

function draftToBytes({ text, isBase64 }: Draft): ByteString {
  try {
    return isBase64 ? atob(text) : toUtf8ByteString(text);
  } catch (cause) {
    throw new Error("The value is not valid base64.", { cause });
  }
}

/**
 * Restores an old value, unless the key has changed since the page read it. If the key exists, it keeps its current
 * lease. If the key was deleted, it is attached to the restored version's lease.
 */
async function restoreVersion({ key, value, lease }: KeyAtRevision, seen: KeyState): Promise<void> {
  if (seen.current !== null) return putOrDeleteKeyIfUnchanged(key, value, seen.current);
  // Another client may have created and deleted the key since it was read. A transaction's comparison cannot detect
  // that, so check the key's history.
  if (await hasChangedAfter(key, seen.revisionWhenRead)) {
    throw new Error("Nothing was written: another client has changed the key.");
  }
  try {
    await putOrDeleteKeyIfUnchanged(key, value, null, lease);
  } catch (cause) {
    if (!hasErrorName(cause, "leaseNotFound")) throw cause;
    const ended = `lease ${formatLeaseId(lease)} has ended`;
    if (!confirm(`The ${ended}. Restore the key without a lease, so that it never expires?`)) {
      throw new Error(`Nothing was written: the ${ended}.`, { cause });
    }
    await putOrDeleteKeyIfUnchanged(key, value, null);
  }
}

/** Focuses an element when it appears. On a phone, this also scrolls to it. */
function useFocusOnMount<E extends HTMLElement>() {
  const element = useRef<E>(null);
  useLayoutEffect(() => element.current?.focus(), []);
  return element;
}

interface KeyEditorProps {
  readonly keyName: ByteString;
  /** The revision of the key's latest change that the page's watch has reported. */
  readonly latestModRevision: number;
  readonly mayWrite: boolean;
  readonly onWritten: (key: ByteString) => void;
}

/**
 * Edits one key. A change by another client never replaces the draft, and a save never overwrites a version that the
 * user has not seen.
 */
export function KeyEditor({ keyName, latestModRevision, mayWrite, onWritten }: KeyEditorProps) {
  const heading = useFocusOnMount<HTMLHeadingElement>();
  const [state, setState] = useState<KeyState | null>(null);
  const [loads, setLoads] = useState(0);
  const [draft, setDraft] = useState(draftFromVersion(null));
  const { isRunning, error, run } = useAction();
  const current = state?.current ?? null;
  const isOutdated = !isRunning && state !== null && latestModRevision > state.revisionWhenRead;

  const load = async (): Promise<void> => {
    const loaded = await fetchKey(keyName);
    setState(loaded);
    setLoads((count) => count + 1);
    setDraft(draftFromVersion(loaded.current));
  };
  const change = async (write: Promise<void>): Promise<void> => {
    await write;
    onWritten(keyName);
    await load();
  };
  const save = async (): Promise<void> =>
    change(putOrDeleteKeyIfUnchanged(keyName, draftToBytes(draft), current));
  const remove = async (): Promise<void> => {
    if (confirm(`Delete ${displayText(keyName)}?`))
      await change(putOrDeleteKeyIfUnchanged(keyName, null, current));
  };
  const restore = async (version: KeyAtRevision, seen: KeyState): Promise<void> => {
    await restoreVersion(version, seen);
    onWritten(keyName);
    run(load);
    heading.current?.focus();
  };
  useLayoutEffect(() => run(load), []);

  return (
    <section class="card stack" aria-label="Editor">
      <div>
        <h2 ref={heading} class="mono" tabIndex={-1}>
          {displayText(keyName)}
        </h2>
        <p class="muted small" role="status">
          {state === null ? isRunning && "Loading…" : describeVersion(current)}
        </p>
      </div>
      {state !== null && (mayWrite || current !== null) && (
        <ObjectView value={current?.value ?? ""}>
          <label class="field">
            {draft.isBase64 ? "Value in base64, because it is not plain text" : "Value"}
            <textarea
              class="mono"
              rows={7}
              spellcheck={false}
              readOnly={!mayWrite}
              value={draft.text}
              onInput={(event) => setDraft({ ...draft, text: event.currentTarget.value })}
            />
          </label>
        </ObjectView>
      )}
      {isOutdated && error === null && (
        <p class="notice warning" role="status">
          Another client has changed this key. Reload to see it.
        </p>
      )}
      <Alert error={error} />
      <div class="row">
        {mayWrite && state !== null && (
          <button class="primary" aria-disabled={isRunning} onClick={() => run(save)}>
            {current === null ? "Create" : "Save"}
          </button>
        )}
        <button aria-disabled={isRunning} onClick={() => run(load)}>
          Reload
        </button>
        <span class="grow" />
        {mayWrite && current !== null && (
          <button class="bad" aria-disabled={isRunning} onClick={() => run(remove)}>
            Delete
          </button>
        )}
      </div>
      {state !== null && (
        <KeyHistoryPanel
          key={loads}
          keyName={keyName}
          revisionWhenRead={state.revisionWhenRead}
          onRestore={mayWrite ? (version) => restore(version, state) : null}
        />
      )}
    </section>
  );
}

function describeVersion(shown: KeyAtRevision | null): string {
  if (shown === null) return "This key does not exist.";
  const { version, modRevision, value, lease } = shown;
  const facts = `Version ${formatCount(version)} · revision ${formatCount(modRevision)} · ${formatSize(value.length)}`;
  return lease === "0" ? facts : `${facts} · lease ${formatLeaseId(lease)}`;
}

interface NewKeyFormProps {
  readonly prefix: string;
  /** Called with the created key, or with null if the user has cancelled. */
  readonly onDone: (key: ByteString | null) => void;
}

export function NewKeyForm({ prefix, onDone }: NewKeyFormProps) {
  const input = useFocusOnMount<HTMLInputElement>();
  const [key, setKey] = useState(prefix);
  const [value, setValue] = useState("");
  const { isRunning, error, run } = useAction();
  const submit = (event: Event): void => {
    event.preventDefault();
    run(async () => {
      await putOrDeleteKeyIfUnchanged(toUtf8ByteString(key), toUtf8ByteString(value), null);
      onDone(toUtf8ByteString(key));
    });
  };
  return (
    <form class="card stack" onSubmit={submit}>
      <h2>New key</h2>
      <label class="field">
        Key
        <input
          ref={input}
          class="mono"
          autocapitalize="none"
          spellcheck={false}
          required
          value={key}
          onInput={(event) => setKey(event.currentTarget.value)}
        />
      </label>
      <label class="field">
        Value
        <textarea
          class="mono"
          rows={7}
          spellcheck={false}
          value={value}
          onInput={(event) => setValue(event.currentTarget.value)}
        />
      </label>
      <Alert error={error} />
      <div class="row">
        <button class="primary" aria-disabled={isRunning}>
          Create
        </button>
        <button type="button" onClick={() => onDone(null)}>
          Cancel
        </button>
      </div>
    </form>
  );
}
