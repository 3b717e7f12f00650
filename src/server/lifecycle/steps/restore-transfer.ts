/**
 * Sends a backup over the network to the member that restores it. The member often cannot read the archive itself,
 * because the archive's volume can be mounted in only one pod.
 */
import { describeError, RaftKvError } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { pause } from "../../../base/clock.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { RpcClient } from "../../../net/rpc-client.ts";
import type { RestoreArgs } from "../../../../proto/raft.ts";

const CHUNK_BYTES = 256 * 1024;
const CALL_TIMEOUT_MS = 30_000;
const BACKUP_OFFER_INTERVAL_MS = 2000;
/**
 * How long the sender waits after a transfer before it asks whether the receiver still needs the backup, as after a
 * failed transfer or restore. The delay is long because each transfer reads the whole backup, which may be expensive.
 */
const BACKUP_RESEND_DELAY_MS = 15_000;

export interface BackupUploadOptions {
  /** The peer address of the member that restores the backup, which is the one with the first ordinal. */
  readonly receiverAddress: string;
  readonly dialer: Dialer;
  /**
   * The recovery order that this backup is for. The receiver checks it, so that a sender left over from an earlier
   * order cannot supply the wrong backup.
   */
  readonly order: string;
  readonly log: Logger;
  readonly generateTransferId: () => string;
  /** Yields the bytes of the backup's snapshot file. Throws RaftKvError. */
  readonly readBackup: () => AsyncIterable<Uint8Array>;
}

/** Polls the restoring member, and sends the backup whenever that member expects it. Resolves when `stop` is aborted. */
export async function sendBackupWhenRequested(sender: BackupUploadOptions, stop: AbortSignal): Promise<void> {
  const { receiverAddress, dialer, order, log } = sender;
  let lastReason = "";
  while (!stop.aborted) {
    const client = new RpcClient("KeyValueStore", receiverAddress, dialer);
    const transferId = sender.generateTransferId();
    const send = (part: Partial<RestoreArgs>): Promise<unknown> =>
      client.call("Restore", { order, transferId, ...part }, CALL_TIMEOUT_MS);
    let isWanted = false;
    try {
      await send({});
      isWanted = true;
      let offset = 0;
      for await (const data of inChunks(sender.readBackup())) {
        if (stop.aborted) return;
        await send({ offset, data });
        offset += data.length;
      }
      await send({ offset, isComplete: true });
      log.info("sent the backup", { address: receiverAddress, bytes: offset });
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      const reason = describeError(error);
      if (isWanted) log.error("the backup was not sent: trying again", { reason });
      else if (reason !== lastReason) log.info("the member does not ask for a backup", { reason });
      lastReason = reason;
    } finally {
      client.close();
    }
    await pause(dialer.network.clock, isWanted ? BACKUP_RESEND_DELAY_MS : BACKUP_OFFER_INTERVAL_MS);
  }
}

async function* inChunks(parts: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer> {
  let rest = Buffer.alloc(0);
  for await (const part of parts) {
    rest = Buffer.concat([rest, part]);
    for (; rest.length >= CHUNK_BYTES; rest = rest.subarray(CHUNK_BYTES)) yield rest.subarray(0, CHUNK_BYTES);
  }
  if (rest.length > 0) yield rest;
}

/**
 * Receives a backup into a file in the state directory. The file needs no fsync, because the backup is sent again after
 * a restart.
 */
export class BackupUploadReceiver {
  readonly backupPath: string;
  readonly #fs: FileSystem;
  /** A backup is accepted only if its sender names this recovery order. "" if no backup is expected. */
  #expectedRecoveryOrder = "";
  #transfer: { readonly id: string; bytes: number; isComplete: boolean } | null = null;
  #queueTail: Promise<unknown> = Promise.resolve();

  constructor(fs: FileSystem, stateDirectory: string) {
    this.#fs = fs;
    this.backupPath = `${stateDirectory}/received-backup`;
  }

  get isComplete(): boolean {
    return this.#transfer?.isComplete === true;
  }

  /** From now on, accepts only a backup for the recovery order `order`. Deletes a backup received for any other order. */
  expectBackupForRecoveryOrder(order: string): Promise<void> {
    return this.#enqueue(async () => {
      if (order !== this.#expectedRecoveryOrder) this.#transfer = null;
      this.#expectedRecoveryOrder = order;
      if (this.#transfer === null && this.#fs.exists(this.backupPath))
        await removeFile(this.#fs, this.backupPath, "neverUsed");
    });
  }

  /**
   * Keeps a received backup only if it is for the recovery order `order`. Otherwise deletes it, and accepts no further
   * transfer.
   */
  keepBackupOnlyForRecoveryOrder(order: string): Promise<void> {
    return this.expectBackupForRecoveryOrder(order === this.#expectedRecoveryOrder ? order : "");
  }

  /** Stores one chunk of the backup. Rejects with RaftKvError if it is unexpected or out of sequence. */
  receive({ order, transferId, offset, data, isComplete }: RestoreArgs): Promise<void> {
    return this.#enqueue(async () => {
      if (this.#expectedRecoveryOrder === "" || order !== this.#expectedRecoveryOrder || this.isComplete)
        throw new RaftKvError("failedPrecondition", `this member needs no backup for the order ${order}`);
      if (offset === 0) {
        await this.#fs.writeFile(this.backupPath, new Uint8Array());
        this.#transfer = { id: transferId, bytes: 0, isComplete: false };
      }
      const transfer = this.#transfer;
      if (transfer?.id !== transferId || transfer.bytes !== offset)
        throw new RaftKvError("failedPrecondition", "the transfer of the backup was interrupted");
      const file = await this.#fs.openAppend(this.backupPath);
      await file.append(data).finally(() => file.close());
      transfer.bytes += data.length;
      transfer.isComplete = isComplete;
    });
  }

  #enqueue(step: () => Promise<void>): Promise<void> {
    const result = this.#queueTail.then(step);
    this.#queueTail = result.catch(() => {});
    return result;
  }
}
