/**
 * Checks the arguments of FrontEnd.List. A cursor is KEY.REVISION: the last key of a page in base64url, because a key need
 * not be text, and the revision that all pages show. Release 0.8 writes only KEY, and refuses a cursor with a revision.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { isWtf8 } from "../../base/text.ts";
import { prefixKeyRange, type KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { ListArgs } from "./wire.ts";

const MAX_ENTRIES_PER_PAGE = 1000;
const CURSOR_PATTERN = /^([\w-]+)(?:\.([1-9]\d{0,15}))?$/;

/** The metadata with which a frontend tells a member that it accepts cursors with a revision. */
export const CURSOR_WITH_REVISION_HEADER = "raftkv-cursor-revision";

export interface ListQuery {
  /** The keys of this page and all later ones. */
  readonly range: KeyRange;
  /** The revision of the earlier pages, or null to read the latest one. */
  readonly revision: Revision | null;
  readonly limit: number;
  readonly keysOnly: boolean;
}

/** Throws RaftKvError "invalidArgument". */
export function parseListQuery({ prefix, limit, cursor, keysOnly }: ListArgs): ListQuery {
  if (!isWtf8(prefix)) throw invalidArgumentError("the prefix is not valid UTF-8");
  if (limit < 0) throw invalidArgumentError("limit must not be negative");
  const { start, end } = prefixKeyRange(prefix.toString("latin1"));
  const after = cursor === "" ? null : parseCursor(cursor, start);
  // No key is empty, and a permission for all keys may begin at "\0".
  const first = after === null ? start || "\0" : `${after.key}\0`;
  return {
    range: { start: first, end },
    revision: after?.revision ?? null,
    limit: Math.min(limit || Infinity, MAX_ENTRIES_PER_PAGE),
    keysOnly,
  };
}

export function cursorAfter(key: ByteString, revision: Revision | null): string {
  const text = Buffer.from(key, "latin1").toString("base64url");
  return revision === null ? text : `${text}.${revision}`;
}

function parseCursor(
  cursor: string,
  prefix: ByteString,
): { readonly key: ByteString; readonly revision: Revision | null } {
  const [, keyText = "", revisionText] = CURSOR_PATTERN.exec(cursor) ?? [];
  const key = Buffer.from(keyText, "base64url").toString("latin1");
  const revision = revisionText === undefined ? null : Number(revisionText);
  if (cursorAfter(key, revision) !== cursor || !key.startsWith(prefix))
    throw invalidArgumentError(
      "the cursor is not from a List of this prefix: pass that of the last page, or none",
    );
  return { key, revision };
}
