import { expect, test } from "bun:test";
import { join } from "node:path";
import protobuf from "protobufjs";
import { dependencies } from "../../package.json";
import { CLIENT_SCHEMA } from "../../proto/client-schema.ts";
import { RPCS } from "../../src/client/core/rpcs.ts";
import { schemaFromJson } from "../../src/net/wire/schema.ts";
import { CLIENT_MANIFEST } from "../../src/release/client-package.ts";

test.each(["index.ts", "testing/index.ts"])(
  "client/sdk/%s loads nothing of the engine or of Bun",
  async (entry) => {
    const entrypoints = [join(import.meta.dir, "../../src/client/sdk", entry)];
    const { metafile, outputs } = await Bun.build({
      entrypoints,
      target: "node",
      packages: "external",
      metafile: true,
    });
    const loaded = Object.keys(metafile?.inputs ?? {});
    expect(loaded.length).toBeGreaterThan(1);
    expect(loaded.filter((path) => path.includes("src/engine/"))).toEqual([]);
    expect((await outputs[0]?.text())?.match(/\bBun\.\w+|from "bun\b.*/g)).toBeNull();
  },
);

test("raftkv-client depends on exactly the packages that it loads", async () => {
  const code = await Bun.file(join(import.meta.dir, "../../src/release/generated/index.cjs")).text();
  const loaded = new Bun.Transpiler().scanImports(code).map(({ path }) => path);
  const packages = new Set(loaded.filter((path) => !path.startsWith("node:")));
  expect(packages).toEqual(new Set(Object.keys(CLIENT_MANIFEST.dependencies)));
});

test.each([
  ["@grpc/grpc-js", "1.14.6", "1.99.0", "2.0.0"],
  ["protobufjs", "8.8.0", "8.99.0", "9.0.0"],
] as const)(
  "raftkv-client takes the tested %s, and its compatible successors",
  (name, older, newer, major) => {
    const takes = (version: string) => Bun.semver.satisfies(version, CLIENT_MANIFEST.dependencies[name]);
    expect([older, dependencies[name], newer, major].map(takes)).toEqual([false, true, true, false]);
  },
);

/**
 * The bundles are committed, so work on the server alone must not change them. Outside src/client/, they may contain only these
 * modules: small helpers, the protobuf codec, and what a client and a server must agree on.
 */
const SHARED_WITH_THE_SERVER = [
  /^proto\/client-schema\.ts$/,
  /^src\/base\/(assert|backoff|byte-chain|byte-string|errors|received|slice-or-copy|text|time)\.ts$/,
  /^src\/base\/protobuf\/(chain-writer|message-cursor|message-writer)\.ts$/,
  /^src\/net\/grpc\/(client\/round-trips|message|status)\.ts$/,
  /^src\/net\/wire\/(client-call|error-codes|error-texts|etcd-errors|lock-queue-key|message-codec|schema)\.ts$/,
];

test.each(["index.cjs", "testing.cjs"])("%s has no module and no constant of the server", async (name) => {
  const code = await Bun.file(join(import.meta.dir, "../../src/release/generated", name)).text();
  const modules = code.match(/(?<=^\/\/ )\S+\.ts$/gm) ?? [];
  expect(modules).not.toBeEmpty();
  const foreign = modules.filter(
    (path) => !path.startsWith("src/client/") && !SHARED_WITH_THE_SERVER.some((shared) => shared.test(path)),
  );
  expect(foreign).toEqual([]);

  const mentions = Map.groupBy(code.match(/\w+/g) ?? [], (word) => word);
  const sources = code.slice(code.search(/^\/\/ \S+\.ts$/m));
  const unused = (sources.match(/(?<=^var )\w+/gm) ?? []).filter(
    (variable) => mentions.get(variable)?.length === 1,
  );
  expect(unused, "move these to a module that the client does not import").toEqual([]);
});

test("the client's schema has the methods of RPCS, and no others", () => {
  const services = schemaFromJson(CLIENT_SCHEMA)
    .nestedArray.flatMap((space) => (space as protobuf.Namespace).nestedArray)
    .filter((item) => item instanceof protobuf.Service);
  const paths = services.flatMap(({ fullName, methodsArray }) =>
    methodsArray.map(({ name }) => `/${fullName.slice(1)}/${name}`),
  );
  expect(new Set(paths)).toEqual(new Set(Object.values(RPCS).map(({ path }) => path)));
  for (const rpc of Object.values(RPCS))
    expect(rpc.responseDeserialize(rpc.requestSerialize({}))).toBeObject();
});
