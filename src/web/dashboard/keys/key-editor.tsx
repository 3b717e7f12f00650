import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { formatSize } from "../../../base/config/amounts.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { hasErrorName } from "../../../client/core/classify.ts";
import { Alert } from "../alert.tsx";
import { useFocusOnMount } from "../focus.ts";
import { formatLeaseId, displayText } from "../format.ts";
import { EditConflict } from "./edit-conflict.tsx";
import { hasChangedAfter } from "./history.ts";
import { useAction } from "../hooks.ts";
import { KeyHistoryPanel, ValueSummary } from "./key-history.tsx";
import { ObjectView } from "../kubernetes/object-view.tsx";
import type { OwnWrites } from "./own-writes.ts";
import {
  fetchKey,
  isSameVersion,
  KeyChangedError,
  leaseAsOtherCause,
  type KeyState,
  type KeyAtRevision,
} from "./store.ts";
import type { UnsavedEdits } from "./unsaved-edits.ts";
import { confirmedValue, ValueField } from "./value-field.tsx";
import { draftFromValue, draftToValue } from "./value-text.ts";
import { formatCount } from "../../../base/format.ts";

/** While the outcome of a write is unknown, the editor reads the key this often. The watch misses changes during an outage. */
const OUTCOME_POLL_MS = 2000;

/**
 * Restores an old value, unless the key has changed since the page read it. If the key exists, it keeps its current
 * lease. If the key was deleted, it is attached to the restored version's lease.
 */
async function restoreVersion(
  { key, value, lease }: KeyAtRevision,
  seen: KeyState,
  writes: OwnWrites,
): Promise<KeyState> {
  if (seen.current !== null) return writes.write(key, value, seen.current);
  // Another client may have created and deleted the key since it was read. A transaction's comparison cannot detect
  // that, so check the key's history.
  if (
    (await hasChangedAfter(key, seen.revisionWhenRead)) &&
    !(writes.isPending(key, null) && writes.explains(key, null, await fetchKey(key)))
  ) {
    throw new Error("Nothing was written: another client has changed the key.");
  }
  try {
    return await writes.write(key, value, null, lease);
  } catch (cause) {
    if (!hasErrorName(cause, "leaseNotFound")) throw cause;
    const ended = `lease ${formatLeaseId(lease)} has ended`;
    if (!confirm(`The ${ended}. Restore the key without a lease, so that it never expires?`)) {
      throw new Error(`Nothing was written: the ${ended}.`, { cause });
    }
    return writes.write(key, value, null);
  }
}

interface KeyEditorProps {
  readonly keyName: ByteString;
  /** The revision of the key's latest change in the watch's list of recent changes, or 0. */
  readonly latestModRevision: number;
  /** The watch may have missed changes up to this revision, for example while the tab was hidden. */
  readonly watchStartRevision: number;
  /** The key's state if the user has just created it, and otherwise null. */
  readonly created: KeyState | null;
  readonly mayWrite: boolean;
  readonly edits: UnsavedEdits;
  readonly onWritten: () => void;
}

/**
 * Edits one key. A change by another client never replaces the draft, and a save never overwrites a version that the
 * user has not seen.
 */
export function KeyEditor({
  keyName,
  latestModRevision,
  watchStartRevision,
  created,
  mayWrite,
  edits,
  onWritten,
}: KeyEditorProps) {
  const heading = useFocusOnMount<HTMLHeadingElement>();
  const unsaved = edits.ofKeys.get(keyName);
  const [state, setState] = useState(unsaved?.base ?? created);
  const [loads, setLoads] = useState(0);
  const current = state?.current ?? null;
  const [draft, setDraft] = useState(() => unsaved?.draft ?? draftFromValue(current?.value ?? ""));
  // The version that the key had before its deletion.
  const [deleted, setDeleted] = useState<KeyAtRevision | null>(null);
  const [hasFoundChange, setFoundChange] = useState(false);
  const [isRestoring, setRestoring] = useState(false);
  const { isRunning, error, run } = useAction();
  const isIdle = state !== null && !isRunning && !isRestoring;
  const isInDoubt = isIdle && !hasFoundChange && edits.writes.isPending(keyName, current);
  // Changes of other keys soon push this key's change out of the watch's list.
  const reportedRevision = useRef(0);
  reportedRevision.current = Math.max(reportedRevision.current, latestModRevision);
  const isSettled = isIdle && !isInDoubt;
  const isOutdated = isSettled && (hasFoundChange || reportedRevision.current > state.revisionWhenRead);
  const mayHaveMissedChange = isSettled && watchStartRevision > state.revisionWhenRead;
  const offersRestore = mayWrite && state !== null && deleted !== null;

  const edit = (text: string, base: KeyState): void => {
    const edited = { ...draft, text };
    const stored = draftFromValue(base.current?.value ?? "");
    if (text === stored.text && draft.isBase64 === stored.isBase64) {
      edits.ofKeys.delete(keyName);
      setDraft(stored);
    } else {
      edits.ofKeys.set(keyName, { draft: edited, base });
      setDraft(edited);
    }
  };
  // While a call was under way, the user may have left, returned and typed on. That edit stays.
  const forgetEdit = (): void => {
    if (edits.ofKeys.get(keyName) === unsaved) edits.ofKeys.delete(keyName);
  };
  const mayDiscardEdit = (): boolean =>
    unsaved === undefined || confirm(`Discard the unsaved edit of ${displayText(keyName)}?`);

  const show = (latest: KeyState): void => {
    setState(latest);
    setLoads((count) => count + 1);
    setDraft(draftFromValue(latest.current?.value ?? ""));
    setDeleted(null);
    setFoundChange(false);
  };
  const load = async (): Promise<void> => {
    const loaded = await fetchKey(keyName);
    forgetEdit();
    show(loaded);
  };
  const showWritten = (written: KeyState): void => {
    show(written);
    if (written.current === null) setDeleted(current);
    onWritten();
  };
  const change = async (write: Promise<KeyState>): Promise<void> => {
    const written = await write.catch((cause: unknown) => {
      if (cause instanceof KeyChangedError) setFoundChange(true);
      throw cause;
    });
    forgetEdit();
    showWritten(written);
  };
  /** Shows an own write whose answer was lost. What the user has typed since then stays. */
  const showLateWrite = async (written: KeyState): Promise<void> => {
    const typed = edits.ofKeys.get(keyName)?.draft;
    edits.ofKeys.delete(keyName);
    showWritten(written);
    if (typed === undefined || draftToValue(typed) === written.current?.value) return;
    edits.ofKeys.set(keyName, { draft: typed, base: written });
    setDraft(typed);
  };
  const save = async (): Promise<void> => {
    const value = confirmedValue(draft, current?.value ?? "");
    if (value !== null) await change(edits.writes.write(keyName, value, current));
  };
  const keepEdit = async (seen: KeyState): Promise<void> => {
    show(seen);
    edit(draft.text, seen);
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
      await change(edits.writes.write(keyName, null, current));
  };
  const restore = async (version: KeyAtRevision, seen: KeyState): Promise<void> => {
    if (!mayDiscardEdit()) return;
    setRestoring(true);
    await change(restoreVersion(version, seen, edits.writes)).finally(() => setRestoring(false));
  };
  /** Reads the key to warn of a change. Returns a function that cancels the warning. */
  const lookForChange = (): (() => void) => {
    let isActive = true;
    // A failure only costs the early warning, because a save compares the revisions itself.
    void fetchKey(keyName).then(
      (latest) => isActive && setFoundChange(!isSameVersion(latest.current, current)),
      () => {},
    );
    return () => (isActive = false);
  };
  useLayoutEffect(() => {
    if (state === null) run(load);
    else if (unsaved !== undefined && !isInDoubt) lookForChange();
  }, []);
  useLayoutEffect(
    () => (mayHaveMissedChange ? lookForChange() : undefined),
    [mayHaveMissedChange, watchStartRevision],
  );
  useLayoutEffect(() => {
    if (state !== null) edits.writes.forgetOutdated(keyName, current);
    // The buttons that delete and restore disappear when they succeed.
    if (document.activeElement === document.body) heading.current?.focus();
  }, [state]);
  useLayoutEffect(() => {
    if (!isInDoubt) return undefined;
    let isActive = true;
    const check = async (): Promise<void> => {
      const latest = await fetchKey(keyName).catch(() => null);
      if (!isActive) return;
      if (latest === null || isSameVersion(latest.current, current))
        timer = setTimeout(check, OUTCOME_POLL_MS);
      else if (edits.writes.explains(keyName, current, latest)) run(() => showLateWrite(latest));
      else setFoundChange(true);
    };
    let timer = setTimeout(check);
    return () => {
      isActive = false;
      clearTimeout(timer);
    };
  }, [isInDoubt, state]);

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
      {offersRestore && (
        <div class="row notice">
          <p class="grow">
            <span class="line">Deleted value</span>
            <span class="line clipped mono">
              <ValueSummary value={deleted.value} />
            </span>
          </p>
          <button
            class={unsaved === undefined ? "primary" : ""}
            aria-disabled={isRunning}
            onClick={() => run(() => restore(deleted, state))}
          >
            Restore
          </button>
        </div>
      )}
      {state !== null && (mayWrite || current !== null) && (
        <ObjectView value={current?.value ?? ""}>
          <ValueField
            draft={draft}
            isReadOnly={!mayWrite || isRunning || isRestoring}
            onInput={(text) => edit(text, state)}
          />
        </ObjectView>
      )}
      {isOutdated && error === null && (
        <p class="notice warning" role="status">
          Another client has changed this key{leaseAsOtherCause(current)}.{" "}
          {unsaved === undefined && "Reload to see it."}
        </p>
      )}
      <Alert error={error} />
      {isOutdated && unsaved !== undefined && (
        <EditConflict keyName={keyName} base={current} onKeepEdit={(seen) => run(() => keepEdit(seen))} />
      )}
      <div class="row">
        {mayWrite && state !== null && (
          <button
            class={offersRestore && unsaved === undefined ? "" : "primary"}
            aria-disabled={isRunning}
            onClick={() => run(save)}
          >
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
          onDeletedVersionFound={setDeleted}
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
