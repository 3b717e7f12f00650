import { useContext, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { ByteString } from "../../../base/byte-string.ts";
import { PermittedKeys } from "../../../engine/kv/auth/permission.ts";
import {
  intersection,
  isEmptyRange,
  isInRange,
  prefixKeyRange,
  onlyKeyOf,
  singleKeyRange,
  type KeyRange,
} from "../../../engine/kv/key-range.ts";
import { OutageReasonContext } from "../alert.tsx";
import { hasToken, type ViewerRights } from "../api.ts";
import { DeletedKeys } from "./deleted-keys.tsx";
import { editableText, displayText, toUtf8ByteString } from "../format.ts";
import { useRerenderOnEvent } from "../hooks.ts";
import { KeyEditor } from "./key-editor.tsx";
import { keysViewStateToUrlHash, keysViewStateFromUrlHash, type KeysViewUrlState } from "./key-link.ts";
import { KeyTree } from "./key-tree.tsx";
import { MAX_CHANGES_PER_SECOND_BEFORE_PAUSE, useLiveChanges, type ChangePreview } from "./live-keys.ts";
import { NewKeyForm } from "./new-key-form.tsx";
import type { KeyState } from "./store.ts";
import { hasUnsavedEdits, unsavedEditsOf, type UnsavedEdits } from "./unsaved-edits.ts";
import { formatCount } from "../../../base/format.ts";

/** The debounce delay of the search field. */
const SEARCH_DEBOUNCE_MS = 200;

type WatchState = "live" | "paused" | "flooded";

/**
 * Shows the key browser. A user with several readable key ranges browses one at a time, because the cluster refuses a
 * request whose range extends beyond the user's permissions.
 */
export function KeysView({ rights: { permissions, user } }: { readonly rights: ViewerRights }) {
  const scopes = permissions.filter(({ access }) => access !== "write").map(({ range }) => range);
  const [chosen, setChosen] = useState(0);
  useRerenderOnEvent(window, "hashchange");
  const link = keysViewStateFromUrlHash(location.hash);
  const isLinked = (range?: KeyRange): boolean =>
    range !== undefined && link.key !== null && isInRange(link.key, range);
  const scope = [scopes[chosen], ...scopes].find(isLinked) ?? scopes[chosen] ?? scopes[0];
  if (scope === undefined) {
    return (
      <section class="card empty">
        <h1>{user === "" ? "Log in to see keys" : "No keys to show"}</h1>
        <p class="muted">
          {user === ""
            ? "Only users of this cluster may read them."
            : `The user ${user} has no role that may read keys.`}
        </p>
        {user === "" && hasToken() && <p role="alert">Your login has expired.</p>}
        {user === "" && hasUnsavedEdits() && (
          <p class="notice warning">Your unsaved edits return when you log in again in this tab.</p>
        )}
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
            <select
              onChange={(event) => {
                setChosen(event.currentTarget.selectedIndex);
                location.hash = keysViewStateToUrlHash({ ...link, key: null });
              }}
            >
              {scopes.map((each) => (
                <option selected={each === scope}>{describeRange(each)}</option>
              ))}
            </select>
          </label>
        )}
      </div>
      <KeyBrowser
        urlState={link}
        edits={unsavedEditsOf(user)}
        readableRange={scope}
        mayCreateKeys={permissions.some(({ access }) => access !== "read")}
        mayWrite={(key) => writable.covers(singleKeyRange(key))}
      />
    </>
  );
}

interface KeyBrowserProps {
  readonly urlState: KeysViewUrlState;
  readonly edits: UnsavedEdits;
  readonly readableRange: KeyRange;
  readonly mayCreateKeys: boolean;
  readonly mayWrite: (key: ByteString) => boolean;
}

function KeyBrowser({ urlState, edits, readableRange, mayCreateKeys, mayWrite }: KeyBrowserProps) {
  const { search, match, key: selected } = urlState;
  const [prefix, containing] = match === "prefix" ? [search, ""] : ["", search];
  const [isCreating, setCreating] = useState(false);
  const [created, setCreated] = useState<KeyState | null>(null);
  const [cancels, setCancels] = useState(0);
  const newKeyButton = useRef<HTMLButtonElement>(null);
  const [byName, setByName] = useState(true);
  const [watch, setWatch] = useState<WatchState>("live");
  const [reloads, setReloads] = useState(0);
  // A hidden tab stops its watch to free the connection. Browsers allow only six HTTP/1 connections to a server, shared
  // by all tabs.
  useRerenderOnEvent(document, "visibilitychange");
  const isLive = watch === "live" && !document.hidden;
  const range = intersection(readableRange, prefixKeyRange(prefix));
  const { newestSeenRevision, startRevision, changes, error } = useLiveChanges({
    range,
    shouldWatchChanges: isLive,
    reloadRequestCount: reloads,
    onTooManyChanges: () => setWatch("flooded"),
  });
  useLayoutEffect(() => setCreating(false), [selected]);
  useLayoutEffect(() => {
    if (cancels > 0) newKeyButton.current?.focus();
  }, [cancels]);
  // Only the editor that opens right after the creation may do without a read.
  const isCreatedOpen = !isCreating && created?.current?.key === selected;
  useLayoutEffect(() => {
    if (isCreatedOpen) setCreated(null);
  }, [isCreatedOpen]);

  const select = (key: ByteString): void => {
    setCreating(false);
    location.hash = keysViewStateToUrlHash({ ...keysViewStateFromUrlHash(location.hash), key });
  };
  const onWritten = (): void => {
    if (!isLive) setReloads((count) => count + 1);
  };

  const closedEdits = [...edits.ofKeys.keys()].filter((key) => isCreating || key !== selected);
  const closedNewKey = isCreating ? null : edits.newKey;
  const searched = JSON.stringify([range, containing]);
  return (
    <>
      <div class="columns">
        <section class="card stack" aria-label="Keys">
          <KeySearchField link={urlState} />
          <div class="row">
            <select
              aria-label="Order"
              onChange={(event) => setByName(event.currentTarget.selectedIndex === 0)}
            >
              <option selected={byName}>By name</option>
              <option selected={!byName}>Largest first</option>
            </select>
            <span class="grow" />
            {mayCreateKeys && (
              <button ref={newKeyButton} onClick={() => setCreating(true)}>
                New key
              </button>
            )}
          </div>
          <KeyTree
            key={searched}
            query={{ prefix, containing, range: readableRange, byName }}
            newestSeenRevision={newestSeenRevision ?? 0}
            watchError={error}
            selectedKey={selected}
            onSelect={select}
          />
          {prefix !== "" && prefix !== selected && isInRange(prefix, readableRange) && (
            <button onClick={() => select(prefix)}>Show the history of this key</button>
          )}
          {!isEmptyRange(range) && (
            <DeletedKeys
              key={`deleted ${searched}`}
              range={range}
              substringFilter={containing}
              newestSeenRevision={newestSeenRevision ?? 0}
              selectedKey={selected}
              onSelect={select}
            />
          )}
        </section>
        {isCreating && (
          <NewKeyForm
            edits={edits}
            prefix={editableText(prefix) ?? ""}
            onCreated={(key, state) => {
              setCreated(state);
              select(key);
              onWritten();
            }}
            onCancel={() => {
              setCreating(false);
              setCancels(cancels + 1);
            }}
          />
        )}
        {!isCreating && selected === null && (
          <p class="card empty muted">Select a key to see its value and its history.</p>
        )}
        {!isCreating && selected !== null && (
          <KeyEditor
            key={selected}
            keyName={selected}
            edits={edits}
            latestModRevision={changes.find(({ key }) => key === selected)?.modRevision ?? 0}
            watchStartRevision={startRevision}
            created={isCreatedOpen ? created : null}
            mayWrite={mayWrite(selected)}
            onWritten={onWritten}
          />
        )}
      </div>
      <LiveChangesCard
        changes={changes.filter(({ key }) => isInRange(key, range) && key.includes(containing))}
        state={watch}
        isConnected={newestSeenRevision !== null}
        onStateChange={setWatch}
      />
      {(closedEdits.length > 0 || closedNewKey !== null) && (
        <section class="card row unsaved" aria-label="Unsaved edits">
          <strong class="warning">Not saved:</strong>
          {closedEdits.map((key) => (
            <button key={key} class="mono clipped" onClick={() => select(key)}>
              {displayText(key)}
            </button>
          ))}
          {closedNewKey !== null && (
            <button class="clipped" onClick={() => setCreating(true)}>
              New key {closedNewKey.key}
            </button>
          )}
        </section>
      )}
    </>
  );
}

/**
 * The search field. It replaces the URL instead of adding to the browser's history, so that "back" does not undo single
 * letters.
 */
function KeySearchField({ link: { search, match } }: { readonly link: KeysViewUrlState }) {
  const [typed, setTyped] = useState<string | null>(null);
  useEffect(() => {
    if (typed === null) return undefined;
    if (toUtf8ByteString(typed) === search) return setTyped(null);
    const timer = setTimeout(() => updateUrlHash({ search: toUtf8ByteString(typed) }), SEARCH_DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [typed, search]);
  return (
    <div class="row">
      <select
        aria-label="Kind of search"
        onChange={(event) =>
          updateUrlHash({ match: event.currentTarget.selectedIndex === 0 ? "prefix" : "containing" })
        }
      >
        <option selected={match === "prefix"}>Begins with</option>
        <option selected={match === "containing"}>Contains</option>
      </select>
      <input
        class="grow"
        type="search"
        aria-label={match === "prefix" ? "Prefix" : "Part of a key"}
        placeholder="Search keys"
        autocapitalize="none"
        spellcheck={false}
        value={typed ?? displayText(search)}
        onInput={(event) => setTyped(event.currentTarget.value)}
      />
    </div>
  );
}

function updateUrlHash(change: Partial<KeysViewUrlState>): void {
  location.replace(keysViewStateToUrlHash({ ...keysViewStateFromUrlHash(location.hash), ...change }));
}

interface LiveChangesCardProps {
  readonly changes: readonly ChangePreview[];
  readonly state: WatchState;
  readonly isConnected: boolean;
  readonly onStateChange: (state: WatchState) => void;
}

function LiveChangesCard({ changes, state, isConnected, onStateChange }: LiveChangesCardProps) {
  const isLive = state === "live";
  const isServed = useContext(OutageReasonContext) === null;
  return (
    <section class="card stack" aria-label="Watch">
      <div class="row">
        <h2>Watch</h2>
        <p class="grow" role="status">
          {isConnected && isServed && (
            <span class={`badge ${isLive ? "good" : "warning"}`}>{isLive ? "Live" : "Paused"}</span>
          )}
        </p>
        <button onClick={() => onStateChange(isLive ? "paused" : "live")}>
          {isLive ? "Pause" : "Resume"}
        </button>
      </div>
      {state === "flooded" && (
        <p class="notice warning">
          More than {MAX_CHANGES_PER_SECOND_BEFORE_PAUSE} keys changed in a second. Search for a longer
          prefix, then resume.
        </p>
      )}
      {changes.length === 0 ? (
        <p class="muted">Changes of the keys with this prefix appear here.</p>
      ) : (
        <ol class="lines changes" tabIndex={0} aria-label="Changes, the latest first">
          {changes.map(({ key, modRevision, version, preview }) => (
            <li key={`${modRevision} ${key}`}>
              <span class={`badge ${version === 0 ? "bad" : "accent"}`}>
                {version === 0 ? "delete" : "put"}
              </span>
              <span class="grow mono clipped">
                {displayText(key)} <span class="muted">{preview}</span>
              </span>
              <span class="muted">{formatCount(modRevision)}</span>
            </li>
          ))}
        </ol>
      )}
    </section>
  );
}

function describeRange(range: KeyRange): string {
  const start = displayText(range.start);
  if (onlyKeyOf(range) !== null) return start;
  if (range.end === null) return range.start <= "\0" ? "all keys" : `from ${start}`;
  return range.end === prefixKeyRange(range.start).end
    ? `${start}…`
    : `${start} to ${displayText(range.end)}`;
}
