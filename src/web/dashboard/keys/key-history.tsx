import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { formatSize } from "../../../base/config/amounts.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { Alert } from "../alert.tsx";
import { diffValues, type DifferencePart } from "./difference.ts";
import { useFocusAfterRemoval } from "../focus.ts";
import { describeStamp, fetchKeyHistory, type LoadedHistory, type StampedVersion } from "./history.ts";
import { useAction } from "../hooks.ts";
import { ObjectView } from "../kubernetes/object-view.tsx";
import { formatObjectsForDiff, valueSummary } from "../kubernetes/stored-object.ts";
import type { KeyAtRevision } from "./store.ts";
import { describeTextFormat, draftFromValue, LINE_END } from "./value-text.ts";
import { formatCount } from "../../../base/format.ts";

interface KeyHistoryProps {
  readonly keyName: ByteString;
  /** The revision at which the editor read the key. Later changes are not listed, so that the list matches the editor. */
  readonly revisionWhenRead: number;
  /** Called with the last version of the key, if its latest change is a deletion. */
  readonly onDeletedVersionFound: (version: KeyAtRevision) => void;
  /** Restores an old version; null if the user may not write the key. */
  readonly onRestore: ((version: KeyAtRevision) => Promise<void>) | null;
}

export function KeyHistoryPanel({
  keyName,
  revisionWhenRead,
  onDeletedVersionFound,
  onRestore,
}: KeyHistoryProps) {
  const [history, setHistory] = useState<LoadedHistory | null>(null);
  // Each click makes a new object, so that a second click on a version scrolls to its comparison again.
  const [selection, setSelection] = useState<{ readonly version: StampedVersion } | null>(null);
  const selected = selection?.version ?? null;
  const comparison = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    comparison.current?.scrollIntoView({ block: "nearest" });
  }, [selection]);
  const { isRunning, error, run } = useAction();
  const loadMore = (): void =>
    run(async () => setHistory(await fetchKeyHistory(keyName, revisionWhenRead, history)));
  useLayoutEffect(loadMore, []);
  const changes = history?.changes ?? [];
  const deleted = changes[0]?.version === 0 ? changes[0].previous : null;
  useLayoutEffect(() => {
    if (deleted !== null) onDeletedVersionFound(deleted);
  }, [deleted]);
  const section = useFocusAfterRemoval<HTMLElement>((panel) =>
    panel.querySelector<HTMLElement>("li:last-child button"),
  );

  return (
    <section ref={section} class="stack" aria-label="History">
      <h3>History</h3>
      <ol class="lines choices">
        {changes.map((change) => (
          <li key={change.modRevision}>
            <button aria-current={change === selected} onClick={() => setSelection({ version: change })}>
              <span class="grow">
                <span class={`line clipped ${change.version === 0 ? "bad" : "mono"}`}>
                  {change.version === 0 ? "Deleted" : <ValueSummary value={change.value} />}
                </span>
                <span class="line muted small">{describeStamp(change.stamp)}</span>
              </span>
              <span class="muted">revision {formatCount(change.modRevision)}</span>
            </button>
          </li>
        ))}
      </ol>
      <Alert error={error === null ? null : `The history could not be read. ${error}`} />
      {history !== null && history.cursor !== "" && (
        <button aria-disabled={isRunning} onClick={loadMore}>
          Show older versions
        </button>
      )}
      {history?.cursor === "" && <EndOfHistoryNotice history={history} none="This key has no changes." />}
      {selected !== null && (
        <div ref={comparison} class="scrolled-to">
          <VersionComparison
            key={selected.modRevision}
            selectedVersion={selected}
            loadedVersions={changes}
            onRestore={onRestore}
          />
        </div>
      )}
    </section>
  );
}

export function ValueSummary({ value }: { readonly value: ByteString }) {
  return <>{useMemo(() => valueSummary(value), [value])}</>;
}

export function EndOfHistoryNotice({
  history,
  none,
}: {
  readonly history: LoadedHistory;
  readonly none: string;
}) {
  const { changes, compactedRevision } = history;
  if (compactedRevision > 0) {
    return (
      <p class="muted small">The history before revision {formatCount(compactedRevision)} was compacted.</p>
    );
  }
  return changes.length === 0 ? <p class="muted small">{none}</p> : null;
}

interface VersionComparisonProps extends Pick<KeyHistoryProps, "onRestore"> {
  readonly selectedVersion: StampedVersion;
  readonly loadedVersions: readonly StampedVersion[];
}

/** Shows the diff between a version of a key and its previous version. The user can pick a different version to compare with. */
function VersionComparison({ selectedVersion, loadedVersions, onRestore }: VersionComparisonProps) {
  const [other, setOther] = useState<KeyAtRevision | null>(null);
  const { isRunning, error, run } = useAction();
  const others = loadedVersions.filter((each) => each !== selectedVersion && each.version > 0);
  const base = other ?? selectedVersion.previous;
  const [older, newer] =
    base !== null && base.modRevision > selectedVersion.modRevision
      ? [selectedVersion, base]
      : [base, selectedVersion];
  // For a deletion, the deleted version is shown and can be restored.
  const shown = selectedVersion.version === 0 ? selectedVersion.previous : selectedVersion;
  const isPresent = selectedVersion === loadedVersions[0] && selectedVersion.version > 0;

  return (
    <section class="stack" aria-label="Difference">
      <div class="row">
        <h3>Revision {formatCount(selectedVersion.modRevision)}</h3>
        <span class="grow" />
        <label class="row">
          <span class="muted">Compare with</span>
          <select onChange={(event) => setOther(others[event.currentTarget.selectedIndex - 1] ?? null)}>
            <option>the version before</option>
            {others.map((each) => (
              <option key={each.modRevision}>
                revision {formatCount(each.modRevision)}
                {each === loadedVersions[0] && " (latest)"}
              </option>
            ))}
          </select>
        </label>
      </div>
      {shown !== null && onRestore !== null && !isPresent && (
        <div class="row">
          <button
            class="primary"
            aria-disabled={isRunning}
            // The first click of a double click on a version can scroll this button under the pointer.
            onClick={({ detail: clicks }) => clicks < 2 && run(() => onRestore(shown))}
          >
            Restore revision {formatCount(shown.modRevision)}
          </button>
        </div>
      )}
      <Alert error={error} />
      <ObjectView value={shown?.value ?? ""} diffBaseValue={base?.value ?? ""}>
        {base === null && selectedVersion.isPreviousCompacted ? (
          <p class="muted">The version before was compacted.</p>
        ) : (
          <VersionDiff older={older} newer={newer} />
        )}
        {shown !== null && <FullValueView version={shown} />}
      </ObjectView>
    </section>
  );
}

/** Shows the diff between two versions. `older` is null if the key did not exist. */
export function VersionDiff({
  older,
  newer,
}: {
  readonly older: KeyAtRevision | null;
  readonly newer: KeyAtRevision;
}) {
  const [parts, isByFields] = useMemo(() => {
    const values = [older?.value ?? "", newer.value] as const;
    const outlines = formatObjectsForDiff(...values);
    return [diffValues(...(outlines ?? values)), outlines !== null] as const;
  }, [older, newer]);
  return (
    <>
      <p class="muted small">
        From {describeComparedVersion(older)} to {describeComparedVersion(newer)}
        {isByFields && ", in the readable fields"}
        {parts.length === 0 && ". The values do not differ."}
      </p>
      {parts.length > 0 && (
        <pre class="difference mono" tabIndex={0}>
          {parts.map(renderDiffPart)}
        </pre>
      )}
    </>
  );
}

function describeComparedVersion(side: KeyAtRevision | null): string {
  if (side === null) return "no key";
  const facts =
    side.version === 0 ? ["deleted"] : [formatSize(side.value.length), describeTextFormat(side.value)];
  return `revision ${formatCount(side.modRevision)} (${facts.filter((fact) => fact !== "").join(", ")})`;
}

function renderDiffPart({ kind, text }: DifferencePart) {
  if (kind === "same") return text.replaceAll(LINE_END, "\n");
  if (kind === "omitted") return <span class="badge muted">{text}</span>;
  // Show a symbol for each line break, which would otherwise be invisible in the highlighted text.
  const visible = text.replaceAll(LINE_END, (end) => `${end.replace("\r", "\\r").replace("\n", "↵")}\n`);
  return kind === "added" ? <ins class="good">{visible}</ins> : <del class="bad">{visible}</del>;
}

/** Shows a whole value in a collapsed section. It is rendered only when opened, because a value can be megabytes long. */
export function FullValueView({
  version: { value, modRevision },
  startsOpen = false,
}: {
  readonly version: KeyAtRevision;
  readonly startsOpen?: boolean;
}) {
  const [isOpen, setOpen] = useState(startsOpen);
  const { text, isBase64 } = useMemo(() => draftFromValue(value), [value]);
  const title = `All of revision ${formatCount(modRevision)}${isBase64 ? ", in base64" : ""}`;
  return (
    <details open={isOpen} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>{title}</summary>
      {isOpen && <textarea class="mono" rows={7} readOnly aria-label={title} value={text} />}
    </details>
  );
}
