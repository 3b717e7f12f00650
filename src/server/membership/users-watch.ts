/**
 * Fetches the newest users and roles from the peers, and authorizes clients against them until this member has caught
 * up (rule B12). A member that was down or partitioned may have missed AuthEnable or a revoked permission. Catching up
 * needs a leader, and can take minutes.
 *
 * The fetched users are never written to disk, because they could be wrong. If a majority's disks were rolled back, a
 * peer may report users whose entries are no longer in the cluster's log.
 *
 * The member asks before it answers any call that needs permissions. If no peer answers, it uses its own users. If
 * those are damaged, and may have changed since the last entry known to be committed, it refuses clients and demands
 * credentials from its peers until it has caught up with a leader.
 */
import { authStateThatDeniesEveryone } from "../../auth/known-users.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { AuthState } from "../../engine/kv/auth/auth-state.ts";
import { waitForNextPoll, pause } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { Engine } from "../engine.ts";
import type { MemberComponents } from "../options.ts";
import { otherMembersOf } from "../peer-watch.ts";
import type { ApiComponents } from "../services.ts";
import { decodeAuthState } from "../lifecycle/steps/first-users.ts";

/**
 * The timeout for fetching a peer's users and roles. At startup, client calls wait for the first fetch, so an
 * unreachable peer delays them by at most this long.
 */
const PEER_ANSWER_TIMEOUT_MS = 2000;
const AUTH_STATE_POLL_INTERVAL_MS = 500;
const CATCH_UP_CHECK_INTERVAL_MS = 50;

interface AuthStateReply {
  readonly isLeader: boolean;
  /**
   * The peer's users and roles. If the peer has not sent any, the value is:
   * - "withheld" if the peer has authentication enabled, and has entries that this member has not applied. The peer
   *   does not trust this member with its users.
   * - null in all other cases.
   */
  readonly authState: AuthState | "withheld" | null;
}

export class AuthStatePoller {
  readonly #memberComponents: MemberComponents;
  readonly #node: Node;
  readonly #machine: Engine["machine"];
  readonly #services: Pick<ApiComponents, "users" | "authorizer">;
  readonly #clusterId: string;
  readonly #firstPollDone = Promise.withResolvers<boolean>();
  readonly #authStateByPeer = new Map<MemberId, AuthStateReply["authState"]>();
  #isPollingPeers = false;
  /**
   * An authentication state that rejects every client. It is used while a peer reports that authentication is enabled,
   * but refuses to send its users. Clients must then log in, but this member cannot check their logins.
   */
  #cachedDenyAllAuthState: AuthState | null = null;

  constructor(
    server: MemberComponents,
    { node, machine }: Engine,
    services: ApiComponents,
    clusterId: string,
  ) {
    this.#memberComponents = server;
    this.#node = node;
    this.#machine = machine;
    this.#services = services;
    this.#clusterId = clusterId;
  }

  /** Resolves to true after the first attempt to fetch users and roles from the peers, or to false if the member stops first. */
  get firstPollDone(): Promise<boolean> {
    return this.#firstPollDone.promise;
  }

  /**
   * A lagging member may have outdated users and roles. This method polls the peers for theirs, until this member has
   * caught up with the leader. Call it at startup, and whenever the member has no leader.
   */
  pollPeersUntilCaughtUp(stop: AbortSignal): void {
    if (this.#isPollingPeers) return;
    this.#isPollingPeers = true;
    this.#useAuthStateOfPeersUntilCaughtUp(stop)
      .catch(this.#memberComponents.ended.reject)
      .finally(() => (this.#isPollingPeers = false));
  }

  async #useAuthStateOfPeersUntilCaughtUp(stop: AbortSignal): Promise<void> {
    const caughtUp = new AbortController();
    const giveUp = (): void => this.#firstPollDone.resolve(false);
    stop.addEventListener("abort", giveUp);
    this.#pollPeersForAuthState(AbortSignal.any([stop, caughtUp.signal])).catch(
      this.#memberComponents.ended.reject,
    );
    while (!stop.aborted && !(await this.#hasCaughtUp()))
      await waitForNextPoll(this.#memberComponents.system.clock, CATCH_UP_CHECK_INTERVAL_MS);
    // At shutdown, skip the cleanup below. The member still answers calls, and needs the fetched users to authorize
    // them.
    if (stop.aborted) return;
    stop.removeEventListener("abort", giveUp);
    caughtUp.abort();
    this.#authStateByPeer.clear();
    this.#applyAuthStateFromPeers();
    this.#firstPollDone.resolve(true);
  }

  async #hasCaughtUp(): Promise<boolean> {
    if (this.#node.status().leaderId === null) return false;
    return (
      otherMembersOf(this.#node).length === 0 || (await this.#node.awaitLinearizableRead()).kind === "ready"
    );
  }

  async #pollPeersForAuthState(stop: AbortSignal): Promise<void> {
    const learnFrom = async (member: Member): Promise<void> => {
      const answer = await this.#fetchAuthStateFromPeer(member).catch(nullIfRaftKvError);
      if (answer === null || stop.aborted) return;
      this.#authStateByPeer.set(member.id, answer.authState);
      this.#applyAuthStateFromPeers();
      // Stop waiting for the other members if the leader has answered, or if authentication is known to be enabled. A
      // follower's report that authentication is disabled is not enough, because that follower may be out of date.
      if (answer.isLeader || this.#services.users.auth.isEnabled) this.#firstPollDone.resolve(true);
    };
    for (; !stop.aborted; await pause(this.#memberComponents.system.clock, AUTH_STATE_POLL_INTERVAL_MS)) {
      await Promise.all(otherMembersOf(this.#node).map(learnFrom));
      if (!stop.aborted) this.#firstPollDone.resolve(true);
    }
  }

  /** Asks a peer for its users. Resolves to null if a server of another cluster answers. Rejects with RaftKvError. */
  async #fetchAuthStateFromPeer(member: Member): Promise<AuthStateReply | null> {
    const address = this.#memberComponents.addresses.addressToDial(member);
    const client = new RpcClient(
      "KeyValueStore",
      address,
      this.#memberComponents.authenticator.privilegedDialer,
    );
    const [status, check] = await Promise.all([
      client.call("Status", {}, PEER_ANSWER_TIMEOUT_MS),
      client.call("CheckPeer", {}, PEER_ANSWER_TIMEOUT_MS),
    ]).finally(() => client.close());
    if (status.clusterId !== this.#clusterId) return null;
    const isLeader = status.role === "leader";
    if (check.users !== "") return { isLeader, authState: decodeAuthState(check.users, address) };
    // A lagging peer may have missed AuthDisable. So trust `authEnabled` only if the peer has entries that this member
    // has not applied yet.
    const mayBeAhead = status.lastLogIndex > this.#machine.appliedIndex;
    return { isLeader, authState: check.authEnabled && mayBeAhead ? "withheld" : null };
  }

  #applyAuthStateFromPeers(): void {
    const { users, authorizer } = this.#services;
    const reported = [...this.#authStateByPeer.values()];
    const [newest = null] = reported
      .filter((each) => each instanceof AuthState)
      .toSorted((a, b) => b.revision - a.revision);
    const wasEnabled = users.auth.isEnabled;
    users.overrideLocalAuthState(
      newest,
      reported.includes("withheld") ? this.#authStateThatDeniesEveryone() : null,
    );
    authorizer.onEntriesApplied();
    if (!wasEnabled && users.auth.isEnabled)
      this.#memberComponents.log.info(
        "clients need a login: another member reports that authentication is enabled",
      );
  }

  #authStateThatDeniesEveryone(): AuthState {
    this.#cachedDenyAllAuthState ??= authStateThatDeniesEveryone(
      this.#memberComponents.system.generateSecureRandomString(),
    );
    return this.#cachedDenyAllAuthState;
  }
}
