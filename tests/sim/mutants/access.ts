import { among } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

const ADMIT = "src/auth/admit.ts";
const PLAIN_TEXT = { ...among(3, "plainText"), faultPhaseUs: 1_000_000 };

/** Bugs in the rules for members that take plain text from other machines. */
export const accessMutants: readonly Mutant[] = [
  {
    name: "lone-member-trusts-strangers",
    seed: 7,
    rule: "B15",
    violates: "Users",
    what: "A member without a secret accepts Raft messages from anybody, although it is alone and has users.",
    file: ADMIT,
    find: "return (stage.isAuthEnabled || keepsCallerOut) && stage.isAlone;",
    replace: "return keepsCallerOut && stage.isAlone;",
    focus: PLAIN_TEXT,
  },
  {
    name: "peer-port-bypasses-loopback",
    seed: 1,
    rule: "B15",
    violates: "Users",
    what: "The peer port serves clients of other machines, although the client port listens only on loopback.",
    file: "src/server/access/client-port-rules.ts",
    find: "return !isLoopback(host) || isLoopback(remoteAddress) || remoteAddress === localAddress;",
    replace: "return true;",
    focus: PLAIN_TEXT,
  },
  {
    name: "plain-text-waives-secret",
    seed: 2,
    rule: "B15",
    violates: "Users",
    what: "A member that takes plain text does not demand the secret that it was given.",
    file: "src/server/access/member-guard.ts",
    find: 'if (options.isSecretOptional) return "whileAlone";',
    replace: 'if (options.isSecretOptional || options.allowsRemotePlaintext) return "whileAlone";',
    focus: PLAIN_TEXT,
  },
];
