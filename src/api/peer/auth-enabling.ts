/**
 * Makes sure that enabling authentication holds at all members. It must not split the cluster, and no member may miss
 * it, because that member would serve its keys without a login when it starts alone.
 */
import type { AccessSettings } from "../../auth/admit.ts";
import { callTimeoutMs } from "../../net/grpc/client/round-trips.ts";
import type { Authenticator } from "../../auth/identity.ts";
import { askAll, type MemberCallOutcome } from "../../base/ask-all.ts";
import { pause, type Clock } from "../../base/clock.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { Node } from "../../engine/node/node.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import type { PeerCheck } from "../../net/wire/wire.ts";
import { askIfPeerAuthWouldSucceed, PEER_AUTH_HINT } from "./peer-check.ts";

/** How long the members may take to apply the change and save their users. The time of one call is added. */
const CONFIRMATION_TIMEOUT_MS = 3000;
const CONFIRMATION_POLL_INTERVAL_MS = 10;

interface AuthEnablingDependencies {
  readonly id: MemberId;
  readonly node: Pick<Node, "status" | "farthestVoterRoundTripMs">;
  readonly authenticator: Authenticator;
  readonly addresses: MemberAddressBook;
  readonly clock: Clock;
  readonly needsMemberProof: AccessSettings["needsMemberProof"];
}

export class AuthEnabling {
  readonly #dependencies: AuthEnablingDependencies;

  constructor(dependencies: AuthEnablingDependencies) {
    this.#dependencies = dependencies;
  }

  /** For an operator's AuthEnable. Rejects with GrpcError if a member is down, or would refuse this server's calls. */
  requireAllMembers(): Promise<void> {
    return this.#requireMembers(() => true);
  }

  /**
   * For a new cluster with a root password and for a standby, which must go on while a member is down. Rejects with
   * GrpcError unless the members will recognise each other. Generated secrets may differ, so then all voters must respond.
   */
  async requireMembersRecogniseEachOther(): Promise<void> {
    if (this.#dependencies.needsMemberProof === "withAuth") await this.#requireMembers(({ voter }) => voter);
  }

  async #requireMembers(mustRespond: (member: Member) => boolean): Promise<void> {
    const { id, node } = this.#dependencies;
    const { configuration } = node.status();
    if (configuration.length === 1) return;
    // This server's own address is checked too, because a generated secret works only at local addresses.
    for (const { member, answer } of await this.#ask(configuration)) {
      const isDown = answer instanceof RaftKvError;
      if (!isDown && answer.refusesCaller)
        throw refusal(
          `authentication could split the cluster: ${this.#name(member)} cannot recognise the others: ${PEER_AUTH_HINT}`,
        );
      if (isDown && mustRespond(member) && member.id !== id)
        throw refusal(
          `${this.#name(member)} does not respond, and would miss that clients need a login: start or remove it`,
        );
    }
  }

  /** Rejects with GrpcError if a member has not confirmed in time that it demands a login. */
  async waitUntilAllMembersEnforceIt(): Promise<void> {
    const { id, node, clock } = this.#dependencies;
    const endMs = clock.nowMs() + CONFIRMATION_TIMEOUT_MS + callTimeoutMs(0, node.farthestVoterRoundTripMs);
    let missing = node.status().configuration.filter((member) => member.id !== id);
    for (;;) {
      missing = (await this.#ask(missing))
        .filter(({ answer }) => answer instanceof RaftKvError || !answer.authEnabled || answer.isSavingUsers)
        .map(({ member }) => member);
      if (missing.length === 0) return;
      if (clock.nowMs() >= endMs) break;
      await pause(clock, CONFIRMATION_POLL_INTERVAL_MS);
    }
    const names = missing.map((member) => this.#name(member)).join(" and ");
    // Clients replace the message of a timeout with their own.
    throw new GrpcError(
      STATUS.unknown,
      `authentication is enabled, but ${names} has not confirmed it, and may serve clients without a login until it has caught up`,
    );
  }

  #ask(members: Configuration): Promise<readonly MemberCallOutcome<Member, PeerCheck>[]> {
    const { authenticator, addresses } = this.#dependencies;
    return askAll(members, (member) =>
      askIfPeerAuthWouldSucceed(authenticator, addresses.addressToDial(member)),
    );
  }

  #name(member: Member): string {
    return `server ${member.id} at ${this.#dependencies.addresses.advertisedAddress(member)}`;
  }
}

function refusal(message: string): GrpcError {
  return new GrpcError(STATUS.failedPrecondition, message);
}
