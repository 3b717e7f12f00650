import { hostname } from "node:os";
import { OS_NAME_SERVICE } from "../../../net/dialing/os-network.ts";
import { isLocalInterfaceIp } from "../../../net/dialing/own-hosts.ts";
import { SystemNameResolver } from "../../../net/dialing/system-names.ts";

/** This machine's host name, addresses and DNS resolver. A member uses them to find its own entry in a list of members. */
export interface LocalMachine extends Pick<SystemNameResolver, "lookUpSrvTargets"> {
  readonly hostName: string;
  addressesOf(host: string): Promise<readonly string[]>;
  hasAddress(ip: string): boolean;
}

export function thisMachine(): LocalMachine {
  return {
    hostName: hostname().toLowerCase(),
    lookUpSrvTargets: (service) => new SystemNameResolver().lookUpSrvTargets(service),
    addressesOf: (host) => OS_NAME_SERVICE.lookUp(host),
    hasAddress: isLocalInterfaceIp,
  };
}

export function shortHostName(host: string): string {
  return host.replace(/\..*/, "");
}

export function isWildcard({ host }: { readonly host: string }): boolean {
  return host === "0.0.0.0" || host === "::";
}
