import { expect, test } from "bun:test";
import { isFromOtherInstallation } from "../../../../src/server/lifecycle/model/own-peer-state.ts";
import type { NamedPeer } from "../../../../src/server/lifecycle/model/platform.ts";
import { FILES, PLATFORM, automatic } from "./examples.ts";

const at = (n: number): NamedPeer => ({ name: `kv-${n}`, address: `kv-${n}.peers.own.svc:2380`, url: "" });

test.each([
  [3, "kv-N.peers.other.svc", true],
  [1, "kv-N.peers.other.svc", true],
  [1, "old-N.peers.own.svc.cluster.local", true],
  [3, "kv-N.peers.own.svc", false],
  [3, "kv-N.headless.own.svc.cluster.local", false],
  [1, "kv-N.headless.own.svc.cluster.local", false],
  [3, "kv-N.peers", false],
  [1, "localhost", false],
  [1, "10.0.0.N", false],
])("files that list %d members at %s are a copy: %p", (length, host, isCopy) => {
  const intent = automatic(0, PLATFORM, "");
  const peers = { ...intent.peers, at, ordinalOf: () => null };
  const listed = Array.from({ length }, (_, n) => `${host.replace("N", String(n))}:2380`);
  expect(isFromOtherInstallation({ ...intent, peers }, { ...FILES, savedMemberAddresses: listed })).toBe(
    isCopy,
  );
});
