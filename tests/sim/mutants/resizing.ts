import { among } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Members that join by themselves, and the orders that replace their cluster. */
export const resizingMutants: readonly Mutant[] = [
  {
    name: "record-ignored",
    seed: 1,
    rule: "M8",
    violates: "One cluster",
    what: "Empty members found a cluster although the record names another one.",
    file: "src/server/start/start-plan.ts",
    find: "if (clusters.length > 0 || view?.record) return",
    replace: "if (clusters.length > 0) return",
    also: [
      {
        file: "src/server/start/start-plan.ts",
        find: "view.record !== null && view.record.clusterId !== own.replaces",
        replace: "false",
      },
    ],
    focus: among(3, "allVolumesLost"),
    caughtBy: "nobody has ordered",
  },
  {
    name: "removed-for-silence",
    seed: 4,
    rule: "M9",
    violates: "Wanted members stay",
    what: "The leader removes a member that does not respond.",
    file: "src/server/membership/resizing.ts",
    find: "isSurplus(member, size) && (!member.voter || voters.length > MIN_VOTERS)",
    replace: "member.voter && !member.isCaughtUp",
    also: [
      {
        file: "src/server/membership/serving-member.ts",
        find: "nextResize(listed, id, this.#size?.wanted ?? null) === null",
        replace: "false",
      },
    ],
    focus: among(3, "podSilent"),
    caughtBy: "although it was wanted",
  },
  {
    name: "replaced-files-resumed",
    seed: 3,
    rule: "M8",
    violates: "No exit loop",
    what: "A member starts with the files of a replaced cluster, again and again.",
    file: "src/server/start/start-plan.ts",
    find: 'own.standing === "new" || own.standing === "member"',
    replace: 'own.standing !== "removed"',
    focus: among(3, "majorityLost", "volumeReturned"),
    caughtBy: "has exited",
  },
  {
    name: "surplus-kept",
    seed: 3,
    rule: "M9",
    violates: "Wanted size is reached",
    what: "The leader keeps the voters beyond the wanted size.",
    file: "src/server/membership/resizing.ts",
    find: "voters.length > MIN_VOTERS",
    replace: "false",
    focus: among(5, "resized"),
    caughtBy: "does not get",
  },
];
