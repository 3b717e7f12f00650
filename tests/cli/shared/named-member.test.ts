import { expect, test } from "bun:test";
import { resolveUnambiguousServerId } from "../../../src/cli/shared/named-member.ts";
import type { FrontendClient } from "../../../src/client/commands/frontend-client.ts";

function clusterWith(...etcdIds: readonly string[]): FrontendClient {
  const members = etcdIds.map((etcdId, id) => ({ id, etcdId, name: `m${id}`, address: `db${id}:2380` }));
  return { call: async () => ({ members }) } as unknown as FrontendClient;
}

test("a number that etcdctl shows for another member is refused", async () => {
  await expect(resolveUnambiguousServerId(clusterWith("1", "2", "3"), 2)).rejects.toThrow(
    /2 can mean server 1 \(m1 .* or server 2 \(m2 /,
  );
});

test("a number that fits one member is accepted, and so are a name and an address", async () => {
  const small = clusterWith("1", "2", "3");
  const ids = await Promise.all(
    [0, "m2", "db1:2380"].map((given) => resolveUnambiguousServerId(small, given)),
  );
  expect(ids).toEqual([0, 2, 1]);
  expect(await resolveUnambiguousServerId(clusterWith("764d1ffb1d365cad", "19c30464f7a6ff3c"), 1)).toBe(1);
});
