/** One request of a command for a snapshot, and the download that follows. */
import { RaftKvError } from "../../base/errors.ts";
import { throwIfErrorReply } from "../../client/commands/frontend-client.ts";
import { isUnimplemented } from "../../client/core/classify.ts";
import type { SnapshotInfo } from "../../engine/storage/snapshot/snapshot-stream.ts";
import type { Dialer } from "../../net/dialer.ts";
import { Download } from "../../net/grpc/client/download.ts";
import { NO_METADATA } from "../../net/grpc/metadata.ts";
import { errorOfStatus, RpcClient } from "../../net/rpc-client.ts";
import { snapshotWindowBytes } from "../../net/snapshot-window.ts";
import { services } from "../../net/wire/definition.ts";
import { snapshotInfoFromWire } from "../../net/wire/snapshot-codec.ts";
import type { StreamSnapshotArgs } from "../../net/wire/wire.ts";
import { collectGarbageIfDue } from "../garbage.ts";
import { takeSnapshotInChunks } from "./legacy-transfers.ts";
import { beginTransfer, verifySnapshot } from "./snapshot-download.ts";

/** A snapshot that a server has created for this client to download. */
export interface DownloadableSnapshot extends Disposable {
  /** The leader's id, even if a follower serves the snapshot. If there is no leader, the id of the server that serves it. */
  readonly serverId: number;
  /** Whether the snapshot holds every write that was acknowledged before the request. Otherwise it holds what its server had applied. */
  readonly isLinearizable: boolean;
  readonly info: SnapshotInfo;
  /**
   * Downloads the snapshot, which works once, and verifies its checksum at the end. A leader change does not interrupt
   * the download. Rejects with RaftKvError, whose code is "unavailable" if `signal` was aborted.
   */
  chunks(signal: AbortSignal): AsyncGenerator<Uint8Array>;
}

/** What the cluster's status says about the source of a snapshot. */
interface KnownSource {
  /** The member that is asked directly if the call meets release 0.8, whose frontends relay no snapshots. */
  readonly memberAddress: string;
  readonly leaderId: number;
}

export class SnapshotCall implements Disposable {
  readonly #dialer: Dialer;
  readonly #address: string;
  readonly #request: StreamSnapshotArgs;
  readonly #download: Download;
  readonly #cleanup = new DisposableStack();

  /** Sends the request. `address` is a member, a frontend, or a load balancer in front of either. */
  constructor(dialer: Dialer, address: string, request: StreamSnapshotArgs) {
    const { path, frameRequest } = services.Backup.StreamSnapshot;
    this.#dialer = dialer;
    this.#address = address;
    this.#request = request;
    this.#download = this.#cleanup.use(
      new Download(this.#connectTo(address).grpc, path, frameRequest(request), {
        metadata: NO_METADATA,
        windowBytes: snapshotWindowBytes(),
        toCallerError: (status, isUnprocessed) =>
          asErrorOfRead(errorOfStatus(address, status, isUnprocessed)),
      }),
    );
  }

  /**
   * Resolves to the snapshot, which then owns the connection. Resolves to null if the server refuses for lack of a
   * leader. `timeoutMs` limits each silence.
   */
  async receive(
    { memberAddress, leaderId }: KnownSource,
    timeoutMs: number,
  ): Promise<DownloadableSnapshot | null> {
    const request = this.#request;
    const transfer = await beginTransfer(this.#download, timeoutMs, timeoutMs).catch(
      async (error: unknown) => {
        if (!isUnimplemented(error)) throw error;
        const { head, chunks } = await takeSnapshotInChunks(
          this.#connectTo(memberAddress),
          request,
          timeoutMs,
        );
        return { head: { snapshot: head, serverId: request.to ?? leaderId }, chunks };
      },
    );
    const { snapshot, serverId } = transfer.head;
    if (!snapshot) throw new RaftKvError("unavailable", `${this.#address}: invalid response`);
    if (snapshot.code === "NOT_LEADER") return null;
    throwIfErrorReply(snapshot);
    const info = snapshotInfoFromWire(snapshot);
    async function* download(signal: AbortSignal): AsyncGenerator<Uint8Array> {
      for await (const data of verifySnapshot(memberAddress, info, transfer.chunks)) {
        if (signal.aborted) throw new RaftKvError("unavailable", "interrupted");
        collectGarbageIfDue(data.length);
        yield data;
      }
    }
    const owned = this.#cleanup.move();
    return {
      serverId: request.withoutLeader ? serverId : leaderId,
      isLinearizable: !request.withoutLeader,
      info,
      chunks: download,
      [Symbol.dispose]: () => owned.dispose(),
    };
  }

  [Symbol.dispose](): void {
    this.#cleanup.dispose();
  }

  #connectTo(address: string): RpcClient<"KeyValueStore"> {
    return this.#cleanup.adopt(
      new RpcClient("KeyValueStore", address, this.#dialer, undefined, {
        streamWindowBytes: snapshotWindowBytes(),
      }),
      (client) => client.close(),
    );
  }
}

/** A download changes nothing, so the caller may simply try again. */
function asErrorOfRead(error: RaftKvError): RaftKvError {
  if (error.code !== "unknownOutcome") return error;
  return new RaftKvError("unavailable", error.message, { cause: error.cause });
}
