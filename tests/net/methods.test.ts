import { expect, test } from "bun:test";
import { METHODS } from "../../src/net/methods.ts";
import { nativeSchema } from "../../src/net/wire/definition.ts";
import { etcdSchema } from "../../src/net/wire/etcd-schema.ts";

test("each row is a method in proto/, and streams as that does", () => {
  for (const [path, { stream }] of METHODS) {
    const [, service = "", name = ""] = path.split("/");
    if (service.startsWith("grpc.")) continue;
    const method = (service.startsWith("raft.") ? nativeSchema() : etcdSchema()).lookupService(service)
      .methods[name];
    expect([path, method?.name, method?.requestStream === true, method?.responseStream === true]).toEqual([
      path,
      name,
      stream === "bidi",
      stream !== undefined,
    ]);
  }
});

test("no JSON path belongs to two methods", () => {
  const paths = [...METHODS.values()].flatMap(({ jsonGatewayPaths = [] }) => jsonGatewayPaths);
  expect(new Set(paths).size).toBe(paths.length);
});
