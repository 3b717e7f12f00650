/** Receives a snapshot that a member sends as one stream (rule S9), and verifies it. */
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../base/errors.ts";
import { checksumText } from "../../engine/storage/text-record.ts";
import type { SnapshotInfo } from "../../engine/storage/snapshot/snapshot-stream.ts";
import type { Download } from "../../net/grpc/client/download.ts";
import { codecOfNativeMessage } from "../../net/wire/definition.ts";
import type { SnapshotPart } from "../../net/wire/wire.ts";

/** A snapshot that a member has taken for this process. Disposing of it ends the transfer. */
export interface SnapshotTransfer<Head> extends Disposable {
  /** Describes the snapshot. */
  readonly head: Head;
  /** The content, which can be read once, and is not verified. Throws RaftKvError. */
  readonly chunks: AsyncIterable<Uint8Array>;
}

/**
 * Waits up to `takingMs` for the first message of StreamSnapshot or StreamBase. After that, the transfer fails if it is
 * silent for `silenceMs`.
 */
export async function beginTransfer(
  download: Download,
  takingMs: number,
  silenceMs: number,
): Promise<SnapshotTransfer<SnapshotPart>> {
  async function* chunks(): AsyncGenerator<Uint8Array> {
    for (let message; (message = await download.next(silenceMs)) !== null;) yield decodePart(message).data;
  }
  using cleanup = new DisposableStack();
  cleanup.use(download);
  const head = decodePart((await download.next(takingMs)) ?? Buffer.alloc(0));
  const owned = cleanup.move();
  return { head, chunks: chunks(), [Symbol.dispose]: () => owned.dispose() };
}

function decodePart(message: Buffer): SnapshotPart {
  try {
    return codecOfNativeMessage("raft.SnapshotPart").decode(message);
  } catch (error) {
    throw new RaftKvError("unavailable", "invalid response", { cause: error });
  }
}

/** Yields what `readAt` returns, one chunk after the other, up to `totalBytes` or the first empty chunk. */
export async function* chunksByOffset(
  totalBytes: number,
  readAt: (offset: number) => Promise<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  for (let offset = 0; offset < totalBytes;) {
    const data = await readAt(offset);
    if (data.length === 0) return;
    offset += data.length;
    yield data;
  }
}

/**
 * Yields the chunks of a snapshot. If its size or its checksum is wrong, throws a RaftKvError "corruption" that names
 * `sender`.
 */
export async function* verifySnapshot(
  sender: string,
  info: Pick<SnapshotInfo, "totalBytes" | "checksum">,
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  const damaged = (what: string): RaftKvError =>
    new RaftKvError("corruption", `${sender} sent a damaged snapshot: ${what}`);
  let checksum = 0;
  let bytes = 0;
  for await (const data of chunks) {
    checksum = crc32(data, checksum);
    bytes += data.length;
    yield data;
  }
  if (bytes !== info.totalBytes) throw damaged(`it ends at byte ${bytes} instead of ${info.totalBytes}`);
  if (checksumText(checksum) !== info.checksum) throw damaged("its checksum is wrong");
}
