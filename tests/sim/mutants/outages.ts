import { among } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules N1 to N5: each of these stops a majority that could serve. */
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
];
