/**
 * Simulates DNS and the machines' IP addresses. A string that ends in ".test" is a DNS name, and any other is an IP
 * address. For example, the machine "m0" has the name "m0.test", and initially the address "m0".
 */
import { pause, type Clock } from "../../../base/clock.ts";
import type { NameLookupBackend } from "../../../net/dialing/resolver.ts";

export type DnsFault = "silent" | "slow" | "unknown";

/** The host of the operator and the clients. Its DNS lookups never return stale addresses. */
export const OPERATOR_HOST = "operator";

const DOMAIN = ".test";
const DNS_LATENCY_MS = 2;
const SLOW_DNS_LATENCY_MS = 3000;
/** The retry interval of DNS queries, equal to that in net/dialing/system-names.ts. */
const DNS_RETRY_INTERVAL_MS = 1000;
const MAX_DNS_RETRIES = 10;

export function dnsNameOf(host: string): string {
  return host + DOMAIN;
}

export class SimDns {
  /** Stale or wrong DNS records, by machine. They override the machine's current address. */
  readonly dnsOverrides: Map<string, readonly string[]> = new Map();
  /** The DNS fault that each machine sees in its own lookups. */
  readonly dnsFaultByHost: Map<string, DnsFault> = new Map();
  /** The current IP address of each machine whose address has changed. */
  readonly changedIpByHost: Map<string, string> = new Map();

  ipOf(host: string): string {
    return this.changedIpByHost.get(host) ?? host;
  }

  /**
   * Returns the machine that currently has the address `ip`, or null if none does. A machine's initial address equals
   * its name. Addresses that begin with "ip" are spare, and belong to no machine until one moves there.
   */
  hostAt(ip: string): string | null {
    for (const [host, present] of this.changedIpByHost) if (present === ip) return host;
    return this.changedIpByHost.has(ip) || ip.startsWith("ip") ? null : ip;
  }

  /** Returns the simulated DNS resolver for a process on the machine `asker`. */
  dnsResolverFor(asker: string, clock: Clock): NameLookupBackend {
    return {
      needsNoLookup: (host) => !host.endsWith(DOMAIN),
      lookUp: async (name) => {
        for (let sent = 0; this.dnsFaultByHost.get(asker) === "silent"; sent++) {
          if (sent === MAX_DNS_RETRIES) return "no answer from the name server";
          await pause(clock, DNS_RETRY_INTERVAL_MS);
        }
        const fault = this.dnsFaultByHost.get(asker);
        const host = name.slice(0, -DOMAIN.length);
        const addresses = (asker === OPERATOR_HOST ? null : this.dnsOverrides.get(host)) ?? [this.ipOf(host)];
        await pause(clock, fault === "slow" ? SLOW_DNS_LATENCY_MS : DNS_LATENCY_MS);
        return fault === "unknown" ? "the name does not exist" : addresses;
      },
    };
  }
}
