/** Explains why a member cannot be reached, and how to fix that. */
import type { MemberStatus, ServerStatus } from "../net/wire/wire.ts";
import { quotedCommand } from "./command-text.ts";
import { createLabelerShowingIds, type MemberLabeler } from "./naming.ts";

type PeerFailure = ServerStatus["peerFailures"][number];

/** Connection failures to a member are ignored for this long after its start, because its peers need time to reconnect. */
const RECONNECT_GRACE_MS = 5000;

/**
 * Returns whether a member is unreachable because of DNS, TLS or a wrong address. In those cases, its process may still
 * be running.
 */
export function hasDnsTlsOrAddressFault({ failure, otherServer }: MemberStatus): boolean {
  if (failure?.cause === "wrongMember") return !otherServer;
  return failure?.cause === "noAddress" || failure?.cause === "tls";
}

/** Returns a sentence, with a leading space, on why connecting to a member fails. Returns "" if no failure is known. */
export function connectFailureSentence({ failure }: MemberStatus): string {
  if (!failure) return "";
  return ` Connecting fails: ${failure.detail}.`;
}

/** Returns the cause of a failure, followed by its remedy. Callers put a lead-in such as "cannot connect to X: " first. */
export function connectFailureAdvice({ cause, detail }: PeerFailure, address: string): string {
  const lookup = quotedCommand("getent", "hosts", address.replace(/:\d+$/, ""));
  const remedies: Readonly<Record<string, string>> = {
    noAddress: `Repair DNS, or add the name to /etc/hosts: ${lookup} must print its address on every machine. In Kubernetes, a name exists only while its pod does.`,
    wrongMember: "Correct its address or its record in DNS, unless two data directories are swapped.",
    tls: "Check the certificates, CAs and clocks of both.",
  };
  return `${detail}. ${remedies[cause] ?? "Check the network and the firewalls between them."}`;
}

/**
 * Returns a warning for each running peer that a server cannot connect to, because a future election may need that
 * connection. The caller puts the server's name in front of each warning.
 */
export function peerConnectionWarnings(
  { peerFailures = [] }: ServerStatus,
  members: readonly MemberStatus[],
  naming: MemberLabeler = createLabelerShowingIds(members),
): readonly string[] {
  return peerFailures.flatMap((failure) => {
    const other = members.find(({ id }) => id === failure.id);
    if (other === undefined || (other.server?.uptimeMs ?? 0) < RECONNECT_GRACE_MS) return [];
    return `cannot connect to ${naming.shortLabelFor([other.id])} at ${other.address}: ${connectFailureAdvice(failure, other.address)}`;
  });
}
