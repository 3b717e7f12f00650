import { among } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules N1 to N5, E18 and E19: each of these stops a majority that could serve. */
export const outageMutants: readonly Mutant[] = [
  {
    name: "election-needs-dns",
    seed: 1,
    rule: "N4",
    violates: "A majority serves",
    what: "Followers connect to each other only for an election, and look the names up first.",
    file: "src/net/peer-transport.ts",
    find: "clientForControlMessages.grpc.ensureConnected();",
    replace: "void clientForControlMessages;",
    also: [
      {
        file: "src/net/dialing/dial.ts",
        find: "this.#plan.chooseIpsToTry(resolved)",
        replace:
          "(this.#unsubscribeLookup === null && resolver.lookupErrorFor(this.#host) === null ? resolved : [])",
      },
    ],
    focus: among(3, "namesSilent"),
    caughtBy: "accepts no write",
  },
  {
    name: "far-candidates-cross",
    seed: 7,
    rule: "E18",
    violates: "Leader stays",
    what: "Far members campaign at the same moment, and without a ranking.",
    file: "src/engine/raft/distance.ts",
    find: "const ROUND_TRIPS_PER_MAX_TIMEOUT = 4;",
    replace: "const ROUND_TRIPS_PER_MAX_TIMEOUT = 2;",
    also: [
      {
        file: "src/engine/raft/distance.ts",
        find: "export const LONG_ROUND_TRIP_TICKS = 0.5;",
        replace: "export const LONG_ROUND_TRIP_TICKS = Infinity;",
      },
    ],
    focus: among(3, "farLeaderSilent"),
  },
  {
    name: "sick-leader-stays",
    seed: 1,
    rule: "E19",
    violates: "A good member leads",
    what: "A leader never finds a successor much better than itself.",
    file: "src/engine/node/placement/leader-placement.ts",
    find: "const MIN_GAIN_MS = 20;",
    replace: "const MIN_GAIN_MS = Infinity;",
    focus: among(3, "sickLeader"),
  },
];
