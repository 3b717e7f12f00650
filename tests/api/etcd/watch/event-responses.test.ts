import { expect, test } from "bun:test";
import type { ResponseHeaderEncoder } from "../../../../src/api/etcd/header.ts";
import { WatchResponseEncoder } from "../../../../src/api/etcd/watch/event-responses.ts";
import type { CreateWatchRequest } from "../../../../src/api/etcd/watch/watch-messages.ts";
import { FULL_KEY_RANGE } from "../../../../src/engine/kv/store/revision-store.ts";
import { ChangeList } from "../../../../src/engine/watch/change-list.ts";
import { CHUNK_NOT_READY_YET } from "../../../../src/net/grpc/server/server-call.ts";
import { returnBufferOfChunk } from "../../../../src/net/grpc/spare-buffers.ts";
import { machineAfter } from "../../../engine/kv/machines.ts";

const HEADERS = { encodeHeaderField: () => Buffer.of() } as unknown as ResponseHeaderEncoder;
const PUT = { kind: "put", value: "v".repeat(100), request: null, routed: null } as const;

test.each([
  { eventMs: 0, mayBeSplit: false, pauses: 0 },
  { eventMs: 4, mayBeSplit: false, pauses: 3 },
  { eventMs: 4, mayBeSplit: true, pauses: 3 },
])("E14: slow events pause, also if each is a piece of its own: %j", ({ eventMs, mayBeSplit, pauses }) => {
  const { store } = machineAfter([..."abcdef"].map((key) => Object.assign({ key }, PUT)));
  const changes = new ChangeList(store);
  for (const id of store.latestVersionIds(FULL_KEY_RANGE, 6) ?? []) changes.addVersion(id);
  const responses = new WatchResponseEncoder(HEADERS, 200);
  const creation = { wantsPuts: true, wantsDeletions: true, wantsPrevKv: false } as CreateWatchRequest;
  const selection = responses.filterEvents(creation, changes);
  expect([selection.runFilterStep(), selection.chunks.length]).toEqual([true, 6]);

  let nowMs = 0;
  store.segments.tuning = { ...store.segments.tuning, nowMs: () => (nowMs += eventMs) };
  const messages = responses.buildResponses(selection, 0n, store.revision, mayBeSplit);
  const sent = messages.flatMap(({ chunks }) => Array.from(chunks));
  expect(sent.filter((piece) => piece === CHUNK_NOT_READY_YET)).toHaveLength(pauses);
});

test.each([1, 2])("a large chunk is reused after sending, unless watches share it: %d watches", (watches) => {
  const value = "v".repeat(20_000);
  const { store } = machineAfter([{ ...PUT, key: "a", value }]);
  const changes = new ChangeList(store);
  for (const id of store.latestVersionIds(FULL_KEY_RANGE, 1) ?? []) changes.addVersion(id);
  const responses = new WatchResponseEncoder(HEADERS, 1_000_000);
  const creation = { wantsPuts: true, wantsDeletions: true, wantsPrevKv: false } as CreateWatchRequest;
  const selections = Array.from({ length: watches }, () => responses.filterEvents(creation, changes));
  for (const selection of selections) {
    expect(selection.runFilterStep()).toBe(true);
    const [message] = responses.buildResponses(selection, 0n, store.revision, false);
    const chunks = Array.from(message?.chunks ?? []);
    expect(Buffer.concat(chunks).includes(value)).toBe(true);
    for (const chunk of chunks) returnBufferOfChunk(chunk);
    expect(Buffer.concat(chunks).includes(value)).toBe(watches > 1);
  }
});
