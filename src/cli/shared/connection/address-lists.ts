/** Reads and compares the lists of addresses that name a cluster. */
import { localhostToIpv4 } from "../../../net/grpc/client/client-socket.ts";
import { UsageError } from "../result.ts";
import { dialAddressesReader } from "../values.ts";

/** Parses the text of the variable `name`. Throws UsageError. */
export function readAddressVariable(name: string, text: string): readonly string[] {
  const addresses = dialAddressesReader.read(text);
  if (addresses !== null) return addresses;
  throw new UsageError(`${name} must be ${dialAddressesReader.expected}, not ${JSON.stringify(text)}`);
}

/** Returns one spelling for localhost, 127.0.0.1 and [::1], on all of which a frontend or a server listens. */
function canonicalAddress(address: string): string {
  return localhostToIpv4(address).replace(/^\[::1\]:/, "127.0.0.1:");
}

/** Returns whether two lists, each of one cluster, name the same cluster. */
export function haveCommonAddress(first: readonly string[], second: readonly string[]): boolean {
  const named = new Set(first.map(canonicalAddress));
  return second.some((address) => named.has(canonicalAddress(address)));
}

/** Returns the first address of `list` that `cluster` lacks, or null. Both are lists with commas. */
export function findAddressOutside(list: string, cluster: string): string | null {
  const known = new Set(dialAddressesReader.read(cluster)?.map(canonicalAddress));
  return dialAddressesReader.read(list)?.find((address) => !known.has(canonicalAddress(address))) ?? null;
}
