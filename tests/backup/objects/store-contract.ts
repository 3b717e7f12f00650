import { deepEqual, equal, rejects } from "node:assert/strict";
import { randomBytes } from "node:crypto";
import {
  MissingObjectError,
  contentToBuffer,
  type ObjectStore,
} from "../../../src/backup/objects/object-store.ts";

export async function* chunksOf(
  bytes: Uint8Array,
  size: number,
  failure?: Error,
): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size);
  if (failure !== undefined) throw failure;
}

/** Checks what every ObjectStore promises, in an empty one. `largeBytes` is the size of the largest object. */
export async function checkStoreContract(store: ObjectStore, largeBytes: number): Promise<void> {
  const listed = async (prefix: string): Promise<string[]> =>
    (await store.list(prefix)).map(({ name, size }) => `${name} ${size}`);
  deepEqual(await listed(""), []);
  const large = randomBytes(largeBytes);
  await store.put("a/log/2", Buffer.from("replaced"));
  await store.put("a/log/2", Buffer.from("two"));
  await store.put("a/log/1", new Uint8Array());
  await store.put("a/base/1", chunksOf(large, 700_001));
  await store.put("ab/log/1", Buffer.from("other"));
  const failure = new Error("the source failed");
  await rejects(store.put("a/base/2", chunksOf(large, 700_001, failure)), failure);
  await rejects(store.put("a/log/2", chunksOf(large.subarray(0, 9), 4, failure)), failure);

  deepEqual(await listed(""), [`a/base/1 ${largeBytes}`, "a/log/1 0", "a/log/2 3", "ab/log/1 5"]);
  deepEqual(await listed("a/l"), ["a/log/1 0", "a/log/2 3"]);
  equal((await contentToBuffer(store.get("a/base/1"))).equals(large), true);
  equal((await contentToBuffer(store.get("a/log/1"))).length, 0);
  equal((await contentToBuffer(store.get("a/log/2"))).toString(), "two");
  await rejects(contentToBuffer(store.get("a/log/3")), MissingObjectError);

  for (const name of ["a/base/1", "a/log/1", "a/log/1", "ab/log/1", "no/such"]) await store.delete(name);
  deepEqual(await listed(""), ["a/log/2 3"]);
}
