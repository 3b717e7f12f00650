/**
 * The members of the cluster (dissertation chapter 4). A configuration is an entry of the log. Each server uses the
 * latest one in its log, committed or not. A change adds, promotes or removes a single server, or changes its address.
 * So any majority of the voters before the change overlaps with any majority after it.
 */
import type { Member, MemberId } from "./entry.ts";

/** The members, by ascending id. It is empty while a server waits to be added to a cluster. */
export type Configuration = readonly Member[];

/** A single-server membership change. */
export type ConfigurationChange =
  /** Adds a non-voter, which then catches up. */
  | { readonly kind: "add"; readonly id: MemberId; readonly address: string; readonly incarnation?: number }
  /**
   * Lets a member rejoin with a new data directory. The index of this log entry becomes the member's incarnation, so
   * its old data directory is refused from then on. The voters stay the same.
   */
  | { readonly kind: "reincarnate"; readonly id: MemberId }
  /** Promotes a non-voter that has caught up. */
  | { readonly kind: "promote"; readonly id: MemberId }
  /** Gives a member another address. The voters stay the same. */
  /** `isVerified`: the member has just answered at `address`, so the change cannot cut it off. */
  | { readonly kind: "move"; readonly id: MemberId; readonly address: string; readonly isVerified?: true }
  | { readonly kind: "remove"; readonly id: MemberId };

/** Why a change was refused. Nothing was changed. */
export type MembershipChangeRefusal =
  /**
   * Either this leader's no-op entry is not committed yet, or too few voters are caught up to form a majority after the
   * change (`isMajorityCaughtUp`). Retry soon.
   */
  | "notReady"
  /** The previous change is not committed yet. */
  | "inProgress"
  /** Leadership is being transferred. */
  | "transferring"
  /** The server to add is already a member. */
  | "member"
  /** The requested address already belongs to another member. */
  | "addressTaken"
  /** The cluster already has MAX_MEMBERS members. */
  | "tooMany"
  /** The change refers to a server that is not a member. */
  | "unknownMember"
  /** The server to promote is already a voter. */
  | "voter"
  /** The server to promote lags by more than an election timeout, or does not respond. */
  | "notCaughtUp"
  /** The server to remove is the only voter. */
  | "lastVoter"
  /** The leader cannot reach a majority of the new configuration's voters, so nothing could be committed after the change. */
  | "noQuorum";

/** The maximum cluster size. More members only slow a cluster down, and the limit also catches a mistyped member count. */
export const MAX_MEMBERS = 15;

export function votersOf(configuration: Configuration): readonly MemberId[] {
  return configuration.filter(({ voter }) => voter).map(({ id }) => id);
}

/** Returns the member `id`, or null. */
export function findMemberById(configuration: Configuration, id: MemberId): Member | null {
  return configuration.find((member) => member.id === id) ?? null;
}

/** Returns the `incarnation` property to spread into a Member. It is omitted for the first incarnation. */
export function incarnationField(incarnation: number = 0): Pick<Member, "incarnation"> {
  return incarnation === 0 ? {} : { incarnation };
}

/** Returns the configuration of a new cluster, in which every server votes. By default the addresses are "". */
export function initialConfiguration(
  servers: readonly MemberId[],
  addressOf: (id: MemberId) => string = () => "",
): Configuration {
  return servers.toSorted((a, b) => a - b).map((id) => ({ id, address: addressOf(id), voter: true }));
}

export function isSameConfiguration(left: Configuration, right: Configuration): boolean {
  return (
    left.length === right.length &&
    left.every((member, at) => {
      const other = right[at];
      return (
        other?.id === member.id &&
        other.address === member.address &&
        other.voter === member.voter &&
        other.incarnation === member.incarnation
      );
    })
  );
}
