import { hostname } from "node:os";
import { OS_NAMES } from "../../../net/dialing/os-network.ts";
import { isOfThisMachine } from "../../../net/dialing/own-hosts.ts";
import { SystemNames } from "../../../net/dialing/system-names.ts";

/** The host name, addresses and DNS lookups with which a member identifies itself among its peers. */
export interface LocalHost extends Pick<SystemNames, "targetsOf"> {
  readonly hostName: string;
  addressesOf(host: string): Promise<readonly string[]>;
  hasAddress(ip: string): boolean;
}

export function thisMachine(): LocalHost {
  return {
    hostName: hostname().toLowerCase(),
    targetsOf: (service) => new SystemNames().targetsOf(service),
    addressesOf: (host) => OS_NAMES.addressesOf(host),
    hasAddress: isOfThisMachine,
  };
}

export function shortName(host: string): string {
  return host.replace(/\..*/, "");
}

export function isWildcard({ host }: { readonly host: string }): boolean {
  return host === "0.0.0.0" || host === "::";
}
