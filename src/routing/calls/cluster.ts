import { initialConfiguration, type Configuration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";

/** A cluster's id and members, as a frontend knows them. The leader may have a newer member list. */
export interface Cluster {
  /** Distinguishes this cluster from those that it has replaced. Each newly created cluster gets a new id. */
  readonly clusterId: string;
  /** The members, each with its address filled in. Never empty. */
  readonly members: Configuration;
}

/** Returns the "host:port" that config.ini gives a server. */
export type DefaultAddressLookup = (id: MemberId) => string;

/** Addresses given on the command line, by server id. They override those in the cluster's configuration. */
export type AddressOverrides = ReadonlyMap<MemberId, string>;

export const CLUSTER_NOT_READY_MESSAGE = "the cluster is being started or searched for";

/** Returns a new cluster of servers 0 to `servers - 1`. */
export function newCluster(clusterId: string, servers: number, addressOf: DefaultAddressLookup): Cluster {
  return { clusterId, members: initialConfiguration([...Array(servers).keys()], addressOf) };
}

/** Replaces each empty address by the one that config.ini gives. */
export function fillDefaultAddresses(members: Configuration, addressOf: DefaultAddressLookup): Configuration {
  return members.map((member) =>
    member.address === "" ? { ...member, address: addressOf(member.id) } : member,
  );
}

/** Blanks each address that equals config.ini's default, so that a saved member list follows later changes to config.ini. */
export function withDefaultAddressesBlanked(
  members: Configuration,
  addressOf: DefaultAddressLookup,
): Configuration {
  return members.map((member) =>
    member.address === addressOf(member.id) ? { ...member, address: "" } : member,
  );
}

/** Formats the member ids, such as "servers 0, 2, 5". */
export function describeMembers({ members }: Cluster): string {
  return `servers ${members.map(({ id }) => id).join(", ")}`;
}
