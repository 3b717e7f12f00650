import type { ClusterSite } from "../../src/sim/lifecycle/site.ts";
import type { SimSocket } from "../../src/sim/world/os/socket.ts";

/**
 * Puts the test's own process at another site. Each direction of its connections carries `bytesPerRoundTrip` at most,
 * as TCP's buffers would.
 */
export function moveClientAway(site: ClusterSite, roundTripMs: number, bytesPerRoundTrip = Infinity): void {
  const isFar = ({ process, peer }: SimSocket): boolean =>
    process === site.clock || peer.process === site.clock;
  site.network.latencyUs = (sender) => {
    for (const end of [sender, sender.peer]) end.bufferBytes = isFar(sender) ? bytesPerRoundTrip : Infinity;
    return isFar(sender) ? 500 * roundTripMs : 100;
  };
}

/** Resolves to the number of whole round trips that `action` takes. */
export async function countRoundTrips(roundTripMs: number, action: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await action();
  return Math.round((performance.now() - beganMs) / roundTripMs);
}
