/** Which part of `make soak` has last run, and last passed, on which commit. */
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import type { Part } from "./part.ts";

interface Run {
  /** null: the tree had changes that were not committed. */
  readonly commit: string | null;
  readonly endedMs: number;
  readonly hasPassed: boolean;
}

export class SoakRecord {
  readonly #path: string;

  constructor(path: string) {
    this.#path = path;
  }

  /** Read each time, because other parts may run beside this one. */
  get #parts(): Record<string, { readonly last: Run; readonly lastPass: Run | null }> {
    return existsSync(this.#path) ? JSON.parse(readFileSync(this.#path, "utf8")) : {};
  }

  /**
   * Returns the parts that have not passed on `commit`. Those that have waited longest come first, so that a run continues where the
   * last one stopped, also after a new commit.
   */
  due(parts: readonly Part[], commit: string | null): readonly Part[] {
    const lastRun = ({ name }: Part): Run | undefined => this.#parts[name]?.last;
    const isDone = (run?: Run): boolean => commit !== null && run?.commit === commit && run.hasPassed;
    return parts
      .filter((part) => !isDone(lastRun(part)))
      .toSorted((a, b) => (lastRun(a)?.endedMs ?? 0) - (lastRun(b)?.endedMs ?? 0));
  }

  add(name: string, run: Run): void {
    const parts = this.#parts;
    parts[name] = { last: run, lastPass: run.hasPassed ? run : (parts[name]?.lastPass ?? null) };
    const draft = `${this.#path}.${process.pid}`;
    writeFileSync(draft, JSON.stringify(parts, null, 2));
    renameSync(draft, this.#path);
  }

  /** Returns a line for each part. */
  table(parts: readonly Part[]): readonly string[] {
    const width = Math.max(...parts.map(({ name }) => name.length));
    return parts.map(({ name }) => {
      const { last, lastPass } = this.#parts[name] ?? {};
      const passed = lastPass ? `passed on ${runText(lastPass)}` : "never passed";
      const failed = last?.hasPassed === false ? `; FAILED on ${runText(last)}` : "";
      return `${name.padEnd(width)}  ${passed}${failed}`;
    });
  }
}

function runText({ commit, endedMs }: Run): string {
  return `${commit?.slice(0, 8) ?? "uncommitted changes"} (${new Date(endedMs).toISOString().slice(0, 10)})`;
}
