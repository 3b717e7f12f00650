/** The agent's client for the standby. All its calls are idempotent, so a failed call is retried at the next member. */
import { RaftKvError } from "../base/errors.ts";
import { isUnimplemented } from "../client/core/classify.ts";
import { pause } from "../base/clock.ts";
import type { Rpc } from "../net/wire/rpc.ts";
import type { StandbyReply, StandbyState } from "../net/wire/wire.ts";
import { typedRpc } from "../client/commands/typed-rpc.ts";
import { standbyPreconditionError, STATUS_RPC } from "./rpc/calls.ts";
import {
  DEFAULT_MEMBER_CALL_TIMEOUT_MS,
  isTransientFailure,
  ClusterLink,
  BULK_DATA_CALL_TIMEOUT_MS,
} from "./rpc/link.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";

const READ_STANDBY_RPC = typedRpc("raft.Standby", "ReadStandby");
const RETRY_DELAY_MS = 100;

export class StandbyClient implements Disposable {
  /** The cluster id of the first response. Later connections to a cluster with another id are rejected. */
  clusterId = "";
  readonly #dependencies: Pick<StandbySyncDependencies, "standby" | "clock" | "retryTimeoutMs">;
  #link: ClusterLink | null = null;
  #cachedLinkPromise: Promise<ClusterLink> | null = null;
  #nextAddressIndex = 0;
  #isClosed = false;

  constructor(parts: Pick<StandbySyncDependencies, "standby" | "clock" | "retryTimeoutMs">) {
    this.#dependencies = parts;
  }

  fetchStandbyState(withLeases: boolean = false): Promise<StandbyReply> {
    return this.call(
      READ_STANDBY_RPC,
      { withLeases },
      withLeases ? BULK_DATA_CALL_TIMEOUT_MS : DEFAULT_MEMBER_CALL_TIMEOUT_MS,
    );
  }

  /** Resolves to the standby's state. Rejects with RaftKvError if the cluster has never been a standby. */
  async fetchStandbyStateOrFail(): Promise<StandbyState> {
    const { state } = await this.fetchStandbyState();
    if (state === null)
      throw standbyPreconditionError(
        'the cluster at --address is no standby: begin with "raftkv follow run"',
      );
    return state;
  }

  /**
   * Resolves to the cluster id in the standby's etcd response headers, in hexadecimal. `clusterId` is the id in
   * RaftKV's own API.
   */
  async etcdClusterId(): Promise<string> {
    return (await this.call(STATUS_RPC, {})).header?.cluster_id.toString(16) ?? "";
  }

  call<Request, Response extends object>(
    method: Rpc<Request, Response>,
    request: NoInfer<Request>,
    timeoutMs?: number,
  ): Promise<Response> {
    return this.withMemberConnection((link) => link.call(method, request, timeoutMs));
  }

  /**
   * Calls `use` with a connection to a standby member, and retries transient errors. The member has applied all writes
   * that this client has completed. Rejects with RaftKvError.
   */
  async withMemberConnection<R>(
    use: (link: ClusterLink) => Promise<R>,
    retryTimeoutMs: number = this.#dependencies.retryTimeoutMs,
  ): Promise<R> {
    const { clock, standby } = this.#dependencies;
    const endMs = clock.nowMs() + retryTimeoutMs;
    for (let attempts = 1; ; attempts++) {
      const opening = (this.#cachedLinkPromise ??= this.#connectToNextMember());
      let isOpen = false;
      try {
        const link = await opening;
        isOpen = true;
        return await use(link);
      } catch (error) {
        if (this.#cachedLinkPromise === opening && (!isOpen || isTransientFailure(error)))
          this.#cachedLinkPromise = null;
        const isOver = clock.nowMs() >= endMs && attempts >= standby.addresses.length;
        if (!isTransientFailure(error) || this.#isClosed || isOver) throw error;
      }
      await pause(clock, RETRY_DELAY_MS);
    }
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    this.#link?.[Symbol.dispose]();
  }

  async #connectToNextMember(): Promise<ClusterLink> {
    const { standby } = this.#dependencies;
    if (this.#isClosed) throw new RaftKvError("unavailable", "the command was interrupted");
    this.#link?.[Symbol.dispose]();
    const link = new ClusterLink(
      standby,
      standby.addresses[this.#nextAddressIndex++ % standby.addresses.length] ?? "",
    );
    this.#link = link;
    const { clusterId } = await link.call(READ_STANDBY_RPC, {}).catch((error: unknown) => {
      if (!isUnimplemented(error)) throw error;
      const why = "is not RaftKV: --address names the standby, and SOURCE the cluster that it follows";
      throw new RaftKvError("failedPrecondition", `the standby at ${link.address} ${why}`);
    });
    if ((this.clusterId ||= clusterId) !== clusterId)
      throw link.unavailableError(
        "it is another cluster than before: check --address, and run the command again",
      );
    return link;
  }
}
