import { useEffect, useState } from "preact/hooks";
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import { Alert } from "../alert.tsx";
import { useFocusAfterRemoval } from "../focus.ts";
import { displayText } from "../format.ts";
import { describeStamp, findDeletions, updateDeletions, type DeletionSearch } from "./history.ts";
import { useAction } from "../hooks.ts";
import { EndOfHistoryNotice } from "./key-history.tsx";
import { formatCount } from "../../../base/format.ts";

const UPDATE_DELAY_MS = 500;

interface DeletedKeysProps {
  readonly range: KeyRange;
  readonly substringFilter: ByteString;
  /** The newest revision that the page has seen. A listed key may have been written again up to it. */
  readonly newestSeenRevision: number;
  readonly selectedKey: ByteString | null;
  readonly onSelect: (key: ByteString) => void;
}

/** Lists deleted keys. The search starts only on a click, because it reads all changes of the range. */
export function DeletedKeys({
  range,
  substringFilter,
  newestSeenRevision,
  selectedKey,
  onSelect,
}: DeletedKeysProps) {
  const [deletions, setDeletions] = useState<DeletionSearch | null>(null);
  const { isRunning, error, run } = useAction();
  const search = (known: DeletionSearch | null): void =>
    run(async () => setDeletions(await findDeletions(range, known)));
  // The watch cannot tell which keys are back, because it misses changes while it is paused or disconnected.
  const isOutdated =
    deletions !== null && deletions.changes.length > 0 && deletions.checkedRevision < newestSeenRevision;
  useEffect(() => {
    if (!isOutdated || isRunning) return undefined;
    let isActive = true;
    const update = async (): Promise<void> => {
      // A failure is retried without a message, because the tree above shows why reads fail.
      const updated = await updateDeletions(range, deletions).catch(() => ({ ...deletions }));
      if (isActive) setDeletions(updated);
    };
    const timer = setTimeout(update, UPDATE_DELAY_MS);
    return () => {
      isActive = false;
      clearTimeout(timer);
    };
  }, [isOutdated, isRunning, deletions]);
  const changes = (deletions?.changes ?? []).filter(
    ({ key, version }) => version === 0 && key.includes(substringFilter),
  );
  const section = useFocusAfterRemoval<HTMLElement>((list) => list.querySelector<HTMLElement>(".row button"));
  return (
    <section ref={section} class="stack" aria-label="Deleted keys">
      {deletions !== null && <h2>Deleted keys</h2>}
      {changes.length > 0 && (
        <ul class="lines choices">
          {changes.map(({ key, modRevision, stamp }) => (
            <li key={key}>
              <button aria-current={key === selectedKey} onClick={() => onSelect(key)}>
                <span class="grow">
                  <span class="line mono">{displayText(key)}</span>
                  <span class="line muted small">{describeStamp(stamp)}</span>
                </span>
                <span class="muted">{formatCount(modRevision)}</span>
              </button>
            </li>
          ))}
        </ul>
      )}
      {deletions?.cursor === "" && (
        <EndOfHistoryNotice
          history={{ ...deletions, changes }}
          none={`No key with this ${substringFilter === "" ? "prefix" : "text"} is deleted.`}
        />
      )}
      <Alert error={error} />
      <div class="row">
        <button aria-disabled={isRunning} onClick={() => search(null)}>
          {deletions === null ? "Find deleted keys" : "Search again"}
        </button>
        {deletions !== null && deletions.cursor !== "" && (
          <button aria-disabled={isRunning} onClick={() => search(deletions)}>
            Search older changes
          </button>
        )}
      </div>
    </section>
  );
}
