/** The torture tests by name. Each is a part of `make soak`. */
import { flipBits } from "./bit-flips.ts";
import { crashPoints } from "./crash-points.ts";
import { damageFiles } from "./damage.ts";
import { fillDisks } from "./disk-full.ts";
import { killAll } from "./kill-all.ts";
import { makeMistakes } from "./mistakes/mistakes.ts";
import { fillWithStore } from "./store-full.ts";
import type { TortureTest } from "./torture-run.ts";

export const TESTS: Readonly<Record<string, readonly [what: string, rounds: number, run: TortureTest]>> = {
  "kill-all": ["kill all servers under load", 200, killAll],
  damage: ["damage a file of a stopped server", 500, damageFiles],
  "bit-flips": ["flip a bit in a file of one of three running servers", 500, flipBits],
  "disk-full": ["fill one disk, then all disks", 20, fillDisks],
  "store-full": ["let the store fill the disks, then delete and compact", 10, fillWithStore],
  "crash-points": ["kill a single server while it changes its files", 100, crashPoints],
  mistakes: ["make a mistake of an operator, or let a disk fail", 200, makeMistakes],
};
