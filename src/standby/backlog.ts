/** The revisions that have arrived, and that the standby lacks. They wait here, because a watch that falls behind stalls etcd's writes. */
import type { ScratchFile } from "../backup/archive/scratch-file.ts";
import { RaftKvError } from "../base/errors.ts";
import { integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../base/protobuf/message-writer.ts";
import { bytesOf, type Changes } from "./rpc/changes.ts";
import type { FollowParts } from "./parts.ts";

const BATCHES_IN_MEMORY = 8;
const MAX_FILE_BYTES = 1024 ** 3;
const REVISION = 1;
const ITEM = 2;

/** What one step takes. */
interface Batch {
  changes: Changes[];
  bytes: number;
  /** Where it is in the file; null: in memory. */
  offset: number | null;
}

/** Methods fail with RaftKvError. */
export class Backlog implements AsyncDisposable {
  readonly #parts: Pick<FollowParts, "stepBytes" | "createScratch">;
  readonly #batches: Batch[] = [];
  /** The last batch at the time of `cut`. */
  #closed: Batch | undefined;
  #file: ScratchFile | null = null;

  constructor(parts: Pick<FollowParts, "stepBytes" | "createScratch">) {
    this.#parts = parts;
  }

  get steps(): number {
    return this.#batches.length;
  }

  /** One caller at a time. */
  async add(changes: Changes): Promise<void> {
    const [last, bytes] = [this.#batches.at(-1), bytesOf(changes)];
    if (last !== undefined && last !== this.#closed && last.bytes + bytes <= this.#parts.stepBytes) {
      last.changes.push(changes);
      last.bytes += bytes;
      return;
    }
    this.#batches.push({ changes: [changes], bytes, offset: null });
    if (last === undefined) await this[Symbol.asyncDispose]();
    else if (this.steps > BATCHES_IN_MEMORY) await this.#spill(last);
  }

  /** Returns how many steps have the revisions so far. Later revisions get steps of their own. */
  cut(): number {
    this.#closed = this.#batches.at(-1);
    return this.steps;
  }

  take(): readonly Changes[] {
    const batch = this.#batches.shift();
    if (batch === undefined || batch.offset === null) return batch?.changes ?? [];
    const bytes = Buffer.allocUnsafe(batch.bytes);
    if (this.#file?.readInto(bytes, 0, bytes.length, batch.offset) !== bytes.length)
      throw new RaftKvError("io", "a temporary file does not have what was written");
    const cursor = new MessageCursor(bytes);
    for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
      if (tag === integerTag(REVISION)) batch.changes.push({ revision: cursor.wideInteger(), items: [] });
      else batch.changes.at(-1)?.items.push(cursor.view());
    }
    return batch.changes;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#file?.close();
    this.#file = null;
  }

  async #spill(batch: Batch): Promise<void> {
    const file = (this.#file ??= await this.#parts.createScratch());
    if (file.size > MAX_FILE_BYTES)
      throw new RaftKvError(
        "unavailable",
        "the standby is too slow: 1 GiB of changes has had to wait for it",
      );
    const offset = file.size;
    file.append(encodeMessage(batch.changes.flatMap(fieldsOf)));
    Object.assign(batch, { changes: [], bytes: file.size - offset, offset });
  }
}

function fieldsOf({ revision, items }: Changes): readonly Field[] {
  return [[REVISION, revision], ...items.map((item): Field => [ITEM, item])];
}
