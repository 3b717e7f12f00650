/** The agent's client for the standby. All its calls are idempotent, so a failed call is retried at the next member. */
import { RaftKvError } from "../base/errors.ts";
import { isUnknownCall } from "../client-core/meaning.ts";
import { pause } from "../base/clock.ts";
import type { Rpc } from "../net/wire/rpc.ts";
import type { StandbyReply, StandbyState } from "../net/wire/wire.ts";
import { rpc } from "../client-core/rpcs.ts";
import { refusal, STATUS_CALL } from "./rpc/calls.ts";
import { CALL_MS, isPassing, Link, LONG_CALL_MS } from "./rpc/link.ts";
import type { FollowParts } from "./parts.ts";

const READ = rpc("raft.Standby", "ReadStandby");
const RETRY_MS = 100;

export class StandbyClient implements Disposable {
  /** The cluster id of the first response. Later connections to a cluster with another id are rejected. */
  clusterId = "";
  readonly #parts: Pick<FollowParts, "standby" | "clock" | "patienceMs">;
  #link: Link | null = null;
  #opening: Promise<Link> | null = null;
  #turn = 0;
  #isClosed = false;

  constructor(parts: Pick<FollowParts, "standby" | "clock" | "patienceMs">) {
    this.#parts = parts;
  }

  read(withLeases: boolean = false): Promise<StandbyReply> {
    return this.call(READ, { withLeases }, withLeases ? LONG_CALL_MS : CALL_MS);
  }

  /** Resolves to the standby's state. Rejects with RaftKvError if the cluster has never been a standby. */
  async require(): Promise<StandbyState> {
    const { state } = await this.read();
    if (state === null)
      throw refusal('the cluster at --address is no standby: begin with "raftkv follow run"');
    return state;
  }

  /** Resolves to the standby's cluster id in etcd's API, in hexadecimal. */
  async etcdClusterId(): Promise<string> {
    return (await this.call(STATUS_CALL, {})).header?.cluster_id.toString(16) ?? "";
  }

  call<Request, Response extends object>(
    method: Rpc<Request, Response>,
    request: NoInfer<Request>,
    timeoutMs?: number,
  ): Promise<Response> {
    return this.atMember((link) => link.call(method, request, timeoutMs));
  }

  /** Runs `use` at a member that has applied all earlier writes, and retries transient errors. Rejects with RaftKvError. */
  async atMember<R>(
    use: (link: Link) => Promise<R>,
    patienceMs: number = this.#parts.patienceMs,
  ): Promise<R> {
    const { clock, standby } = this.#parts;
    const endMs = clock.nowMs() + patienceMs;
    for (let attempts = 1; ; attempts++) {
      const opening = (this.#opening ??= this.#open());
      let isOpen = false;
      try {
        const link = await opening;
        isOpen = true;
        return await use(link);
      } catch (error) {
        if (this.#opening === opening && (!isOpen || isPassing(error))) this.#opening = null;
        const isOver = clock.nowMs() >= endMs && attempts >= standby.addresses.length;
        if (!isPassing(error) || this.#isClosed || isOver) throw error;
      }
      await pause(clock, RETRY_MS);
    }
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    this.#link?.[Symbol.dispose]();
  }

  async #open(): Promise<Link> {
    const { standby } = this.#parts;
    if (this.#isClosed) throw new RaftKvError("unavailable", "the command was interrupted");
    this.#link?.[Symbol.dispose]();
    const link = new Link(standby, standby.addresses[this.#turn++ % standby.addresses.length] ?? "");
    this.#link = link;
    const { clusterId } = await link.call(READ, {}).catch((error: unknown) => {
      if (!isUnknownCall(error)) throw error;
      const why =
        "is not RaftKV 0.4 or later: --address names the standby, and SOURCE the cluster that it follows";
      throw new RaftKvError("failedPrecondition", `the standby at ${link.address} ${why}`);
    });
    if ((this.clusterId ||= clusterId) !== clusterId)
      throw link.failure("it is another cluster than before: check --address, and run the command again");
    return link;
  }
}
