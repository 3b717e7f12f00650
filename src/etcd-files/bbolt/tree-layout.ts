/**
 * Assigns sorted entries to the pages of a B+ tree. The layout needs only the sizes of keys and values, and keeps one
 * unfinished node per tree level in memory.
 *
 * A branch node normally gets 119 children, and must have at least 2. For example, 121 leaves are split into branches
 * of 119 and 2. With 120 leaves, that split would leave a branch with one child, so a single branch takes all 120 and
 * may extend into an overflow page.
 */
import type { WorkBudget } from "../../engine/kv/steps.ts";
import { PAGE_ELEMENT_HEADER_BYTES, PAGE_HEADER_BYTES } from "./page.ts";

/** The page size of the files that RaftKV writes. It works on every machine, because bbolt reads the page size from the file. */
export const PAGE_BYTES = 4096;

/**
 * The largest fraction of a leaf that may be left unused. If the next entry does not fit and more than this is unused,
 * the leaf grows by overflow pages to take the entry. For example, two 2 KB values and their keys do not fit into one 4
 * KB page. Without overflow pages, each would occupy a whole page, and half of the file would be wasted.
 */
const MAX_UNUSED_FRACTION_OF_LEAF = 1 / 32;

/**
 * The number of children per branch node. This many fit into one page if their keys are encoded revisions, as in etcd's
 * largest bucket.
 */
const BRANCH_FANOUT = 119;
/** bbolt panics when it deletes from the only child of a branch. */
const MIN_BRANCH_CHILDREN = 2;

/** A key and its value, which are written straight into a page. */
export interface BoltEntryToWrite {
  readonly keyByteLength: number;
  readonly valueByteLength: number;
  writeKey(target: Buffer, at: number): void;
  writeValue(target: Buffer, at: number): void;
}

/** Entries in key order. A null marks a point at which the work may yield to the event loop. */
export type BoltEntryStream = Iterable<BoltEntryToWrite | null>;

export interface BranchChild {
  readonly firstEntry: BoltEntryToWrite;
  readonly page: number;
}

/** A B+ tree node. `page` is the id of its first page, and `pages` is its number of pages. */
export type TreeNode = { readonly page: number; readonly pages: number } & (
  | { readonly kind: "leaf"; readonly entries: readonly BoltEntryToWrite[] }
  | { readonly kind: "branch"; readonly children: readonly BranchChild[] }
);

/** Yields nodes in page order. A null marks a point at which the caller may return to the event loop. */
export type TreeNodeStream<R> = Generator<TreeNode | null, R, void>;

/** Assigns consecutive page ids to the nodes of one or more trees. Children come before their parent. */
export class TreeLayout {
  readonly #workBudget: WorkBudget;
  #nextPageId: number;
  /** For each tree level, the nodes that have no parent yet. Level 0 holds the leaves. */
  #parentlessNodesByLevel: BranchChild[][] = [];

  constructor(firstPage: number, pace: WorkBudget) {
    this.#nextPageId = firstPage;
    this.#workBudget = pace;
  }

  get nextPageId(): number {
    return this.#nextPageId;
  }

  /** Yields the nodes of one tree, and returns its root page id. */
  *layOutTree(entries: BoltEntryStream): TreeNodeStream<number> {
    this.#parentlessNodesByLevel = [];
    let leaf: BoltEntryToWrite[] = [];
    let bytes = PAGE_HEADER_BYTES;
    for (const entry of entries) {
      if (entry === null || this.#workBudget.chargeAndCheckExhausted(1 / 4)) yield null;
      if (entry === null) continue;
      const added = PAGE_ELEMENT_HEADER_BYTES + entry.keyByteLength + entry.valueByteLength;
      const empty = pageCountFor(bytes) * PAGE_BYTES - bytes;
      if (added > empty && empty <= MAX_UNUSED_FRACTION_OF_LEAF * (bytes + empty)) {
        yield* this.#emitLeaf(leaf, bytes);
        [leaf, bytes] = [[], PAGE_HEADER_BYTES];
      }
      leaf.push(entry);
      bytes += added;
    }
    let root = this.#nextPageId;
    yield* this.#emitLeaf(leaf, bytes);
    for (const [level, children] of this.#parentlessNodesByLevel.entries()) {
      if (children.length === 1) break;
      root = this.#nextPageId;
      yield* this.#emitBranch(children, level + 1);
    }
    return root;
  }

  *#emitLeaf(entries: readonly BoltEntryToWrite[], bytes: number): TreeNodeStream<void> {
    const { page, pages } = this.#allocatePages(bytes);
    yield { kind: "leaf", page, pages, entries };
    const [first] = entries;
    if (first !== undefined) yield* this.#addChild({ firstEntry: first, page }, 0);
  }

  *#emitBranch(children: readonly BranchChild[], level: number): TreeNodeStream<void> {
    const bytes = children.reduce(
      (sum, { firstEntry }) => sum + PAGE_ELEMENT_HEADER_BYTES + firstEntry.keyByteLength,
      PAGE_HEADER_BYTES,
    );
    const { page, pages } = this.#allocatePages(bytes);
    yield { kind: "branch", page, pages, children };
    yield* this.#addChild({ firstEntry: (children[0] as BranchChild).firstEntry, page }, level);
  }

  *#addChild(child: BranchChild, level: number): TreeNodeStream<void> {
    const children = (this.#parentlessNodesByLevel[level] ??= []);
    children.push(child);
    if (children.length === BRANCH_FANOUT + MIN_BRANCH_CHILDREN)
      yield* this.#emitBranch(children.splice(0, BRANCH_FANOUT), level + 1);
  }

  #allocatePages(bytes: number): { readonly page: number; readonly pages: number } {
    const [page, pages] = [this.#nextPageId, pageCountFor(bytes)];
    this.#nextPageId += pages;
    return { page, pages };
  }
}

function pageCountFor(bytes: number): number {
  return Math.ceil(bytes / PAGE_BYTES);
}
