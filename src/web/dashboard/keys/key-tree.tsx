import { useContext, useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { formatSize } from "../../../base/config/amounts.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import {
  DEFAULT_KEY_GROUPS_TO_LIST,
  MAX_KEY_GROUPS_TO_LIST,
  type KeyspaceSize,
} from "../../../engine/kv/sizes/size-types.ts";
import { OutageReasonContext, ErrorAlertHiddenDuringOutage } from "../alert.tsx";
import { truncateValueForDisplay, displayText } from "../format.ts";
import {
  useKeyFolder,
  useOmittedEntry,
  type FolderEntry,
  type KeyFolderListing,
  type FolderQuery,
} from "./folder.ts";
import { NavigableTree } from "./tree-navigation.tsx";
import { pluralize, formatCount } from "../../../base/format.ts";

interface TreeProps {
  readonly query: Omit<FolderQuery, "limit">;
  /** The newest revision that the page has seen. Folders that were loaded before it are reloaded. */
  readonly newestSeenRevision: number;
  readonly watchError: string | null;
  readonly selectedKey: ByteString | null;
  readonly onSelect: (key: ByteString) => void;
}

/** Shows the keys as a tree, with "/" as the folder separator. A folder is loaded when it is opened. */
export function KeyTree(tree: TreeProps) {
  const [limit, setLimit] = useState(DEFAULT_KEY_GROUPS_TO_LIST);
  const { folder, error } = useKeyFolder({ ...tree.query, limit }, tree.newestSeenRevision);
  if (folder === null) return <LoadingOrError error={error ?? tree.watchError} />;
  const { keyCount, totalSize } = folder;
  return (
    <>
      <ErrorAlertHiddenDuringOutage error={error ?? tree.watchError} />
      <div class="tree">
        <p class="tree-head muted small">
          <span class="grow">{pluralize(keyCount, "key")}</span>
          <span class="size">
            <span class="line">Size</span> {formatSize(totalSize.bytes)}
          </span>
          <span class="size">
            <span class="line">History</span> {formatSize(totalSize.historyBytes)}
          </span>
        </p>
        <NavigableTree label="Folders and keys">
          <FolderEntryList
            treeProps={tree}
            folder={folder}
            level={1}
            parentPrefix=""
            maxEntries={limit}
            onMaxEntriesChange={setLimit}
          />
        </NavigableTree>
      </div>
    </>
  );
}

function LoadingOrError({ error }: { readonly error: string | null }) {
  if (useContext(OutageReasonContext) !== null)
    return <p class="muted">The keys appear when the cluster serves again.</p>;
  return error === null ? (
    <p class="muted small">Loading…</p>
  ) : (
    <ErrorAlertHiddenDuringOutage error={error} />
  );
}

interface ExpandedFolderProps {
  readonly tree: TreeProps;
  readonly prefix: ByteString;
  readonly level: number;
}

function ExpandedFolder({ tree, prefix, level }: ExpandedFolderProps) {
  const [limit, setLimit] = useState(DEFAULT_KEY_GROUPS_TO_LIST);
  const { folder, error } = useKeyFolder({ ...tree.query, prefix, limit }, tree.newestSeenRevision);
  return (
    <div class="tree-level" role="group">
      {(folder === null || error !== null) && <LoadingOrError error={error} />}
      {folder !== null && (
        <FolderEntryList
          treeProps={tree}
          folder={folder}
          level={level}
          parentPrefix={prefix}
          maxEntries={limit}
          onMaxEntriesChange={setLimit}
        />
      )}
    </div>
  );
}

interface FolderEntryListProps {
  readonly treeProps: TreeProps;
  readonly folder: KeyFolderListing;
  /** The depth of the entries, from 1. */
  readonly level: number;
  /** The prefix that the parent folder's row already shows. It is cut from the entries' names. */
  readonly parentPrefix: ByteString;
  readonly maxEntries: number;
  readonly onMaxEntriesChange: (limit: number) => void;
}

function FolderEntryList({
  treeProps,
  folder,
  level,
  parentPrefix,
  maxEntries,
  onMaxEntriesChange,
}: FolderEntryListProps) {
  const { query, selectedKey } = treeProps;
  const selectedEntry = useOmittedEntry(
    { ...query, prefix: parentPrefix || query.prefix },
    folder,
    selectedKey,
  );
  const entries = selectedEntry === null ? folder.entries : [...folder.entries, selectedEntry];
  const omittedEntryCount = folder.omittedEntryCount - Number(selectedEntry !== null);
  // With very long names, the server returns fewer than `maxEntries` entries. Raising `maxEntries` would not show more.
  const canGrow = maxEntries < MAX_KEY_GROUPS_TO_LIST && folder.entries.length >= maxEntries;
  return (
    <>
      <ul role="none">
        {entries.map((entry) => (
          <Row
            key={entry.name}
            treeProps={treeProps}
            entry={entry}
            level={level}
            parentPrefix={parentPrefix}
            folder={folder}
          />
        ))}
      </ul>
      {omittedEntryCount > 0 && (
        <p class="row muted small tree-more">
          {canGrow && (
            <button
              role="treeitem"
              aria-level={level}
              tabIndex={-1}
              onClick={() => onMaxEntriesChange(Math.min(MAX_KEY_GROUPS_TO_LIST, 2 * maxEntries))}
            >
              Show more
            </button>
          )}
          {formatCount(omittedEntryCount)} more. Search to find them.
        </p>
      )}
    </>
  );
}

interface RowProps extends Pick<FolderEntryListProps, "treeProps" | "folder" | "level" | "parentPrefix"> {
  readonly entry: FolderEntry;
}

function Row({ treeProps, entry: { stem, isFolder, size }, level, parentPrefix, folder }: RowProps) {
  const hasSelected = treeProps.selectedKey?.startsWith(stem) === true;
  const [isOpen, setOpen] = useState(hasSelected || folder.entries.length === 1);
  useEffect(() => {
    if (hasSelected) setOpen(true);
  }, [treeProps.selectedKey]);
  const isSelected = !isFolder && stem === treeProps.selectedKey;
  const row = useRef<HTMLButtonElement>(null);
  useLayoutEffect(() => {
    if (isSelected && row.current !== null) scrollTreeTo(row.current);
  }, [isSelected]);
  // A key that equals its folder's prefix is shown in full, instead of as an empty name.
  const name = stem.slice(parentPrefix.length) || stem;
  const share = (100 * bytesIncludingHistory(size)) / bytesIncludingHistory(folder.totalSize);
  return (
    <li role="none">
      <button
        ref={row}
        class="tree-row"
        role="treeitem"
        aria-level={level}
        tabIndex={-1}
        style={{ "--share": `${share}%` }}
        aria-expanded={isFolder ? isOpen : undefined}
        aria-selected={isSelected}
        onClick={() => (isFolder ? setOpen(!isOpen) : treeProps.onSelect(stem))}
      >
        <span class="grow">
          <bdi class="mono">
            {name.length > MAX_SHOWN_NAME_BYTES ? `${truncateValueForDisplay(name)}…` : displayText(name)}
          </bdi>{" "}
          {isFolder && <span class="muted small count">{pluralize(size.keys, "key")}</span>}
        </span>
        <span class="size">{formatSize(size.bytes)}</span>
        <span class="size muted">{formatSize(size.historyBytes)}</span>
      </button>
      {isFolder && isOpen && <ExpandedFolder key={stem} tree={treeProps} prefix={stem} level={level + 1} />}
    </li>
  );
}

/** Scrolls a hidden row to the middle of the tree. `scrollIntoView` would also scroll the page, away from the editor on a phone. */
function scrollTreeTo(row: HTMLElement): void {
  const tree = row.closest(".tree");
  const head = tree?.querySelector(".tree-head");
  if (!tree || !head) return;
  const { top, bottom } = row.getBoundingClientRect();
  const [shownTop, shownBottom] = [head.getBoundingClientRect().bottom, tree.getBoundingClientRect().bottom];
  const middle = (top + bottom) / 2;
  if (middle < shownTop || middle > shownBottom) tree.scrollTop += middle - (shownTop + shownBottom) / 2;
}

/** The tree truncates key names to this length. The editor shows them in full. */
const MAX_SHOWN_NAME_BYTES = 400;

function bytesIncludingHistory({ bytes, historyBytes }: KeyspaceSize): number {
  return bytes + historyBytes;
}
