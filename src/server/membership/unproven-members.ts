/**
 * Finds out whether the cluster has members that cannot prove to be members, because they share neither a CA nor a
 * secret with this one. Replication then depends on calls that any program could make.
 */
import { askIfPeerAuthWouldSucceed } from "../../api/peer/peer-check.ts";
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { Node } from "../../engine/node/node.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { MEMBER_STARTING_ERROR_REASON } from "../../routing/calls/server-clients.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import { askStatus } from "../../net/probe.ts";
import { requiresClientCertificates } from "../../net/tls.ts";
import type { MemberComponents } from "../options.ts";

const STATUS_TIMEOUT_MS = 2000;
/** However many calls are refused, a member is asked at most this often. */
const MIN_CHECK_INTERVAL_MS = 100;
/** How often an unproven member is asked again, for example to notice that it has been upgraded. */
const RECHECK_INTERVAL_MS = 1000;

export class UnprovenMembers {
  readonly #server: MemberComponents;
  readonly #node: Pick<Node, "status">;
  /** The members whose last answer was not a confirmation. */
  readonly #unproven = new Set<MemberId>();
  /** The members that are being asked, or have just been asked. */
  readonly #asked = new Set<MemberId>();
  #isStopped = false;

  constructor(server: MemberComponents, node: Pick<Node, "status">) {
    this.#server = server;
    this.#node = node;
  }

  stop(): void {
    this.#isStopped = true;
  }

  /**
   * Returns whether a caller without proof may be a member, and asks the members in the background. A member that is
   * refused before it has answered repeats its call.
   */
  mayExist(): boolean {
    const { id, configuration } = this.#node.status();
    // A server that is joining does not know the members yet.
    if (findMemberById(configuration, id) === null) return true;
    if (configuration.length === 1) return false;
    // This member is checked too, because the others' proofs must be valid for its address.
    if (configuration.some((member) => !this.#hasProofFor(member))) return true;
    for (const member of configuration) void this.#checkUntilProven(member.id);
    return configuration.some((member) => this.#unproven.has(member.id));
  }

  #hasProofFor(member: Member): boolean {
    const { options, authenticator, addresses } = this.#server;
    return (
      requiresClientCertificates(options.peerListenOptions) ||
      authenticator.secretProverAndVerifier.proofFor(addresses.addressToDial(member)) !== null
    );
  }

  async #checkUntilProven(id: MemberId): Promise<void> {
    const member = findMemberById(this.#node.status().configuration, id);
    if (member === null || this.#isStopped || this.#asked.has(id)) return;
    this.#asked.add(id);
    const isProven = await this.#isProven(this.#server.addresses.addressToDial(member));
    if (isProven === true) this.#unproven.delete(id);
    if (isProven === false) this.#unproven.add(id);
    const repeats = this.#unproven.has(id);
    this.#server.system.clock.setTimer(repeats ? RECHECK_INTERVAL_MS : MIN_CHECK_INTERVAL_MS, () => {
      this.#asked.delete(id);
      if (repeats) void this.#checkUntilProven(id);
    });
  }

  /** Resolves to null if the member is unreachable. A member without files cannot tell, and counts as unproven. */
  async #isProven(address: string): Promise<boolean | null> {
    const { authenticator } = this.#server;
    const check = await askIfPeerAuthWouldSucceed(authenticator, address).catch(nullIfRaftKvError);
    if (check !== null) return check.sharesProof === true;
    const status = await askStatus(authenticator.dialer, address, STATUS_TIMEOUT_MS);
    if (!(status instanceof RaftKvError)) return false;
    const { cause } = status;
    return cause instanceof GrpcError && cause.reason === MEMBER_STARTING_ERROR_REASON ? false : null;
  }
}
