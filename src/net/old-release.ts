/**
 * Members of release 0.6 or earlier cannot run beside this release. Releases 0.4 to 0.7 all support cluster version 4, so
 * the cluster version does not identify them. Each direction has its own check:
 * - A new connection to a member asks for its status, which names its release (dialing/identity-check.ts).
 * - A call from such a member shows in the HTTP/2 settings of its connection (api/peer/peer-service.ts).
 */

export const OLD_RELEASE_ADVICE =
  "Stop all members and start them all with the new release, or upgrade all of them to 0.7 first";

/** Returns why a member that reports `version` is refused, or null if it can run beside this release. */
export function whyReleaseIsTooOld(version: string): string | null {
  return /^0\.[0-6]\./.test(version)
    ? `it runs release ${version}, which cannot work with 0.8 or later`
    : null;
}
