/** Adds requests to a recorded log of etcd. */
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { ProtoFields } from "../../src/base/protobuf/proto-fields.ts";
import type { FileSystem } from "../../src/engine/storage/fs/file-system.ts";
import { bytesOf } from "./recorded.ts";

export const LOG = "wal/0000000000000000-0000000000000000.wal";

/** A field of InternalRaftRequest. */
export type LoggedRequest = readonly [field: number, request: Buffer];

export function grant(lease: bigint): LoggedRequest {
  return [8, encodeMessage([[2, lease]])];
}

export function revoke(lease: bigint): LoggedRequest {
  return [9, encodeMessage([[1, lease]])];
}

/** Appends entries to a log of etcd, from index 1000 on. */
export async function appendToLog(
  fs: FileSystem,
  path: string,
  requests: readonly LoggedRequest[],
): Promise<void> {
  const log = await bytesOf(fs, path);
  let [end, checksum] = [0, 0];
  while (end < log.length && log.readUInt32LE(end) > 0) {
    const record = log.subarray(end + 8, end + 8 + log.readUInt32LE(end));
    checksum = new ProtoFields(record).integerField(2);
    end += 8 + record.length + (log.readUInt8(end + 7) & 7);
  }
  const frames = requests.flatMap((request, at) => {
    const entry = encodeMessage([
      [3, 1000 + at],
      [4, encodeMessage([request])],
    ]);
    let rest = ~checksum;
    for (const byte of entry) {
      rest ^= byte;
      for (let bit = 0; bit < 8; bit++) rest = (rest >>> 1) ^ ((rest & 1) * 0x82f63b78);
    }
    checksum = ~rest >>> 0;
    const record = encodeMessage([
      [1, 2],
      [2, checksum],
      [3, entry],
    ]);
    const length = Buffer.alloc(8);
    length.writeUInt32LE(record.length);
    return [length, record];
  });
  await fs.writeFile(path, Buffer.concat([log.subarray(0, end), ...frames]));
}
