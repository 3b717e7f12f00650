/** An interval tree that finds the ranges at a key or in a range. It is a treap whose nodes store their subtree's highest end. */
import type { ByteString } from "../../base/byte-string.ts";
import type { KeyRange } from "../kv/key-range.ts";

type RangeEnd = KeyRange["end"];

interface IntervalTreeNode<T> extends KeyRange {
  readonly value: T;
  readonly treapPriority: number;
  left: IntervalTreeNode<T> | null;
  right: IntervalTreeNode<T> | null;
  highestEndInSubtree: RangeEnd;
}

export class RangeIndex<T> {
  #root: IntervalTreeNode<T> | null = null;
  /** The state of a xorshift generator. */
  #randomState = 1;

  get isEmpty(): boolean {
    return this.#root === null;
  }

  get(range: KeyRange): T | null {
    for (let node = this.#root; node !== null;) {
      const order = compareRanges(range, node);
      if (order === 0) return node.value;
      node = order < 0 ? node.left : node.right;
    }
    return null;
  }

  /** Adds a range, which must not be in the index yet. */
  add({ start, end }: KeyRange, value: T): void {
    this.#randomState ^= this.#randomState << 13;
    this.#randomState ^= this.#randomState >>> 17;
    this.#randomState ^= this.#randomState << 5;
    const node = {
      start,
      end,
      value,
      treapPriority: this.#randomState,
      left: null,
      right: null,
      highestEndInSubtree: end,
    };
    this.#root = insertNode(this.#root, node);
  }

  delete(range: KeyRange): void {
    this.#root = removeNode(this.#root, range);
  }

  /** Calls `found` for each range that contains the key. The callback must not change the index. */
  forEachContaining(key: ByteString, found: (value: T) => void): void {
    forEachRangeContainingKey(this.#root, key, found);
  }

  /** Calls `found` for each range that overlaps `range`. The callback must not change the index. */
  forEachOverlapping(range: KeyRange, found: (value: T) => void): void {
    forEachOverlappingRange(this.#root, range, found);
  }

  values(): T[] {
    const nodes = this.#root === null ? [] : [this.#root];
    for (const { left, right } of nodes) {
      if (left !== null) nodes.push(left);
      if (right !== null) nodes.push(right);
    }
    return nodes.map(({ value }) => value);
  }
}

function forEachRangeContainingKey<T>(
  top: IntervalTreeNode<T> | null,
  key: ByteString,
  found: (value: T) => void,
): void {
  for (let node = top; node !== null && isBeforeEnd(key, node.highestEndInSubtree);) {
    if (key < node.start) node = node.left;
    else {
      forEachRangeContainingKey(node.left, key, found);
      if (isBeforeEnd(key, node.end)) found(node.value);
      node = node.right;
    }
  }
}

function forEachOverlappingRange<T>(
  top: IntervalTreeNode<T> | null,
  range: KeyRange,
  found: (value: T) => void,
): void {
  for (
    let node = top;
    node !== null && isBeforeEnd(range.start, node.highestEndInSubtree);
    node = node.right
  ) {
    forEachOverlappingRange(node.left, range, found);
    if (!isBeforeEnd(node.start, range.end)) return;
    if (isBeforeEnd(range.start, node.end)) found(node.value);
  }
}

function insertNode<T>(top: IntervalTreeNode<T> | null, node: IntervalTreeNode<T>): IntervalTreeNode<T> {
  if (top === null) return node;
  const [side, other] =
    compareRanges(node, top) < 0 ? (["left", "right"] as const) : (["right", "left"] as const);
  const child = insertNode(top[side], node);
  top[side] = child;
  if (child.treapPriority <= top.treapPriority) return updateHighestEnd(top);
  top[side] = child[other];
  child[other] = updateHighestEnd(top);
  return updateHighestEnd(child);
}

function removeNode<T>(top: IntervalTreeNode<T> | null, range: KeyRange): IntervalTreeNode<T> | null {
  if (top === null) return null;
  const order = compareRanges(range, top);
  if (order === 0) return mergeSubtrees(top.left, top.right);
  if (order < 0) top.left = removeNode(top.left, range);
  else top.right = removeNode(top.right, range);
  return updateHighestEnd(top);
}

function mergeSubtrees<T>(
  left: IntervalTreeNode<T> | null,
  right: IntervalTreeNode<T> | null,
): IntervalTreeNode<T> | null {
  if (left === null || right === null) return left ?? right;
  if (left.treapPriority > right.treapPriority) {
    left.right = mergeSubtrees(left.right, right);
    return updateHighestEnd(left);
  }
  right.left = mergeSubtrees(left, right.left);
  return updateHighestEnd(right);
}

function updateHighestEnd<T>(node: IntervalTreeNode<T>): IntervalTreeNode<T> {
  node.highestEndInSubtree = maxEnd(maxEnd(node.end, node.left), node.right);
  return node;
}

function maxEnd<T>(end: RangeEnd, node: IntervalTreeNode<T> | null): RangeEnd {
  return end !== null && node !== null && isBeforeEnd(end, node.highestEndInSubtree)
    ? node.highestEndInSubtree
    : end;
}

function isBeforeEnd(key: ByteString, end: RangeEnd): boolean {
  return end === null || key < end;
}

function compareRanges(a: KeyRange, b: KeyRange): number {
  if (a.start !== b.start) return a.start < b.start ? -1 : 1;
  if (a.end === b.end) return 0;
  return a.end !== null && isBeforeEnd(a.end, b.end) ? -1 : 1;
}
