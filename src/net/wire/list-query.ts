/** Checks the arguments of FrontEnd.List. A cursor is the last key of a page in base64url, because a key need not be text. */
import type { ByteString } from "../../base/byte-string.ts";
import { invalidArgumentError } from "../../base/received.ts";
import { isWtf8 } from "../../base/text.ts";
import { prefixKeyRange, type KeyRange } from "../../engine/kv/key-range.ts";
import type { ListArgs } from "./wire.ts";

const MAX_ENTRIES_PER_PAGE = 1000;

export interface ListQuery {
  /** The keys of this page and all later ones. */
  readonly range: KeyRange;
  readonly limit: number;
  readonly keysOnly: boolean;
}

/** Throws RaftKvError "invalidArgument". */
export function parseListQuery({ prefix, limit, cursor, keysOnly }: ListArgs): ListQuery {
  if (!isWtf8(prefix)) throw invalidArgumentError("the prefix is not valid UTF-8");
  if (limit < 0) throw invalidArgumentError("limit must not be negative");
  const { start, end } = prefixKeyRange(prefix.toString("latin1"));
  // No key is empty, and a permission for all keys may begin at "\0".
  const first = cursor === "" ? start || "\0" : `${keyOfCursor(cursor, start)}\0`;
  return {
    range: { start: first, end },
    limit: Math.min(limit || Infinity, MAX_ENTRIES_PER_PAGE),
    keysOnly,
  };
}

export function cursorAfter(key: ByteString): string {
  return Buffer.from(key, "latin1").toString("base64url");
}

function keyOfCursor(cursor: string, prefix: ByteString): ByteString {
  const key = Buffer.from(cursor, "base64url").toString("latin1");
  if (cursorAfter(key) !== cursor || !key.startsWith(prefix))
    throw invalidArgumentError(
      "the cursor is not from a List of this prefix: pass that of the last page, or none",
    );
  return key;
}
