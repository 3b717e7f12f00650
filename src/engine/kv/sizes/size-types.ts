/** Query and result types for `raftkv du` and the dashboard's key tree. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { Revision } from "../key-version.ts";

export const DEFAULT_KEY_GROUPS_TO_LIST = 100;
export const MAX_KEY_GROUPS_TO_LIST = 1000;

export interface KeyspaceSize {
  readonly keys: number;
  /** The size of the live keys and their values. */
  readonly bytes: number;
  /** The size of the older versions and deletions that have not been compacted yet, including their keys. */
  readonly historyBytes: number;
}

export interface PrefixSizesQuery {
  readonly prefix: ByteString;
  /** Only keys of this range count. */
  readonly range: KeyRange;
  /** Only keys that contain this substring count. */
  readonly containing: ByteString;
  /**
   * Groups keys into children, as "/" groups files into directories. A separator directly after the prefix does not end
   * a child's name: with an empty prefix, "/a/b" belongs to the child "/a/", not to "/".
   */
  readonly separator: ByteString;
  /** The maximum number of children to return. */
  readonly limit: number;
  /** Whether children are ranked by name. Otherwise they are ranked by size, including their history. */
  readonly byName: boolean;
  /** Whether to omit children whose keys are all deleted. Their history still counts towards the total. */
  readonly withoutDeleted: boolean;
}

export interface PrefixChild<Bytes = ByteString> {
  /** A whole key, or a prefix that ends with the separator. */
  readonly name: Bytes;
  readonly isPrefix: boolean;
  /**
   * The longest common prefix of the live keys under `name`, cut after its last separator. For the keys "a/b/c1" and
   * "a/b/c2" under "a/", it is "a/b/". With one live key it is that key, and with none it is `name`.
   */
  readonly stem: Bytes;
  readonly size: KeyspaceSize;
}

export interface SizeBreakdownUnderPrefix<Bytes = ByteString> {
  readonly revision: Revision;
  readonly total: KeyspaceSize;
  readonly children: readonly PrefixChild<Bytes>[];
  /** The number of children that are not listed. `others` is their total size. */
  readonly otherChildren: number;
  readonly others: KeyspaceSize;
  /** Whether the sizes cover only the keys that the caller has permission to read. */
  readonly partial: boolean;
}
