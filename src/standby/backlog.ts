/**
 * Buffers the revisions that arrive on the agent's watch of the source, until the standby stores them. The buffer lets
 * the agent keep reading while the standby is slow. That matters because etcd serves a lagging watch under a lock that
 * blocks writes.
 */
import type { ScratchFile } from "../backup/archive/scratch-file.ts";
import { RaftKvError } from "../base/errors.ts";
import { integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../base/protobuf/message-writer.ts";
import { byteLengthOfChanges, type RevisionChanges } from "./rpc/changes.ts";
import type { StandbySyncDependencies } from "./dependencies.ts";

const MAX_BATCHES_IN_MEMORY = 8;
const MAX_SPILL_FILE_BYTES = 1024 ** 3;
const REVISION_FIELD_NUMBER = 1;
const ENCODED_CHANGE_FIELD_NUMBER = 2;

/** The revisions that are written to the standby together. */
interface RevisionBatch {
  changes: RevisionChanges[];
  bytes: number;
  /** The batch's offset in the temporary file, or null while the batch is in memory. */
  offset: number | null;
}

/** A queue of revisions that overflows into a temporary file. Its methods fail with RaftKvError. */
export class RevisionBacklog implements AsyncDisposable {
  readonly #dependencies: Pick<StandbySyncDependencies, "maxWriteBytes" | "createScratchFile">;
  readonly #batches: RevisionBatch[] = [];
  /** The batch that `closeLastBatchAndCountBatches` has closed, which accepts no more revisions. */
  #batchClosedToAppends: RevisionBatch | undefined;
  #spillFile: ScratchFile | null = null;

  constructor(parts: Pick<StandbySyncDependencies, "maxWriteBytes" | "createScratchFile">) {
    this.#dependencies = parts;
  }

  get batchCount(): number {
    return this.#batches.length;
  }

  /** Appends one revision. Calls must not overlap. */
  async add(changes: RevisionChanges): Promise<void> {
    const [last, bytes] = [this.#batches.at(-1), byteLengthOfChanges(changes)];
    if (
      last !== undefined &&
      last !== this.#batchClosedToAppends &&
      last.bytes + bytes <= this.#dependencies.maxWriteBytes
    ) {
      last.changes.push(changes);
      last.bytes += bytes;
      return;
    }
    this.#batches.push({ changes: [changes], bytes, offset: null });
    if (last === undefined) await this[Symbol.asyncDispose]();
    else if (this.batchCount > MAX_BATCHES_IN_MEMORY) await this.#spill(last);
  }

  /** Closes the last batch, so that later revisions begin a new one. Returns the number of batches. */
  closeLastBatchAndCountBatches(): number {
    this.#batchClosedToAppends = this.#batches.at(-1);
    return this.batchCount;
  }

  take(): readonly RevisionChanges[] {
    const batch = this.#batches.shift();
    if (batch === undefined || batch.offset === null) return batch?.changes ?? [];
    const bytes = Buffer.allocUnsafe(batch.bytes);
    if (this.#spillFile?.readInto(bytes, 0, bytes.length, batch.offset) !== bytes.length)
      throw new RaftKvError("io", "a temporary file does not have what was written");
    const cursor = new MessageCursor(bytes);
    for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
      if (tag === integerTag(REVISION_FIELD_NUMBER))
        batch.changes.push({ revision: cursor.readVarint64(), encodedKeyVersions: [] });
      else batch.changes.at(-1)?.encodedKeyVersions.push(cursor.readBytes());
    }
    return batch.changes;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#spillFile?.close();
    this.#spillFile = null;
  }

  async #spill(batch: RevisionBatch): Promise<void> {
    const file = (this.#spillFile ??= await this.#dependencies.createScratchFile());
    if (file.size > MAX_SPILL_FILE_BYTES)
      throw new RaftKvError(
        "unavailable",
        "the standby is too slow: 1 GiB of changes has had to wait for it",
      );
    const offset = file.size;
    file.append(encodeMessage(batch.changes.flatMap(revisionToProtobufFields)));
    Object.assign(batch, { changes: [], bytes: file.size - offset, offset });
  }
}

function revisionToProtobufFields({ revision, encodedKeyVersions }: RevisionChanges): readonly Field[] {
  return [
    [REVISION_FIELD_NUMBER, revision],
    ...encodedKeyVersions.map((item): Field => [ENCODED_CHANGE_FIELD_NUMBER, item]),
  ];
}
