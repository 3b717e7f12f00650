/** Resolves the host name on which a server listens. If Bun were given the name, its DNS lookup would block the whole process. */
import { networkInterfaces } from "node:os";
import { describeError, RaftKvError } from "../../base/errors.ts";
import { isLoopback } from "../../base/loopback.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { pause } from "../../base/clock.ts";
import type { Network } from "./network.ts";

/** How long to wait for the listen host name to resolve to this machine. DNS records can lag after a machine has started. */
const DNS_PROPAGATION_TIMEOUT_MS = 30_000;
const LISTEN_RETRY_DELAY_MS = 500;

/** Resolves the host name and calls `listen`, retrying until the name points to this machine. Rejects with RaftKvError "io". */
export async function resolveAndListen(
  { resolver, clock }: Pick<Network, "resolver" | "clock">,
  hosts: readonly string[],
  log: Logger,
  listen: (addresses: readonly string[]) => Promise<number>,
): Promise<number> {
  const [name, ...further] = hosts;
  if (name === undefined || resolver.needsNoLookup(name)) return listen(hosts);
  const giveUpAtMs = clock.nowMs() + DNS_PROPAGATION_TIMEOUT_MS;
  for (let attempt = 1; ; attempt++) {
    const addresses = await resolver.resolve(name);
    const own = [...new Set(addresses.filter(isLocalInterfaceIp))];
    if (own.length > 0) return listen([...own, ...further]);
    // None of the resolved addresses belongs to a local interface. Try to listen anyway, because the system may allow
    // binding to a virtual IP.
    const outcome =
      addresses.length > 0
        ? await listen([...addresses, ...further]).catch(describeError)
        : resolver.lookupErrorFor(name);
    if (typeof outcome === "number") return outcome;
    if (clock.nowMs() >= giveUpAtMs) throw new RaftKvError("io", `cannot listen on ${name}: ${outcome}`);
    if (attempt === 1)
      log.warn("waiting until DNS has an address of this machine", { name, detail: outcome });
    await pause(clock, LISTEN_RETRY_DELAY_MS);
  }
}

export function isLocalInterfaceIp(ip: string): boolean {
  if (isLoopback(ip)) return true;
  try {
    return Object.values(networkInterfaces()).some((each) => each?.some(({ address }) => address === ip));
  } catch {
    // A sandbox may forbid listing interfaces, as systemd's RestrictAddressFamilies does.
    return false;
  }
}
