/** Where a run keeps its verdicts and its coverage. Both hold only for the sources and tests that they were measured with. */
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export const RUN_DIRECTORY = "dist/mutants";

/** Returns the commit that is checked out in `root`; null if files differ from it, or if there is no repository. */
export function cleanCommit(root: string): string | null {
  if (!existsSync(join(root, ".git"))) return null;
  const git = (...args: string[]): string | null => {
    const { success, stdout } = Bun.spawnSync(["git", ...args], { cwd: root });
    return success ? stdout.toString().trim() : null;
  };
  return git("status", "--porcelain") === "" ? git("rev-parse", "HEAD") : null;
}

/** Empties the directory, unless the same commit has filled it and both trees were clean. Returns the commit. */
export function prepareRun(root: string): string | null {
  const [directory, commit] = [join(root, RUN_DIRECTORY), cleanCommit(root)];
  const stamp = join(directory, "commit");
  if (existsSync(stamp) && readFileSync(stamp, "utf8") === commit) return commit;
  rmSync(directory, { recursive: true, force: true });
  mkdirSync(directory, { recursive: true });
  if (commit !== null) writeFileSync(stamp, commit);
  return commit;
}
