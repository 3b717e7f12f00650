import { expect, test } from "bun:test";
import { resourceWarnings } from "../../src/health/vital-warnings.ts";
import { serverStatus } from "../cli/fake-server.ts";
import { vitals } from "./fake-members.ts";

test.each([
  ["that has not measured its disk", [], vitals({})],
  ["that has measured no free space", ["diskLow"], vitals({ freeDiskBytes: 0 })],
  ["of an earlier release without free space", ["diskLow"], {}],
])("a member %s gets the warnings %j", (_, kinds, parts) => {
  const server = serverStatus({ usage: { memoryBytes: 1, diskBytes: 1, freeDiskBytes: 0 }, ...parts });
  expect<readonly string[]>(resourceWarnings(server).map(([kind]) => kind)).toEqual(kinds);
});
