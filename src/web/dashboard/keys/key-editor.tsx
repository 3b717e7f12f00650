import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { formatSize } from "../../../base/config/amounts.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { hasErrorName } from "../../../client/core/classify.ts";
import { Alert } from "../alert.tsx";
import { capitalizedMessage, editableText, formatLeaseId, displayText, toUtf8ByteString } from "../format.ts";
import { hasChangedAfter } from "./history.ts";
import { useAction } from "../hooks.ts";
import { KeyHistoryPanel } from "./key-history.tsx";
import { ObjectView } from "../kubernetes/object-view.tsx";
import { fetchKey, putOrDeleteKeyIfUnchanged, type KeyState, type KeyAtRevision } from "./store.ts";
import type { Draft, UnsavedEdits } from "./unsaved-edits.ts";
import { formatCount } from "../../../base/format.ts";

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

/** Returns the syntax error of `edited` if it would replace a JSON object or array, and otherwise null. */
function newJsonError(stored: ByteString, edited: ByteString): string | null {
  return /^\s*[[{]/.test(stored) && jsonError(stored) === null ? jsonError(edited) : null;
}

function jsonError(value: ByteString): string | null {
  try {
    JSON.parse(editableText(value) ?? value);
    return null;
  } catch (error) {
    return capitalizedMessage(error);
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
  readonly edits: UnsavedEdits;
  readonly onWritten: (key: ByteString) => void;
}

/**
 * Edits one key. A change by another client never replaces the draft, and a save never overwrites a version that the
 * user has not seen.
 */
export function KeyEditor({ keyName, latestModRevision, mayWrite, edits, onWritten }: KeyEditorProps) {
  const heading = useFocusOnMount<HTMLHeadingElement>();
  const unsaved = edits.ofKeys.get(keyName);
  const [state, setState] = useState(unsaved?.base ?? null);
  const [loads, setLoads] = useState(0);
  const [draft, setDraft] = useState(unsaved?.draft ?? draftFromVersion(null));
  const [hasChangedWhileClosed, setChangedWhileClosed] = useState(false);
  const { isRunning, error, run } = useAction();
  const current = state?.current ?? null;
  const isOutdated =
    !isRunning && state !== null && (hasChangedWhileClosed || latestModRevision > state.revisionWhenRead);

  const edit = (text: string, base: KeyState): void => {
    const edited = { ...draft, text };
    if (text === draftFromVersion(base.current).text) edits.ofKeys.delete(keyName);
    else edits.ofKeys.set(keyName, { draft: edited, base });
    setDraft(edited);
  };
  // While a call was under way, the user may have left, returned and typed on. That edit stays.
  const forgetEdit = (): void => {
    if (edits.ofKeys.get(keyName) === unsaved) edits.ofKeys.delete(keyName);
  };
  const mayDiscardEdit = (): boolean =>
    unsaved === undefined || confirm(`Discard the unsaved edit of ${displayText(keyName)}?`);

  const load = async (): Promise<void> => {
    const loaded = await fetchKey(keyName);
    forgetEdit();
    setState(loaded);
    setLoads((count) => count + 1);
    setDraft(draftFromVersion(loaded.current));
    setChangedWhileClosed(false);
  };
  const change = async (write: Promise<void>): Promise<void> => {
    await write;
    forgetEdit();
    onWritten(keyName);
    await load();
  };
  const save = async (): Promise<void> => {
    const value = draftToBytes(draft);
    const fault = newJsonError(current?.value ?? "", value);
    const question = `The stored value is JSON, but the new one is not valid JSON.\n\n${fault}\n\nSave it anyway?`;
    if (fault === null || confirm(question)) await change(putOrDeleteKeyIfUnchanged(keyName, value, current));
  };
  const reload = async (): Promise<void> => {
    if (mayDiscardEdit()) await load();
  };
  const remove = async (): Promise<void> => {
    if (
      confirm(
        `Delete ${displayText(keyName)}${unsaved === undefined ? "" : ", and discard the unsaved edit"}?`,
      )
    )
      await change(putOrDeleteKeyIfUnchanged(keyName, null, current));
  };
  const restore = async (version: KeyAtRevision, seen: KeyState): Promise<void> => {
    if (!mayDiscardEdit()) return;
    await restoreVersion(version, seen);
    forgetEdit();
    onWritten(keyName);
    run(load);
    heading.current?.focus();
  };
  useLayoutEffect(() => {
    if (unsaved === undefined) return run(load);
    // A failure only costs the early warning, because a save compares the revisions itself.
    void fetchKey(keyName).then(
      (latest) => setChangedWhileClosed(latest.current?.modRevision !== current?.modRevision),
      () => {},
    );
  }, []);

  return (
    <section class="card stack" aria-label="Editor">
      <div>
        <h2 ref={heading} class="mono" tabIndex={-1}>
          {displayText(keyName)}
        </h2>
        <p class="muted small" role="status">
          {state === null ? isRunning && "Loading…" : describeVersion(current)}{" "}
          {unsaved !== undefined && <span class="badge warning">Not saved</span>}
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
              readOnly={!mayWrite || isRunning}
              value={draft.text}
              onInput={(event) => edit(event.currentTarget.value, state)}
            />
          </label>
        </ObjectView>
      )}
      {isOutdated && error === null && (
        <p class="notice warning" role="status">
          Another client has changed this key.{" "}
          {unsaved === undefined ? "Reload" : "Copy your edit, then reload"} to see it.
        </p>
      )}
      <Alert error={error} />
      <div class="row">
        {mayWrite && state !== null && (
          <button class="primary" aria-disabled={isRunning} onClick={() => run(save)}>
            {current === null ? "Create" : "Save"}
          </button>
        )}
        <button aria-disabled={isRunning} onClick={() => run(reload)}>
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
  readonly edits: UnsavedEdits;
  /** Called with the created key, or with null if the user has cancelled. */
  readonly onDone: (key: ByteString | null) => void;
}

export function NewKeyForm({ prefix, edits, onDone }: NewKeyFormProps) {
  const input = useFocusOnMount<HTMLInputElement>();
  const [form, setForm] = useState(edits.newKey ?? { key: prefix, value: "" });
  const { key, value } = form;
  const { isRunning, error, run } = useAction();
  const edit = (edited: typeof form): void => {
    edits.newKey = edited.key === prefix && edited.value === "" ? null : edited;
    setForm(edited);
  };
  const cancel = (): void => {
    if (value !== "" && !confirm("Discard the unsaved edit of the new key?")) return;
    edits.newKey = null;
    onDone(null);
  };
  const submit = (event: Event): void => {
    event.preventDefault();
    run(async () => {
      await putOrDeleteKeyIfUnchanged(toUtf8ByteString(key), toUtf8ByteString(value), null);
      if (edits.newKey === form) edits.newKey = null;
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
          readOnly={isRunning}
          onInput={(event) => edit({ key: event.currentTarget.value, value })}
        />
      </label>
      <label class="field">
        Value
        <textarea
          class="mono"
          rows={7}
          spellcheck={false}
          value={value}
          readOnly={isRunning}
          onInput={(event) => edit({ key, value: event.currentTarget.value })}
        />
      </label>
      <Alert error={error} />
      <div class="row">
        <button class="primary" aria-disabled={isRunning}>
          Create
        </button>
        <button type="button" onClick={cancel}>
          Cancel
        </button>
      </div>
    </form>
  );
}
