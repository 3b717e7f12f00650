/** The question and the answer of `raftkv du` and of the dashboard's tree. */
import type { ByteString } from "../../../base/byte-string.ts";
import type { KeyRange } from "../key-range.ts";
import type { Revision } from "../key-version.ts";

export const DEFAULT_CHILDREN = 100;
export const MAX_CHILDREN = 1000;

export interface Size {
  readonly keys: number;
  /** Of the present keys and their values. */
  readonly bytes: number;
  /** Of the keys and values of earlier versions and of deletions, back to the last compaction. */
  readonly historyBytes: number;
}

export interface SizesQuery {
  readonly prefix: ByteString;
  /** Only keys of this range count. */
  readonly range: KeyRange;
  /** Only keys that contain this count. */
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

export interface Child<Bytes = ByteString> {
  /** A whole key, or a prefix that ends with the separator. */
  readonly name: Bytes;
  readonly isPrefix: boolean;
  /** The only present key, or else the longest prefix of all present keys that ends with the separator. Without any, `name`. */
  readonly stem: Bytes;
  readonly size: Size;
}

export interface Sizes<Bytes = ByteString> {
  readonly revision: Revision;
  readonly total: Size;
  readonly children: readonly Child<Bytes>[];
  /** How many children are left out, and their sum. */
  readonly otherChildren: number;
  readonly others: Size;
  /** The caller may read only a part of the keys. */
  readonly partial: boolean;
}
