import { useState } from "preact/hooks";
import type { ByteString } from "../../../base/byte-string.ts";
import { PermittedKeys } from "../../../engine/kv/auth/permission.ts";
import {
  isEmptyRange,
  isInRange,
  keysWithPrefix,
  onlyKeyOf,
  singleKey,
  type KeyRange,
} from "../../../engine/kv/key-range.ts";
import { Alert } from "../alert.tsx";
import type { Rights } from "../api.ts";
import { DeletedKeys } from "./deleted-keys.tsx";
import { formatCount, formatKeyCount, readable, utf8Of } from "../format.ts";
import { useRenderOn } from "../hooks.ts";
import { KeyEditor, NewKey } from "./key-editor.tsx";
import { MAX_CHANGES_PER_SECOND, useLiveKeys, type Change } from "./live-keys.ts";

const PAGE_KEYS = 100;

type WatchState = "live" | "paused" | "flooded";

/** The cluster refuses a range with any key that the user may not read. So the user searches in one permitted range at a time. */
export function KeysView({ rights: { permissions, user } }: { readonly rights: Rights }) {
  const scopes = permissions.filter(({ access }) => access !== "write").map(({ range }) => range);
  const [chosen, setChosen] = useState(0);
  const scope = scopes[chosen] ?? scopes[0];
  if (scope === undefined) {
    return (
      <section class="card empty">
        <h1>{user === "" ? "Log in to see keys" : "No keys to show"}</h1>
        <p class="muted">
          {user === ""
            ? "Only users of this cluster may read them."
            : `The user ${user} has no role that may read keys.`}
        </p>
      </section>
    );
  }
  const writable = new PermittedKeys(permissions, "write");
  return (
    <>
      <div class="row title">
        <h1 class="grow">Keys</h1>
        {scopes.some(({ start, end }) => start !== "" || end !== null) && (
          <label class="row">
            <span class="muted">You may read</span>
            <select onChange={(event) => setChosen(event.currentTarget.selectedIndex)}>
              {scopes.map((each) => (
                <option selected={each === scope}>{describeRange(each)}</option>
              ))}
            </select>
          </label>
        )}
      </div>
      <KeyBrowser
        scope={scope}
        mayCreate={permissions.some(({ access }) => access !== "read")}
        mayWrite={(key) => writable.include(singleKey(key))}
      />
    </>
  );
}

interface KeyBrowserProps {
  readonly scope: KeyRange;
  readonly mayCreate: boolean;
  readonly mayWrite: (key: ByteString) => boolean;
}

function KeyBrowser({ scope, mayCreate, mayWrite }: KeyBrowserProps) {
  const [{ prefix, limit }, setSearch] = useState({ prefix: "", limit: PAGE_KEYS });
  // No key is empty, so "" stands for a new one.
  const [selected, setSelected] = useState<ByteString | null>(null);
  const [watch, setWatch] = useState<WatchState>("live");
  const [reloads, setReloads] = useState(0);
  // Browsers open six HTTP/1 connections to a port. Watches of hidden tabs would take them all.
  useRenderOn(document, "visibilitychange");
  const isLive = watch === "live" && !document.hidden;
  const range = intersection(scope, keysWithPrefix(utf8Of(prefix)));
  const { listing, changes, error } = useLiveKeys({
    range,
    limit,
    isLive,
    reloads,
    onFlood: () => setWatch("flooded"),
  });

  const onWritten = (key: ByteString | null): void => {
    setSelected(key);
    if (!isLive) setReloads(reloads + 1);
  };

  const latestRevision = Math.max(
    ...[listing?.keys, changes].map((seen) => seen?.find(({ key }) => key === selected)?.revision ?? 0),
  );
  return (
    <>
      <div class="columns">
        <section class="card stack" aria-label="Keys">
          <div class="row">
            <input
              class="grow"
              type="search"
              aria-label="Prefix"
              placeholder="Search by prefix"
              autocapitalize="none"
              spellcheck={false}
              value={prefix}
              onInput={(event) => setSearch({ prefix: event.currentTarget.value, limit: PAGE_KEYS })}
            />
            {mayCreate && <button onClick={() => setSelected("")}>New key</button>}
          </div>
          <Alert error={error} />
          {listing === null && error === null && <p class="muted small">Loading…</p>}
          {listing !== null && (
            <>
              <p class="row muted small">
                <span class="grow">{formatKeyCount(listing.count)}</span>
                {listing.count > 0 && "Revision"}
              </p>
              <ul class="lines choices">
                {listing.keys.map(({ key, revision }) => (
                  <li key={key}>
                    <button aria-current={key === selected} onClick={() => setSelected(key)}>
                      <span class="grow mono">{readable(key)}</span>
                      <span class="muted">{formatCount(revision)}</span>
                    </button>
                  </li>
                ))}
              </ul>
              {listing.keys.length < listing.count && (
                <button onClick={() => setSearch({ prefix, limit: limit + PAGE_KEYS })}>Show more</button>
              )}
              {prefix !== "" &&
                listing.keys[0]?.key !== utf8Of(prefix) &&
                isInRange(utf8Of(prefix), scope) && (
                  <button onClick={() => setSelected(utf8Of(prefix))}>Show the history of this key</button>
                )}
              {!isEmptyRange(range) && (
                <DeletedKeys
                  key={JSON.stringify(range)}
                  range={range}
                  listing={listing}
                  selected={selected}
                  onSelect={setSelected}
                />
              )}
            </>
          )}
        </section>
        {selected === null && <p class="card empty muted">Select a key to see its value and its history.</p>}
        {selected === "" && <NewKey prefix={prefix} onDone={onWritten} />}
        {selected !== null && selected !== "" && (
          <KeyEditor
            key={selected}
            name={selected}
            latestRevision={latestRevision}
            mayWrite={mayWrite(selected)}
            onWritten={onWritten}
          />
        )}
      </div>
      <Changes
        changes={changes.filter(({ key }) => isInRange(key, range))}
        state={watch}
        isConnected={listing !== null}
        onState={setWatch}
      />
    </>
  );
}

interface ChangesProps {
  readonly changes: readonly Change[];
  readonly state: WatchState;
  readonly isConnected: boolean;
  readonly onState: (state: WatchState) => void;
}

function Changes({ changes, state, isConnected, onState }: ChangesProps) {
  const isLive = state === "live";
  return (
    <section class="card stack" aria-label="Watch">
      <div class="row">
        <h2>Watch</h2>
        <p class="grow" role="status">
          {isConnected && (
            <span class={`badge ${isLive ? "good" : "warning"}`}>{isLive ? "Live" : "Paused"}</span>
          )}
        </p>
        <button onClick={() => onState(isLive ? "paused" : "live")}>{isLive ? "Pause" : "Resume"}</button>
      </div>
      {state === "flooded" && (
        <p class="notice warning">
          More than {MAX_CHANGES_PER_SECOND} keys changed in a second. Search for a longer prefix, then
          resume.
        </p>
      )}
      {changes.length === 0 ? (
        <p class="muted">Changes of the keys with this prefix appear here.</p>
      ) : (
        <ol class="lines changes" tabIndex={0} aria-label="Changes, the latest first">
          {changes.map(({ key, revision, version, preview }) => (
            <li key={`${revision} ${key}`}>
              <span class={`badge ${version === 0 ? "bad" : "accent"}`}>
                {version === 0 ? "delete" : "put"}
              </span>
              <span class="grow mono clipped">
                {readable(key)} <span class="muted">{preview}</span>
              </span>
              <span class="muted">{formatCount(revision)}</span>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}

function intersection(a: KeyRange, b: KeyRange): KeyRange {
  const end = a.end === null || (b.end !== null && b.end < a.end) ? b.end : a.end;
  return { start: a.start > b.start ? a.start : b.start, end };
}

function describeRange(range: KeyRange): string {
  const start = readable(range.start);
  if (onlyKeyOf(range) !== null) return start;
  if (range.end === null) return range.start <= "\0" ? "all keys" : `from ${start}`;
  return range.end === keysWithPrefix(range.start).end ? `${start}…` : `${start} to ${readable(range.end)}`;
}
