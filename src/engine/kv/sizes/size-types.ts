/** Query and result types for `raftkv du` and the dashboard's key tree. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { Revision } from "../key-version.ts";

export const DEFAULT_CHILDREN = 100;
export const MAX_CHILDREN = 1000;

export interface Size {
  readonly keys: number;
  /** The size of the live keys and their values. */
  readonly bytes: number;
  /** The size of older versions and deletions since the last compaction, including their keys. */
  readonly historyBytes: number;
}

export interface SizesQuery {
  readonly prefix: ByteString;
  /** Only keys of this range count. */
  readonly range: KeyRange;
  /** Only keys that contain this substring count. */
  readonly containing: ByteString;
  /** A child ends with the first separator that does not directly follow the prefix. So "/a/b" is in the child "/a/" of "". */
  readonly separator: ByteString;
  /** The most children to return. */
  readonly limit: number;
  /** Returns the first children by name, instead of the largest with their history. */
  readonly byName: boolean;
  /** Children whose keys are all deleted count only in the total. */
  readonly withoutDeleted: boolean;
}

export interface PrefixChild<Bytes = ByteString> {
  /** A whole key, or a prefix that ends with the separator. */
  readonly name: Bytes;
  readonly isPrefix: boolean;
  /**
   * The longest common prefix of the live keys that ends with the separator. With one live key it is that key, with
   * none `name`.
   */
  readonly stem: Bytes;
  readonly size: Size;
}

export interface Sizes<Bytes = ByteString> {
  readonly revision: Revision;
  readonly total: Size;
  readonly children: readonly PrefixChild<Bytes>[];
  /** How many children are left out, and their sum. */
  readonly otherChildren: number;
  readonly others: Size;
  /** The caller may read only a part of the keys. */
  readonly partial: boolean;
}
