/**
 * Members of release 0.7 or earlier cannot run beside this release. A member's status names its release, and each direction has
 * its own check:
 * - A new connection to a member asks for its status (dialing/identity-check.ts).
 * - The first Raft message on a connection from a member makes the recipient ask (api/peer/old-senders.ts).
 */
import { MIN_SERVING_CLUSTER_VERSION } from "../engine/kv/cluster-version.ts";

export const OLD_RELEASE_ADVICE =
  "Stop all members and start them all with the new release, or upgrade all of them to 0.8 first";

/** Returns why a member that reports `version` is refused, or null if it can run beside this release. */
export function whyReleaseIsTooOld(version: string): string | null {
  return /^0\.[0-7]\./.test(version)
    ? `it runs release ${version}, which cannot work with 0.9 or later`
    : null;
}

/** Returns why a cluster at this version cannot be upgraded one member at a time, or null if it can. */
export function whyClusterVersionIsTooOld(version: number): string | null {
  return version >= MIN_SERVING_CLUSTER_VERSION
    ? null
    : `The cluster has version ${version}, and a member of 0.9 or later serves only from version ${MIN_SERVING_CLUSTER_VERSION} on. ` +
        "Run 0.8 at every member, and start or remove those that are down, until the version has risen. " +
        "Or stop all members, and start them all with the new release";
}
